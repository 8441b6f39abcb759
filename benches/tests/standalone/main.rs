//! Runs the loads and the stress scenarios against Cairn, with small sizes. Needs no other programs or privileges.

mod loads;
mod scenarios;
mod steady;
#[path = "../support/mod.rs"]
mod support;
