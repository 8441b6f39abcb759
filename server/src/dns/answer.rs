//! Finds the records for a DNS question, by the rules of SkyDNS and CoreDNS.
//!
//! This module never blocks. Names outside the local domains are returned as [`Item::Alias`] or
//! [`Item::Lookup`], for the forwarder to resolve.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::{A, AAAA, CNAME, MX, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::service::Kind;
use super::table::{LookupError, ServiceRecord, Table, Work, filter_by_group};

/// The maximum length of an alias chain.
const ALIASES_MAX: usize = 8;
/// The TTL of a negative answer, in seconds.
const NEGATIVE_TTL_SECONDS: u32 = 30;

/// A part of an answer.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Item {
    Record(Record),
    /// A CNAME record that points outside the local domains, with the target and the record type to look up.
    Alias(Record, Name, RecordType),
    /// An external name whose addresses are added if they can be resolved.
    Lookup(Name, RecordType),
}

/// The response code and the sections of an answer.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Answer {
    pub(super) code: ResponseCode,
    pub(super) answers: Vec<Item>,
    pub(super) additionals: Vec<Item>,
    /// The domain's SOA record, which accompanies an empty answer.
    pub(super) authority: Option<Record>,
}

/// The local domains, whose records are stored in keys.
#[derive(Debug)]
pub(super) struct Zones {
    domains: Vec<Name>,
    table: Arc<Table>,
}

type Records = Result<Vec<Item>, LookupError>;

fn labels(name: &Name) -> Vec<String> {
    name.iter().map(|label| String::from_utf8_lossy(label).to_ascii_lowercase()).collect()
}

/// Parses a service's host as a fully qualified name.
fn host_name(host: &str) -> Option<Name> {
    let mut name = Name::from_ascii(host.trim_end_matches('.')).ok()?;
    name.set_fqdn(true);
    Some(name)
}

fn subdomain(label: &str, zone: &Name) -> Name {
    Name::from_ascii(label).and_then(|name| name.append_domain(zone)).unwrap_or_else(|_| zone.clone())
}

fn address(name: &Name, ttl: u32, address: IpAddr) -> Record {
    let data = match address {
        IpAddr::V4(address) => RData::A(A(address)),
        IpAddr::V6(address) => RData::AAAA(AAAA(address)),
    };
    Record::from_rdata(name.clone(), ttl, data)
}

impl Zones {
    pub(super) fn new(domains: Vec<Name>, table: Arc<Table>) -> Self {
        Self { domains, table }
    }

    /// Returns the most specific local domain that contains `name`.
    pub(super) fn zone(&self, name: &Name) -> Option<&Name> {
        self.domains.iter().filter(|domain| domain.zone_of(name)).max_by_key(|domain| domain.num_labels())
    }

    /// Answers a question about a name of `zone`.
    pub(super) fn answer(&self, zone: &Name, name: &Name, kind: RecordType) -> Answer {
        Query { table: &self.table, work: Work::default() }.answer(zone, name, kind)
    }
}

/// The state of one query. Each alias can expand to several aliases, so the query limits its total work as
/// well as its depth.
struct Query<'a> {
    table: &'a Table,
    work: Work,
}

impl Query<'_> {
    fn answer(&self, zone: &Name, name: &Name, kind: RecordType) -> Answer {
        let mut additionals = Vec::new();
        let found = match kind {
            RecordType::A | RecordType::AAAA | RecordType::TXT => {
                self.resolve(zone, name, kind, &mut Vec::new())
            }
            RecordType::CNAME => self.alias(zone, name),
            RecordType::PTR => self.pointers(name),
            RecordType::SRV => self.services(zone, name, &mut additionals),
            RecordType::MX => self.mail(zone, name, &mut additionals),
            RecordType::NS if name == zone => self.name_servers(zone, &mut additionals),
            RecordType::SOA if name == zone => Ok(vec![Item::Record(authority(zone))]),
            // Distinguish a name without such records from a name that does not exist.
            _ => self.resolve(zone, name, RecordType::A, &mut Vec::new()).map(|_| Vec::new()),
        };
        let (code, answers) = match self.work.check().and(found) {
            Ok(answers) => (ResponseCode::NoError, answers),
            Err(LookupError::Name) => (ResponseCode::NXDomain, Vec::new()),
            Err(LookupError::Failure(why)) => {
                tracing::warn!(name = %name, why, "cannot answer a DNS query");
                additionals.clear();
                (ResponseCode::ServFail, Vec::new())
            }
        };
        let authority = answers.is_empty().then(|| authority(zone));
        Answer { code, answers, additionals, authority }
    }

    /// Returns the services of a name that are relevant to this record type.
    fn find(&self, name: &Name, exact: bool, kind: RecordType) -> Result<Vec<ServiceRecord>, LookupError> {
        let mut found = self.table.find(&labels(name), exact, &self.work)?;
        found.retain(|found| {
            (kind == RecordType::TXT && !found.service.text.is_empty()) || !found.service.host.is_empty()
        });
        Ok(filter_by_group(found))
    }

    /// Returns a name's address or TXT records, following aliases. `path` holds the aliases followed so far.
    fn resolve(&self, zone: &Name, name: &Name, kind: RecordType, path: &mut Vec<Name>) -> Records {
        // The addresses of the domain itself are stored under `apex.dns`.
        let apex = (name == zone && kind != RecordType::TXT)
            .then(|| self.find(&subdomain("apex.dns", zone), false, kind).ok())
            .flatten();
        let found = match apex {
            Some(found) => found,
            None => self.find(name, false, kind)?,
        };
        let mut records = Vec::new();
        let mut seen = HashSet::new();
        let is_wanted = |ip: IpAddr| kind == if ip.is_ipv4() { RecordType::A } else { RecordType::AAAA };
        for ServiceRecord { service, ttl, .. } in found {
            match service.kind() {
                Kind::Address(ip) if is_wanted(ip) && seen.insert(service.host.clone()) => {
                    records.push(Item::Record(address(name, ttl, ip)));
                }
                Kind::Text | Kind::Alias if kind == RecordType::TXT && !service.text.is_empty() => {
                    if !seen.insert(service.text.clone()) {
                        continue;
                    }
                    let parts = service.text.as_bytes().chunks(255).map(<[u8]>::to_vec);
                    let Ok(text) = TXT::try_new(parts) else { continue };
                    records.push(Item::Record(Record::from_rdata(name.clone(), ttl, RData::TXT(text))));
                }
                Kind::Alias => {
                    let Some(target) = host_name(&service.host) else { continue };
                    // A lookup includes all names below the queried name, so such a target would cause a
                    // loop.
                    if name.zone_of(&target) || path.len() >= ALIASES_MAX || path.contains(&target) {
                        continue;
                    }
                    let alias = RData::CNAME(CNAME(target.clone()));
                    let alias = Record::from_rdata(name.clone(), ttl, alias);
                    if !zone.zone_of(&target) {
                        records.push(Item::Alias(alias, target, kind));
                        continue;
                    }
                    path.push(target.clone());
                    let next = self.resolve(zone, &target, kind, path);
                    path.pop();
                    if let Ok(next) = next
                        && !next.is_empty()
                    {
                        records.push(Item::Record(alias));
                        records.extend(next);
                    }
                }
                _ => {}
            }
        }
        Ok(records)
    }

    /// Returns the alias that an address query for `name` follows.
    fn alias(&self, zone: &Name, name: &Name) -> Records {
        let found = match self.find(name, true, RecordType::CNAME) {
            Err(LookupError::Name) if name != zone => {
                let mut below = self.find(name, false, RecordType::CNAME)?;
                below.retain(|found| {
                    !host_name(&found.service.host).is_some_and(|target| name.zone_of(&target))
                });
                below
            }
            found => found?,
        };
        let first = found.first().filter(|found| !matches!(found.service.kind(), Kind::Address(_)));
        let target = first.and_then(|found| Some((found.ttl, host_name(&found.service.host)?)));
        let record =
            |(ttl, target)| Item::Record(Record::from_rdata(name.clone(), ttl, RData::CNAME(CNAME(target))));
        Ok(target.map(record).into_iter().collect())
    }

    fn pointers(&self, name: &Name) -> Records {
        let mut seen = HashSet::new();
        let found = match self.find(name, true, RecordType::PTR) {
            // A key below the name belongs to the name if `targetstrip` removes the additional labels.
            Err(LookupError::Name) => {
                let mut below = self.find(name, false, RecordType::PTR)?;
                let depth = |found: &ServiceRecord| {
                    self.table.labels(&found.key).len().saturating_sub(name.iter().count())
                };
                below.retain(|found| usize::try_from(found.service.targetstrip) == Ok(depth(found)));
                below
            }
            found => found?,
        };
        let names = found.into_iter().filter(|found| !matches!(found.service.kind(), Kind::Address(_)));
        Ok(names
            .filter_map(|found| Some((found.ttl, host_name(&found.service.host)?)))
            .filter(|(_, target)| seen.insert(target.clone()))
            .map(|(ttl, target)| Item::Record(Record::from_rdata(name.clone(), ttl, RData::PTR(PTR(target)))))
            .collect())
    }

    /// Returns a service's target in SRV, MX and NS records: its host name, or the name of its key if the
    /// host is an address.
    fn target(&self, found: &ServiceRecord) -> Option<Name> {
        let name = match found.service.kind() {
            Kind::Address(_) => {
                let mut name =
                    Name::from_labels(self.table.labels(&found.key).iter().map(String::as_bytes)).ok()?;
                name.set_fqdn(true);
                name
            }
            _ => host_name(&found.service.host)?,
        };
        let strip = usize::try_from(found.service.targetstrip).unwrap_or(0);
        let left = usize::from(name.num_labels()).checked_sub(strip).filter(|left| *left > 0);
        Some(left.map_or_else(|| name.clone(), |left| name.trim_to(left)))
    }

    /// Adds a target name's addresses to the additional section.
    fn add_addresses(&self, zone: &Name, target: &Name, additionals: &mut Vec<Item>) {
        for kind in [RecordType::A, RecordType::AAAA] {
            if zone.zone_of(target) {
                additionals.extend(self.resolve(zone, target, kind, &mut Vec::new()).unwrap_or_default());
            } else {
                additionals.push(Item::Lookup(target.clone(), kind));
            }
        }
    }

    /// Builds records that each point to a name, and adds those names' addresses to the additional section.
    fn target_records(
        &self,
        zone: &Name,
        name: &Name,
        found: Vec<ServiceRecord>,
        additionals: &mut Vec<Item>,
        data: impl Fn(&ServiceRecord, Name) -> RData,
    ) -> Vec<Item> {
        let (mut records, mut resolved) = (Vec::new(), HashSet::new());
        for found in found {
            let Some(target) = self.target(&found) else { continue };
            let record = Record::from_rdata(name.clone(), found.ttl, data(&found, target.clone()));
            records.push(Item::Record(record));
            match found.service.kind() {
                Kind::Address(ip) => additionals.push(Item::Record(address(&target, found.ttl, ip))),
                _ if resolved.insert(target.clone()) => self.add_addresses(zone, &target, additionals),
                _ => {}
            }
        }
        deduplicate(&mut records);
        deduplicate(additionals);
        records
    }

    fn services(&self, zone: &Name, name: &Name, additionals: &mut Vec<Item>) -> Records {
        let mut found = self.find(name, false, RecordType::SRV)?;
        // Stored weights can be any 64-bit number.
        let weight = |found: &ServiceRecord| {
            if found.service.weight == 0 { 100 } else { i128::from(found.service.weight) }
        };
        let mut totals = HashMap::<i64, i128>::new();
        for found in &found {
            *totals.entry(found.service.priority).or_default() += weight(found);
        }
        found.retain(|found| found.service.port != -1);
        let record = |found: &ServiceRecord, target: Name| {
            // Weights are scaled to percentages.
            let total = totals.get(&found.service.priority).copied().unwrap_or(1).max(1);
            let share = (100 * weight(found) / total).max(1);
            let short = |number: i64| number as u16;
            RData::SRV(SRV::new(
                short(found.service.priority),
                share as u16,
                short(found.service.port),
                target,
            ))
        };
        Ok(self.target_records(zone, name, found, additionals, record))
    }

    fn mail(&self, zone: &Name, name: &Name, additionals: &mut Vec<Item>) -> Records {
        let mut found = self.find(name, false, RecordType::MX)?;
        found.retain(|found| found.service.mail);
        let record =
            |found: &ServiceRecord, target: Name| RData::MX(MX::new(found.service.priority as u16, target));
        Ok(self.target_records(zone, name, found, additionals, record))
    }

    fn name_servers(&self, zone: &Name, additionals: &mut Vec<Item>) -> Records {
        let found = self.find(&subdomain("ns.dns", zone), false, RecordType::NS)?;
        if let Some(found) = found.iter().find(|found| !matches!(found.service.kind(), Kind::Address(_))) {
            let host = &found.service.host;
            return Err(LookupError::Failure(format!("NS record must be an IP address: {host}")));
        }
        Ok(self.target_records(zone, zone, found, additionals, |_, target| RData::NS(NS(target))))
    }
}

/// Removes duplicate records, ignoring their TTLs.
fn deduplicate(items: &mut Vec<Item>) {
    let mut seen = HashSet::new();
    items.retain(|item| match item {
        Item::Record(record) => seen.insert((record.name.clone(), record.data.clone(), None)),
        Item::Alias(record, _, kind) => seen.insert((record.name.clone(), record.data.clone(), Some(*kind))),
        Item::Lookup(..) => true,
    });
}

/// Returns a domain's SOA record.
fn authority(zone: &Name) -> Record {
    let serial = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs() as u32);
    let (server, mailbox) = (subdomain("ns.dns", zone), subdomain("hostmaster", zone));
    let soa = SOA::new(server, mailbox, serial, 7200, 1800, 86400, NEGATIVE_TTL_SECONDS);
    Record::from_rdata(zone.clone(), NEGATIVE_TTL_SECONDS, RData::SOA(soa))
}
