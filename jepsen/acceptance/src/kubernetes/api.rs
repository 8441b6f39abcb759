//! A client of the API server. Requests go through `kubectl proxy`, which adds TLS and the credentials.

use std::collections::BTreeMap;

use cairn_harness::http::{self, Request};
use cairn_harness::{Process, free_port, loopback_url};
use serde_json::{Value, json};

use super::kubeadm::Kubeadm;
use super::wait::wait_for;

/// The path of a custom resource that no controller changes.
pub(super) const WIDGETS: &str = "/apis/example.test/v1/namespaces/default/widgets";

/// The revision of each object's last change, by the object's name.
pub(super) type Versions = BTreeMap<String, u64>;

/// The result of a list request.
pub(super) struct List {
    pub(super) revision: u64,
    pub(super) versions: Versions,
}

/// The client. Its methods retry until the API server responds, except for [`Api::expect_status`] and
/// [`Api::try_create_widget`].
pub(super) struct Api {
    url: String,
    _proxy: Process,
}

impl Api {
    pub(super) fn connect(kubeadm: &Kubeadm) -> Self {
        let port = free_port();
        let proxy =
            kubeadm.spawn(kubeadm.command("kubectl").args(["proxy", &format!("--port={port}")]), "proxy");
        Self { url: loopback_url(port), _proxy: proxy }
    }

    /// Sends one GET request, and fails unless the response has `status`.
    pub(super) fn expect_status(&self, path: &str, status: u16) -> Result<(), String> {
        send(&self.request("GET", path), &[status]).map(drop)
    }

    pub(super) fn get(&self, path: &str) -> Value {
        let body = wait_for(path, || send(&self.request("GET", path), &[200]));
        serde_json::from_str(&body).expect("the response is JSON")
    }

    pub(super) fn delete(&self, path: &str) {
        wait_for(path, || send(&self.request("DELETE", path), &[200, 404]));
    }

    pub(super) fn list(&self, path: &str) -> List {
        let list = self.get(path);
        let items = list["items"].as_array().expect("a list has items");
        List {
            revision: revision(&list),
            versions: items.iter().map(|item| (name(item), revision(item))).collect(),
        }
    }

    pub(super) fn create(&self, path: &str, object: &Value) {
        let request = self.request("POST", path).body("application/json", object.to_string());
        // A conflict means that an earlier attempt has succeeded.
        wait_for(path, || send(&request, &[201, 409]));
    }

    pub(super) fn patch(&self, path: &str, patch: &Value) {
        let request = self.request("PATCH", path).body("application/merge-patch+json", patch.to_string());
        wait_for(path, || send(&request, &[200]));
    }

    /// Patches an object if its last change has this revision, and returns the object. Returns `None` after a conflict.
    pub(super) fn patch_at(&self, path: &str, revision: u64, mut patch: Value) -> Option<Value> {
        patch["metadata"]["resourceVersion"] = revision.to_string().into();
        let request = self.request("PATCH", path).body("application/merge-patch+json", patch.to_string());
        let body = wait_for(path, || send(&request, &[200, 409]));
        let object: Value = serde_json::from_str(&body).expect("the response is JSON");
        (object["kind"] != "Status").then_some(object)
    }

    pub(super) fn define_widgets(&self) {
        let schema = json!({ "openAPIV3Schema": { "type": "object" } });
        let definition = json!({
            "metadata": { "name": "widgets.example.test" },
            "spec": {
                "group": "example.test",
                "names": { "kind": "Widget", "plural": "widgets" },
                "scope": "Namespaced",
                "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
            },
        });
        self.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition);
    }

    pub(super) fn create_widget(&self, name: &str) {
        self.create(WIDGETS, &widget(name));
    }

    pub(super) fn try_create_widget(&self, name: &str) -> Result<(), String> {
        send(&self.request("POST", WIDGETS).body("application/json", widget(name).to_string()), &[201])
            .map(drop)
    }

    fn request(&self, method: &'static str, path: &str) -> Request {
        Request::new(method, &format!("{}{path}", self.url))
    }
}

fn widget(name: &str) -> Value {
    json!({ "apiVersion": "example.test/v1", "kind": "Widget", "metadata": { "name": name } })
}

/// Returns an object's name.
pub(super) fn name(object: &Value) -> String {
    object["metadata"]["name"].as_str().expect("an object has a name").to_owned()
}

/// Returns the resource version of an object or a list, which is a revision of the store.
pub(super) fn revision(object: &Value) -> u64 {
    let version = object["metadata"]["resourceVersion"].as_str().and_then(|text| text.parse().ok());
    version.expect("a resource version is a number")
}

/// Returns the body of the response if it has one of `statuses`.
fn send(request: &Request, statuses: &[u16]) -> Result<String, String> {
    let response = http::send(request).map_err(|error| error.to_string())?;
    let (status, body) = (response.status, response.text());
    if statuses.contains(&status) { Ok(body) } else { Err(format!("status {status}: {body}")) }
}
