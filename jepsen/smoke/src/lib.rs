//! This package has no code. Its tests are the part of a plain `cargo test` that needs the simulator and the harness.
//! Those are dev-dependencies, so a plain `cargo build` does not compile them.
//!
//! Cargo compiles a crate again, with all crates that use it, for each set of features. This package enables the features
//! that the workspace's tests add to the product's dependencies, so `cargo build`, `cargo test` and `cargo test --workspace`
//! share one build. The test `architecture` names a feature that is missing here.

use {
    async_stream as _, fuser as _, log as _, nix as _, tokio as _, tracing_subscriber as _, tungstenite as _,
};
