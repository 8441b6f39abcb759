//! `pod secure`: enables authentication, as the startup probe of a pod.
//!
//! All pods run the command, at the same time and at every start, so each step tolerates that it is already done.

use cairn_client::Pool;
use cairn_client::proto::authpb::UserAddOptions;
use cairn_client::proto::etcdserverpb as pb;
use cairn_core::error::Error;
use pb::auth_client::AuthClient;

use crate::client::Client;
use crate::error::{CtlError, Outcome};
use crate::login::Credentials;

const ROOT: &str = "root";

/// Succeeds if authentication is enabled and the pod's own credentials have the role `root`.
pub(super) async fn run(client: &Client) -> Outcome {
    let outcome = secure(client).await;
    if outcome.is_err() && client.global.login.password.ends_with('\n') {
        eprintln!("the password in the secret ends with a line break, which counts as a part of it");
    }
    outcome
}

async fn secure(client: &Client) -> Outcome {
    let mut auth = AuthClient::new(client.connect().await?);
    if !client.call(auth.auth_status(pb::AuthStatusRequest {})).await?.enabled {
        add_root(client, &mut auth).await?;
        crate::user::enable(client, &mut auth).await?;
    }
    // This request needs the role, so it fails if `root` already had another password.
    client.call(auth.user_list(pb::AuthUserListRequest {})).await.map(drop)
}

/// Adds `root` with the pod's password, or without a password if the pod has only a certificate. An existing user stays as it is.
async fn add_root(client: &Client, auth: &mut AuthClient<Pool>) -> Outcome {
    let password = match client.credentials().await? {
        Some(Credentials::Password(name, password)) if name == ROOT && !password.is_empty() => {
            password.clone()
        }
        None if !client.global.tls.cert.is_empty() => String::new(),
        _ => {
            return Err(CtlError::args(
                "enabling authentication needs the password or the certificate of root",
            ));
        }
    };
    let options = Some(UserAddOptions { no_password: password.is_empty() });
    let request = pb::AuthUserAddRequest { name: ROOT.into(), password, options, ..Default::default() };
    match client.call(auth.user_add(request)).await {
        Err(error) if error.cause() != Some(Error::UserExists) => Err(error),
        _ => Ok(()),
    }
}
