//! Keeps the names of v2 keys from callers who could not list them.
//!
//! The decision is made for each report, because the counts outlive a change of the authentication.

use std::time::Duration;

use cairn_core::api::{Request, ResponseBody, V2Request, V2Result};
use cairn_core::v2::Path;
use cairn_core::v2::import::AUTH_DIRECTORY;
use cairn_usage::{Kind, Subject};

use super::ClientHandle;
use crate::dispatch::Dispatcher;

/// How long a report waits for a blocked node.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

impl ClientHandle {
    /// Returns a function that gives a label for each name that this client must not see. Only `root` may get counts as a user.
    pub async fn v2_labels(&self) -> impl Fn(Subject<'_>) -> Option<&'static str> + use<> {
        let is_root = self.user().is_some();
        let is_protected = !is_root && has_v2_auth(&self.admission.0.dispatcher).await.unwrap_or(true);
        move |subject| match subject.kind {
            _ if is_root => None,
            Kind::Label | Kind::Key | Kind::Prefix => None,
            _ if is_protected => Some("protected v2 keys"),
            _ => subject.bytes.windows(2).any(|pair| pair == b"/_").then_some("hidden v2 keys"),
        }
    }
}

/// Returns whether the v2 API has authentication enabled, or `None` if the node does not say.
async fn has_v2_auth(dispatcher: &Dispatcher) -> Option<bool> {
    let path = Path::new(&[AUTH_DIRECTORY, b"/enabled"].concat())?;
    let request = Request::V2(V2Request::Get { path, recursive: false, quorum: false, now: 0 });
    let reply = tokio::time::timeout(READ_TIMEOUT, dispatcher.request(request, None)).await.ok()?.ok()?;
    let ResponseBody::V2(response) = reply.response.body else { return None };
    Some(matches!(&response.result, V2Result::Event(event) if event.node.value.as_deref() == Some(b"true")))
}
