//! Sends odd requests to a member of etcd and to a Cairn voter, and checks that both keep serving the same state.
//!
//! [`request`] gives each generated request a caller and a target, [`phase`] switches authentication and alarms, and
//! [`state`] compares the members.

mod flags;
mod pair;
mod phase;
mod request;
mod run;
mod state;

use std::num::NonZeroU16;

use cairn_e2e::comparison::defects;
use cairn_harness::figures::Figures;
use cairn_harness::{Binary, Error, Result};

pub use self::flags::OddRequests;
use self::run::Run;

/// A replay takes other paths than a concurrent run, so it gets this many further requests to fail.
const REPLAY_MARGIN: u64 = 3_000;

impl OddRequests {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A member exits or stops serving, or the members differ.
    pub async fn run(&self, binary: &Binary) -> Result<Figures> {
        let release = defects::release(&self.etcd)?;
        let mut flags = self.clone();
        let mut failure: Option<Error> = None;
        // A failure is replayed without concurrency, and then with a comparison after each request.
        loop {
            let mut run = Run::start(flags.clone(), release, binary).await?;
            let error = match (run.complete(2 * usize::from(flags.concurrency.get()) + 2).await, failure) {
                (Ok(figures), None) => return Ok(figures),
                (Ok(_), Some(error)) => return Err(error.with("the replay has passed")),
                (Err(error), _) => error.with(format!("flags of this run: {flags}")),
            };
            let is_serial = flags.concurrency == NonZeroU16::MIN;
            let is_exact =
                flags.check_every.get() == 1 || flags.check_from.is_some_and(|it| it <= run.verified);
            if self.no_replay || is_serial && is_exact {
                return Err(error);
            }
            flags.requests = run.sent + REPLAY_MARGIN;
            if is_serial {
                flags.check_from = Some(run.verified);
            } else {
                flags.concurrency = NonZeroU16::MIN;
                flags.check_every = flags.check_every.min(phase::ROUND.try_into().map_err(Error::new)?);
            }
            println!("{error}\n\nreplaying with {flags}");
            failure = Some(error);
        }
    }
}
