//! The simulator's access to the injected bugs, which exist only in the copy of the workspace that `cargo planted`
//! builds. `sim/bugs` defines them.

mod switch;

pub use self::switch::{NAMES, plant};

/// The name of an injected bug.
pub type Bug = &'static str;

/// Returns the bug with the given name, if this build has it.
pub fn bug(name: &str) -> Option<Bug> {
    NAMES.iter().copied().find(|bug| *bug == name)
}

/// Runs a closure with the injected bug off.
pub(crate) fn without<T>(run: impl FnOnce() -> T) -> T {
    let bug = plant(None);
    let result = run();
    plant(bug);
    result
}
