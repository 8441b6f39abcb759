//! Finds the start of the window of retention on a clock that may jump.
//!
//! An age is the sum of the steps between consecutive objects, back from the newest segment. A step above `step_max`
//! is *long*: an idle time, or a jump of the clock.
//!
//! **Invariant:** the order of the objects comes from the log, never from their times. A clock that jumps away and back,
//! however often, therefore makes no object older.

use cairn_core::record::UnixMicros;

/// A walk back through the timelines, which starts with the one that has the end of the window.
pub(crate) struct Ages {
    step_max: UnixMicros,
    /// The part of the window that the walk has not covered; `None` once the walk has left the window.
    left: Option<UnixMicros>,
    /// The lowest and the highest time that the clock has shown inside the window.
    shown: Option<(UnixMicros, UnixMicros)>,
    /// Whether the next long step counts as a jump. Otherwise it counts as `step_max`, so that the bases of a cluster
    /// with rare writes expire too.
    expects_jump: bool,
}

impl Ages {
    pub(crate) fn new(window: UnixMicros, step_max: UnixMicros) -> Self {
        Self { step_max, left: Some(window), shown: None, expects_jump: true }
    }

    /// Takes the creation times of the next timeline's objects in the order of its log, and returns how many of these
    /// objects precede the window.
    pub(crate) fn count_old(&mut self, times: &[UnixMicros]) -> usize {
        let times = &times[..self.count_earlier(times)];
        let (Some(mut left), Some(&last)) = (self.left, times.last()) else { return times.len() };
        let (mut lowest, mut highest) = self.shown.unwrap_or((last, last));
        let mut at = lowest;
        for (position, &time) in times.iter().enumerate().rev() {
            let step = self.measure(at.saturating_sub(time));
            if step > left {
                self.left = None;
                self.shown = Some((lowest.min(at - left), highest));
                return position + 1;
            }
            left = left.saturating_sub(step);
            at = time;
            lowest = lowest.min(time);
            highest = highest.max(time);
        }
        self.left = Some(left);
        self.shown = Some((lowest, highest));
        0
    }

    /// Returns how many objects precede the walk so far. The others may belong to a clone that runs at the same time.
    fn count_earlier(&self, times: &[UnixMicros]) -> usize {
        let Some((lowest, highest)) = self.shown else { return times.len() };
        // An object that is dated in the far future must not keep the later ones forever.
        let recent = lowest..=highest.saturating_add(self.step_max);
        let outside = times.iter().take_while(|time| !recent.contains(time)).count();
        times[..outside].iter().rposition(|time| *time < lowest).map_or(0, |position| position + 1)
    }

    /// Returns how much of a step counts. A short step back counts too, because requests may complete out of order.
    fn measure(&mut self, step: UnixMicros) -> UnixMicros {
        if step.saturating_abs() <= self.step_max {
            return step;
        }
        let is_jump = step < 0 || self.expects_jump;
        // A clock that goes back may have jumped forward before.
        self.expects_jump = step < 0;
        if is_jump { 0 } else { self.step_max }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JUMP: UnixMicros = 1_000_000;

    #[test]
    fn no_pattern_of_wrong_times_makes_an_object_older() {
        for error in [JUMP, -JUMP] {
            for pattern in 0..1 << 12 {
                let times: Vec<_> = (0..12).map(|at| 10 * at + (pattern >> at & 1) * error).collect();
                let old = Ages::new(45, 15).count_old(&times);
                assert!(old <= 7, "{times:?}");
                assert!(old == 7 || pattern >> 6 != 0, "{times:?}");
            }
        }
    }

    #[test]
    fn the_bases_of_a_cluster_with_rare_writes_expire() {
        let times: Vec<_> = (0..12).map(|at| JUMP * at).collect();
        assert_eq!(Ages::new(40, 15).count_old(&times), 8);
    }

    #[test]
    fn another_timeline_is_old_only_up_to_its_first_recent_object() {
        for (other, old) in
            [([10, 20, 30], 3), ([10, JUMP, 30], 3), ([10, 20, JUMP], 2), ([10, 95, -JUMP], 1)]
        {
            let mut ages = Ages::new(15, 15);
            assert_eq!(ages.count_old(&[80, 90, 100]), 1);
            assert_eq!(ages.count_old(&other), old, "{other:?}");
        }
    }
}
