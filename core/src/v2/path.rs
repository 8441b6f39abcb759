//! Paths of the v2 tree.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The maximum depth of a path, which bounds tree traversals.
pub const DEPTH_MAX: usize = 200;

/// Returns true if the path is certainly clean: every `/` is followed by a name that does not start with a
/// dot.
fn is_clean(text: &[u8]) -> bool {
    text.first() == Some(&b'/')
        && text.last() != Some(&b'/')
        && !text.windows(2).any(|pair| pair == b"//" || pair == b"/.")
}

/// A clean path. It is empty for the root, and otherwise has a `/` before each name. Names may contain any
/// byte except `/`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Path(Bytes);

impl Path {
    /// The root directory.
    pub const ROOT: Self = Self(Bytes::new());

    /// Cleans a client's path, so that `a//b/./c/../d/` becomes `/a/b/d`. Returns `None` if it has more than
    /// [`DEPTH_MAX`] levels.
    pub fn new(text: &[u8]) -> Option<Self> {
        if is_clean(text) {
            let path = Self(Bytes::copy_from_slice(text));
            return (path.depth() <= DEPTH_MAX).then_some(path);
        }
        let mut names: Vec<&[u8]> = Vec::new();
        for name in text.split(|&byte| byte == b'/') {
            match name {
                b"" | b"." => {}
                b".." => drop(names.pop()),
                name => names.push(name),
            }
        }
        let mut path = Vec::with_capacity(text.len() + 1);
        for name in &names {
            path.push(b'/');
            path.extend_from_slice(name);
        }
        (names.len() <= DEPTH_MAX).then(|| Self(path.into()))
    }

    /// Wraps a path that is already clean.
    pub(super) fn from_clean(text: Bytes) -> Self {
        Self(text)
    }

    /// Returns the path's bytes, which are empty for the root.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the path's bytes without copying them.
    pub fn bytes(&self) -> Bytes {
        self.0.clone()
    }

    /// Returns whether this is the root.
    pub fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of names in the path.
    pub(super) fn depth(&self) -> usize {
        self.0.iter().filter(|&&byte| byte == b'/').count()
    }

    /// Returns the parent directory. The root is its own parent.
    pub(super) fn parent(&self) -> Path {
        let end = self.0.iter().rposition(|&byte| byte == b'/').unwrap_or(0);
        Self(self.0.slice(..end))
    }

    /// Returns every ancestor below the root, from the top down, followed by this path.
    pub(super) fn levels(&self) -> impl Iterator<Item = Path> + '_ {
        let ends = (1..=self.0.len()).filter(|&end| end == self.0.len() || self.0[end] == b'/');
        ends.map(|end| Self(self.0.slice(..end)))
    }

    /// Returns the path of a child.
    pub(super) fn child(&self, name: &str) -> Path {
        Self([self.as_bytes(), b"/", name.as_bytes()].concat().into())
    }

    /// Returns whether this path is a descendant of `directory`.
    pub(super) fn is_below(&self, directory: &Path) -> bool {
        self.0.len() > directory.0.len()
            && self.0.starts_with(&directory.0)
            && self.0[directory.0.len()] == b'/'
    }

    /// Returns whether this path is hidden from its ancestor `directory`, because a name below that directory
    /// starts with `_`.
    pub(super) fn is_hidden_from(&self, directory: &Path) -> bool {
        self.0[directory.0.len()..].windows(2).any(|pair| pair == b"/_")
    }
}
