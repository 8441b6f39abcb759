//! An administrator who raises and disarms alarms, takes snapshots and starts downgrades.
//!
//! Only the core's simulation has this client. In whole servers, these requests change what the judge may demand, so the
//! operator sends them.

use cairn_core::api::{AlarmAction, AlarmKind, AlarmRequest, DowngradeAction, Request};

use super::Generator;
use super::script::{Completion, Script, ScriptHistory};
use crate::random::{choose, pick};

/// The administrator.
#[derive(Clone, Debug, Default)]
pub struct Maintenance {
    /// The request that reverts the last one. It is repeated until it has a reply, so that the other clients can work.
    undo: Option<Request>,
    is_undoing: bool,
}

impl Script for Maintenance {
    fn next(&mut self, generator: &mut Generator<'_>) -> Request {
        self.is_undoing = self.undo.is_some();
        if let Some(undo) = &self.undo {
            return undo.clone();
        }
        match choose(generator.rng, &[1, 4, 4]) {
            0 => {
                let unnamed = AlarmKind::Unnamed(3 + generator.rng.below(2) as i64);
                let kinds = [None, Some(AlarmKind::NoSpace), Some(AlarmKind::Corrupt), Some(unnamed)];
                let alarm = pick(generator.rng, &kinds);
                let request =
                    AlarmRequest { action: AlarmAction::Deactivate, member_id: generator.member, alarm };
                self.undo = Some(Request::Alarm(request.clone()));
                Request::Alarm(AlarmRequest { action: AlarmAction::Activate, ..request })
            }
            1 => Request::Snapshot,
            _ => {
                let actions = [DowngradeAction::Validate, DowngradeAction::Enable, DowngradeAction::Cancel];
                let version = pick(generator.rng, &["3.4", "3.5", "3.6", "3.7", "none"]).to_owned();
                Request::Downgrade { action: pick(generator.rng, &actions), version }
            }
        }
    }

    fn complete(&mut self, completion: Completion<'_>, _history: &mut ScriptHistory) {
        if self.is_undoing && matches!(completion.reply, Some(Ok(_))) {
            self.undo = None;
        }
    }
}
