//! The choices of a run on three members of etcd and Cairn, and the proof that the run has covered every combination.
//!
//! The replacements alternate between one and two Cairn members, and the two programs take turns to lead.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use cairn_client::proto::etcdserverpb as pb;
use cairn_harness::client::retry;
use cairn_harness::figures::Figures;
use cairn_harness::{Binary, Error, Member, Result};
use serde_json::Value;
use tokio::task::JoinSet;

use crate::testbed::Testbed;

/// The flags of both programs. With the strict check, the faults would rarely allow a replacement.
pub(super) const FLAGS: [&str; 2] = ["--snapshot-count=100", "--strict-reconfig-check=false"];
const CAIRN_FLAGS: [&str; 2] = ["--snapshot-catchup-entries=50", "--shadow-check-interval=2s"];

/// etcd keeps 5,000 entries for a follower, and sends a snapshot to one that is further behind.
const PRIMING_CLIENTS: usize = 50;
const PRIMING_ENTRIES_EACH: usize = 106;

/// The state of such a run.
#[derive(Debug)]
pub(super) struct Transition {
    cairn: Binary,
    /// Whether Cairn should lead in this round.
    pub(super) cairn_leads: bool,
    /// Each member that has responded, with its name and whether it runs Cairn.
    members: BTreeMap<u64, (String, bool)>,
    /// How often each number of Cairn voters was observed, with a leader of etcd or of Cairn.
    observed: BTreeMap<(usize, bool), u64>,
}

impl Transition {
    /// Fills etcd's log with entries that change nothing, so that every new member needs a snapshot.
    pub(super) async fn prepare(testbed: &Testbed, cairn: Binary) -> Result<Self> {
        let mut clients = JoinSet::new();
        for client in
            testbed.endpoints().into_iter().map(|endpoint| endpoint.client).cycle().take(PRIMING_CLIENTS)
        {
            clients.spawn(async move {
                for _ in 0..PRIMING_ENTRIES_EACH {
                    let request = pb::DeleteRangeRequest { key: "missing".into(), ..Default::default() };
                    retry("fill the log", || client.delete(request.clone())).await?;
                }
                Ok(())
            });
        }
        clients.join_all().await.into_iter().collect::<Result<()>>()?;
        Ok(Self { cairn, cairn_leads: false, members: BTreeMap::new(), observed: BTreeMap::new() })
    }

    pub(super) fn is_cairn(&self, member: &Member) -> bool {
        member.binary == self.cairn.path
    }

    /// Returns the indexes of the members that the next replacement may remove, and whether the new member runs Cairn.
    pub(super) fn next_replacement(&self, members: &[Member]) -> (Vec<usize>, bool) {
        let to_cairn = members.iter().filter(|member| self.is_cairn(member)).count() < 2;
        ((0..members.len()).filter(|index| self.is_cairn(&members[*index]) != to_cairn).collect(), to_cairn)
    }

    /// Makes a new member run Cairn.
    pub(super) fn convert(&self, member: &mut Member) {
        member.binary.clone_from(&self.cairn.path);
        member.flags.extend(CAIRN_FLAGS.map(str::to_owned));
    }

    pub(super) fn record_member(&mut self, id: u64, member: &Member) {
        self.members.insert(id, (member.name.clone(), self.is_cairn(member)));
    }

    /// Returns the members that are known to run etcd.
    pub(super) fn etcd_members(&self) -> Vec<u64> {
        self.members.iter().filter(|(_, (_, is_cairn))| !is_cairn).map(|(id, _)| *id).collect()
    }

    /// Records the leader of a cluster in which no replacement is in progress.
    pub(super) fn record_leader(&mut self, members: &[Member], leader: usize) {
        let cairns = members.iter().filter(|member| self.is_cairn(member)).count();
        *self.observed.entry((cairns, self.is_cairn(&members[leader]))).or_default() += 1;
    }

    /// Returns whether each program has led the current number of Cairn members.
    pub(super) fn has_seen_both_leaders(&self, members: &[Member]) -> bool {
        let cairns = members.iter().filter(|member| self.is_cairn(member)).count();
        cairns == 0 || [false, true].iter().all(|leads| self.observed.contains_key(&(cairns, *leads)))
    }

    /// Returns the lines of the logs of all Cairn members so far.
    fn logs(&self, directory: &Path) -> Vec<Value> {
        let names: BTreeSet<&String> =
            self.members.values().filter(|(_, is_cairn)| *is_cairn).map(|(name, _)| name).collect();
        let logs =
            names.into_iter().map(|name| std::fs::read_to_string(directory.join(format!("{name}.log"))));
        logs.flatten()
            .flat_map(|log| log.lines().filter_map(|line| line.parse().ok()).collect::<Vec<_>>())
            .collect()
    }

    /// Counts the snapshots from etcd to Cairn, and from Cairn to etcd.
    fn snapshots(&self, directory: &Path) -> [usize; 2] {
        let logs = self.logs(directory);
        let is_etcd = |id: &Value| {
            let id = id.as_str().and_then(|id| u64::from_str_radix(id, 16).ok());
            id.and_then(|id| self.members.get(&id)).is_some_and(|(_, is_cairn)| !is_cairn)
        };
        [
            ("received and saved database snapshot", "remote-snapshot-sender-id"),
            ("sent database snapshot", "remote-peer-id"),
        ]
        .map(|(message, peer)| {
            logs.iter().filter(|line| line["msg"] == message && is_etcd(&line[peer])).count()
        })
    }

    /// Returns whether each program has led one and two Cairn members, and has sent the other program a snapshot.
    pub(super) fn is_covered(&self, directory: &Path) -> bool {
        let combinations = [(1, false), (1, true), (2, false), (2, true)];
        combinations.iter().all(|it| self.observed.contains_key(it))
            && !self.snapshots(directory).contains(&0)
    }

    /// Checks that no Cairn member has found a difference.
    pub(super) fn check(&self, directory: &Path) -> Result<()> {
        let is_stop = |line: &&Value| {
            line["msg"].as_str().is_some_and(|message| message.contains("has stopped serving"))
        };
        if let Some(line) = self.logs(directory).iter().find(is_stop) {
            return Err(Error::new(line.to_string()));
        }
        Ok(())
    }

    pub(super) fn add_figures(&self, directory: &Path, figures: &mut Figures) {
        let [from_etcd, to_etcd] = self.snapshots(directory);
        figures.add("snapshots from etcd, to etcd", format!("{from_etcd}, {to_etcd}"));
        for cairns in [1, 2] {
            let [etcd, cairn] =
                [false, true].map(|leads| self.observed.get(&(cairns, leads)).copied().unwrap_or(0));
            figures.add(
                format!("{cairns} of 3 run Cairn; observed leaders: etcd, Cairn"),
                format!("{etcd}, {cairn}"),
            );
        }
    }
}
