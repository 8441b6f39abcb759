//! The simulated members and their network.

pub mod driver;
pub mod lifecycle;
pub mod network;
