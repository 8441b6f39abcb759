//! Checks that the workloads draw every field and every variant of every request, in every position.
//!
//! The requests are converted to JSON, which shows their fields. The variants of an enum are in the error that serde
//! returns for an unknown variant. So a new field or variant fails the test until a workload draws it.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::api::{AuthRequest, AuthResponse, Header, Response, ResponseBody, Secret};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;
use crate::operator::membership::draw_change;
use crate::options::Mix;

/// The variants that no workload draws.
const NOT_DRAWN: &[&str] = &[
    // The operator sends this request in upgrades and conversions.
    "/EnableFeature",
    // `src/migration` has a simulation for these requests.
    "/Migrate",
    // The simulation of tenants draws these requests.
    "/Prefix",
    // Only a leader proposes this command.
    "/V2/Change/command/Expire",
    // Only etcd creates such a permission.
    "/Auth/Change/RoleGrantPermission/permission/kind/Unnamed",
];

/// Positions in deeper transactions are drawn, but are too many to demand each of them.
const TRANSACTIONS_MAX: usize = 2;

/// What was drawn at each position. A position is a JSON pointer without the indexes of lists.
#[derive(Default)]
struct Census {
    /// Up to two values of each field that has no fields itself.
    values: BTreeMap<String, Vec<Value>>,
    /// The fields and the variants.
    seen: BTreeSet<String>,
    /// The variants of each enum, whether drawn or not.
    variants: BTreeMap<String, Vec<String>>,
}

impl Census {
    fn add<T: Serialize + DeserializeOwned>(&mut self, request: &T) {
        let whole = serde_json::to_value(request).unwrap();
        self.visit(&whole, "", "", &|pointer| list_variants::<T>(&whole, pointer));
    }

    fn visit(&mut self, value: &Value, position: &str, pointer: &str, list: &dyn Fn(&str) -> Vec<String>) {
        if position.matches("/Txn/").count() > TRANSACTIONS_MAX {
            return;
        }
        self.seen.insert(position.to_owned());
        if !value.is_null() && !self.variants.contains_key(position) && !value.is_array() {
            self.variants.insert(position.to_owned(), list(pointer));
        }
        let is_enum = self.variants.get(position).is_some_and(|variants| !variants.is_empty());
        match value {
            Value::Object(fields) => {
                for (name, field) in fields {
                    self.visit(field, &format!("{position}/{name}"), &format!("{pointer}/{name}"), list);
                }
            }
            Value::String(name) if is_enum => drop(self.seen.insert(format!("{position}/{name}"))),
            // A list of numbers is a key or a value.
            Value::Array(items) if items.first().is_some_and(|item| !item.is_number()) => {
                self.note(position, &json!("some"));
                for (index, item) in items.iter().enumerate() {
                    self.visit(item, &format!("{position}/*"), &format!("{pointer}/{index}"), list);
                }
            }
            _ => self.note(position, value),
        }
    }

    fn note(&mut self, position: &str, value: &Value) {
        let values = self.values.entry(position.to_owned()).or_default();
        if values.len() < 2 && !values.contains(value) {
            values.push(value.clone());
        }
    }

    /// Returns the variants that never occur, and the fields that always have the same value.
    fn gaps(&self) -> BTreeSet<String> {
        let mut gaps = BTreeSet::new();
        for (position, variants) in &self.variants {
            let all = variants.iter().map(|variant| format!("{position}/{variant}"));
            gaps.extend(all.filter(|variant| !self.seen.contains(variant)));
        }
        for (position, values) in self.values.iter().filter(|(_, values)| values.len() < 2) {
            // The parts of an optional field and the items of a list have their own positions.
            let has_parts = self.seen.iter().any(|other| other.starts_with(&format!("{position}/")));
            if !has_parts {
                gaps.insert(format!("{position} is always {}", values[0]));
            }
        }
        gaps
    }
}

/// Returns the variants of the enum at `pointer`, or none for any other type.
fn list_variants<T: DeserializeOwned>(whole: &Value, pointer: &str) -> Vec<String> {
    let mut changed = whole.clone();
    *changed.pointer_mut(pointer).unwrap() = json!("?");
    let error = serde_json::from_value::<T>(changed).err().map(|error| error.to_string()).unwrap_or_default();
    let expected = error.strip_prefix("unknown variant `?`").unwrap_or_default();
    expected.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

/// Calls `draw` with the generators of `count` operations.
fn generate(count: u64, mut draw: impl FnMut(&mut Generator<'_>)) {
    let mix = Mix {
        put: 2,
        txn: 20,
        delete: 1,
        range: 2,
        stale: 1,
        history: 1,
        lease: 2,
        compact: 1,
        hash: 1,
        admin: 2,
    };
    let options = Options { mix, value_bytes: 2, ..Options::steady(1, 0, 1) };
    let rng = &mut Rng::new(1);
    for number in 0..count {
        draw(&mut Generator {
            options: &options,
            rng,
            number,
            revision: 50 + number as i64,
            compact: 20,
            leases: &[11, 12],
            member: MemberId(1 + number % 3),
            unix: number as i64,
        });
    }
}

/// Lets a script run. Only a login gets a reply, which it needs to continue.
fn add_script(census: &mut Census, mut script: Box<dyn Script>) {
    generate(1000, |generator| {
        let request = script.next(generator);
        census.add(&request);
        let revision = generator.number;
        let response = match request {
            Request::Auth(AuthRequest::Credentials { .. }) => {
                AuthResponse::Credentials { hash: Some(Secret(format!("p{revision}"))), revision }
            }
            _ => AuthResponse::Changed,
        };
        let body = match request {
            Request::V2(_) => ResponseBody::V2(cairn_core::api::V2Response {
                result: cairn_core::api::V2Result::Nothing,
                index: revision,
                raft_index: cairn_core::types::Index::ZERO,
            }),
            _ => ResponseBody::Auth(response),
        };
        let reply = Ok(Response { header: Header::default(), body });
        let completion = Completion { client: 0, number: revision, call: 0, at: 0, reply: Some(&reply) };
        script.complete(completion, &mut ScriptHistory::default());
    });
}

#[test]
fn every_field_of_every_request_is_drawn_in_every_position() {
    let mut census = Census::default();
    generate(4000, |generator| census.add(&generator.request()));
    add_script(&mut census, Box::<v2::V2>::default());
    add_script(&mut census, Box::<maintenance::Maintenance>::default());
    for number in 0..3 {
        add_script(&mut census, auth::client(number, false));
    }
    generate(200, |generator| {
        let learners = if generator.rng.chance(1, 2) { &[MemberId(4), MemberId(5)][..] } else { &[] };
        let change = draw_change(generator.rng, &[1, 2, 3].map(MemberId), learners, generator.number, 3);
        change.iter().for_each(|request| census.add(request));
    });
    assert!(census.seen.contains("/Txn/failure/*/Txn/success/*/Range/sort_target/Value"));
    assert_eq!(census.gaps(), NOT_DRAWN.iter().map(|variant| (*variant).to_owned()).collect());
}

#[test]
fn every_field_of_a_watch_is_drawn() {
    let mut census = Census::default();
    generate(200, |generator| census.add(&watch::create(generator)));
    assert_eq!(census.gaps(), BTreeSet::new());
}

#[test]
fn the_census_finds_a_constant_field_and_a_missing_variant() {
    let mut census = Census::default();
    for revision in 1..3 {
        census.add(&Request::Compact { revision, physical: false });
    }
    let gaps = census.gaps();
    assert!(gaps.contains("/Compact/physical is always false") && gaps.contains("/Status"), "{gaps:?}");
    assert!(!gaps.iter().any(|gap| gap.contains("revision")), "{gaps:?}");
}
