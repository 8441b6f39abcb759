//! The requests to Kubernetes, with the pod's service account.

use std::time::Duration;

use cairn_client::dial::Dialer;
use cairn_client::http1::{Request, send_once};
use cairn_client::tls::{Connector, TlsOptions};
use cairn_core::types::ClusterId;
use serde_json::{Value, json};

use super::identity::{Identity, variable};
use super::plan::{REPLACE_WIPED, Record, Spec};
use crate::error::{CtlError, EXIT_BAD_CONNECTION, EXIT_ERROR, Outcome};

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TIMEOUT: Duration = Duration::from_secs(5);
/// Larger than any object that Kubernetes stores.
const BODY_BYTES_MAX: usize = 8 << 20;

/// A client for the StatefulSet and its record.
pub(super) struct Api {
    dialer: Dialer,
    namespace_url: String,
    set_url: String,
    record_url: String,
    pub(super) record_name: String,
}

impl Api {
    pub(super) fn new(pod: &Identity) -> Outcome<Self> {
        let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let (namespace, record_name) = (account("namespace")?, format!("{}-cluster", pod.set));
        let options =
            TlsOptions { trusted_ca_file: Some(format!("{ACCOUNT}/ca.crt").into()), ..TlsOptions::default() };
        let namespace_url = format!("https://{host}:{port}/api/v1/namespaces/{namespace}");
        Ok(Self {
            dialer: Connector::open(&options).map_err(failure)?.into(),
            set_url: format!(
                "https://{host}:{port}/apis/apps/v1/namespaces/{namespace}/statefulsets/{}",
                pod.set
            ),
            record_url: format!("{namespace_url}/configmaps/{record_name}"),
            namespace_url,
            record_name,
        })
    }

    pub(super) async fn spec(&self) -> Outcome<Spec> {
        let set = self.send(Request::new("GET", &self.set_url)).await?.unwrap_or_default();
        if set["spec"]["ordinals"]["start"].as_u64().is_some_and(|start| start != 0) {
            return Err(failure("the StatefulSet's ordinals must start at 0"));
        }
        // A deleted StatefulSet stops its pods as zero replicas do.
        let replicas = set["spec"]["replicas"].as_u64().filter(|_| !is_being_deleted(&set));
        let replicas = replicas.unwrap_or(0).try_into().map_err(failure)?;
        Ok(Spec { replicas, replaces_wiped: set["metadata"]["annotations"][REPLACE_WIPED] == "true" })
    }

    /// Returns whether Kubernetes says that the namespace is being deleted. Its StatefulSet then outlasts its pods.
    pub(super) async fn is_namespace_ending(&self) -> bool {
        let namespace = self.send(Request::new("GET", &self.namespace_url)).await;
        namespace.ok().flatten().is_some_and(|namespace| is_being_deleted(&namespace))
    }

    pub(super) async fn record(&self) -> Outcome<Record> {
        let Some(map) = self.send(Request::new("GET", &self.record_url)).await? else {
            return Ok(Record::Absent);
        };
        let Some(id) = map["data"]["id"].as_str() else { return Ok(Record::Blank) };
        let invalid = |_| failure(format!("the ConfigMap {} has the invalid ID {id:?}", self.record_name));
        ClusterId::from_str_radix(id, 16).map(Record::Cluster).map_err(invalid)
    }

    /// Records the cluster's ID. Each ID has its own field manager, so Kubernetes refuses to overwrite another ID.
    pub(super) async fn write_record(&self, id: ClusterId) -> Outcome {
        let map = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": { "name": self.record_name },
            "data": { "id": format!("{id:x}") },
        });
        let request = Request::new("PATCH", &format!("{}?fieldManager=cairn-{id:x}", self.record_url));
        self.send(request.body("application/apply-patch+yaml", map.to_string())).await.map(drop)
    }

    /// Returns the object in the response, or `None` if Kubernetes says that the object does not exist. An error has
    /// the code [`EXIT_BAD_CONNECTION`] unless Kubernetes has refused the request.
    async fn send(&self, request: Request) -> Outcome<Option<Value>> {
        // The kubelet replaces the token before it expires.
        let request = request.authorization(&format!("Bearer {}", account("token")?));
        let exchange = async {
            let mut reply = send_once(&self.dialer, &request).await.map_err(outage)?;
            let body = reply.read(BODY_BYTES_MAX).await.map_err(outage)?;
            match (reply.status(), serde_json::from_slice::<Value>(&body)) {
                (200 | 201, Ok(object)) => Ok(Some(object)),
                // A 404 without a name is about the path, and may come from a proxy.
                (404, Ok(status)) if status["details"]["name"].is_string() => Ok(None),
                (status, _) => {
                    let text = format!("status {status}: {}", String::from_utf8_lossy(&body).trim());
                    Err(if status == 429 || status >= 500 { outage(text) } else { failure(text) })
                }
            }
        };
        tokio::time::timeout(TIMEOUT, exchange).await.map_err(outage)?
    }
}

fn is_being_deleted(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

fn account(file: &str) -> Outcome<String> {
    let text = std::fs::read_to_string(format!("{ACCOUNT}/{file}"));
    text.map(|text| text.trim().to_owned()).map_err(|error| failure(format!("{ACCOUNT}/{file}: {error}")))
}

fn failure(reason: impl std::fmt::Display) -> CtlError {
    CtlError::new(EXIT_ERROR, format!("Kubernetes API: {reason}"))
}

fn outage(reason: impl std::fmt::Display) -> CtlError {
    CtlError { code: EXIT_BAD_CONNECTION, ..failure(reason) }
}
