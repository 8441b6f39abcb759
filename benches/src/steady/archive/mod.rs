//! Scenarios of the continuous archive under the steady load.

mod cost;
mod points;
mod restore;

pub use self::cost::ArchiveCost;
pub use self::points::ArchivePoints;
pub use self::restore::ArchiveRestore;

use cairn_harness::figures::Figures;

use crate::error::BenchError;

/// Returns the figures, as an error unless a bound holds.
fn verdict(figures: Figures, holds: bool, bound: &str) -> Result<Figures, BenchError> {
    if holds { Ok(figures) } else { Err(BenchError::Failed(format!("{bound}\n{figures}"))) }
}
