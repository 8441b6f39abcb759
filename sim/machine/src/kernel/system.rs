//! The calls that describe the machine. Their results never depend on the host.

use cairn_launcher::STACK_BYTES;
use cairn_sim::time::SECOND;
use nix::libc;

use super::{Caller, DESCRIPTORS_MAX, Kernel, Return};

const MEMORY_BYTES: u64 = 16 << 30;
/// The most bytes that one call of `getrandom` returns.
const RANDOM_BYTES_MAX: u64 = 32 << 20;

impl Kernel {
    pub(super) fn clock(&self, id: i32) -> u64 {
        let is_wall = [libc::CLOCK_REALTIME, libc::CLOCK_REALTIME_COARSE].contains(&id);
        super::UPTIME + self.now + if is_wall { self.conditions.wall_offset } else { 0 }
    }

    pub(super) fn random_bytes(&mut self, len: u64) -> Vec<u8> {
        (0..len.min(RANDOM_BYTES_MAX)).map(|_| self.rng.next_u64() as u8).collect()
    }

    pub(super) fn sysinfo(&self, caller: Caller, address: u64) -> Return {
        let mut info = [0; 14];
        info[0] = self.clock(libc::CLOCK_MONOTONIC) / SECOND;
        // The total and the free memory, and their unit.
        info[4] = MEMORY_BYTES;
        info[5] = MEMORY_BYTES;
        info[13] = 1;
        caller.fill(address, &info)
    }
}

pub(super) fn uname(caller: Caller, name: &str, address: u64) -> Return {
    let fields = ["Linux", name, "6.1.0", "", "x86_64", ""].map(|text| format!("{text:\0<65}"));
    caller.copy_out(address, fields.concat().as_bytes()).and(Ok(0))
}

pub(super) fn limit(caller: Caller, resource: u64, address: u64) -> Return {
    let limit = match resource as _ {
        libc::RLIMIT_NOFILE => DESCRIPTORS_MAX as u64,
        libc::RLIMIT_STACK => STACK_BYTES,
        _ => libc::RLIM_INFINITY,
    };
    caller.fill(address, &[limit; 2])
}
