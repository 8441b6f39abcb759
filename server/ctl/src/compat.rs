//! Which tool the binary stands in for, and which etcd release it imitates.
//!
//! Both are fixed at start-up. The release selects output, messages and exit codes. It never removes a command or
//! a flag: everything works in every mode, although the help lists only what that release has.

use std::path::Path;
use std::sync::OnceLock;

const VARIABLE: &str = "CAIRNCTL_COMPAT";

/// The `display_order` of commands and flags that etcd 3.5 added.
pub(crate) const SINCE_3_5: usize = 1005;
/// The `display_order` of commands and flags that etcd 3.6 added.
pub(crate) const SINCE_3_6: usize = 1006;
/// The `display_order` of commands and flags that etcd 3.7 added.
pub(crate) const SINCE_3_7: usize = 1007;
/// The `display_order` of Cairn's own commands and flags.
pub(crate) const BEYOND_ETCDCTL: usize = 2000;

static SELECTED: OnceLock<(Tool, Compat)> = OnceLock::new();

/// The tool that the process acts as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tool {
    /// `cairnctl`, or any unrecognized name.
    Cairnctl,
    /// `etcdctl`
    Etcdctl,
    /// `etcdutl`
    Etcdutl,
}

/// The behaviour to imitate. The order lets code ask for "this release or a later one".
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Compat {
    /// The default: etcdctl 3.4, with the differences that scripts for `cairnctl` may rely on.
    Native,
    V3_4,
    V3_5,
    V3_6,
    V3_7,
}

/// Selects the tool and the release for this process. `CAIRNCTL_COMPAT` overrides `default`.
///
/// # Errors
/// The variable names no known release.
pub(crate) fn select(tool: Tool, default: Compat) -> Result<(), String> {
    let variable = std::env::var_os(VARIABLE).filter(|value| !value.is_empty());
    let compat = variable.map_or(Ok(default), |value| Compat::named(&value.to_string_lossy()));
    SELECTED.get_or_init(|| (tool, compat.clone().unwrap_or(default)));
    compat.map(drop)
}

impl Tool {
    /// Returns the tool that `argv[0]` names.
    pub(crate) fn called(program: &Path) -> Self {
        match program.file_name().and_then(|name| name.to_str()) {
            Some("etcdctl") => Self::Etcdctl,
            Some("etcdutl") => Self::Etcdutl,
            _ => Self::Cairnctl,
        }
    }

    /// Returns the selected tool.
    pub(crate) fn current() -> Self {
        SELECTED.get().map_or(Self::Cairnctl, |(tool, _)| *tool)
    }

    /// Returns the tool's name.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Cairnctl => "cairnctl",
            Self::Etcdctl => "etcdctl",
            Self::Etcdutl => "etcdutl",
        }
    }

    /// Returns whether the help lists a command or flag with this `display_order`.
    pub(crate) fn lists(self, order: usize) -> bool {
        match self {
            Self::Cairnctl => true,
            // etcd 3.4 has no etcdutl.
            Self::Etcdutl if !Compat::V3_5.applies() => true,
            Self::Etcdctl | Self::Etcdutl => Compat::current().has(order),
        }
    }
}

impl Compat {
    /// Returns the selected release.
    pub(crate) fn current() -> Self {
        SELECTED.get().map_or(Self::Native, |(_, compat)| *compat)
    }

    /// Returns whether this release or a later one is selected. `V3_4` applies whenever any release is selected.
    pub(crate) fn applies(self) -> bool {
        Self::current() >= self
    }

    fn named(name: &str) -> Result<Self, String> {
        let mut releases = [Self::V3_4, Self::V3_5, Self::V3_6, Self::V3_7].into_iter();
        releases
            .find(|release| release.api_version() == name)
            .ok_or_else(|| format!("invalid value {name:?} in {VARIABLE}: expected 3.4, 3.5, 3.6 or 3.7"))
    }

    /// Returns whether the release has a command or flag with this `display_order`.
    pub(crate) fn has(self, order: usize) -> bool {
        order
            < match self {
                Self::Native | Self::V3_4 => SINCE_3_5,
                Self::V3_5 => SINCE_3_6,
                Self::V3_6 => SINCE_3_7,
                Self::V3_7 => BEYOND_ETCDCTL,
            }
    }

    /// Returns the patch release that the tests compare with.
    pub(crate) fn version(self) -> &'static str {
        match self {
            Self::Native | Self::V3_4 => "3.4.23",
            Self::V3_5 => "3.5.33",
            Self::V3_6 => "3.6.14",
            Self::V3_7 => "3.7.1",
        }
    }

    /// Returns the major and minor version.
    pub(crate) fn api_version(self) -> &'static str {
        &self.version()[..3]
    }
}
