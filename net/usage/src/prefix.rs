//! Chooses the prefix under which a key is counted.
//!
//! A prefix should name a kind of key, such as a resource of Kubernetes, and leave out the names of single objects.

/// Only this many bytes of a key are examined.
const PREFIX_BYTES_MAX: usize = 96;

/// Returns the first two segments of a key, or three if the second is a group of Kubernetes' resources. The prefix ends
/// before a later segment that looks like an ID. A key without segments yields its first word.
pub fn of(key: &[u8]) -> &[u8] {
    let key = &key[..key.len().min(PREFIX_BYTES_MAX)];
    let Some(first) = segment_end(key, 0) else { return first_word(key) };
    let Some((second, has_dot)) = name_end(key, first) else { return &key[..first] };
    let is_group = has_dot || &key[..second] == b"/registry/services/";
    let third = if is_group { name_end(key, second) } else { None };
    &key[..third.map_or(second, |(end, _)| end)]
}

/// Returns a shorter prefix that collects many light prefixes: the first segment, or else the first word.
pub fn parent(prefix: &[u8]) -> Option<&[u8]> {
    let parent = match segment_end(prefix, 0) {
        Some(end) if end < prefix.len() => &prefix[..end],
        _ => first_word(prefix),
    };
    (parent.len() < prefix.len()).then_some(parent)
}

/// Returns the longest prefix of all keys from `key` to `range_end`. All pages of a list therefore have the same prefix.
pub fn of_range<'a>(key: &'a [u8], range_end: &[u8]) -> &'a [u8] {
    if range_end == [0] {
        return &[];
    }
    let shared = key.iter().zip(range_end).take_while(|(left, right)| left == right).count();
    match (&key[shared..], &range_end[shared..]) {
        ([byte, ..], [end]) if byte.checked_add(1) == Some(*end) => &key[..=shared],
        _ => &key[..shared],
    }
}

/// Returns the position after the delimiter that ends the segment at `start`. A leading delimiter ends no segment.
pub fn segment_end(key: &[u8], start: usize) -> Option<usize> {
    let length = key.get(start + 1..)?.iter().position(|byte| matches!(byte, b'/' | b':'))?;
    Some(start + length + 2)
}

/// Like [`segment_end`], but `None` for an ID, which begins with a digit or has at least three. Also returns whether the
/// segment has a dot.
fn name_end(key: &[u8], start: usize) -> Option<(usize, bool)> {
    let mut digits = 0;
    let mut has_dot = false;
    for (at, byte) in key[start..].iter().enumerate() {
        match byte {
            b';'.. => {}
            b'/' | b':' if at > 0 => return Some((start + at + 1, has_dot)),
            b'0'..=b'9' if at == 0 || digits == 2 => return None,
            b'0'..=b'9' => digits += 1,
            _ => has_dot |= *byte == b'.',
        }
    }
    None
}

fn first_word(key: &[u8]) -> &[u8] {
    let start = usize::from(matches!(key.first(), Some(b'/' | b'_' | b'.')));
    let end = start + key[start..].iter().take_while(|byte| byte.is_ascii_alphabetic()).count();
    let has_separator = matches!(key.get(end), Some(b'-' | b'_' | b'.' | b'/' | b':'));
    &key[..end + usize::from(has_separator)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_names_a_kind_of_key() {
        // The bar marks the end of the prefix.
        for case in [
            "/registry/pods/|default/web-1",
            "/registry/minions/|node-1",
            "/registry/services/endpoints/|default/web",
            "/registry/apiregistration.k8s.io/apiservices/|v1.apps",
            "/registry/cilium.io/ciliumendpoints/|default/web",
            "/service/main/|members/a",
            "/jobs/|state",
            "/users/|7/profile",
            "/users/|f81d4fae-7dec/profile",
            "vault/sys/|token/id",
            "session:|42:cart",
            "job-|a17",
            "key|000123",
            "/leader|",
            "/|",
            "|\0\x01",
            "|",
        ] {
            let (prefix, _) = case.split_once('|').unwrap();
            assert_eq!(of(case.replace('|', "").as_bytes()), prefix.as_bytes(), "{case}");
        }
        assert_eq!(parent(b"/users/ann/").unwrap(), b"/users/");
        assert_eq!(parent(b"/tenant-17/").unwrap(), b"/tenant-");
        assert_eq!(parent(b"/users/"), None);
    }

    #[test]
    fn the_pages_of_a_list_share_a_prefix() {
        assert_eq!(of_range(b"/pods/", b"/pods0"), b"/pods/");
        assert_eq!(of_range(b"/pods/default/web\0", b"/pods0"), b"/pods/");
        assert_eq!(of_range(b"/a/b", b"/a/x"), b"/a/");
        assert_eq!(of_range(b"\0", b"\0"), b"");
        assert_eq!(of_range(b"a\xff", b"a\0"), b"a");
    }
}
