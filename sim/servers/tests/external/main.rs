//! A swap and a revert beside real etcd, with a kill and a power loss at each step.
//!
//! The member that changes its program has voted for itself, and its log ends with a write that it does not know to be
//! committed. Whichever program fits its files afterwards must show both facts to a peer.

#![cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_core::rng::Rng;
use cairn_machine::world::{self, sleep};
use cairn_machine::{Conditions, Exit, Finished, Machine, Output, Process, Trigger, Volume};
use cairn_servers::Programs;
use cairn_sim::time::{MS, SECOND};
use futures::StreamExt as _;
use futures::channel::mpsc::UnboundedReceiver;
use madsim::time::timeout;

/// The member that changes its program, the leader that has the same log, and a member that lacks the last write.
const SUBJECT: usize = 0;
const LEADER: usize = 1;
const BEHIND: usize = 2;

/// The flags of a member that soon campaigns, and of one that only votes.
const EAGER: &str = "--election-timeout=1000";
const PATIENT: &str = "--election-timeout=50000";
const CAIRN: &str = "cairn";

#[test]
fn an_interrupted_swap_keeps_the_vote_and_the_last_entry() {
    interrupt_each_step(Direction::Swap);
}

#[test]
fn an_interrupted_revert_keeps_the_vote_and_the_last_entry() {
    interrupt_each_step(Direction::Revert);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Direction {
    Swap,
    Revert,
}

fn interrupt_each_step(direction: Direction) {
    let programs = Programs::find(None).expect("the programs build").in_miniature();
    let installed = || cairn_harness::Binary::etcd().expect("etcd is installed").path;
    let etcd = std::env::var_os("CAIRN_ETCD_DIR").map_or_else(installed, |it| Path::new(&it).join("etcd"));
    world::run(1, async move || {
        let site = Site::new(programs, etcd);
        let voted = site.prepare(direction).await;
        let prepared = site.volumes();
        let mut checked = BTreeSet::new();
        for attempt in 0.. {
            let (step, loses_power) = (attempt / 2, attempt % 2 == 1);
            site.restore(&prepared);
            let is_complete = site.change_program(direction, step).await;
            if loses_power {
                site.machines[SUBJECT].power_off();
            }
            // Many steps leave the same files.
            if checked.insert(site.machines[SUBJECT].volume(|volume| volume.digest())) {
                println!("{direction:?}, step {step}, power loss: {loses_power}");
                site.check(voted).await;
            }
            if is_complete && loses_power {
                break;
            }
        }
        assert_eq!(site.fitting_program() == site.etcd, direction == Direction::Revert);
        assert!(checked.len() > 10, "the change was interrupted in {} states", checked.len());
    });
}

struct Site {
    machines: [Machine; 3],
    programs: Programs,
    etcd: PathBuf,
}

/// A running server, which is killed when the value is dropped.
struct Server {
    process: Process,
    log: UnboundedReceiver<Output>,
}

impl Site {
    fn new(programs: Programs, etcd: PathBuf) -> Self {
        let machine = |index: usize| {
            let address = Ipv4Addr::new(192, 0, 2, 1 + index as u8);
            Machine::new(address, Volume::new(1 << 30), Conditions::default(), Rng::new(index as u64))
        };
        Self { machines: std::array::from_fn(machine), programs, etcd }
    }

    /// Leaves all members stopped, and returns the term of the subject's vote.
    async fn prepare(&self, direction: Direction) -> u64 {
        let mut subject = self.start(SUBJECT, &self.etcd, PATIENT);
        let behind = self.start(BEHIND, &self.etcd, PATIENT);
        let leader = self.start(LEADER, &self.etcd, EAGER);
        self.control(LEADER, "put first value").await.expect("the cluster accepts a write");
        // etcd decides its cluster's version every four seconds.
        sleep(5 * SECOND).await;
        if direction == Direction::Revert {
            drop(subject);
            subject = self.start(SUBJECT, CAIRN, PATIENT);
            subject.expect("ready to serve").await;
        }
        drop(behind);
        self.control(LEADER, "put last value").await.expect("two members accept a write");
        drop((subject, leader));

        let mut subject = self.start(SUBJECT, self.fitting_program(), EAGER);
        let voted = subject.term_of("became candidate").await;
        // The vote becomes durable after that line, and long before the next campaign.
        sleep(500 * MS).await;
        voted
    }

    /// Kills the change at one of its disk operations, and returns whether it was complete before that.
    async fn change_program(&self, direction: Direction, step: u64) -> bool {
        let _peer = (direction == Direction::Swap).then(|| self.start(BEHIND, &self.etcd, PATIENT));
        sleep(500 * MS).await;
        let (mut command, last_line) = match direction {
            Direction::Swap => (self.start(SUBJECT, CAIRN, PATIENT), "has taken its place beside etcd"),
            Direction::Revert => (
                self.spawn(SUBJECT, "cairnctl", "revert --data-dir=/m/data --wal-dir=/m/log"),
                "can start on",
            ),
        };
        command.process.kill_after(Some((Trigger::Disk, step)));
        command.find(last_line).await.is_some()
    }

    async fn check(&self, voted: u64) {
        let (program, interrupted) = (self.fitting_program(), self.volumes());
        self.restore(&interrupted);
        let subject = self.start(SUBJECT, &program, PATIENT);
        sleep(500 * MS).await;
        let elected = self.start(LEADER, &self.etcd, EAGER).term_of("became leader").await;
        assert!(elected > voted, "the member has voted twice in term {voted}");
        drop(subject);

        self.restore(&interrupted);
        let mut subject = self.start(SUBJECT, &program, EAGER);
        let _behind = self.start(BEHIND, &self.etcd, PATIENT);
        subject.expect("ready to serve").await;
        let found = self.control(SUBJECT, "get last").await;
        assert_eq!(found.as_deref(), Ok("last\nvalue\n"), "an acknowledged write is lost");
    }

    fn fitting_program(&self) -> PathBuf {
        let database = self.machines[SUBJECT].volume(|volume| volume.read("/m/data/member/snap/db"));
        if cairn_servers::is_etcd_database(&database) { self.etcd.clone() } else { CAIRN.into() }
    }

    fn volumes(&self) -> [Volume; 3] {
        self.machines.each_ref().map(|machine| machine.volume(|volume| volume.clone()))
    }

    /// Gives each machine a durable copy of earlier files.
    fn restore(&self, volumes: &[Volume; 3]) {
        for (machine, earlier) in self.machines.iter().zip(volumes) {
            machine.volume(|volume| {
                *volume = Volume::new(1 << 30);
                assert!(volume.copy(earlier, "/m", "/m"));
            });
        }
    }

    fn url(&self, host: usize, port: u16) -> String {
        format!("http://{}:{port}", self.machines[host].address())
    }

    /// Without a pre-vote, a member votes for itself even if it is alone.
    fn start(&self, host: usize, program: impl AsRef<Path>, timing: &str) -> Server {
        let cluster = [0, 1, 2].map(|host| format!("m{host}={}", self.url(host, 2380))).join(",");
        let (client, peer) = (self.url(host, 2379), self.url(host, 2380));
        let flags = format!(
            "--name=m{host} --data-dir=/m/data --wal-dir=/m/log --initial-cluster={cluster} --listen-client-urls={client} \
             --advertise-client-urls={client} --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} \
             --pre-vote=false --initial-election-tick-advance=false {timing}"
        );
        self.spawn(host, program, &flags)
    }

    fn spawn(&self, host: usize, program: impl AsRef<Path>, args: &str) -> Server {
        let (process, log) = self.machines[host].spawn(self.programs.command(program, args));
        Server { process, log }
    }

    async fn control(&self, host: usize, args: &str) -> Result<String, String> {
        let args = format!("{args} --dial-timeout=20s --endpoints={}", self.url(host, 2379));
        let (_process, output) = self.machines[host].spawn(self.programs.command("cairnctl", &args));
        Finished::collect(output).await.into_result()
    }
}

impl Server {
    /// Returns the output after `text`, or `None` if the process is killed first.
    async fn find(&mut self, text: &str) -> Option<String> {
        let mut log = String::new();
        let search = async {
            while !log.contains(text) {
                match self.log.next().await? {
                    Output::Stdout(bytes) | Output::Stderr(bytes) => log += &String::from_utf8_lossy(&bytes),
                    Output::Exited(Exit::Killed) => return None,
                    Output::Exited(_) | Output::Restarted => panic!("the program has failed: {log}"),
                }
            }
            log.split_once(text).map(|(_, rest)| rest.to_owned())
        };
        let found = timeout(Duration::from_secs(30), search).await;
        found.unwrap_or_else(|_| panic!("no line has {text:?}: {log}"))
    }

    async fn expect(&mut self, text: &str) -> String {
        self.find(text).await.expect("the server is not killed")
    }

    async fn term_of(&mut self, event: &str) -> u64 {
        let rest = self.expect(&format!("{event} at term ")).await;
        rest.chars().take_while(char::is_ascii_digit).collect::<String>().parse().expect("a term is a number")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.process.kill();
    }
}
