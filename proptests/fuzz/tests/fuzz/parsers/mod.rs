//! Fuzz targets for the parsers of this repository, shared by the seeded tests and the libFuzzer program.
//!
//! A target consists of input formats. A format builds a file or a request from arbitrary bytes and computes its
//! checksums or signature, so that mutations reach the code behind those checks. A parser may refuse any input, but
//! must not panic, hang or allocate without bound. Regression tests are beside the format that they use.

mod bbolt;
mod compression;
mod connection;
mod database;
mod etcd_wal;
mod grpc;
mod http2;
pub(crate) mod input;
mod jwt;
mod log;
mod memory_file;
mod rows;

/// One kind of input of a target.
pub(crate) struct Format {
    /// Generates valid inputs.
    pub(crate) seeds: fn() -> Vec<Vec<u8>>,
    /// Parses an input and returns whether it was accepted.
    pub(crate) run: fn(&[u8]) -> bool,
}

/// The formats of a target.
pub(crate) fn target(name: &str) -> &'static [Format] {
    match name {
        "http2" => &[http2::CONNECTION, http2::HPACK],
        "grpc" => &[grpc::REQUEST, grpc::MESSAGE],
        "jwt" => &[jwt::TOKEN, jwt::SIGNED, jwt::KEY_FILE],
        "bbolt" => &[bbolt::PAGES, bbolt::ROWS],
        "etcd-wal" => &[etcd_wal::SEGMENTS, etcd_wal::ENTRY, etcd_wal::SNAPSHOT],
        "storage" => &[log::SEGMENTS, log::COMMAND, database::BLOCKS, rows::ROWS, compression::VALUE],
        _ => panic!("unknown fuzz target {name:?}"),
    }
}
