//! The commands of the probe, and what its sequences of operations share.

mod files;
mod host;
mod sockets;

use std::fmt::Debug;
use std::io;
use std::process::Command;
use std::time::Duration;

use cairn_core::rng::Rng;
use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal};
use rustix::fs::inotify;

pub(crate) fn main() {
    cairn_launcher::launch_if_asked();
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let seeds = |count: &str| 0..count.parse::<u64>().expect("the count is a number");
    match args[..] {
        ["files", count] => seeds(count).for_each(files::run),
        ["sockets", count] => seeds(count).for_each(sockets::run),
        ["host-files"] => host::use_files(),
        ["connect", address] => report("connect", std::net::TcpStream::connect(address).map(drop)),
        ["block-sigterm"] => block_sigterm(),
        ["child"] => report("child", Command::new("/bin/true").status()),
        ["inotify"] => report("inotify", inotify::init(inotify::CreateFlags::empty()).map_err(Into::into)),
        ["print", path] => print!("{}", std::fs::read_to_string(path).expect("the file is readable")),
        _ => panic!("only the tests of cairn-machine start this program"),
    }
}

/// Blocks SIGTERM for longer than the tests wait before they send it.
#[allow(clippy::disallowed_methods, reason = "the machine simulates the time of this program")]
fn block_sigterm() {
    let mut signals = SigSet::empty();
    signals.add(Signal::SIGTERM);
    signals.thread_block().expect("the set is valid");
    std::thread::sleep(Duration::from_secs(40));
    println!("survived");
    signals.thread_unblock().expect("the set is valid");
    std::thread::sleep(Duration::from_secs(1));
}

fn report<T: Debug>(operation: impl std::fmt::Display, result: io::Result<T>) {
    match result {
        Ok(value) => println!("{operation} = {value:?}"),
        Err(error) => println!("{operation} = {:?}", Errno::from_raw(error.raw_os_error().unwrap_or(0))),
    }
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

/// Returns bytes of a length that is often 0 or small, and sometimes spans blocks.
fn payload(rng: &mut Rng) -> Vec<u8> {
    let len = pick(rng, &[0, 1, 8, 100, 600, 5000]);
    let first = rng.next_u64() as usize;
    (0..len).map(|at| (first % 251 + at % 251) as u8).collect()
}

/// Returns the length and the checksum of the bytes that `read` has put into a buffer of `capacity` bytes.
fn digest(capacity: usize, read: impl FnOnce(&mut [u8]) -> io::Result<usize>) -> io::Result<(usize, u32)> {
    let mut buffer = vec![0; capacity];
    let len = read(&mut buffer)?;
    Ok((len, crc32fast::hash(&buffer[..len])))
}
