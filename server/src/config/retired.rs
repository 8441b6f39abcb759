//! Settings that older releases of etcd read, and that current releases ignore.
//!
//! Cairn applies such a key or variable if it can. But old templates leave values in them that nothing has checked
//! for years, so a configuration that is valid without these settings starts. Flags are not tolerated in this way,
//! because etcd refuses the flags that it has removed.

use super::table::{self, FLAGS, Flag, Status};
use super::values::Source;
use super::{Config, ConfigError, Notice};

/// The retired settings outside the section of deprecated flags.
const OTHERS: [&str; 5] =
    ["discovery", "discovery-fallback", "discovery-proxy", "enable-v2", "v2-deprecation"];

/// A valid configuration with its messages.
pub(super) type Built = (Config, Vec<Notice>);

/// Builds the configuration, without the retired settings that would make it invalid.
///
/// `source` returns the key or variable that sets a flag. `build` omits the keys or variables of the named flags.
pub(super) fn tolerate(
    source: impl Fn(&'static Flag) -> Option<Source>,
    build: impl Fn(&[&str]) -> Result<Built, ConfigError>,
) -> Result<Built, ConfigError> {
    let retired = FLAGS.iter().filter(|flag| is_retired(flag));
    let given: Vec<_> = retired.filter_map(|flag| Some((flag.name, source(flag)?))).collect();
    let first = match build(&[]) {
        Err(error) if !given.is_empty() => error,
        outcome => return outcome,
    };
    let mut skipped: Vec<&str> = given.iter().map(|(name, _)| *name).collect();
    let mut built = build(&skipped).map_err(|error| match error.text == first.text {
        true => error,
        false => error.note(format!("with the settings of older etcd releases: {first}")),
    })?;
    let has_v2_on_v3 = || table::find(table::V2_ON_V3).and_then(&source).is_some();
    let mut warnings = Vec::new();
    for (name, source) in given {
        skipped.retain(|other| *other != name);
        match build(&skipped) {
            Ok(more) => built = more,
            // A start without the v2 API would hide the keys that its clients have in the v3 store.
            Err(error) if name == "enable-v2" && has_v2_on_v3() => return Err(error),
            Err(error) => {
                skipped.push(name);
                warnings.push(Notice::warn(format!(
                    "{source} belongs to older etcd releases, and is ignored: {error}"
                )));
            }
        }
    }
    built.1.extend(warnings);
    Ok(built)
}

fn is_retired(flag: &Flag) -> bool {
    // A start without the effect of a refused flag would be worse than no start.
    let may_be_ignored = !matches!(flag.status, Status::Refused(_));
    may_be_ignored && (flag.section == "Deprecated" || OTHERS.contains(&flag.name))
}
