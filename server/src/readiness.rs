//! Decides when a member opens its client ports and its DNS ports, and when it reports that it is ready.
//!
//! [`Readiness::next`] makes every decision, and [`Gate`] performs its steps. An open port does not imply that a request
//! succeeds: admission refuses what the member cannot serve.

use std::time::Duration;

use cairn_core::node::condition::Limit;
use cairn_net::dispatch::handle::{MemberStatus, ServingPeer};
use cairn_net::follow;
use tokio::sync::watch;
use tokio::time::{Instant, Interval, interval_at, timeout_at};

use crate::dns::{self, Dns};
use crate::log::{self, hex};
use crate::member::Member;
use crate::ports::Listeners;
use crate::sd_notify;

/// How long a member without a state keeps its client ports closed, unless it finds a serving peer. Clients do not notice
/// a shorter repair, and probes learn the reason for a longer one.
const REPAIR_QUIET_TIME: Duration = Duration::from_secs(1);
/// The interval of the warning of a member that is not ready yet, as in etcd.
const NOT_READY_INTERVAL: Duration = Duration::from_secs(7);

/// How far a member has opened to clients. It never goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Readiness {
    /// The client ports serve only the diagnosis and the status page. Other clients wait.
    Closed,
    /// The client ports are served early, so that operators and probes can see why the member is not ready.
    StatusOnly,
    /// The member has caught up with a leader, or its full disk prevents that.
    Serving,
}

/// An event that can change the [`Readiness`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Trigger {
    /// The peer ports are served.
    Started {
        /// Whether the member is a learner in a transition, or has diverged from etcd.
        is_shadow: bool,
        in_transition: bool,
    },
    /// The member started without a state, and [`REPAIR_QUIET_TIME`] has passed or a peer serves its clients.
    QuietTimeEnded,
    /// A peer belongs to another history, so this member may never find a leader.
    OtherHistory,
    /// A peer has shown that this member has lost data, which may take long to return.
    Withdrawn,
    /// Another [`NOT_READY_INTERVAL`] has passed.
    Reminder,
    /// The member has published its attributes through Raft, or relies on those of an earlier run.
    Published,
}

/// An action of the [`Gate`]. Opening a port for the second time does nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    ServeClients,
    ServeDns,
    LogShadow,
    LogNotReady,
    LogReady,
    NotifyServiceManager,
}

impl Readiness {
    /// Returns the readiness after `trigger`, and the steps that lead there.
    fn next(self, trigger: Trigger) -> (Self, &'static [Step]) {
        use Readiness::{Closed, Serving, StatusOnly};
        use Step::{LogNotReady, LogReady, LogShadow, NotifyServiceManager, ServeClients, ServeDns};

        match (self, trigger) {
            // A shadow publishes no client URLs before its promotion. A voter in a transition waits like any member, and its DNS
            // server waits with it.
            (Closed, Trigger::Started { is_shadow, in_transition }) => match (is_shadow, in_transition) {
                (false, false) => (Closed, &[ServeDns]),
                (false, true) => (Closed, &[]),
                (true, false) => (StatusOnly, &[ServeClients, LogShadow, NotifyServiceManager, ServeDns]),
                (true, true) => (StatusOnly, &[ServeClients, LogShadow, NotifyServiceManager]),
            },
            // A service manager would otherwise kill a long repair, which would then start over.
            // A silent member of another history would pass for dead, although it may have the only good copy.
            (Closed, Trigger::QuietTimeEnded | Trigger::OtherHistory | Trigger::Withdrawn) => {
                (StatusOnly, &[ServeClients, NotifyServiceManager])
            }
            (Closed, Trigger::Reminder) => (Closed, &[LogNotReady]),
            (Closed | StatusOnly | Serving, Trigger::Published) => {
                (Serving, &[ServeClients, ServeDns, LogReady, NotifyServiceManager])
            }
            (
                StatusOnly | Serving,
                Trigger::Started { .. }
                | Trigger::QuietTimeEnded
                | Trigger::OtherHistory
                | Trigger::Withdrawn
                | Trigger::Reminder,
            ) => (self, &[]),
        }
    }
}

/// Owns a member's [`Readiness`], with its timers and the DNS server. Dropping it stops the DNS server.
pub(crate) struct Gate {
    readiness: Readiness,
    /// The end of the quiet time, if that is still ahead.
    quiet_until: Option<Instant>,
    status: watch::Receiver<MemberStatus>,
    reminders: Interval,
    bound_dns: Option<Dns>,
    dns: Option<dns::Serving>,
}

impl Gate {
    /// Performs the first steps for a member whose peer ports are served. `lacks_state` says that the member must fetch its
    /// state from a peer.
    pub(crate) fn start(
        member: &Member,
        listeners: &mut Listeners,
        dns: Option<Dns>,
        lacks_state: bool,
    ) -> Result<Self, String> {
        let now = Instant::now();
        let mut gate = Self {
            readiness: Readiness::Closed,
            quiet_until: lacks_state.then_some(now + REPAIR_QUIET_TIME),
            status: member.client_services.handle.status(),
            reminders: interval_at(now + NOT_READY_INTERVAL, NOT_READY_INTERVAL),
            bound_dns: dns,
            dns: None,
        };
        gate.handle(started(member), member, listeners)?;
        Ok(gate)
    }

    /// Returns whether no client can have reached the member yet.
    pub(crate) fn is_closed(&self) -> bool {
        self.readiness == Readiness::Closed
    }

    /// Waits for the next timer. Cancelling the wait loses no trigger.
    pub(crate) async fn timer(&mut self) -> Trigger {
        match self.quiet_until {
            // The quiet time ends before the first reminder.
            Some(end) => {
                let has_peer = |status: &MemberStatus| matches!(status.serving_peer, ServingPeer::Found(_));
                drop(timeout_at(end, self.status.wait_for(has_peer)).await);
                self.quiet_until = None;
                Trigger::QuietTimeEnded
            }
            None => {
                self.reminders.tick().await;
                Trigger::Reminder
            }
        }
    }

    /// Performs the steps that `trigger` calls for.
    pub(crate) fn handle(
        &mut self,
        trigger: Trigger,
        member: &Member,
        listeners: &mut Listeners,
    ) -> Result<(), String> {
        let (next, steps) = self.readiness.next(trigger);
        self.readiness = next;
        for step in steps {
            match step {
                Step::ServeClients => listeners.open_to_clients(),
                Step::ServeDns => {
                    if let Some(bound) = self.bound_dns.take() {
                        let dispatcher = member.client_services.dispatcher.clone();
                        self.dns = Some(bound.serve(&listeners.guards, |prefix, out| {
                            follow::member(dispatcher, prefix.into(), out)
                        })?);
                    }
                }
                Step::LogShadow => tracing::info!(
                    "the cluster may have members of etcd; this member is a shadow and serves only its status"
                ),
                Step::LogNotReady => tracing::warn!(
                    "local-member-id" = hex(member.member_id),
                    "failed to publish local member to cluster through raft; it serves no clients until it has caught up \
                     with a leader"
                ),
                Step::LogReady => {
                    log::forget_warnings();
                    tracing::info!("ready to serve client requests");
                }
                Step::NotifyServiceManager => sd_notify::ready(),
            }
        }
        Ok(())
    }
}

/// Describes a member at its start. No other function of this module reads the member's status.
fn started(member: &Member) -> Trigger {
    let services = &member.client_services;
    let is_shadow = services.handle.status().borrow().is_limited(Limit::Shadow);
    Trigger::Started { is_shadow, in_transition: services.started_in_transition }
}

#[cfg(test)]
mod tests {
    use super::Readiness::{Closed, Serving, StatusOnly};
    use super::Step::{LogNotReady, LogReady, LogShadow, NotifyServiceManager, ServeClients, ServeDns};
    use super::*;

    #[test]
    fn each_trigger_has_its_steps_in_each_state() {
        const READY: &[Step] = &[ServeClients, ServeDns, LogReady, NotifyServiceManager];
        let started = |is_shadow, in_transition| Trigger::Started { is_shadow, in_transition };
        // The trigger, its result in `Closed`, and whether it has that result in the other states too. If not, it does nothing there.
        let table: [(Trigger, Readiness, &[Step], bool); 9] = [
            (started(false, false), Closed, &[ServeDns], false),
            (started(false, true), Closed, &[], false),
            (
                started(true, false),
                StatusOnly,
                &[ServeClients, LogShadow, NotifyServiceManager, ServeDns],
                false,
            ),
            (started(true, true), StatusOnly, &[ServeClients, LogShadow, NotifyServiceManager], false),
            (Trigger::QuietTimeEnded, StatusOnly, &[ServeClients, NotifyServiceManager], false),
            (Trigger::OtherHistory, StatusOnly, &[ServeClients, NotifyServiceManager], false),
            (Trigger::Withdrawn, StatusOnly, &[ServeClients, NotifyServiceManager], false),
            (Trigger::Reminder, Closed, &[LogNotReady], false),
            (Trigger::Published, Serving, READY, true),
        ];
        for (trigger, next, steps, applies_when_open) in table {
            assert_eq!(Closed.next(trigger), (next, steps), "{trigger:?}");
            for open in [StatusOnly, Serving] {
                let expected = if applies_when_open { (next, steps) } else { (open, &[][..]) };
                assert_eq!(open.next(trigger), expected, "{trigger:?} in {open:?}");
            }
            // The service manager hears of the start exactly when the client ports open.
            assert_eq!(steps.contains(&ServeClients), next != Closed, "{trigger:?}");
            assert_eq!(steps.contains(&NotifyServiceManager), next != Closed, "{trigger:?}");
        }
    }
}
