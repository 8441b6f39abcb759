//! The watchers of an era. One of them records all changes, against which the checkers test the others and all responses.

use std::rc::Rc;

use cairn_checkers::Change;
use cairn_checkers::recording::WatchStream;
use cairn_core::api::{WatchCreateRequest, WatchResponse};
use cairn_core::types::{Event, EventKind};
use cairn_guest::{Answer, Call, Operation};
use cairn_sim::history::convert::{self, text};
use cairn_sim::time::{MS, SECOND};
use cairn_sim::workload::watch;
use futures::StreamExt as _;

use super::{Era, Run};
use crate::plan::Setting;

impl Run {
    pub(super) fn start_watchers(self: &Rc<Self>) {
        self.repeat(300 * MS, async |run, era| run.record_changes(era).await);
        let shared = self.generate(&self.era(), watch::create);
        for _ in 0..if self.plan.has(Setting::GrpcProxy) { 3 } else { 1 } {
            let shared = shared.clone();
            self.repeat(2 * SECOND, async move |run, era| {
                let own = run.generate(era, watch::create);
                // A proxy coalesces watchers that differ only in their start.
                let shared = WatchCreateRequest { start_revision: own.start_revision, ..shared.clone() };
                run.watch(era, if run.dice.one_in(3) { own } else { shared }).await;
            });
        }
    }

    async fn watch(&self, era: &Era, request: WatchCreateRequest) {
        let mut stream = WatchStream { request: convert::watch_request(&request), responses: Vec::new() };
        let (route, timeout) = (self.draw_route().0, self.dice.below(20 * SECOND));
        let mut answers = era.client.send(&Call {
            route,
            namespace: era.namespace(),
            timeout,
            operation: Operation::Watch(request),
        });
        while let Some(Answer::Watch { revision, created, canceled, compact_revision, events }) =
            answers.next().await
        {
            let response = WatchResponse {
                revision,
                created,
                canceled,
                compact_revision,
                events: events.into(),
                ..Default::default()
            };
            stream.responses.push(convert::watch_response(&response));
            if canceled {
                break;
            }
        }
        era.recording.borrow_mut().watches.push(stream);
    }

    /// Follows one member for a while. The range omits only the keys of floods.
    async fn record_changes(&self, era: &Era) {
        let (host, start_revision) = (self.any_member(), era.recording.borrow().revision + 1);
        let (key, range_end) = ("c".into(), "\0".into());
        let request = WatchCreateRequest {
            key,
            range_end,
            start_revision,
            progress_notify: true,
            ..Default::default()
        };
        let call = Call {
            route: self.route(&[host]),
            namespace: String::new(),
            timeout: 3 * SECOND,
            operation: Operation::Watch(request),
        };
        let mut answers = era.client.send(&call);
        while let Some(Answer::Watch { revision, created, canceled, events, .. }) = answers.next().await {
            if canceled {
                return self.journal.fail(
                    "watch reliable",
                    format_args!("m{host} has compacted {start_revision}, which nobody requested"),
                );
            }
            events.iter().for_each(|event| self.record_change(era, event));
            if !created {
                let mut recording = era.recording.borrow_mut();
                recording.revision =
                    recording.revision.max(events.last().map_or(revision, |event| event.kv.mod_revision));
            }
        }
    }

    fn record_change(&self, era: &Era, Event { kind, kv, .. }: &Event) {
        let (key, value) = (text(&kv.key), (*kind == EventKind::Put).then(|| text(&kv.value)));
        if let Some(key) = key.strip_prefix(&era.namespace()) {
            era.recording.borrow_mut().changes.push(Change {
                revision: kv.mod_revision,
                key: key.to_owned(),
                value,
                lease: kv.lease,
            });
        } else if value.is_none() {
            self.check_deletion(era, &key);
        }
    }
}
