//! Support code for the end-to-end tests, which run the real `cairn` and `cairnctl` binaries.
//!
//! The tests are in two targets: `standalone` needs only this workspace's binaries, and `external` also needs etcd and
//! other programs. This library holds what they share. It builds on [`cairn_harness`], and panics where the harness
//! returns an error.
//!
//! - [`servers`] starts clusters and proxies. [`servers::Side`] selects Cairn or etcd.
//! - [`ctl`] runs `cairnctl` and `etcdctl`, and [`wait`] polls for a condition.
//! - A [`script::Script`] is a list of `etcdctl` commands. [`transcript`] runs it against both servers and compares the
//!   output, after [`normalise`] has masked the values that may differ.
//! - [`side_by_side`] compares `cairnctl` with `etcdctl` against one server.
//! - [`matrix`] selects the [`clients`] that `cairnctl` is compared with, and [`recording`] keeps their outputs.
//! - [`comparison`] has the generator, the state comparison and the list of etcd's defects for random tests.
//! - [`manual`] runs the commands of the manual.
//! - [`certificates`], [`doctor`], [`metrics`], [`ranges`] and [`websocket`] support the tests of those topics.

mod background;
pub mod certificates;
pub mod clients;
pub mod comparison;
pub mod ctl;
pub mod doctor;
pub mod manual;
pub mod matrix;
pub mod metrics;
pub mod normalise;
pub mod ranges;
pub mod recording;
pub mod script;
pub mod servers;
pub mod side_by_side;
pub mod transcript;
pub mod wait;
pub mod websocket;
