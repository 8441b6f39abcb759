//! Lists the cases of one setup. Cases that leave the same bytes share one run.

use std::collections::BTreeMap;

use cairn_core::rng::Rng;

use super::run::Fixture;
use super::table::{Case, Ending, Table};
use crate::damage::VICTIM;
use crate::damage::effect::{Effect, Kind};

/// Each kind's name, and whether it affects a run of blocks.
const KINDS: [(&str, Kind, bool); 8] = [
    ("zeros", Kind::Zeros, false),
    ("zeros run", Kind::Zeros, true),
    ("old data", Kind::OldData, false),
    ("old data run", Kind::OldData, true),
    ("EIO", Kind::Unreadable, false),
    ("EIO run", Kind::Unreadable, true),
    ("cut", Kind::Cut, false),
    ("torn", Kind::Torn, false),
];
const RUN_BLOCKS_MAX: u64 = 16;

/// The effects to try, each with the cases that have this effect.
pub(super) struct Plan {
    pub(super) groups: Vec<(Effect, Vec<Case>)>,
}

impl Plan {
    /// Enters the cases that need no run into `table`, and returns the others.
    pub(super) fn new(fixture: &Fixture, rng: &mut Rng, table: &mut Table) -> Self {
        let (image, mut groups) = (&fixture.images[VICTIM], BTreeMap::<Effect, Vec<Case>>::new());
        for (path, file) in &image.files {
            let (written, count) = (file.written(), file.count());
            for (name, kind, is_run) in KINDS {
                // A log file ends with thousands of blocks that were never written. The next writes go to the first.
                let representatives =
                    [written, written + 1, written + rng.below(count - written), count.saturating_sub(1)];
                for first in 0..count {
                    let length = if is_run { 2 + rng.below(RUN_BLOCKS_MAX - 1) } else { 1 };
                    let (setup, blocks) = (fixture.setup.to_string(), first..count.min(first + length));
                    let case = Case { setup, file: path.display().to_string(), kind: name, blocks };
                    let changes_zeros = matches!(kind, Kind::Unreadable | Kind::Cut | Kind::Torn);
                    if changes_zeros && first >= written && !representatives.contains(&first) {
                        table.add(&case, Ending::Skipped);
                        continue;
                    }
                    let (copies, choice) = (&fixture.earlier, rng.below(fixture.earlier.len() as u64));
                    let mut earlier = copies.iter().cycle().skip(choice as usize).take(copies.len());
                    match earlier
                        .find_map(|old| Effect::new(kind, [image, old], path, case.blocks.clone(), rng))
                    {
                        Some(effect) => groups.entry(effect).or_default().push(case),
                        None => table.add(&case, Ending::Unchanged),
                    }
                }
            }
        }
        Self { groups: groups.into_iter().collect() }
    }

    /// Keeps a sample of the effects whose cases match `only`, and enters the other cases into `table`.
    pub(super) fn select(
        &mut self,
        only: Option<&str>,
        sample: Option<usize>,
        rng: &mut Rng,
        table: &mut Table,
    ) {
        let matches = |case: &Case| only.is_none_or(|text| case.to_string().contains(text));
        let mut dropped: Vec<_> =
            self.groups.extract_if(.., |(_, cases)| !cases.iter().any(matches)).collect();
        while sample.is_some_and(|size| self.groups.len() > size) {
            dropped.push(self.groups.swap_remove(rng.below(self.groups.len() as u64) as usize));
        }
        dropped.iter().flat_map(|(_, cases)| cases).for_each(|case| table.add(case, Ending::Skipped));
    }
}
