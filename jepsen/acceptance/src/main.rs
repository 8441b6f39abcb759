//! `cairn-acceptance [SCENARIO...]` tests Cairn with the software that its users run: client libraries,
//! Kubernetes, Patroni, a browser, dpkg and a container runtime.
//!
//! These scenarios need databases, browsers or much disk space, so they are not part of `cargo test`. A
//! scenario is a function that panics on failure. [`SCENARIOS`] lists the scenarios and marks those that are
//! short enough for CI. Servers are started with [`cairn_harness`]. This crate's README lists the Debian
//! packages that each scenario needs.

mod clients;
mod debian;
mod image;
mod incidents;
mod kubernetes;
mod leases;
mod patroni;
mod platforms;
mod release;
mod support;
mod ui;

use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;

/// One scenario.
struct Scenario {
    name: &'static str,
    about: &'static str,
    /// Whether `--short` includes the scenario.
    short: bool,
    run: fn(),
}

/// All scenarios, in the order in which they run.
const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "ui-cluster",
        about: "the status page with three members, a lost member and a full database",
        short: false,
        run: ui::cluster,
    },
    Scenario {
        name: "ui-keys",
        about: "the key browser with markup, control characters and a million keys",
        short: false,
        run: ui::keys,
    },
    Scenario {
        name: "ui-present",
        about: "the key browser shows what is true now, or marks it as old",
        short: false,
        run: ui::present,
    },
    Scenario {
        name: "ui-users",
        about: "the status page with a login and different permissions",
        short: false,
        run: ui::users,
    },
    Scenario {
        name: "ui-top",
        about: "the load and the space on the status page",
        short: false,
        run: ui::top,
    },
    Scenario { name: "ui-cost", about: "the CPU time of an open status page", short: false, run: ui::cost },
    Scenario {
        name: "incidents",
        about: "doctor, top and the status page name the causes of seventeen incidents",
        short: false,
        run: incidents::run,
    },
    Scenario {
        name: "python-etcd",
        about: "keys, watches and locks of python-etcd, which uses the v2 API",
        short: true,
        run: clients::python_etcd,
    },
    Scenario {
        name: "etcd3gw",
        about: "keys, leases, watches and locks of etcd3gw, which uses the JSON gateway",
        short: false,
        run: clients::etcd3gw,
    },
    Scenario {
        name: "flannel",
        about: "the requests of an old flannel on port 4001",
        short: true,
        run: clients::flannel,
    },
    Scenario {
        name: "leases",
        about: "etcd's Go client keeps 200,000 leases alive at a follower, through a change of leader",
        short: false,
        run: leases::run,
    },
    Scenario {
        name: "patroni-v2",
        about: "a PostgreSQL standby takes over; Patroni uses the v2 API",
        short: false,
        run: patroni::with_v2,
    },
    Scenario {
        name: "patroni-v3",
        about: "a PostgreSQL standby takes over; Patroni uses the JSON gateway",
        short: false,
        run: patroni::with_gateway,
    },
    Scenario {
        name: "debian",
        about: "the Debian package in a clean Debian: files, service, upgrade, removal",
        short: false,
        run: debian::run,
    },
    Scenario {
        name: "image",
        about: "the image under runc: signals, orphans, volumes",
        short: false,
        run: image::run,
    },
    Scenario {
        name: "platforms",
        about: "the static release for amd64 and arm64: lookups, profiles, clusters, moved data",
        short: false,
        run: platforms::run,
    },
    Scenario {
        name: "release",
        about: "the release command: checksums, reproducibility, the programs of the archive",
        short: false,
        run: release::run,
    },
    Scenario {
        name: "kubernetes",
        about: "a Kubernetes control plane through leader loss, backup and restore",
        short: true,
        run: kubernetes::operate,
    },
    Scenario {
        name: "kubernetes-doctor",
        about: "doctor has no warning for a healthy cluster under a Kubernetes control plane",
        short: false,
        run: kubernetes::diagnose,
    },
    Scenario {
        name: "kubernetes-undo",
        about: "a deleted namespace returns from the continuous archive, by prefix and by a full restore",
        short: false,
        run: kubernetes::undo::run,
    },
    Scenario {
        name: "kubernetes-migration",
        about: "a Kubernetes control plane moves from etcd to Cairn and back",
        short: false,
        run: kubernetes::migrate,
    },
    Scenario {
        name: "kubernetes-swap",
        about: "three members with 1 GB are swapped, swapped back, swapped again and finished under a control plane",
        short: false,
        run: kubernetes::swap::run,
    },
    Scenario {
        name: "kubernetes-soak",
        about: "memory, descriptors and disk use level off under a control plane, with the archive and faults",
        short: false,
        run: kubernetes::soak::run,
    },
    Scenario {
        name: "kubeadm",
        about: "kubeadm on the image: init, joins, upgrade, certificate renewal, reset",
        short: false,
        run: kubernetes::life_cycle::operate,
    },
    Scenario {
        name: "kubeadm-swap",
        about: "a kubeadm cluster that began on etcd is swapped to the image and upgraded",
        short: false,
        run: kubernetes::life_cycle::swap,
    },
    Scenario {
        name: "statefulset",
        about: "the chart with TLS, users and backups: upgrades, scaling, lost volumes and a lost quorum",
        short: false,
        run: kubernetes::stateful_set::with_tls,
    },
    Scenario {
        name: "statefulset-plain",
        about: "the manifests with a password adopt a static cluster, and the chart adopts them",
        short: false,
        run: kubernetes::stateful_set::plain,
    },
    Scenario {
        name: "statefulset-operations",
        about: "the last release's chart is upgraded; a drain, a frozen pod, a snapshot, other namespaces and their deletion",
        short: false,
        run: kubernetes::stateful_set::operations::run,
    },
    Scenario {
        name: "statefulset-bitnami",
        about: "real etcd in Bitnami's layout is adopted, reverted, adopted and finished while a client writes",
        short: false,
        run: kubernetes::stateful_set::bitnami::run,
    },
];

/// Tests Cairn with client libraries, Kubernetes, Patroni, a browser, dpkg and runc.
#[derive(Debug, Parser)]
#[command(name = "cairn-acceptance", version)]
struct Options {
    /// The scenarios to run [default: all]
    names: Vec<String>,
    /// Run only the short scenarios, as CI does
    #[arg(long)]
    short: bool,
    /// List the scenarios instead of running them
    #[arg(long)]
    list: bool,
}

fn main() -> ExitCode {
    let options = Options::parse();
    if let Some(unknown) =
        options.names.iter().find(|name| !SCENARIOS.iter().any(|known| known.name == **name))
    {
        eprintln!("unknown scenario {unknown:?}; --list prints the names");
        return ExitCode::from(2);
    }
    let mut failed = 0;
    for scenario in SCENARIOS {
        let named = options.names.is_empty() || options.names.iter().any(|name| name == scenario.name);
        if !named || (options.short && !scenario.short) {
            continue;
        }
        if options.list {
            println!("{:<20} {}", scenario.name, scenario.about);
            continue;
        }
        println!("=== {}: {}", scenario.name, scenario.about);
        let begin = Instant::now();
        // A failing scenario panics, and the panic hook has already printed the message.
        let verdict = match std::thread::spawn(scenario.run).join() {
            Ok(()) => "passed",
            Err(_) => {
                failed += 1;
                "FAILED"
            }
        };
        println!("=== {}: {verdict} in {:.1} s", scenario.name, begin.elapsed().as_secs_f64());
    }
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
