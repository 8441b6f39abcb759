//! The scenarios. Each scenario is a struct of flags with a `run` method that returns its figures.
//!
//! Most scenarios only inject faults and wait for recovery. [`crate::workload`] then checks the data.

mod accidents;
mod bit_flips;
mod block_damage;
mod check_file;
mod corrupt_log;
mod environment;
mod force_new;
mod grow_shrink;
mod kill_leader;
mod kill_single;
mod leasing;
mod mixed;
mod odd_requests;
mod parity;
mod running;
mod upgrade;
mod verdicts;
mod watchers;
mod wiped_disk;

pub use accidents::Accidents;
pub use bit_flips::BitFlips;
pub use block_damage::BlockDamage;
pub use check_file::CheckFile;
pub use corrupt_log::CorruptLog;
pub use environment::{Check, Environment};
pub use force_new::ForceNew;
pub use grow_shrink::GrowShrink;
pub use kill_leader::KillLeader;
pub use kill_single::KillSingle;
pub use leasing::Leasing;
pub use mixed::{Mixed, Transition};
pub use odd_requests::OddRequests;
pub use parity::half_failures::{Case, HalfFailures, Sample, Table};
pub use parity::sick_member::SickMember;
pub use parity::{Parity, Part};
pub use running::Running;
pub use upgrade::Upgrade;
pub use verdicts::Verdicts;
pub use watchers::{CountEvents, Watchers};
pub use wiped_disk::WipedDisk;
