//! What a pod does differently between the first swap of an etcd and `convert finish`.
//!
//! In that time, a member without data cannot get it back under its ID, and no leader promotes a learner by itself.

use std::path::PathBuf;

use cairn_client::proto::migrationpb::StatusRequest;
use cairn_client::proto::migrationpb::migration_client::MigrationClient;
use cairn_datadir::shadow::Marker;
use tonic::{Code, Status};

use super::context::{Context, Running};
use crate::error::Outcome;
use crate::login::Credentials;
use crate::member::replace;

/// The server's setting for the login with which it compares its data with etcd's.
pub(super) const LOGIN_FILE: &str = "ETCD_SHADOW_LOGIN_FILE";

/// Returns a file with the pod's own login, unless the pod has no password or the operator has named a file.
pub(super) fn login_file(context: &Context) -> Outcome<Option<PathBuf>> {
    match context.credentials()? {
        Some(Credentials::Password(name, password)) if std::env::var_os(LOGIN_FILE).is_none() => {
            Ok(Some(cairn_platform::inherited_file(format!("{name}:{password}").as_bytes())?))
        }
        _ => Ok(None),
    }
}

/// Returns whether the cluster still runs etcd, or can go back to it.
pub(super) async fn is_unfinished(running: &Running) -> Outcome<bool> {
    let mut migration = MigrationClient::new(running.client.connect().await?);
    match running.client.call(migration.status(StatusRequest {})).await {
        Err(error) if error.status.as_ref().map(Status::code) == Some(Code::Unimplemented) => Ok(true),
        status => Ok(status?.in_transition),
    }
}

/// Tries once to promote this pod's member, if it is a learner in a conversion.
pub(super) async fn promote(context: &mut Context) -> Outcome {
    if !Marker::read(&context.dir)?.is_in_transition() {
        return Ok(());
    }
    let (record, spec) = (context.api.record().await?, context.api.spec().await?);
    let Some(running) = context.ask(record, context.pod.others(spec.replicas)).await else { return Ok(()) };
    let pod = &context.pod;
    match running.members.iter().find(|member| pod.ordinal_of(member) == Some(pod.ordinal)) {
        Some(own) if own.is_learner && !spec.is_surplus(pod.ordinal) => {
            replace::promote(&running.client, &running.members, own.id).await
        }
        _ => Ok(()),
    }
}
