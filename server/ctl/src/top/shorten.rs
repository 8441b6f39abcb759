//! Shortens names for a narrow terminal.

use console::measure_text_width;

/// Cuts the middle out of a wide text, because keys differ at their ends.
pub(super) fn shorten(text: &str, width_max: usize) -> String {
    if measure_text_width(text) <= width_max {
        return text.to_owned();
    }
    let characters: Vec<char> = text.chars().collect();
    let mut cuts = (0..characters.len().min(width_max)).rev().map(|kept| {
        let end = &characters[characters.len() - kept / 2..];
        characters[..kept.div_ceil(2)].iter().chain(&['~']).chain(end).collect::<String>()
    });
    cuts.find(|cut| measure_text_width(cut) <= width_max).unwrap_or_default()
}

/// Shortens the cells of a column. Texts that would become equal show the place at which they differ.
pub(super) fn shorten_all(texts: &[String], width_max: usize) -> Vec<String> {
    let plain: Vec<String> = texts.iter().map(|text| shorten(text, width_max)).collect();
    let distinct = |(text, short): (&String, &String)| {
        let twins =
            texts.iter().zip(&plain).filter(|(other, other_short)| *other_short == short && *other != text);
        let shared =
            twins.map(|(other, _)| text.chars().zip(other.chars()).take_while(|(a, b)| a == b).count());
        shared.max().map_or_else(|| short.clone(), |at| around(text, at, width_max))
    };
    texts.iter().zip(&plain).map(distinct).collect()
}

/// Returns the beginning of a text, and the part around the character `at`.
fn around(text: &str, at: usize, width_max: usize) -> String {
    let head = width_max / 3;
    let start = at.saturating_sub(width_max / 3);
    let kept: String = match start > head {
        true => text.chars().take(head).chain(['~']).chain(text.chars().skip(start)).collect(),
        false => text.to_owned(),
    };
    console::truncate_str(&kept, width_max, "~").into_owned()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_that_differ_in_their_middle_stay_distinct() {
        let key =
            |node| format!("/registry/leases/kube-node-lease/ip-10-0-{node}.eu-west-1.compute.internal");
        let keys = ["1-23", "1-24", "2-23"].map(key);
        for width in 0..80 {
            let short = shorten_all(&keys, width);
            assert!(width == 0 || short.iter().all(|text| text.len() <= width), "{short:?}");
            assert!(width < 16 || BTreeSet::from_iter(&short).len() == 3, "{short:?}");
        }
    }
}
