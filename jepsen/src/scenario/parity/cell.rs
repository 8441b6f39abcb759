//! The pairs of a client and a deployment that share a run.

use std::fmt;

use self::Deployment::{All, Balancer, One, Service};

/// Each client's name, its program and its deployments. A program selects its client's settings by that name.
#[rustfmt::skip]
const CLIENTS: [(&str, Program, &[Deployment]); 11] = [
    ("go",                Program::Go,         &[One, All, Balancer, Service]),
    ("go-interceptors",   Program::Go,         &[One, All]),
    ("go-require-leader", Program::Go,         &[One]),
    ("jetcd",             Program::Java,       &[One, All, Balancer]),
    ("jetcd-pick-first",  Program::Java,       &[All]),
    ("python",            Program::Python,     &[One, Balancer, Service]),
    ("node",              Program::Node,       &[One, All]),
    ("json",              Program::Json,       &[One, Balancer, Service]),
    ("json-lock",         Program::Json,       &[One]),
    ("patroni",           Program::Patroni,    &[One, All]),
    ("kube-apiserver",    Program::Kubernetes, &[One]),
];

/// A program in the directory `clients`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Program {
    Go,
    Java,
    Python,
    Node,
    Json,
    Patroni,
    Kubernetes,
}

/// How a client reaches the members. It opens its streams at the first member, as far as its library allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Deployment {
    /// The client knows only the first member.
    One,
    /// The client knows all members.
    All,
    /// A TCP balancer chooses among the members whose port is open.
    Balancer,
    /// A TCP balancer chooses among the members that pass a readiness probe, like a Service of Kubernetes.
    Service,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cell {
    client: &'static str,
    pub(super) program: Program,
    pub(super) deployment: Deployment,
}

impl Cell {
    /// Returns all cells. Those of one program are adjacent.
    pub(super) fn all() -> Vec<Self> {
        let mut cells = Vec::new();
        for (client, program, deployments) in CLIENTS {
            cells.extend(deployments.iter().map(|&deployment| Self { client, program, deployment }));
        }
        cells
    }

    /// Returns whether the client sends a request for each number on its input.
    pub(super) fn sends_requests(self) -> bool {
        self.program != Program::Patroni && self.client != "json-lock"
    }

    /// Returns whether the client writes, leases and watches the keys that the protocol names.
    pub(super) fn uses_keys(self) -> bool {
        self.sends_requests() && self.program != Program::Kubernetes
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let deployment = match self.deployment {
            One => "one",
            All => "all",
            Balancer => "balancer",
            Service => "service",
        };
        write!(f, "{}/{deployment}", self.client)
    }
}
