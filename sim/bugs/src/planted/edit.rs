//! Applies edits to the text of a source file.
//!
//! Every edit is located in the unmodified text, so several bugs can add code to the same expression. The result keeps
//! the line numbers, so that a panic in the copy names the product's line.

use std::ops::Range;

/// The placeholder for the expression that is true while the edit's bug is on.
pub(crate) const SWITCH: &str = "$on";

/// A change to one place of a source file.
#[derive(Debug)]
pub(crate) struct Edit {
    /// The file and line that define the edit.
    pub(crate) place: String,
    pub(crate) path: String,
    pub(crate) lines: Vec<Line>,
}

/// A line of an edit, as in a diff. It may be any part of a line of the source.
#[derive(Debug)]
pub(crate) enum Line {
    Kept(String),
    Removed(String),
    Added(String),
}

/// The replacement of a range of bytes.
#[derive(Debug)]
pub(crate) struct Splice<'a> {
    range: Range<usize>,
    text: String,
    edit: &'a Edit,
}

impl Line {
    pub(crate) fn parse(line: &str) -> Option<Self> {
        match line.split_at_checked(2)? {
            ("  ", text) => Some(Self::Kept(text.to_owned())),
            ("- ", text) => Some(Self::Removed(text.to_owned())),
            ("+ ", text) => Some(Self::Added(text.to_owned())),
            _ => None,
        }
    }

    /// Returns the tokens that the source must have.
    fn expected(&self) -> Vec<&str> {
        match self {
            Self::Kept(text) | Self::Removed(text) => tokens(text).into_iter().map(|at| &text[at]).collect(),
            Self::Added(_) => Vec::new(),
        }
    }
}

impl Edit {
    /// Returns the edit's changes to `source`, with `switch` in place of [`SWITCH`].
    pub(crate) fn locate(&self, source: &str, switch: &str) -> Result<Vec<Splice<'_>>, String> {
        let expected: Vec<&str> = self.lines.iter().flat_map(Line::expected).collect();
        let tokens = tokens(source);
        let is_match =
            |run: &&[Range<usize>]| run.iter().map(|at| &source[at.clone()]).eq(expected.iter().copied());
        let matches: Vec<_> = tokens.windows(expected.len().max(1)).filter(is_match).collect();
        let [mut rest] = matches[..] else {
            return Err(format!("{}: the text occurs {} times in {}", self.place, matches.len(), self.path));
        };
        let (mut splices, mut end) = (Vec::new(), rest[0].start);
        for line in &self.lines {
            let own;
            (own, rest) = rest.split_at(line.expected().len());
            let start = own.first().map_or(end, |first| first.start);
            end = own.last().map_or(end, |last| last.end);
            let text = match line {
                Line::Kept(_) => continue,
                Line::Removed(_) => source[start..end].matches('\n').collect(),
                Line::Added(text) => format!(" {} ", text.trim().replace(SWITCH, switch)),
            };
            splices.push(Splice { range: start..end, text, edit: self });
        }
        Ok(splices)
    }
}

/// Returns `source` with the changes. Additions at the same position keep their order.
pub(crate) fn apply(source: &str, mut splices: Vec<Splice<'_>>) -> Result<String, String> {
    splices.sort_by_key(|splice| (splice.range.start, splice.range.end));
    if let Some([first, second]) = splices.array_windows().find(|[a, b]| b.range.start < a.range.end) {
        return Err(format!(
            "{}: the edit changes text that {} removes",
            second.edit.place, first.edit.place
        ));
    }
    let (mut result, mut end) = (String::new(), 0);
    for Splice { range, text, .. } in &splices {
        result.extend([&source[end..range.start], text]);
        end = range.end;
    }
    Ok(result + &source[end..])
}

/// Returns the positions of words and punctuation. It skips comments, and the white space and commas that rustfmt moves.
fn tokens(text: &str) -> Vec<Range<usize>> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let (mut tokens, mut at) = (Vec::new(), 0);
    while let Some(first) = text[at..].chars().next() {
        let rest = &text[at..];
        let (len, is_token) = match first {
            '/' if rest.starts_with("//") => (rest.find('\n').unwrap_or(rest.len()), false),
            _ if is_word(first) => (rest.find(|c| !is_word(c)).unwrap_or(rest.len()), true),
            _ => (first.len_utf8(), first != ',' && !first.is_whitespace()),
        };
        tokens.extend(is_token.then_some(at..at + len));
        at += len;
    }
    tokens
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patch(source: &str, edits: &[&str]) -> Result<String, String> {
        let edit = |(number, text): (usize, &&str)| Edit {
            place: format!("edit {number}"),
            path: "a.rs".to_owned(),
            lines: text.lines().map(|line| Line::parse(line).unwrap()).collect(),
        };
        let edits: Vec<Edit> = edits.iter().enumerate().map(edit).collect();
        let splices: Result<Vec<_>, _> = edits.iter().map(|edit| edit.locate(source, "on")).collect();
        apply(source, splices?.into_iter().flatten().collect())
    }

    #[test]
    fn an_edit_ignores_the_layout_and_keeps_the_line_numbers() {
        let source = "// f(a, b)\nf(\n    a, // first\n    b,\n);\ngf(a, b);";
        assert_eq!(patch(source, &["- f(a, b)\n+ $on"]).unwrap(), "// f(a, b)\n\n\n\n on ;\ngf(a, b);");
    }

    #[test]
    fn several_edits_add_to_one_expression() {
        let edits = ["  if a\n+ || x", "  if\n+ (\n  a\n+ ) && y\n  {", "+ z;\n  if"];
        assert_eq!(patch("if a {}", &edits).unwrap(), " z; if (  a || x  ) && y  {}");
    }

    #[test]
    fn missing_ambiguous_and_conflicting_edits_are_rejected() {
        let error = |edits| patch("a + b + c", edits).unwrap_err();
        assert_eq!(error(&["- d"]), "edit 0: the text occurs 0 times in a.rs");
        assert_eq!(error(&["+ d"]), "edit 0: the text occurs 0 times in a.rs");
        assert_eq!(error(&["- +"]), "edit 0: the text occurs 2 times in a.rs");
        assert_eq!(error(&["- a + b", "  a\n+ * 2"]), "edit 1: the edit changes text that edit 0 removes");
    }
}
