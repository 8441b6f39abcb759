//! Selects cases and cells by name, and divides the cases into parts.

use std::str::FromStr;

/// One of several disjoint parts that together have all cases, written `K/N`.
#[derive(Clone, Copy, Debug)]
pub struct Part {
    number: usize,
    count: usize,
}

impl Part {
    /// Neighbours in the list take similar times, so they go to different parts.
    pub(super) fn of<T>(self, all: Vec<T>) -> Vec<T> {
        all.into_iter().skip(self.number - 1).step_by(self.count).collect()
    }
}

impl FromStr for Part {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (number, count) = text.split_once('/').unwrap_or_default();
        match (number.parse(), count.parse()) {
            (Ok(number), Ok(count)) if (1..=count).contains(&number) => Ok(Self { number, count }),
            _ => Err("expected K/N with K from 1 to N, such as 1/2"),
        }
    }
}

/// Returns whether `name` has one of the patterns between its dots or slashes. An empty list selects every name.
pub(super) fn is_selected(name: &str, patterns: &[impl AsRef<str>]) -> bool {
    let enclose = |text: &str| format!(".{}.", text.replace('/', "."));
    patterns.is_empty() || patterns.iter().any(|pattern| enclose(name).contains(&enclose(pattern.as_ref())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_case_is_in_one_part() {
        let select = |text: &str| text.parse().map(|part: Part| part.of(vec![1, 2, 3]));
        assert_eq!(select("1/2"), Ok(vec![1, 3]));
        assert_eq!(select("2/2"), Ok(vec![2]));
        for invalid in ["0/2", "3/2", "1/0", "1"] {
            assert!(select(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_pattern_matches_whole_words() {
        assert!(is_selected("sick.cut.leader.3", &["kill", "cut.leader"]));
        assert!(is_selected("go/one", &["go"]));
        assert!(!is_selected("go-interceptors/one", &["go"]));
    }
}
