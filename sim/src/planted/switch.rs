//! The switch of a build without injected bugs. `cargo planted` replaces this file in its copy.

/// The bugs of this build.
pub const NAMES: &[&str] = &[];

/// Turns a bug on in this thread, or none, and returns the bug that was on.
pub fn plant(bug: Option<&str>) -> Option<&'static str> {
    assert_eq!(bug, None, "only `cargo planted` builds the injected bugs");
    None
}
