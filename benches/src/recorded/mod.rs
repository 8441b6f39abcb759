//! Measurements with the writes that `benches/record-kubernetes` has recorded. Unlike the other loads' values, these
//! compress as real ones do.

mod pods;
mod replay;

use std::path::Path;

use bytes::{Buf as _, Bytes};

pub use self::pods::Pods;
pub use self::replay::Replay;
use crate::error::BenchError;

/// A put, or a deletion if the value is empty.
#[derive(Clone, Debug)]
struct Write {
    key: Bytes,
    value: Bytes,
}

fn read_recording(path: &Path) -> Result<Vec<Write>, BenchError> {
    let mut rest =
        Bytes::from(std::fs::read(path).map_err(BenchError::io(format!("reading {}", path.display())))?);
    let mut writes = Vec::new();
    while writes.is_empty() || !rest.is_empty() {
        let write = take_write(&mut rest);
        writes.push(
            write.ok_or_else(|| BenchError::Options(format!("{} is no whole recording", path.display())))?,
        );
    }
    Ok(writes)
}

fn take_write(rest: &mut Bytes) -> Option<Write> {
    let (key_len, value_len) = (rest.try_get_u32_le().ok()? as usize, rest.try_get_u32_le().ok()? as usize);
    (key_len + value_len <= rest.len())
        .then(|| Write { key: rest.split_to(key_len), value: rest.split_to(value_len) })
}
