//! The counts of the cases by setup, file, kind of damage and ending.

use std::collections::BTreeMap;
use std::fmt;

use cairn_harness::figures::Figures;

/// One kind of damage at one block.
#[derive(Clone, Debug)]
pub(super) struct Case {
    pub(super) setup: String,
    pub(super) file: String,
    pub(super) kind: &'static str,
    pub(super) blocks: std::ops::Range<u64>,
}

/// How a case ends. [`COLUMNS`] describes the variants in the same order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Unchanged,
    Skipped,
    Served,
    Repaired,
    Salvaged,
    SalvagedWithLoss,
    Replaced,
    Failed,
}

/// The heading and the meaning of each ending.
const COLUMNS: [(&str, &str); 8] = [
    ("no change", "the damage changes no byte, so no member was started"),
    ("not run", "not selected, or in the zeros at a file's end, where seeded blocks stand for the others"),
    ("served", "the member served all acknowledged writes without a repair"),
    ("repaired", "the member repaired its log or its database, and served all acknowledged writes"),
    ("salvaged", "the single member refused, and salvage kept all acknowledged writes"),
    ("with loss", "as before, but salvage reported the loss of writes whose every copy was damaged"),
    ("replaced", "the member refused although it had peers, and its replacement worked"),
    ("failed", "any other ending"),
];

type Counts = [usize; COLUMNS.len()];

#[derive(Debug, Default)]
pub(super) struct Table(BTreeMap<(String, String, &'static str), Counts>);

impl Table {
    pub(super) fn add(&mut self, case: &Case, ending: Ending) {
        self.0.entry((case.setup.clone(), case.file.clone(), case.kind)).or_default()[ending as usize] += 1;
    }

    pub(super) fn total(&self, ending: Ending) -> usize {
        self.0.values().map(|counts| counts[ending as usize]).sum()
    }

    /// Returns the sum and the meaning of each column.
    pub(super) fn totals(&self) -> Figures {
        let mut figures = Figures::default();
        for ((heading, meaning), total) in COLUMNS.iter().zip(sum(self.0.values())) {
            figures.add(format!("cases: {heading}"), format!("{total} ({meaning})"));
        }
        figures
    }
}

fn sum<'a>(rows: impl Iterator<Item = &'a Counts>) -> Counts {
    rows.fold(Counts::default(), |sum, row| std::array::from_fn(|column| sum[column] + row[column]))
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self.0.keys().map(|(_, file, _)| file.len()).max().unwrap_or_default();
        let mut line = |setup: &str, file: &str, kind: &str, cells: [String; COLUMNS.len()]| {
            let cells = cells.map(|cell| format!("{cell:>10}")).concat();
            writeln!(f, "{setup:<14} {file:<width$} {kind:<12}{cells}")
        };
        line("setup", "file", "damage", COLUMNS.map(|(heading, _)| heading.to_owned()))?;
        let rows: Vec<_> = self.0.iter().collect();
        for rows in rows.chunk_by(|(first, _), (second, _)| first.0 == second.0) {
            for ((setup, file, kind), counts) in rows {
                line(setup, file, kind, counts.map(|count| count.to_string()))?;
            }
            let total = sum(rows.iter().map(|(_, counts)| *counts));
            line(&rows[0].0.0, "all", "all", total.map(|count| count.to_string()))?;
        }
        Ok(())
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {} at {:?}", self.setup, self.file, self.kind, self.blocks)
    }
}
