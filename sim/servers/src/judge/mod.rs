//! The verdicts that only whole servers need. `cairn_sim::judge` computes the promised service for both simulations.
//!
//! **Invariant:** only the injected faults, the operator's actions and the state of the machines can excuse a failure. A
//! message of the product can add a demand, but removes none. An excuse that needs a message also needs its fault.

pub(crate) mod exits;
pub(crate) mod losses;
pub(crate) mod partitions;

pub(crate) use cairn_sim::judge::Excuse;
