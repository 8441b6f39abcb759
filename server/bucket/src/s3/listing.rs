//! Removes foreign names from the XML of a listing.
//!
//! S3 allows names that `object_store` cannot represent, such as `a//b` or one with a control character, and the library
//! rejects a whole page for one of them. An archive has no such name.

use object_store::path::Path;

/// Returns the page without the entries that the library would reject.
pub(super) fn without_foreign_names(page: &[u8]) -> Vec<u8> {
    let page = filter(&String::from_utf8_lossy(page), "Contents", "Key");
    filter(&page, "CommonPrefixes", "Prefix").into_bytes()
}

/// Keeps each element `entry` whose child `field` is a valid name. XML escapes `<`, so a name cannot imitate a tag.
fn filter(mut page: &str, entry: &str, field: &str) -> String {
    let tags = |name| [format!("<{name}>"), format!("</{name}>")];
    let [entry_start, entry_end] = tags(entry);
    let [field_start, field_end] = tags(field);
    let mut kept = String::with_capacity(page.len());
    while let Some((before, rest)) = page.split_once(&entry_start)
        && let Some((content, after)) = rest.split_once(&entry_end)
    {
        kept.push_str(before);
        let name = content.split_once(&field_start).and_then(|(_, rest)| rest.split_once(&field_end));
        if name.is_none_or(|(name, _)| is_valid(name)) {
            kept.extend([&entry_start, content, &entry_end]);
        }
        page = after;
    }
    kept + page
}

fn is_valid(escaped: &str) -> bool {
    let is_printable = |reference: &str| {
        let number = reference.split(';').next().unwrap_or_default();
        let code = match number.strip_prefix('x') {
            Some(digits) => u32::from_str_radix(digits, 16),
            None => number.parse(),
        };
        code.ok().and_then(char::from_u32).is_some_and(|c| !c.is_ascii_control())
    };
    Path::parse(escaped).is_ok() && escaped.split("&#").skip(1).all(is_printable)
}
