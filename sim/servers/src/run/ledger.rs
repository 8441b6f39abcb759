//! Keys that are written once and never deleted, in both APIs. They show a loss at once, and also across recoveries.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::api::{PutRequest, RangeRequest, Request, RequestOp, ResponseBody, TxnRequest};
use cairn_core::disk::BLOCK;
use cairn_machine::world::now;
use cairn_sim::history::convert::text;
use cairn_sim::random::noise;
use serde_json::Value;

use super::Run;
use crate::judge::Excuse;
use crate::plan::Setting;

const RULE: &str = "durability";

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The value of each key that was sent. Keys of the v2 API start with a slash.
    sent: BTreeMap<String, String>,
    /// When each key was first acknowledged or read.
    confirmed: BTreeMap<String, u64>,
    /// The keys to which a salvage of this cluster may have given a wrong value.
    doubtful: BTreeSet<String>,
}

impl Ledger {
    pub(super) fn confirmed_before(&self, time: u64) -> BTreeSet<String> {
        self.confirmed.iter().filter(|(_, at)| **at <= time).map(|(key, _)| key.clone()).collect()
    }

    /// Replaces the keys that must exist.
    pub(super) fn expect(&mut self, keys: BTreeSet<String>) {
        self.confirmed = keys.into_iter().map(|key| (key, 0)).collect();
    }

    /// Returns the keys that a text names.
    pub(super) fn named_in(&self, text: &str) -> BTreeSet<String> {
        self.sent.keys().filter(|key| text.contains(*key)).cloned().collect()
    }

    /// Treats these keys as missing, if they have a wrong value.
    pub(super) fn distrust(&mut self, keys: &BTreeSet<String>) {
        self.doubtful.extend(keys.iter().cloned());
    }

    fn draft(&mut self, prefix: &str, padding: u64) -> (String, String) {
        let number = self.sent.len();
        let (key, value) =
            (format!("{prefix}{number:05}"), format!("{number}{}", noise(number as u64, padding as usize)));
        self.sent.insert(key.clone(), value.clone());
        (key, value)
    }

    fn confirm(&mut self, key: String) {
        self.confirmed.entry(key).or_insert_with(now);
    }
}

fn range(count_only: bool) -> Request {
    Request::Range(RangeRequest {
        key: "ledger/".into(),
        range_end: "ledger0".into(),
        count_only,
        ..RangeRequest::default()
    })
}

impl Run {
    /// Writes new keys in one transaction, and returns its revision.
    pub(super) async fn extend_ledger(&self, host: usize, count: u64) -> Result<i64, String> {
        // Some rows need a leaf of several blocks, which damage can hit in part.
        let padding = || self.dice.below(if self.dice.one_in(32) { 3 * BLOCK } else { 600 });
        let drafts: Vec<_> =
            (0..count).map(|_| self.ledger.borrow_mut().draft("ledger/", padding())).collect();
        let put = |(key, value): (String, String)| PutRequest {
            key: key.into(),
            value: value.into(),
            ..PutRequest::default()
        };
        let success = drafts.iter().cloned().map(put).map(RequestOp::Put).collect();
        let era = self.era();
        let response = self.ask(host, Request::Txn(TxnRequest { success, ..TxnRequest::default() })).await?;
        era.ledger_revision.update(|revision| revision.max(response.header.revision));
        drafts.into_iter().for_each(|(key, _)| self.ledger.borrow_mut().confirm(key));
        Ok(response.header.revision)
    }

    pub(super) async fn extend_v2_ledger(&self, host: usize) -> Result<(), String> {
        let (key, value) = self.ledger.borrow_mut().draft("/", 0);
        self.http(self.client_url(host), "PUT", &format!("/v2/keys{key}?value={value}")).await?;
        self.ledger.borrow_mut().confirm(key);
        Ok(())
    }

    /// Checks the number of v3 keys.
    pub(super) async fn count_ledger(&self, host: usize) -> Result<(), String> {
        let expected = self.ledger.borrow().confirmed.keys().filter(|key| !key.starts_with('/')).count();
        let call = now();
        if let ResponseBody::Range(found) = self.ask(host, range(true)).await?.body
            && found.count < expected as i64
            && !self.journal.excuses(self.era().may_be_stale(call), Excuse::EtcdStaleRead)
        {
            self.journal
                .fail(RULE, format_args!("m{host} has {} of {expected} acknowledged keys", found.count));
        }
        Ok(())
    }

    /// Checks all keys and values at a member, and returns the revision.
    pub(super) async fn verify_ledger(&self, host: usize) -> Result<i64, String> {
        let expected = self.ledger.borrow().confirmed_before(now());
        let (revision, found) = self.read_ledger(host, &expected, &BTreeSet::new()).await?;
        found.into_iter().for_each(|key| self.ledger.borrow_mut().confirm(key));
        Ok(revision)
    }

    /// Checks that a server has the expected keys, and no wrong value besides the doubtful ones. Returns its revision, and its
    /// keys with correct values.
    pub(super) async fn read_ledger(
        &self,
        host: usize,
        expected: &BTreeSet<String>,
        doubtful: &BTreeSet<String>,
    ) -> Result<(i64, Vec<String>), String> {
        let response = self.ask(host, range(false)).await?;
        let ResponseBody::Range(range) = response.body else { unreachable!("the request is a range") };
        let mut found: BTreeMap<String, String> =
            range.kvs.iter().map(|kv| (text(&kv.key), text(&kv.value))).collect();
        if self.plan.has(Setting::V2) && !self.is_in_transition.get() {
            let body = self.http(self.client_url(host), "GET", "/v2/keys/?quorum=true").await?;
            let body: Value = serde_json::from_str(&body).map_err(|error| error.to_string())?;
            let field = |node: &Value, name| node[name].as_str().unwrap_or_default().to_owned();
            found.extend(
                body["node"]["nodes"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .map(|node| (field(node, "key"), field(node, "value"))),
            );
        }
        let lost = Vec::from_iter(expected.iter().filter(|key| !found.contains_key(*key)));
        if let Some(key) = lost.first() {
            self.journal
                .fail(RULE, format_args!("m{host} lacks {} acknowledged keys, such as {key}", lost.len()));
        }
        let ledger = self.ledger.borrow();
        found.retain(|key, value| {
            let is_correct = ledger.sent.get(key) == Some(value);
            if !is_correct && !doubtful.contains(key) && !ledger.doubtful.contains(key) {
                self.journal.fail(RULE, format_args!("m{host} has {key} = {value:?}, which nobody wrote"));
            }
            is_correct
        });
        Ok((response.header.revision, found.into_keys().collect()))
    }
}
