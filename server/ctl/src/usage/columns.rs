//! Aligns tab-separated columns like Go's `text/tabwriter`, which etcdctl uses for its help.
//!
//! A column spans consecutive lines that have a cell in it, and is as wide as its widest cell. Text after a
//! line's last tab belongs to no column. Cells are padded with tabs, assuming a tab width of eight.

const TAB: usize = 8;

/// Aligns the columns of `text`.
pub(super) fn align(text: &str) -> String {
    let lines: Vec<Vec<&str>> = text.split('\n').map(|line| line.split('\t').collect()).collect();
    let mut out = String::new();
    block(&lines, &[], &mut out);
    // The last line has no newline.
    out.pop();
    out
}

/// Aligns lines whose first columns have the given `widths`.
fn block(lines: &[Vec<&str>], widths: &[usize], out: &mut String) {
    let has_cell = |line: &&Vec<&str>| widths.len() + 1 < line.len();
    let mut rest = lines;
    while let Some(first) = rest.first() {
        let length = rest.iter().take_while(has_cell).count();
        if length == 0 {
            write(first, widths, out);
            rest = &rest[1..];
            continue;
        }
        let (column, others) = rest.split_at(length);
        let cells = column.iter().map(|line| line[widths.len()].chars().count());
        let width = cells.max().unwrap_or(0) + 1;
        let mut widths = widths.to_vec();
        widths.push(width.next_multiple_of(TAB));
        block(column, &widths, out);
        rest = others;
    }
}

fn write(line: &[&str], widths: &[usize], out: &mut String) {
    for (i, cell) in line.iter().enumerate() {
        out.push_str(cell);
        if let Some(width) = widths.get(i).filter(|_| i + 1 < line.len()) {
            let missing = width - cell.chars().count();
            out.extend(std::iter::repeat_n('\t', missing.div_ceil(TAB)));
        }
    }
    out.push('\n');
}

#[cfg(test)]
mod tests {
    use super::align;

    #[test]
    fn a_column_ends_where_a_line_has_no_cell() {
        let text = "  -h, --help\thelp\n  --a-very-long-flag\tlong\n\n\tx\ty\n";
        assert_eq!(align(text), "  -h, --help\t\thelp\n  --a-very-long-flag\tlong\n\n\tx\ty\n");
    }
}
