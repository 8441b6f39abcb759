//! A bridge in the scenario's network namespace, with one further namespace for each node and pod.

use std::fs::File;
use std::os::fd::AsFd as _;
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::support::output;

pub(super) fn create() {
    // `ip netns` keeps its names in /run.
    shell(
        "mount -t tmpfs none /run; ip link set lo up; ip link add name br0 address 02:00:00:00:00:01 type bridge
         ip address add 192.0.2.1/24 dev br0; ip link set br0 up",
    );
}

/// Creates a namespace with an address that was never used, and returns that address, which is also its name.
pub(super) fn add_host() -> String {
    static NEXT: AtomicU8 = AtomicU8::new(11);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let host = format!("192.0.2.{number}");
    shell(&format!(
        "ip netns add {host}; ip link add name veth{number} master br0 up type veth peer name eth0 netns {host}
         ip -n {host} address add {host}/24 dev eth0; ip -n {host} link set eth0 up; ip -n {host} link set lo up
         ip -n {host} route add default via 192.0.2.1"
    ));
    host
}

/// Makes an address silent, as that of a deleted pod is.
pub(super) fn disconnect(host: &str) {
    shell(&format!("ip -n {host} link delete eth0"));
}

/// Moves the calling thread into a host's namespace.
pub(super) fn enter(host: &str) {
    let namespace = File::open(format!("/run/netns/{host}")).expect("the host exists");
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
        .expect("the scenario runs as root");
}

fn shell(script: &str) {
    output(Command::new("sh").args(["-ec", script]));
}
