//! Stress scenarios. Each scenario starts its own servers, applies an extreme load and checks that ordinary clients
//! are still served.
//!
//! A scenario is a struct of flags with a `run` method that returns its figures.

mod big;
mod half_open;
mod lists;
mod overload;
mod shared;
mod stalls;

pub use big::Big;
pub use half_open::HalfOpen;
pub use lists::Lists;
pub use overload::Overload;
pub use shared::LatencyBound;
pub use stalls::Stalls;
