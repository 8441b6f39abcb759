//! Triggers a fault at the moment when a member starts a rare activity. The nemesis then chooses the kind of
//! fault.

use cairn_core::rng::Rng;
use cairn_core::types::MemberId;

use crate::coverage::Activity;
use crate::time::{MS, SECOND};
use crate::world::{FaultEvent, World};

/// For this long after its start, an activity without a duration counts as being in progress.
pub(super) const RECENT_NANOS: u64 = 300 * MS;
/// One rare activity in this many triggers a fault.
const TRIGGER_ONE_IN: u64 = 3;
/// The minimum time between two triggered faults.
const COOLDOWN_NANOS: u64 = 100 * MS;
/// How long the tripwire waits for one activity before it can be armed for another.
const ARMED_TIMEOUT: u64 = 3 * SECOND;

#[derive(Debug, Default)]
pub(crate) struct Tripwire {
    /// The activity that always triggers a fault, and when the tripwire was armed for it.
    armed: Option<(Activity, u64)>,
    last_triggered: u64,
    /// The number of triggered faults that the nemesis has handled.
    faults: u64,
}

impl Tripwire {
    /// Arms the tripwire for `activity`, unless it still waits for another one. Returns the awaited activity.
    pub(crate) fn arm(&mut self, now: u64, activity: Activity) -> Activity {
        self.armed.take_if(|(_, since)| now >= *since + ARMED_TIMEOUT);
        self.armed.get_or_insert((activity, now)).0
    }

    /// Counts a triggered fault and returns its sequence number.
    pub(crate) fn count_fault(&mut self) -> u64 {
        self.faults += 1;
        self.faults
    }

    /// Decides whether the start of an activity triggers a fault.
    pub(super) fn observe(&mut self, world: &mut World, member: MemberId, activity: Activity) {
        let options = &world.options;
        let is_ready =
            world.now >= self.last_triggered + COOLDOWN_NANOS && options.fault_interval < 60 * SECOND;
        let mut rng = Rng::derive(world.seed, &[0xa13d, self.faults, member.0, activity as u64]);
        let is_awaited = self.armed.is_some_and(|(awaited, _)| awaited == activity);
        // Only one member may be damaged at a time, so damage is reserved for the awaited activity.
        let is_reserved = options.damage && options.rare_states;
        if world.faults_enabled && is_ready && (is_awaited || !is_reserved && rng.chance(1, TRIGGER_ONE_IN)) {
            self.last_triggered = world.now;
            self.armed = self.armed.filter(|_| !is_awaited);
            let delay = if is_awaited || rng.chance(1, 2) { 1 } else { rng.below(RECENT_NANOS) };
            world.schedule(delay, FaultEvent::Targeted { member });
        }
    }
}
