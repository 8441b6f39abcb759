//! Clients of the v2 store. Like Patroni, they refresh a key with a TTL, take it over when it expires, and
//! wait for its changes. In between they send other random requests.

use bytes::Bytes;
use cairn_core::api::{Request, ResponseBody, V2Op, V2Request, V2Result};
use cairn_core::v2::{Command, Expected, Path, Watch};

use super::Generator;
use super::script::{Completion, Script, ScriptHistory};
use crate::random::{choose, pick};

/// A client of the v2 store.
#[derive(Clone, Debug, Default)]
pub struct V2 {
    /// The index in the client's last response.
    index: u64,
    /// The value in the client's last change.
    value: Bytes,
}

fn path(generator: &mut Generator<'_>) -> Path {
    const PATHS: [&str; 8] = ["/s/leader", "/s/leader", "/s/a", "/s/b", "/s", "/s/_own", "/t/a/b", "/t"];
    Path::new(pick(generator.rng, &PATHS).as_bytes()).expect("the path is short")
}

impl V2 {
    fn change(&mut self, generator: &mut Generator<'_>) -> Command {
        let (path, value) = (path(generator), generator.value());
        let ttl = generator.rng.chance(1, 2).then(|| 1 + generator.rng.below(4));
        let refresh = ttl.is_some() && generator.rng.chance(1, 4);
        let index = if generator.rng.chance(1, 2) { self.index } else { 0 };
        let last_value = std::mem::replace(&mut self.value, value.clone());
        let expected =
            Expected { value: if generator.rng.chance(1, 4) { last_value } else { Bytes::new() }, index };
        let dir = generator.rng.chance(1, 10);
        match choose(generator.rng, &[6, 4, 1, 3, 3, 2, 1]) {
            0 => Command::Set { path, dir, value, ttl, refresh },
            1 => Command::Create { path, dir, value, ttl },
            2 => Command::CreateInOrder {
                path,
                dir,
                value,
                ttl: ttl.or(generator.rng.chance(7, 8).then_some(2)),
            },
            3 => Command::Update { path, value, ttl, refresh },
            4 => Command::CompareAndSwap { path, expected, value, ttl, refresh },
            5 => Command::Delete {
                path,
                dir: generator.rng.chance(1, 2),
                recursive: generator.rng.chance(1, 2),
            },
            _ => Command::CompareAndDelete { path, expected },
        }
    }
}

impl Script for V2 {
    fn next(&mut self, generator: &mut Generator<'_>) -> Request {
        let now = generator.unix;
        Request::V2(match choose(generator.rng, &[12, 8, 6, 2, 1]) {
            0 => V2Request::Change(V2Op { command: self.change(generator), now }),
            1 => {
                let (recursive, quorum) = (generator.rng.chance(1, 2), generator.rng.chance(2, 3));
                V2Request::Get { path: path(generator), recursive, quorum, now }
            }
            4 => V2Request::Stats,
            kind => {
                let since = (self.index + 1).saturating_sub(generator.rng.below(3)).max(1);
                let watch = Watch { path: path(generator), recursive: generator.rng.chance(1, 2), since };
                if kind == 2 { V2Request::Wait(watch) } else { V2Request::Find(watch) }
            }
        })
    }

    fn complete(&mut self, completion: Completion<'_>, _history: &mut ScriptHistory) {
        if let Some(Ok(response)) = completion.reply
            && let ResponseBody::V2(found) = &response.body
        {
            self.index = match &found.result {
                V2Result::Event(event) => event.index().max(1),
                _ => found.index,
            };
        }
    }
}
