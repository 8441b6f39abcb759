//! The faults that a seed draws.
//!
//! The gap between two requests is often shorter than a millisecond, so a random time rarely falls into it. The first
//! fault of each seed is therefore aimed at a request, and successive seeds go through all kinds of requests.
//! An odd seed has no other fault, because a restart or an error often repairs the damage before a check sees it.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::rng::Rng;
use cairn_sim::time::{MS, SECOND};

use crate::fault::{Fault, Faults, Host, Kind, Plan};
use crate::step::{Method, Side, Step};

/// Faults outlast only the TTLs up to this one, unless the user asks for more. Each simulated second costs CPU time.
pub(crate) const TTL_MAX: u64 = 300 * SECOND;
/// The longest fault that is not meant to outlast a TTL, unless the user sets another limit.
const DURATION_MAX: u64 = 8 * SECOND;
/// A cluster needs up to a second to notice an expiry.
const EXPIRY_DELAY: u64 = SECOND;
/// A fault continues for up to this time after an expiry, so that the other copies can act.
const AFTERMATH_MAX: u64 = 4 * SECOND;
/// A seed draws up to this many faults for a short program.
const COUNT_BASE: u64 = 5;
/// The limit grows by one fault for each such period that the program runs.
const COUNT_PERIOD: u64 = 3 * SECOND;
/// The first faults of the even and of the odd seeds. Each is tried at every kind of request before the next one.
/// Pauses come first, because a copy notices nothing of them.
const SWEEPS: [&[(Kind, Side)]; 2] = [
    &[(Kind::PauseCopy, Side::Before), (Kind::KillCopy, Side::Before), (Kind::PartitionCopy, Side::Before)],
    &[(Kind::PauseCopy, Side::After), (Kind::DropReplies, Side::Before), (Kind::KillCopy, Side::Before)],
];

/// The limits within which seeds draw their faults. The run without faults supplies the facts about the program.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The allowed kinds; at least one.
    pub kinds: Vec<Kind>,
    /// The number of copies.
    pub copies: u8,
    /// The number of members.
    pub members: u8,
    /// How long the program runs.
    pub period: u64,
    /// The user's limit for the duration of a fault.
    pub duration_max: Option<u64>,
    /// The TTLs of the program's leases.
    pub ttls: BTreeSet<u64>,
    /// The number of the program's requests and responses of each kind.
    pub steps: BTreeMap<(Method, Side), u64>,
}

impl Limits {
    /// Draws the faults of a seed.
    pub fn draw(&self, seed: u64) -> Plan {
        let rng = &mut Rng::new(seed);
        let mut count = 1 + rng.below(COUNT_BASE + self.period / COUNT_PERIOD);
        let mut faults = Vec::new();
        if let Some(first) = self.draw_first(rng, seed) {
            self.add(rng, first, &mut faults);
            if seed % 2 == 1 {
                count = 0;
            }
        }
        let mut starts: Vec<u64> = (0..count).map(|_| draw_time(rng, self.period)).collect();
        starts.sort_unstable();
        // A fault may stall the program. Without this delay, no fault would hit a short program while it recovers.
        let mut delay = 0;
        for start in starts {
            if let Some(previous) =
                faults.iter().rfind(|fault| fault.duration > 0).filter(|_| rng.chance(1, 4))
            {
                delay += previous.duration;
            }
            let kind = pick(rng, &self.kinds);
            let outlasts = rng.chance(1, 4);
            let step = if rng.chance(1, 3) { self.draw_step(rng) } else { None };
            let fault = self.draw_fault(rng, kind, step, outlasts);
            let at = if step.is_some() { 0 } else { start + delay };
            self.add(rng, Fault { at, ..fault }, &mut faults);
        }
        faults.sort_by_key(|fault| fault.at);
        Plan { seed, faults: Faults(faults) }
    }

    /// Returns the TTLs that a fault can outlast.
    pub(crate) fn short_ttls(&self) -> Vec<u64> {
        let longest = self.duration_max.map_or(TTL_MAX, |limit| limit.saturating_sub(EXPIRY_DELAY));
        self.ttls.range(..=longest).copied().collect()
    }

    fn draw_first(&self, rng: &mut Rng, seed: u64) -> Option<Fault> {
        let mut sweep = Vec::new();
        for (kind, side) in SWEEPS[(seed % 2) as usize].iter().filter(|(kind, _)| self.kinds.contains(kind)) {
            sweep.extend(self.steps.keys().filter(|(_, other)| other == side).map(|step| (*kind, *step)));
        }
        // The default seeds begin with 1.
        let position = (seed.saturating_sub(1) / 2).checked_rem(sweep.len() as u64)?;
        let (kind, (method, side)) = sweep[position as usize];
        // Near the end of a run, no other copy would have work left that meets the fault.
        let first_half = self.steps[&(method, side)].div_ceil(2);
        let step = Step { side, method, number: 1 + rng.below(first_half) };
        let outlasts = matches!(kind, Kind::PauseCopy | Kind::PartitionCopy) || rng.chance(1, 2);
        let mut fault = self.draw_fault(rng, kind, Some(step), outlasts);
        // The other copies need time to act.
        fault.duration = fault.duration.max(self.duration_max.unwrap_or(DURATION_MAX) / 4 / MS * MS);
        Some(fault)
    }

    /// Every kind of step is equally likely, so that a single watch does not vanish among a thousand writes.
    fn draw_step(&self, rng: &mut Rng) -> Option<Step> {
        let (&(method, side), count) = self.steps.iter().nth(rng.below(self.steps.len() as u64) as usize)?;
        Some(Step { side, method, number: 1 + rng.below(*count) })
    }

    fn draw_fault(&self, rng: &mut Rng, kind: Kind, step: Option<Step>, outlasts: bool) -> Fault {
        let mut number = |count: u8| 1 + rng.below(count.into()) as u8;
        let (host, ttls) = match kind.host(1) {
            Some(Host::Copy(_)) if step.is_some() => (None, self.short_ttls()),
            Some(Host::Copy(_)) => (kind.host(number(self.copies)), self.short_ttls()),
            // A new leader extends all leases, so a longer fault of a member would only cost time.
            Some(Host::Member(_)) => (kind.host(number(self.members)), Vec::new()),
            None => return Fault { kind, host: None, step, at: 0, duration: 0 },
        };
        let duration = if outlasts && !ttls.is_empty() {
            let duration = pick(rng, &ttls) + EXPIRY_DELAY + draw_time(rng, AFTERMATH_MAX);
            duration.min(self.duration_max.unwrap_or(u64::MAX))
        } else {
            MS + draw_time(rng, self.duration_max.unwrap_or(DURATION_MAX))
        };
        Fault { kind, host, step, at: 0, duration }
    }

    fn add(&self, rng: &mut Rng, fault: Fault, faults: &mut Vec<Fault>) {
        faults.push(fault);
        // A compaction matters most to a client that has fallen behind.
        if fault.kind != Kind::Compact && self.kinds.contains(&Kind::Compact) && rng.chance(1, 3) {
            let at = fault.at + draw_time(rng, fault.duration);
            faults.push(Fault { kind: Kind::Compact, host: None, step: fault.step, at, duration: 0 });
        }
    }
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

fn draw_time(rng: &mut Rng, bound: u64) -> u64 {
    rng.below(bound / MS) * MS
}
