//! Renders the costs of the features' loads, with one line for each load and the worst first.

use std::fmt::Write as _;

use super::figure::Cost;
use super::judge::Line;
use super::outcome::number;
use crate::report::{align_right, plain_table};

/// The upper ends of the bands in which the ratios are counted.
const BANDS: [f64; 4] = [0.25, 0.5, 1.0, 1.2];

/// The lines of one load, which are consecutive.
type Load<'l, 'a> = &'l [&'l Line<'a>];

fn name(line: &Line<'_>) -> String {
    format!("{}/{}", line.row, line.figure.name.rsplit_once(": ").map_or("", |(load, _)| load))
}

fn find<'l, 'a>(load: Load<'l, 'a>, cost: Cost) -> Option<&'l Line<'a>> {
    load.iter().copied().find(|line| line.figure.cost == Some(cost))
}

/// Returns the table and the counts of its bands. `servers` has Cairn last.
pub(super) fn table(lines: &[&Line<'_>], servers: &[String]) -> String {
    let mut loads = Vec::from_iter(lines.chunk_by(|line, next| name(line) == name(next)));
    let cpu = |load: Load<'_, '_>| find(load, Cost::Cpu).and_then(Line::ratio).unwrap_or(f64::INFINITY);
    loads.sort_by(|left, right| cpu(right).total_cmp(&cpu(left)));

    let mut header = vec!["load"];
    Cost::ALL.iter().for_each(|cost| header.extend(["ratio", cost.unit()]));
    header.push("missed");
    let mut table = plain_table(&header);
    for &load in &loads {
        let mut cells = vec![name(load[0])];
        for cost in Cost::ALL {
            cells.extend(find(load, cost).map(cells_of).unwrap_or_default());
        }
        let missed = load.iter().filter(|line| !line.holds(line.figure.must));
        cells.push(Vec::from_iter(missed.filter_map(|line| line.figure.cost.map(Cost::unit))).join(", "));
        table.add_row(cells);
    }
    align_right(&mut table);
    let mut text = format!("{table}\n\nthe medians of a cell are those of {}\n", servers.join("; "));
    for cost in Cost::ALL {
        let lines = || loads.iter().filter_map(|load| find(load, cost));
        let first = lines().next().map_or(servers.len(), |line| line.baselines);
        for (server, name) in servers.iter().enumerate().skip(first) {
            let ratios = lines().filter_map(|line| line.ratio_of(server));
            let _ = writeln!(text, "{}, {name}: {}", cost.unit(), bands(ratios));
        }
    }
    text + "\n"
}

fn cells_of(line: &Line<'_>) -> [String; 2] {
    let medians = line.values.iter().map(|rounds| line.summary(rounds).map_or("-".to_owned(), number));
    [line.ratio().map_or("-".to_owned(), |ratio| format!("{ratio:.2}")), Vec::from_iter(medians).join("; ")]
}

fn bands(ratios: impl Iterator<Item = f64>) -> String {
    let mut counts = [0; BANDS.len() + 1];
    ratios.for_each(|ratio| counts[BANDS.partition_point(|end| *end < ratio)] += 1);
    let within =
        String::from_iter(counts.iter().zip(BANDS).map(|(count, end)| format!("{count} up to {end}, ")));
    format!("{within}{} above", counts[BANDS.len()])
}
