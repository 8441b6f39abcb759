//! A routed network that loses packets on demand.
//!
//! Each member has a network namespace with a veth pair to the testbed's namespace, which routes between the
//! members. Packets are dropped while they are forwarded, so neither end sees an error. The clients run in the
//! router's namespace and always reach every member.

use std::net::Ipv4Addr;
use std::process::Command;

use cairn_harness::{Error, Result, programs};

use super::namespace::NetworkNamespace;

/// What a broken link loses in one direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Every packet. TCP soon stalls in the other direction too, because its acknowledgements are lost.
    Packets,
    /// Every packet that carries data. Handshakes and acknowledgements arrive, so the other direction works.
    Data,
    /// Every connection. The router responds with a reset, as a host does at a closed port.
    Connections,
    /// Every connection that the sender opens to the peer port, as behind a firewall. The receiver's own connections work.
    Dials,
    /// The bandwidth above 300 kB/s, which the slow links to one member share.
    Bandwidth,
}

/// One member's connection to the router.
#[derive(Debug)]
pub(super) struct Interface {
    pub(super) address: Ipv4Addr,
    namespace: NetworkNamespace,
}

impl Interface {
    /// Returns the program and the arguments that run a command in the member's namespace.
    pub(super) fn wrapper(&self) -> [String; 2] {
        ["nsenter".to_owned(), format!("--net={}", self.namespace.path())]
    }
}

/// The router. It must be used only inside [`super::namespace::isolate`].
#[derive(Debug)]
pub(super) struct Network {
    interfaces: u16,
    /// The number of interfaces that have a slow queue.
    shaped: u16,
    rules: String,
}

impl Network {
    pub(super) fn new() -> Result<Self> {
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").map_err(|error| {
            Error::new(format!("cannot enable forwarding in a network namespace: {error}"))
        })?;
        programs::output(programs::command("ip").args(["link", "set", "lo", "up"]))?;
        let network = Self { interfaces: 0, shaped: 0, rules: String::new() };
        network.apply()?;
        Ok(network)
    }

    /// Creates a namespace with a new address.
    pub(super) fn connect(&mut self) -> Result<Interface> {
        let number = self.interfaces;
        self.interfaces += 1;
        let [high, low] = number.to_be_bytes();
        let (router, address) = (Ipv4Addr::new(10, high, low, 1), Ipv4Addr::new(10, high, low, 2));
        let interface = Interface { address, namespace: NetworkNamespace::new()? };
        let outside = format!(
            "link add veth{number} type veth peer name eth0 netns {}\n\
             address add {router}/24 dev veth{number}\n\
             link set veth{number} up\n",
            interface.namespace.path()
        );
        run_script(programs::command("ip").args(["-batch", "-"]), &outside)?;
        let inside = format!(
            "link set lo up\naddress add {address}/24 dev eth0\nlink set eth0 up\nroute add default via {router}\n"
        );
        let [program, namespace] = interface.wrapper();
        run_script(programs::command(program).args([&namespace, "ip", "-batch", "-"]), &inside)?;
        Ok(interface)
    }

    /// Breaks links, given as pairs of sender and receiver, all at the same moment.
    pub(super) fn cut(
        &mut self,
        links: impl Iterator<Item = (Ipv4Addr, Ipv4Addr)>,
        loss: Loss,
    ) -> Result<()> {
        let verdict = match loss {
            Loss::Packets => "drop",
            Loss::Data => "jump drop_data",
            Loss::Connections => "meta l4proto tcp reject with tcp reset",
            Loss::Dials => "tcp dport 2380 drop",
            Loss::Bandwidth => {
                self.add_slow_queues()?;
                "meta priority set 1:1"
            }
        };
        self.rules.extend(links.map(|(from, to)| format!("ip saddr {from} ip daddr {to} {verdict}\n")));
        self.apply()
    }

    /// Makes the next cut repair the links that are broken now.
    pub(super) fn forget(&mut self) {
        self.rules.clear();
    }

    /// Repairs all links.
    pub(super) fn heal(&mut self) -> Result<()> {
        if std::mem::take(&mut self.rules).is_empty() { Ok(()) } else { self.apply() }
    }

    /// Gives each interface a slow queue for the packets with the priority 1:1. Other packets bypass that queue.
    fn add_slow_queues(&mut self) -> Result<()> {
        for number in std::mem::replace(&mut self.shaped, self.interfaces)..self.interfaces {
            let script = format!(
                "qdisc add dev veth{number} root handle 1: htb\n\
                 class add dev veth{number} parent 1: classid 1:1 htb rate 1gbit quantum 1500\n\
                 qdisc add dev veth{number} parent 1:1 tbf rate 300kbps burst 4k limit 64k\n"
            );
            run_script(programs::command("tc").args(["-batch", "-"]), &script)?;
        }
        Ok(())
    }

    fn apply(&self) -> Result<()> {
        // A packet without data is as long as its IP header of 20 bytes and its TCP header of 5 to 15 words.
        let spare_empty: String =
            (5..=15).map(|words| format!("tcp doff {words} ip length {} return\n", 20 + 4 * words)).collect();
        let script = format!(
            "add table ip faults\nflush table ip faults\ntable ip faults {{\n\
             chain drop_data {{\n{spare_empty}drop\n}}\n\
             chain forward {{\ntype filter hook forward priority 0;\n{}}}\n}}\n",
            self.rules
        );
        run_script(programs::command("nft").args(["-f", "-"]), &script)
    }
}

fn run_script(command: &mut Command, script: &str) -> Result<()> {
    let finished = programs::run_with_input(command, script)?;
    finished
        .into_result()
        .map(drop)
        .map_err(|error| Error::new(format!("{command:?} failed: {error}")).with(script))
}
