//! A client that fills the quota and then frees space as an operator would: it compacts, defragments and
//! disarms the alarm.

use cairn_core::api::{AlarmAction, AlarmKind, AlarmRequest, PutRequest, Request};
use cairn_core::error::Error;

use super::Generator;
use super::script::{Completion, Script, ScriptHistory};
use crate::random::noise;

/// The bytes of a value.
const VALUE_BYTES: usize = 2000;

/// The client's next step.
#[derive(Clone, Copy, Debug, Default)]
pub enum Quota {
    /// Writes until the quota is exceeded.
    #[default]
    Fill,
    /// Compacts to the current revision.
    Compact,
    /// Defragments a member.
    Defragment,
    /// Disarms the NOSPACE alarm.
    Disarm,
}

impl Script for Quota {
    fn next(&mut self, generator: &mut Generator<'_>) -> Request {
        match self {
            Self::Fill => {
                let mut value = format!("v{}.{}", generator.number, noise(generator.number, VALUE_BYTES));
                value.truncate(VALUE_BYTES);
                let key = format!("q{:02}", generator.rng.below(4)).into();
                Request::Put(PutRequest { key, value: value.into(), ..PutRequest::default() })
            }
            Self::Compact => Request::Compact { revision: generator.revision, physical: false },
            Self::Defragment => Request::Defragment,
            Self::Disarm => Request::Alarm(AlarmRequest {
                action: AlarmAction::Deactivate,
                member_id: generator.member,
                alarm: Some(AlarmKind::NoSpace),
            }),
        }
    }

    fn complete(&mut self, completion: Completion<'_>, _history: &mut ScriptHistory) {
        *self = match (*self, completion.reply) {
            (Self::Fill, Some(Err(Error::NoSpace))) => Self::Compact,
            (Self::Fill, _) => Self::Fill,
            (Self::Compact, _) => Self::Defragment,
            (Self::Defragment, _) => Self::Disarm,
            (Self::Disarm, _) => Self::Fill,
        };
    }
}
