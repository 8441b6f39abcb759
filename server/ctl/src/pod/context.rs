//! A pod's access to its settings, its volume, Kubernetes and the other pods.

use std::time::Duration;

use cairn_client::Pool;
use cairn_client::proto::etcdserverpb as pb;
use cairn_core::api::Member;
use cairn_core::types::ClusterId;
use cairn_datadir::data_dir::DataDir;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use pb::cluster_client::ClusterClient;

use super::api::Api;
use super::identity::{Identity, variable};
use super::plan::Record;
use crate::args::Global;
use crate::client::Client;
use crate::error::{CtlError, EXIT_ERROR, Outcome};
use crate::login::Credentials;

/// The pause before a failed step is repeated.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// These settings would make the server use other files, or found a cluster by itself.
const REFUSED: [&str; 6] = [
    "ETCD_CONFIG_FILE",
    "ETCD_WAL_DIR",
    "ETCD_FORCE_NEW_CLUSTER",
    "ETCD_DISCOVERY",
    "ETCD_DISCOVERY_SRV",
    "ETCD_DISCOVERY_TOKEN",
];

pub(super) struct Context {
    pub(super) pod: Identity,
    pub(super) dir: DataDir,
    pub(super) api: Api,
    global: Global,
    /// The connection that responded last. Keeping it saves a login for each request.
    connection: Option<(Client, Pool)>,
}

/// A member list that a quorum has confirmed.
pub(super) struct Running {
    pub(super) id: ClusterId,
    pub(super) members: Vec<Member>,
    /// A client of the member that responded.
    pub(super) client: Client,
}

impl Context {
    /// Reads the server's own variables, so that the commands and the server cannot disagree.
    pub(super) async fn new(client: &Client) -> Outcome<Self> {
        if let Some(name) = REFUSED.into_iter().find(|name| variable(name).is_ok()) {
            return Err(CtlError::args(format!("{name} must not be set in the StatefulSet")));
        }
        let pod = Identity::new(
            &variable("ETCD_NAME")?,
            &variable("ETCD_INITIAL_ADVERTISE_PEER_URLS")?,
            &variable("ETCD_ADVERTISE_CLIENT_URLS")?,
        )?;
        let dir = DataDir::new(&variable("ETCD_DATA_DIR")?, None);
        client.check().await?;
        Ok(Self { api: Api::new(&pod)?, pod, dir, global: client.global.clone(), connection: None })
    }

    /// Returns a client of this pod's own server, which no outdated name can lead elsewhere. Its traffic stays in the pod,
    /// so the certificate need not have that address.
    pub(super) fn loopback(&self) -> Client {
        let mut global =
            Global { endpoints: vec![self.pod.client_url_at("127.0.0.1")], ..self.global.clone() };
        global.tls.insecure_skip_tls_verify = global.endpoints[0].starts_with("https:");
        Client::new(global)
    }

    /// Returns the credentials with which the pod logs in.
    pub(super) fn credentials(&self) -> Outcome<Option<Credentials>> {
        self.global.login.credentials()
    }

    /// Asks the pods with the given ordinals at once, and returns the first list. If an ID is recorded, other clusters
    /// are ignored: a pod's name may still resolve to an address that another pod has taken.
    pub(super) async fn ask(
        &mut self,
        record: Record,
        ordinals: impl Iterator<Item = u32>,
    ) -> Option<Running> {
        if let Some((client, pool)) = self.connection.take()
            && let Ok(running) = list(&client, &pool, record).await
        {
            self.connection = Some((client, pool));
            return Some(running);
        }
        let ask = |ordinal| {
            let url = self.pod.client_url_of(ordinal);
            let client = Client::new(Global { endpoints: vec![url.clone()], ..self.global.clone() });
            async move {
                let described = |error| format!("{url}: {error}");
                let pool = client.connect().await.map_err(described)?;
                Ok::<_, String>((list(&client, &pool, record).await.map_err(described)?, pool))
            }
        };
        let (mut responses, mut errors): (FuturesUnordered<_>, _) = (ordinals.map(ask).collect(), Vec::new());
        while let Some(response) = responses.next().await {
            match response {
                Ok((running, pool)) => {
                    self.connection = Some((running.client.clone(), pool));
                    return Some(running);
                }
                Err(error) => errors.push(error),
            }
        }
        errors.iter().for_each(|error| eprintln!("{error}"));
        None
    }
}

async fn list(client: &Client, pool: &Pool, record: Record) -> Outcome<Running> {
    let mut cluster = ClusterClient::new(pool.clone());
    let response = client.call(cluster.member_list(pb::MemberListRequest { linearizable: true })).await?;
    let id = response.header.unwrap_or_default().cluster_id;
    if matches!(record, Record::Cluster(recorded) if recorded != id) {
        return Err(CtlError::new(EXIT_ERROR, format!("this member belongs to another cluster, {id:x}")));
    }
    Ok(Running {
        id,
        members: response.members.into_iter().map(Member::from).collect(),
        client: client.clone(),
    })
}
