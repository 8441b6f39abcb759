//! The cases that judge the candidate by absolute limits, with one client. A missed limit counts at once.

use std::fmt;

use cairn_harness::Result;
use clap::ValueEnum as _;

use super::comparison::Comparison;
use super::half_failures;
use super::sick_member::{self, case as sick};

#[derive(Clone, Copy, Debug)]
pub(super) enum Limit {
    /// The manual's guarantee for one sick member.
    Guarantee(sick::Case),
    /// The time without an acknowledged write.
    Gap(half_failures::case::Case),
}

/// The figures of a case, and the limits that they miss.
pub(crate) struct Measurement {
    pub(super) candidate: String,
    pub(super) etcd: Option<String>,
    pub(super) misses: Vec<String>,
}

impl Limit {
    pub(super) fn all() -> Vec<Self> {
        let gaps = half_failures::case::Case::value_variants().iter().copied().map(Self::Gap);
        gaps.chain(sick::Case::all().into_iter().map(Self::Guarantee)).collect()
    }

    pub(super) async fn measure(self, comparison: &Comparison) -> Result<Measurement> {
        let [candidate, _, etcd] = comparison.servers.each_ref().map(|server| &server.binary);
        let logs = comparison.logs.join(self.to_string());
        match self {
            Self::Guarantee(case) => {
                sick_member::run::run(case, candidate.clone(), comparison.clients.application(), logs).await
            }
            Self::Gap(case) => half_failures::measure(case, [candidate, etcd], &logs).await,
        }
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Guarantee(case) => write!(f, "guarantee.{case}"),
            Self::Gap(case) => write!(f, "gap.{case}"),
        }
    }
}
