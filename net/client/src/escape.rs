//! Percent-encoding for outgoing URLs and forms.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Every character that is special in some part of a URL or a form.
const COMPONENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
/// The characters that end a path or are not allowed in a URL.
const PATH: &AsciiSet = &COMPONENT
    .remove(b'/')
    .remove(b':')
    .remove(b'@')
    .remove(b'!')
    .remove(b'$')
    .remove(b'&')
    .remove(b'\'')
    .remove(b'(')
    .remove(b')')
    .remove(b'*')
    .remove(b'+')
    .remove(b',')
    .remove(b';')
    .remove(b'=');

/// Encodes a name or value of a query or form, or one path segment.
pub fn component(text: &str) -> String {
    utf8_percent_encode(text, COMPONENT).to_string()
}

/// Encodes a whole path, keeping its slashes.
pub fn path(text: &str) -> String {
    utf8_percent_encode(text, PATH).to_string()
}

#[cfg(test)]
mod tests {
    #[test]
    fn components_escape_slashes_and_paths_keep_them() {
        assert_eq!(super::component("a=http://b:1,c"), "a%3Dhttp%3A%2F%2Fb%3A1%2Cc");
        assert_eq!(super::path("/a b/\u{e9}?x"), "/a%20b/%C3%A9%3Fx");
    }
}
