//! The accidents that hit a cluster before its first random event.
//!
//! They need members with their first flags, their first connections or an intact log. Random events soon change all of these.

use std::rc::Rc;

use cairn_machine::world::sleep;
use cairn_sim::fault::Fault;

use super::Run;
use crate::plan::{Release, Setting};

impl Run {
    /// Causes at most one accident, and makes the cluster whole again.
    pub(super) async fn open_with_accident(self: &Rc<Self>) {
        if self.plan.origin != Release::Current || self.programs.only.is_some() {
            return;
        }
        let (voters, host) = (self.situation().voters(), self.any_member());
        let has_spare = voters.len() >= 3;
        let disturb_leases = || self.era().leases.borrow_mut().disturb();
        match self.dice.below(8) {
            0 | 1 => return self.drill_with_short_log(host).await,
            2 if has_spare => {
                disturb_leases();
                self.silence(host);
            }
            // The founder's flags still describe a cluster of one.
            3.. if has_spare && self.plan.has(Setting::Grown) => {
                disturb_leases();
                self.inject(Fault::Wipe, 0);
                sleep(6 * self.plan.election_timeout).await;
            }
            // The recovery would shrink a cluster that is meant to have a minority of two.
            3 if has_spare && !self.plan.spares_majority => {
                disturb_leases();
                self.wipe_quorum(&voters).await;
            }
            4 | 5 if has_spare => {
                disturb_leases();
                self.recover_with_retired_volume(&voters).await;
            }
            _ => return,
        }
        self.audit().await;
        self.make_whole().await;
    }
}
