//! A cache of the widgets that follows the protocol of Kubernetes' informers.
//!
//! It lists once and then watches. It resumes a closed watch from the last event, and lists again only when the
//! API server reports that the revision has expired. A lost or repeated event therefore stays visible.

use cairn_harness::Process;
use serde_json::Value;

use super::api::{Api, List, Versions, WIDGETS, name, revision};
use super::kubeadm::Kubeadm;
use super::wait::wait_for;

/// The cache and its watch.
pub(super) struct Informer {
    kubeadm: Kubeadm,
    cache: List,
    /// A `kubectl` that prints one event per line.
    watch: Process,
    /// The number of the watch's events that the cache includes.
    handled: usize,
    history: Vec<String>,
}

impl Informer {
    pub(super) fn start(kubeadm: &Kubeadm, api: &Api) -> Self {
        let cache = api.list(WIDGETS);
        let watch = watch_from(kubeadm, cache.revision);
        Self { kubeadm: kubeadm.clone(), cache, watch, handled: 0, history: Vec::new() }
    }

    /// Handles events until the cache equals `expected`.
    pub(super) fn await_state(&mut self, api: &Api, expected: &Versions) {
        wait_for("the informer", || {
            self.handle_events(api);
            let cached = &self.cache.versions;
            if cached == expected {
                Ok(())
            } else {
                Err(format!("it has {cached:?} instead of {expected:?}"))
            }
        });
    }

    /// Returns the events since the last call, each as its type and the object's name. `LISTED` marks a new list.
    pub(super) fn take_history(&mut self) -> Vec<String> {
        std::mem::take(&mut self.history)
    }

    /// Handles the events that have arrived, and resumes a closed watch.
    pub(super) fn handle_events(&mut self, api: &Api) {
        let closed = self.watch.exit_status().is_some();
        let log = self.watch.log();
        // The other lines are kubectl's errors, or incomplete.
        let events = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        for event in events.skip(self.handled) {
            self.handled += 1;
            let (kind, object) = (event["type"].as_str().expect("an event has a type"), &event["object"]);
            if kind != "ERROR" {
                self.cache.revision = revision(object);
                self.cache.versions.insert(name(object), revision(object));
                self.history.push(format!("{kind} {}", name(object)));
            } else if object["code"] == 410 {
                self.cache = api.list(WIDGETS);
                self.history.push("LISTED".to_owned());
            }
        }
        if closed {
            self.watch = watch_from(&self.kubeadm, self.cache.revision);
            self.handled = 0;
        }
    }
}

fn watch_from(kubeadm: &Kubeadm, revision: u64) -> Process {
    let path = format!("{WIDGETS}?watch=true&resourceVersion={revision}");
    kubeadm.spawn(kubeadm.command("kubectl").args(["get", "--raw", &path]), "watch")
}
