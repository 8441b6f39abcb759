//! Inserts several mutants into a file, each guarded by a call to `cairn_core::mutant::on`.

use std::ops::Range;

use super::find::{Change, Mutant};
use crate::tree::NO_WARNINGS;

/// The module that is added to the core.
pub(crate) const SWITCH: &str = r#"//! Selects the active mutant.
use std::io::Write as _;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

static ACTIVE: LazyLock<usize> =
    LazyLock::new(|| std::env::var("CAIRN_MUTANT").ok().and_then(|text| text.parse().ok()).unwrap_or(0));
static REACHED: [AtomicBool; 1 << 16] = [const { AtomicBool::new(false) }; 1 << 16];

/// Returns whether a mutant is active.
#[inline]
pub fn on(number: usize) -> bool {
    if *ACTIVE == 0 && !REACHED[number].load(Relaxed) {
        record(number);
    }
    *ACTIVE == number
}

#[cold]
fn record(number: usize) {
    REACHED[number].store(true, Relaxed);
    if let Some(path) = std::env::var_os("CAIRN_REACHED") {
        let file = std::fs::File::options().create(true).append(true).open(path);
        file.and_then(|mut file| file.write_all(format!("{number}\n").as_bytes())).expect("the file is writable");
    }
}
"#;

/// An instrumented file with the locations of its mutants.
#[derive(Debug)]
pub(crate) struct InstrumentedFile {
    /// The instrumented source.
    pub(crate) text: String,
    /// Each mutant's number and byte range in `text`. An outer mutant follows its inner mutants.
    pub(crate) places: Vec<(usize, Range<usize>)>,
}

/// Inserts the numbered mutants into a file's source.
pub(crate) fn instrument(text: &str, mutants: &[(usize, &Mutant)]) -> InstrumentedFile {
    let mut sorted = mutants.to_vec();
    // An outer mutant sorts before its inner mutants.
    sorted.sort_by_key(|(number, mutant)| (mutant.place.start, usize::MAX - mutant.place.end, *number));
    let mut out = InstrumentedFile { text: NO_WARNINGS.to_owned(), places: Vec::new() };
    write(text, 0..text.len(), &sorted, &mut out);
    out
}

fn write(text: &str, range: Range<usize>, mutants: &[(usize, &Mutant)], out: &mut InstrumentedFile) {
    let mut at = range.start;
    let mut rest = mutants;
    while let Some(((number, mutant), others)) = rest.split_first() {
        rest = others;
        let place = &mutant.place;
        if place.start < at || place.end > range.end {
            continue;
        }
        out.text.push_str(&text[at..place.start]);
        let start = out.text.len();
        let inside = rest.partition_point(|(_, other)| other.place.start < place.end);
        let inner = &rest[..inside];
        let within = |part: &Range<usize>| {
            let keep = |other: &&(usize, &Mutant)| {
                other.1.place.start >= part.start && other.1.place.end <= part.end
            };
            inner.iter().filter(keep).copied().collect::<Vec<_>>()
        };
        match &mutant.change {
            // Such a mutant differs only for equal operands, so other runs need not be repeated.
            Change::Operator { left, right, old, new } if old.starts_with(['<', '>']) => {
                out.text.push_str("(match (&(");
                write(text, left.clone(), &within(left), out);
                out.text.push_str("), &(");
                write(text, right.clone(), &within(right), out);
                let differs = format!("(*a {old} *b) != (*a {new} *b) && cairn_core::mutant::on({number})");
                out.text.push_str(&format!(")) {{ (a, b) => (*a {old} *b) != ({differs}) }})"));
            }
            Change::Operator { left, right, old, new } => {
                out.text.push_str(&format!("(if cairn_core::mutant::on({number}) {{ ("));
                for (operator, close) in [(new, ") } else { ("), (old, ") })")] {
                    write(text, left.clone(), &within(left), out);
                    out.text.push_str(&format!(" {operator} "));
                    write(text, right.clone(), &within(right), out);
                    out.text.push_str(close);
                }
            }
            Change::WithoutNot(operand) => {
                out.text.push_str(&format!("(cairn_core::mutant::on({number}) != !"));
                write(text, operand.clone(), &within(operand), out);
                out.text.push(')');
            }
            Change::WithoutStatement => {
                out.text.push_str(&format!("if !cairn_core::mutant::on({number}) {{ "));
                write(text, place.clone(), inner, out);
                out.text.push_str(" }");
            }
            Change::Returns(value) => {
                out.text.push_str(&format!(" if cairn_core::mutant::on({number}) {{ return {value}; }}"));
            }
        }
        out.places.push((*number, start..out.text.len()));
        at = place.end;
    }
    out.text.push_str(&text[at..range.end]);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::find::mutants;

    const SOURCE: &str = "
        struct Counter { n: u64 }
        impl Counter {
            fn add(&mut self, by: u64) -> bool {
                if !(by > 0 && self.n + by < 10) { return false; }
                self.n += by;
                true
            }
        }
        const SIZE: usize = 4 + 4;
        #[cfg(test)]
        mod tests { fn not_this_one(a: u64) -> bool { a == 1 } }
    ";

    #[test]
    fn mutants_are_named_by_what_they_change() {
        let found = mutants("core/src/counter.rs", SOURCE).expect("the source is valid Rust");
        let names: Vec<&str> =
            found.iter().filter_map(|mutant| mutant.name.split_once(": ")).map(|n| n.1).collect();
        let expected = [
            "returns true",
            "returns false",
            "`!(by > 0 && self.n + by < 10)`: without !",
            "`by > 0 && self.n + by < 10`: && becomes ||",
            "`by > 0`: > becomes >=",
            "`self.n + by < 10`: < becomes <=",
            "`self.n + by`: + becomes -",
            "without `self.n += by;`",
        ];
        assert_eq!(names, expected);
        assert!(found.iter().all(|mutant| mutant.name.starts_with("core/src/counter.rs Counter::add: ")));
    }

    #[test]
    fn nested_mutants_are_all_written_and_the_code_is_still_rust() {
        let found = mutants("counter.rs", SOURCE).expect("the source is valid Rust");
        let numbered: Vec<(usize, &Mutant)> =
            found.iter().enumerate().map(|(at, mutant)| (at + 1, mutant)).collect();
        let instrumented = instrument(SOURCE, &numbered);
        for (number, _) in &numbered {
            assert!(instrumented.text.contains(&format!("on({number})")), "{}", instrumented.text);
        }
        syn::parse_file(&instrumented.text).expect("the instrumented source is valid Rust");
        assert_eq!(instrument(SOURCE, &[]).text, [NO_WARNINGS, SOURCE].concat());
    }
}
