//! Collects the outcome of each mutant, and computes the scores.

use std::collections::BTreeMap;

use super::check::Attempt;
use super::find::Mutant;

/// The quantile of the normal distribution for a 95% interval.
const Z: f64 = 1.96;

/// The attempts at each mutant so far, with the names of their stages, by the mutant's number.
#[derive(Debug)]
pub(crate) struct Outcomes(BTreeMap<usize, Vec<(&'static str, Attempt)>>);

impl Outcomes {
    /// Starts with mutants that no stage has tried.
    pub(crate) fn new(numbers: &[usize]) -> Self {
        Self(numbers.iter().map(|number| (*number, Vec::new())).collect())
    }

    /// Returns the numbers of the mutants that no stage has detected.
    pub(crate) fn survivors(&self) -> Vec<usize> {
        let survivors = self.0.iter().filter(|(_, attempts)| !is_detected(attempts));
        survivors.map(|(number, _)| *number).collect()
    }

    /// Adds a stage's attempts, which are in the order of the survivors.
    pub(crate) fn add(&mut self, stage: &'static str, attempts: Vec<Attempt>) {
        for (number, attempt) in self.survivors().into_iter().zip(attempts) {
            self.0.entry(number).or_default().push((stage, attempt));
        }
    }

    /// Returns the number of detected mutants, and the number of all.
    pub(crate) fn score(&self) -> (usize, usize) {
        (self.0.len() - self.survivors().len(), self.0.len())
    }

    /// Returns a line for each mutant, with an indented line for each of its attempts.
    pub(crate) fn describe(&self, sample: &[Mutant]) -> String {
        let mut text = String::new();
        for (number, attempts) in &self.0 {
            let verdict = if is_detected(attempts) { "detected" } else { "SURVIVES" };
            text += &format!("{verdict} {number} {}\n", sample[number - 1].name);
            for (stage, Attempt { reaching, tried, failure }) in attempts {
                text += &match failure {
                    Some(what) => format!("    {stage}: FAILS {what}\n"),
                    None if *reaching == 0 => format!("    {stage}: not reached\n"),
                    None => format!("    {stage}: passes {tried} of the {reaching} runs that reach it\n"),
                };
            }
        }
        text
    }
}

/// Returns a score with its 95% Wilson interval.
pub(crate) fn with_interval((detected, count): (usize, usize)) -> String {
    let (hits, all) = (detected as f64, count as f64);
    let centre = hits + Z * Z / 2.0;
    let radius = Z * (hits * (all - hits) / all + Z * Z / 4.0).sqrt();
    let [low, high] =
        [centre - radius, centre + radius].map(|end| (100.0 * end / (all + Z * Z)).round() as usize);
    format!("{detected} of {count}, 95% interval {low} to {high}%")
}

fn is_detected(attempts: &[(&str, Attempt)]) -> bool {
    attempts.iter().any(|(_, attempt)| attempt.failure.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The examples are those of Newcombe, "Two-sided confidence intervals for the single proportion" (1998).
    #[test]
    fn the_intervals_are_wilsons() {
        assert_eq!(with_interval((81, 263)), "81 of 263, 95% interval 26 to 37%");
        assert_eq!(with_interval((0, 20)), "0 of 20, 95% interval 0 to 16%");
        assert_eq!(with_interval((1, 29)), "1 of 29, 95% interval 1 to 17%");
    }

    #[test]
    fn a_stage_gets_the_survivors_of_the_earlier_stages() {
        let sample = crate::mutants::find::mutants("a.rs", "fn f() -> bool { g() }").unwrap();
        let passes = |reaching, tried| Attempt { reaching, tried, failure: None };
        let mut outcomes = Outcomes::new(&[1, 2]);
        outcomes.add("core", vec![Attempt { failure: Some("x".to_owned()), ..passes(1, 1) }, passes(0, 0)]);
        outcomes.add("tests", vec![passes(5, 3)]);
        let expected = [
            "detected 1 a.rs f: returns true",
            "    core: FAILS x",
            "SURVIVES 2 a.rs f: returns false",
            "    core: not reached",
            "    tests: passes 3 of the 5 runs that reach it",
        ];
        assert_eq!(Vec::from_iter(outcomes.describe(&sample).lines()), expected);
        assert_eq!(outcomes.score(), (1, 2));
    }
}
