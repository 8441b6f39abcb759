//! Heap profiles, from jemalloc's sampling of allocations.
//!
//! Sampling must be enabled when the process starts, and has a cost for every allocation. To spare other
//! servers that cost, a server with `--enable-pprof` re-executes itself with jemalloc's variable set. The
//! process ID and the arguments stay the same.

use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::process::Command;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use jemalloc_pprof::PROF_CTL;
use rustix::fs::{Access, access};

/// The variable with jemalloc's settings, which jemalloc reads before `main`.
const VARIABLE: &str = "_RJEM_MALLOC_CONF";
/// One allocation in about 512 KiB is sampled, as in Go.
const SETTINGS: &str = "prof:true,prof_active:true,lg_prof_sample:19";
/// Matches the functions that allocate on behalf of their callers. Their memory is attributed to the caller.
const ALLOCATORS: &str = "(_rjem_|prof_|__rust_alloc|__rust_realloc).*|<?alloc::(alloc|raw_vec)::.*|\
    (alloc|alloc_zeroed|allocate|box_new_uninit|collect|exchange_malloc|extend|finish_grow|from_iter|grow_amortized|\
    grow_one|into_boxed_slice|new_uninit|push|push_mut|realloc|reserve|reserve_rehash|resize_inner|shrink_to_fit|\
    spec_extend|to_vec|try_allocate_in|with_capacity|with_capacity_in)(<.*)?";

/// The protobuf tags of two fields of a profile: `string_table` and `drop_frames`.
const STRING: u64 = 6 << 3 | 2;
const DROP_FRAMES: u64 = 7 << 3;

/// Re-executes this binary with heap sampling enabled. Returns only if sampling is already configured, or on
/// failure.
pub(crate) fn restart_with_profiles() -> io::Result<()> {
    let given = std::env::var(VARIABLE).unwrap_or_default();
    if given.contains("prof:") {
        return Ok(());
    }
    let settings = if given.is_empty() { SETTINGS.to_owned() } else { format!("{given},{SETTINGS}") };
    let mut arguments = std::env::args_os();
    let mut command = Command::new(std::env::current_exe()?);
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    // jemalloc dumps a profile to a temporary file. A container with a read-only root still has shared memory.
    if access(std::env::temp_dir(), Access::WRITE_OK).is_err() {
        command.env("TMPDIR", "/dev/shm");
    }
    Err(command.args(arguments).env(VARIABLE, settings).exec())
}

pub(super) async fn profile() -> Result<Vec<u8>, String> {
    let sampling = PROF_CTL.as_ref().ok_or("heap sampling is not enabled in the allocator")?;
    let mut sampling = sampling.clone().lock_owned().await;
    // Dumping writes a file and symbolizing reads the binary, so this blocks.
    let encoded = tokio::task::spawn_blocking(move || {
        let profile = sampling.dump_pprof().map_err(|error| error.to_string())?;
        without_allocators(&profile).map_err(|error| error.to_string())
    });
    encoded.await.map_err(|error| error.to_string())?
}

/// Sets `drop_frames`, so that pprof hides the allocator functions. Protobuf merges fields that are appended
/// to a message.
fn without_allocators(profile: &[u8]) -> io::Result<Vec<u8>> {
    let mut message = Vec::new();
    GzDecoder::new(profile).read_to_end(&mut message)?;
    let strings = count_strings(&message).ok_or(io::ErrorKind::InvalidData)?;
    put_varint(&mut message, STRING);
    put_varint(&mut message, ALLOCATORS.len() as u64);
    message.extend(ALLOCATORS.as_bytes());
    put_varint(&mut message, DROP_FRAMES);
    put_varint(&mut message, strings);
    let mut packed = GzEncoder::new(Vec::new(), Compression::default());
    packed.write_all(&message)?;
    packed.finish()
}

/// Counts the entries of the string table. Every field of a profile is a varint or length-delimited.
fn count_strings(mut message: &[u8]) -> Option<u64> {
    let mut count = 0;
    while !message.is_empty() {
        let (key, value) = (take_varint(&mut message)?, take_varint(&mut message)?);
        if key & 7 == 2 {
            message = message.get(usize::try_from(value).ok()?..)?;
        }
        count += u64::from(key == STRING);
    }
    Some(count)
}

/// Reads a varint.
fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;
        number |= u64::from(byte & 127) << shift;
        if *byte < 128 {
            return Some(number);
        }
    }
    None
}

fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number > 127 {
        out.push(number as u8 | 128);
        number >>= 7;
    }
    out.push(number as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drop_frames_refers_to_the_appended_pattern() {
        // A sample of three bytes, the empty string, another string, and a timestamp.
        let profile = [&[2 << 3 | 2, 3, 50, 50, 50, 50, 0, 50, 1, b'a', 9 << 3, 200, 1][..]].concat();
        let mut packed = GzEncoder::new(Vec::new(), Compression::default());
        packed.write_all(&profile).unwrap();
        let mut message = Vec::new();
        let changed = without_allocators(&packed.finish().unwrap()).unwrap();
        GzDecoder::new(&changed[..]).read_to_end(&mut message).unwrap();
        assert!(message.starts_with(&profile) && message.ends_with(&[7 << 3, 2]));
        assert_eq!(count_strings(&message), Some(3));
        assert_eq!(count_strings(&message[..message.len() - 1]), None);
    }
}
