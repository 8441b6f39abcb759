//! Runs the loads and the stress scenarios with small sizes. Only [`external`] needs other programs and privileges.

mod checks;
mod external;
mod loads;
mod scenarios;
mod steady;
#[path = "../support/mod.rs"]
mod support;
