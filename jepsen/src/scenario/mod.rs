//! The scenarios. Each scenario is a struct of flags with a `run` method that returns its figures.
//!
//! Most scenarios only inject faults and wait for recovery. [`crate::workload`] then checks the data.

mod accidents;
mod block_damage;
mod check_file;
mod environment;
mod leasing;
mod mixed;
mod odd_requests;
mod parity;
mod running;
mod single;
mod upgrade;
mod verdicts;
mod watchers;

pub use accidents::Accidents;
pub use block_damage::BlockDamage;
pub use check_file::CheckFile;
pub use environment::{Check, Environment};
pub use leasing::Leasing;
pub use mixed::{Mixed, Transition};
pub use odd_requests::OddRequests;
pub use parity::{Parity, Part};
pub use running::Running;
pub use single::Single;
pub use upgrade::Upgrade;
pub use verdicts::Verdicts;
pub use watchers::{CountEvents, Watchers};
