//! Time, events and the trace.

pub mod queue;
pub mod recording;
pub mod runtime;
pub mod trace;
