//! Feature gates: their names, defaults and the `--feature-gates` grammar.
//!
//! Invariant: every gate of etcd 3.6 to 3.8 is accepted, so a configuration written for etcd starts. The
//! code that a gate controls reads it from [`FeatureGates`].

use cairn_core::go::quote;

use super::syntax::parse_bool;

/// The maturity of a gate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Off by default.
    Alpha,
    /// On by default.
    Beta,
}

/// All gates with their stage.
pub(super) const GATES: [(&str, Stage); 10] = [
    ("StopGRPCServiceOnDefrag", Stage::Alpha),
    ("TxnModeWriteWithSharedBuffer", Stage::Beta),
    ("InitialCorruptCheck", Stage::Alpha),
    ("CompactHashCheck", Stage::Alpha),
    ("LeaseCheckpoint", Stage::Alpha),
    ("LeaseCheckpointPersist", Stage::Alpha),
    ("SetMemberLocalAddr", Stage::Alpha),
    ("FastLeaseKeepAlive", Stage::Beta),
    ("PriorityRequest", Stage::Alpha),
    ("NonBlockingDefrag", Stage::Beta),
];

/// The state of every gate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeatureGates(Vec<(&'static str, Stage, bool)>);

impl Default for FeatureGates {
    fn default() -> Self {
        FeatureGates(GATES.iter().map(|&(name, stage)| (name, stage, stage == Stage::Beta)).collect())
    }
}

impl FeatureGates {
    /// Returns whether the gate is enabled. Panics if the name is unknown.
    pub fn enabled(&self, gate: &str) -> bool {
        self.0
            .iter()
            .find(|(name, ..)| *name == gate)
            .map(|(.., on)| *on)
            .expect("the gate is listed in GATES")
    }

    /// Returns the name, stage and state of every gate.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, Stage, bool)> + '_ {
        self.0.iter().copied()
    }

    /// Applies parsed gates. `AllAlpha` and `AllBeta` are applied first, so that individual gates override
    /// them.
    pub(super) fn apply(&mut self, gates: &[(String, bool)]) {
        for (name, on) in gates {
            let stage = match name.as_str() {
                "AllAlpha" => Stage::Alpha,
                "AllBeta" => Stage::Beta,
                _ => continue,
            };
            self.0.iter_mut().filter(|gate| gate.1 == stage).for_each(|gate| gate.2 = *on);
        }
        for (name, on) in gates {
            self.0.iter_mut().filter(|gate| gate.0 == name).for_each(|gate| gate.2 = *on);
        }
    }
}

/// Returns why this setting of a gate has no effect, or `None` if Cairn behaves as the setting requests.
pub(super) fn no_effect(gate: &str, on: bool) -> Option<&'static str> {
    match (gate, on) {
        ("StopGRPCServiceOnDefrag", true) | ("NonBlockingDefrag", false) => {
            Some("requests are always served during a defragmentation")
        }
        ("TxnModeWriteWithSharedBuffer", false) => Some("transactions do not use a shared read buffer"),
        ("LeaseCheckpoint" | "LeaseCheckpointPersist", false) => {
            Some("remaining TTLs are always checkpointed")
        }
        ("FastLeaseKeepAlive", false) => Some("a renewal waits only for the leadership check"),
        ("PriorityRequest", true) => Some("requests have no priorities"),
        _ => None,
    }
}

/// Parses `A=true,B=false`.
pub(super) fn parse(text: &str) -> Result<Vec<(String, bool)>, String> {
    let mut gates = Vec::new();
    for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
        let Some((name, value)) = pair.split_once('=') else {
            return Err(format!("missing bool value for {pair}"));
        };
        let (name, value) = (name.trim(), value.trim());
        let on = parse_bool(value).ok_or_else(|| {
            format!(
                "invalid value of {name}={value}, err: strconv.ParseBool: parsing {}: invalid syntax",
                quote(value)
            )
        })?;
        if !matches!(name, "AllAlpha" | "AllBeta") && !GATES.iter().any(|(gate, _)| *gate == name) {
            return Err(format!("unrecognized feature gate: {name}"));
        }
        gates.push((name.to_owned(), on));
    }
    Ok(gates)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_gates_win_over_groups() {
        let mut gates = FeatureGates::default();
        assert!(gates.enabled("TxnModeWriteWithSharedBuffer") && !gates.enabled("LeaseCheckpoint"));
        gates.apply(&parse("LeaseCheckpoint=false,AllAlpha=true,AllBeta=false").expect("legal"));
        assert!(gates.enabled("CompactHashCheck"));
        assert!(
            no_effect("CompactHashCheck", true).is_none() && no_effect("PriorityRequest", true).is_some()
        );
        assert!(!gates.enabled("LeaseCheckpoint") && !gates.enabled("FastLeaseKeepAlive"));
    }

    #[test]
    fn bad_gates_are_named() {
        assert_eq!(parse("Foo=true"), Err("unrecognized feature gate: Foo".to_owned()));
        assert_eq!(parse("LeaseCheckpoint"), Err("missing bool value for LeaseCheckpoint".to_owned()));
        assert!(
            parse("LeaseCheckpoint=maybe")
                .expect_err("bad")
                .starts_with("invalid value of LeaseCheckpoint=maybe")
        );
    }
}
