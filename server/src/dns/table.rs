//! An in-memory copy of the keys under the DNS prefix.
//!
//! A name maps to a key path. A lookup returns all keys below that path, or else the key at the path.

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};
use std::sync::{PoisonError, RwLock};

use bytes::Bytes;
use cairn_client::follow::{Change, Row};

use super::service::Service;

/// The parsed services by key, and the TTLs of their leases.
#[derive(Debug)]
pub(super) struct Table {
    /// The key prefix, which is not part of any name.
    prefix: String,
    rows: RwLock<Rows>,
}

#[derive(Debug, Default)]
struct Rows {
    services: BTreeMap<String, Entry>,
    leases: HashMap<i64, u32>,
    /// Whether the initial load has completed.
    loaded: bool,
}

#[derive(Debug)]
struct Entry {
    service: Result<Service, String>,
    lease: i64,
}

/// A service with its key and effective TTL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ServiceRecord {
    pub(super) key: String,
    pub(super) service: Service,
    pub(super) ttl: u32,
}

/// Why there is no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LookupError {
    /// No such name.
    Name,
    /// The keys are not loaded yet, a value is invalid, or the query exceeded its work limit.
    Failure(String),
}

/// How many records one query may read, including those behind aliases. A DNS message holds about 4,000.
const RECORDS_MAX: usize = 20_000;
/// The fixed cost of a record or a lookup, counted as bytes.
const RECORD_WORK: usize = 1024;

/// The work that a query has done, in bytes read.
#[derive(Debug, Default)]
pub(super) struct Work(Cell<usize>);

impl Work {
    fn add(&self, work: usize) -> Result<(), LookupError> {
        self.0.set(self.0.get() + work);
        self.check()
    }

    /// Fails if the query has exceeded its limit.
    pub(super) fn check(&self) -> Result<(), LookupError> {
        if self.0.get() > RECORDS_MAX * RECORD_WORK {
            return Err(LookupError::Failure("the name resolves to too many records".to_owned()));
        }
        Ok(())
    }
}

impl Table {
    pub(super) fn new(prefix: String) -> Self {
        Self { prefix, rows: RwLock::default() }
    }

    /// Applies a change from the watch.
    pub(super) fn change(&self, change: Change) {
        let mut rows = self.rows.write().unwrap_or_else(PoisonError::into_inner);
        match change {
            Change::All(all) => {
                rows.services.clear();
                all.into_iter().for_each(|row| rows.put(row));
                rows.loaded = true;
            }
            Change::Void => *rows = Rows::default(),
            Change::Put(row) => rows.put(row),
            Change::Deleted(key) => drop(rows.services.remove(&text(&key))),
            Change::Lease(id, ttl) => {
                let has_stale_leases = rows.leases.len() > 2 * rows.services.len() + 1000;
                if has_stale_leases {
                    let used: std::collections::HashSet<i64> =
                        rows.services.values().map(|entry| entry.lease).collect();
                    rows.leases.retain(|lease, _| used.contains(lease));
                }
                rows.leases.insert(id, u32::try_from(ttl).unwrap_or(u32::MAX));
            }
        }
    }

    /// Returns a name's key path: the prefix, then the labels in reverse order.
    pub(super) fn path(&self, labels: &[String]) -> String {
        let mut path = self.prefix.clone();
        for label in labels.iter().rev() {
            path.push('/');
            path.push_str(label);
        }
        path
    }

    /// Returns the labels of the name that a key represents.
    pub(super) fn labels(&self, key: &str) -> Vec<String> {
        let path = key.strip_prefix(&self.prefix).unwrap_or(key);
        path.split('/').rev().filter(|label| !label.is_empty()).map(str::to_owned).collect()
    }

    /// Returns the services below a name, or with `exact` only the service at the name. The labels `*` and
    /// `any` are wildcards.
    pub(super) fn find(
        &self,
        labels: &[String],
        exact: bool,
        work: &Work,
    ) -> Result<Vec<ServiceRecord>, LookupError> {
        work.add(RECORD_WORK)?;
        let is_wild = |label: &String| label == "*" || label == "any";
        let fixed = labels.iter().rposition(is_wild).map_or(0, |last| last + 1);
        let path = self.path(&labels[fixed..]);
        let rows = self.rows.read().unwrap_or_else(PoisonError::into_inner);
        if !rows.loaded {
            return Err(LookupError::Failure("the records are not loaded yet".to_owned()));
        }
        let below = format!("{path}/");
        let mut found: Vec<(&String, &Entry)> = match exact {
            true => Vec::new(),
            false => {
                let rows =
                    rows.services.range(below.clone()..).take_while(|(key, _)| key.starts_with(&below));
                rows.map(|row| work.add(row.0.len()).map(|()| row)).collect::<Result<_, _>>()?
            }
        };
        if found.is_empty() {
            found.extend(rows.services.get_key_value(&path));
        }
        if found.is_empty() {
            return Err(LookupError::Name);
        }
        if fixed > 0 {
            let wanted: Vec<&String> = labels.iter().rev().collect();
            found.retain(|(key, _)| {
                let path = key.strip_prefix(&self.prefix).unwrap_or(key).trim_start_matches('/');
                let mut parts = path.split('/');
                wanted.iter().all(|label| parts.next().is_some_and(|part| is_wild(label) || *label == part))
            });
        }
        let entry = |(key, entry): (&String, &Entry)| match &entry.service {
            Ok(service) => {
                work.add(RECORD_WORK + service.host.len() + service.text.len() + service.group.len())?;
                let ttl = service.ttl(rows.leases.get(&entry.lease).copied());
                Ok(ServiceRecord { key: key.clone(), service: service.clone(), ttl })
            }
            Err(why) => work.add(why.len()).and(Err(LookupError::Failure(format!("{key}: {why}")))),
        };
        found.into_iter().map(entry).collect()
    }
}

impl Rows {
    fn put(&mut self, row: Row) {
        let entry = Entry { service: Service::parse(&row.value), lease: row.lease };
        self.services.insert(text(&row.key), entry);
    }
}

fn text(key: &Bytes) -> String {
    String::from_utf8_lossy(key).into_owned()
}

/// Filters services by group. If the services closest to the queried name belong to one group, only that
/// group and services without a group are kept.
pub(super) fn filter_by_group(mut found: Vec<ServiceRecord>) -> Vec<ServiceRecord> {
    let depth = |found: &ServiceRecord| found.key.matches('/').count();
    let Some(first) = found.first() else { return found };
    let (mut top, mut group) = (depth(first), first.service.group.clone());
    for other in &found {
        if depth(other) < top {
            if other.service.group.is_empty() {
                break;
            }
            (top, group) = (depth(other), other.service.group.clone());
        }
    }
    let is_other = |found: &ServiceRecord| !found.service.group.is_empty() && found.service.group != group;
    // If the closest services have different groups, nothing is filtered.
    if !group.is_empty() && !found.iter().any(|found| depth(found) == top && is_other(found)) {
        found.retain(|found| !is_other(found));
    }
    found
}
