//! Tables in etcdctl's style: a frame, centered upper-case titles, and right-aligned cells.
//!
//! The table crates are not used, because they shift a title that cannot be centered exactly to the right,
//! whereas etcdctl shifts it to the left.

use crate::compat::Compat;

/// Before 3.7, a longer cell is wrapped at its spaces.
const CELL_WIDTH_MAX: usize = 30;

/// Draws a table, including the final newline.
pub(crate) fn draw(titles: &[&str], rows: &[Vec<String>]) -> String {
    draw_as(Compat::current(), titles, rows)
}

fn draw_as(compat: Compat, titles: &[&str], rows: &[Vec<String>]) -> String {
    let wraps = (Compat::V3_4..Compat::V3_7).contains(&compat);
    let mut widths: Vec<usize> = titles.iter().map(|title| width(title)).collect();
    let mut cells = Vec::new();
    for row in rows {
        let lines: Vec<_> =
            row.iter().map(|cell| if wraps { wrap(cell) } else { vec![cell.clone()] }).collect();
        for ((column, cell), lines) in widths.iter_mut().zip(row).zip(&lines) {
            *column = lines
                .iter()
                .map(|line| width(line))
                .fold(width(cell).min(CELL_WIDTH_MAX).max(*column), usize::max);
        }
        for index in 0..lines.iter().map(Vec::len).max().unwrap_or(0) {
            cells.push(
                lines.iter().map(|lines| lines.get(index).cloned().unwrap_or_default()).collect::<Vec<_>>(),
            );
        }
    }
    let (dash, bar, [top, middle, bottom]) = if compat >= Compat::V3_7 {
        let corners = [
            ["\u{250c}", "\u{252c}", "\u{2510}"],
            ["\u{251c}", "\u{253c}", "\u{2524}"],
            ["\u{2514}", "\u{2534}", "\u{2518}"],
        ];
        ("\u{2500}", "\u{2502}", corners)
    } else {
        ("-", "|", [["+"; 3]; 3])
    };
    let rule = |[left, cross, right]: [&str; 3]| {
        let dashes: Vec<_> = widths.iter().map(|width| dash.repeat(width + 2)).collect();
        format!("{left}{}{right}\n", dashes.join(cross))
    };
    let mut out = rule(top);
    for (title, width) in titles.iter().zip(&widths) {
        out.push_str(&format!("{bar} {title:^width$} "));
    }
    out.push_str(&format!("{bar}\n"));
    if compat < Compat::V3_7 || !rows.is_empty() {
        out.push_str(&rule(middle));
    }
    for row in cells {
        for (cell, width) in row.iter().zip(&widths) {
            out.push_str(&format!("{bar} {cell:>width$} "));
        }
        out.push_str(&format!("{bar}\n"));
    }
    out + &rule(bottom)
}

fn width(text: &str) -> usize {
    text.chars().count()
}

fn wrap(cell: &str) -> Vec<String> {
    let limit = cell.split(' ').map(width).fold(CELL_WIDTH_MAX, usize::max);
    let mut lines: Vec<String> = Vec::new();
    for word in cell.split(' ') {
        match lines.last_mut().filter(|line| width(line) + 1 + width(word) <= limit) {
            Some(line) => *line += &format!(" {word}"),
            None => lines.push(word.to_owned()),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_frame_and_the_wrapping_depend_on_the_release() {
        let rows = [vec!["abc".to_owned(), "memberID:10657135700827729108 alarm:NOSPACE".to_owned()]];
        let lines =
            |compat| draw_as(compat, &["ID", "E"], &rows).lines().map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(lines(Compat::Native)[3], "| abc | memberID:10657135700827729108 alarm:NOSPACE |");
        assert_eq!(
            lines(Compat::V3_5)[1..5],
            [
                "| ID  |               E                |",
                "+-----+--------------------------------+",
                "| abc |  memberID:10657135700827729108 |",
                "|     |                  alarm:NOSPACE |",
            ]
        );
        assert_eq!(
            draw_as(Compat::V3_7, &["A"], &[vec!["1".to_owned()]])
                .replace('\u{2500}', "-")
                .replace('\u{2502}', "|"),
            "\u{250c}---\u{2510}\n| A |\n\u{251c}---\u{2524}\n| 1 |\n\u{2514}---\u{2518}\n"
        );
    }
}
