//! Simulated Linux machines that run unmodified programs deterministically.
//!
//! A program is a real process, but this crate serves its system calls. Only one thread of all processes runs at a time,
//! from one call to the next. Each [`Machine`] is a madsim node, and each of its threads is a task of that node. Its TCP
//! segments travel through madsim's network, and its files are on a [`Volume`].
//!
//! madsim's stand-ins for tokio and tonic would not do. They lack HTTP/2 and threads, every crate would be built twice,
//! and earlier releases and etcd can run only as binaries.
//!
//! **Invariant:** the host's kernel gives a program only memory, threads, signal handlers and mappings of files. A program
//! holds no descriptor of the host. No socket reaches the host, and no file but a coverage profile is written there.

#![cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]

mod host;
mod kernel;
mod launch;
mod machine;
mod memory;
mod names;
mod program;
mod stream;
mod tcp;
mod tracee;
mod vdso;
mod volume;
pub mod world;

pub use cairn_launcher::launch_if_asked;

pub use self::kernel::{Conditions, FileOperation, Traffic, Transfer, Trigger};
pub use self::machine::{Finished, Machine, Process};
pub use self::program::{Exit, Output, Program};
pub use self::stream::Stream;
pub use self::volume::{Syncs, Volume};
