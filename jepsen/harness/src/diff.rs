//! Line diffs for failure messages.

use similar::TextDiff;

/// How many characters are kept at each end of a very long line.
const END_CHARS: usize = 400;

/// Returns a line diff. `-` marks the lines that only `left` has, and `+` the lines that only `right` has.
pub fn diff(left: &str, right: &str) -> String {
    let [left, right] = [left, right].map(|text| text.lines().collect::<Vec<_>>());
    let diff = TextDiff::from_slices(&left, &right);
    diff.iter_all_changes().map(|change| format!("{} {}\n", change.tag(), shorten(change.value()))).collect()
}

fn shorten(line: &str) -> String {
    let chars: Vec<char> = line.chars().collect();
    if chars.len() <= 2 * END_CHARS {
        return line.to_owned();
    }
    let head: String = chars[..END_CHARS].iter().collect();
    let tail: String = chars[chars.len() - END_CHARS..].iter().collect();
    format!("{head} ... {} characters ... {tail}", chars.len() - 2 * END_CHARS)
}

#[cfg(test)]
mod tests {
    use super::diff;

    #[test]
    fn shows_a_changed_line_between_equal_lines() {
        assert_eq!(diff("a\nb\nc", "a\nx\nc"), "  a\n- b\n+ x\n  c\n");
        assert_eq!(diff("", "x"), "+ x\n");
        assert_eq!(diff("x", ""), "- x\n");
    }
}
