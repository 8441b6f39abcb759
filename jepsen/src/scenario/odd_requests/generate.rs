//! Generates a request by walking its descriptor.
//!
//! A field's name only selects a pool of likely values, so a new field gets values without a change here. Half of the
//! requests are plain. In the others, each choice may be odd.
//!
//! Invariant: a peer URL is invalid or names a loopback port of this run, because the members dial such URLs.

use std::collections::BTreeSet;

use cairn_core::rng::Rng;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use super::message::{Message, Value};

pub(super) const PASSWORDS: [&str; 2] = ["secret", "other"];
/// The IDs of the leases that may outlast a round.
pub(super) const LEASES: [i64; 5] = [1, 2, 3, -1, i64::MAX];
/// A lease with this TTL does not expire during a run.
pub(super) const LONG_TTL: i64 = 100_000;

const KEYS: [&str; 12] = ["a", "a/1", "a/2", "b", "b/1", "c", "d", "e", "f", "g", "m", "z"];
const ENDS: [&str; 7] = ["a0", "b", "b0", "d", "h", "zz", "\0"];
const USERS: [&str; 6] = ["ann", "bob", "cy", "cy", "dee", "root"];
const ROLES: [&str; 8] = ["ann", "bob", "ann", "bob", "red", "red", "blue", "root"];
/// The base64 form of a bcrypt hash of the first password.
const HASH: &str = "JDJhJDA0JGFiY2RlZmdoaWprbG1ub3BxcnN0dXUycjlPZkpuZkNzZG5lQVhBR0huUzRVcEZGUDhXSXJX";
const ODD_HASHES: [&str; 7] = [
    "$2a$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW",
    "JDJhJDA0JGFiY2RlZmdoaWprbG1ub3BxcnN0dXUycjlPZkpuZkNzZG5lQVhBR0huUzRVcEZGUDhXSXJX\r\n",
    // A text that is no hash, bytes that are not UTF-8, missing padding, surplus bits, and only padding.
    "aGVsbG8=",
    "//79",
    "aGVsbG8",
    "aGVsbG9=",
    "====",
];
const ODD_STRINGS: [&[u8]; 9] =
    [b"", b"", b"\0", b"\0\0", b"\xff", b"\xfe", b"a\xc3", b"\xef\xbf\xbd", b" a\n\"/"];
const ODD_INTS: [i64; 9] = [0, -1, -2, 1 << 31, 1 << 32, 9_000_000_000, 9_000_000_001, i64::MAX, i64::MIN];
const ODD_VARIANTS: [i64; 7] = [-1, 9, 128, i32::MAX as i64, i32::MIN as i64, 1 << 32, (1 << 32) + 1];
const UNKNOWN_NUMBERS: [u32; 5] = [15, 63, 100, 1000, (1 << 29) - 1];
/// The default of `--max-request-bytes`.
const REQUEST_BYTES_MAX: u64 = 3 << 19;
/// The default of `--max-txn-ops`.
const TXN_OPS_MAX: u64 = 128;
/// Below this depth, repeated fields are empty.
const DEPTH_MAX: u32 = 5;

/// What the generator knows about the cluster.
#[derive(Debug, Default)]
pub(super) struct Facts {
    /// The highest revision in a response.
    pub(super) revision: i64,
    /// The revision of the last comparison. A compaction beyond it could erase a difference, and so is rare.
    pub(super) compared_revision: i64,
    /// The revisions in which a transaction may have deleted a key and put it again.
    pub(super) recreations: BTreeSet<i64>,
    /// The IDs and peer URLs of etcd's voter and Cairn's.
    pub(super) voters: [(i64, String); 2],
    /// The ID of the latest learner, which may have been removed.
    pub(super) learner: i64,
    /// A port that this run has reserved, and on which nothing listens.
    pub(super) unused_port: u16,
    /// The `LeaderKey` of the latest campaign.
    pub(super) leader: Option<Message>,
}

/// Generates the request with this number.
pub(super) fn request(descriptor: MessageDescriptor, facts: &Facts, number: u64, rng: &mut Rng) -> Message {
    let is_odd = rng.chance(1, 2);
    let mut generator = Generator { facts, number, rng, is_odd };
    let mut message = generator.message(descriptor.clone(), 0);
    if descriptor.name() == "TxnRequest" && generator.odd(100) {
        let Some(Kind::Message(op)) = descriptor.get_field_by_name("success").map(|field| field.kind())
        else {
            unreachable!("a transaction has operations")
        };
        for _ in 0..generator.rng.below(TXN_OPS_MAX + 10) {
            let op = Message::new(op.clone(), vec![("request_txn", message.into())]);
            message = Message::new(descriptor.clone(), vec![("success", op.into())]);
        }
    }
    message
}

struct Generator<'a> {
    facts: &'a Facts,
    number: u64,
    rng: &'a mut Rng,
    is_odd: bool,
}

impl Generator<'_> {
    fn message(&mut self, descriptor: MessageDescriptor, depth: u32) -> Message {
        if let Some(leader) = self.facts.leader.as_ref().filter(|leader| leader.descriptor == descriptor)
            && self.rng.chance(1, 2)
        {
            return leader.clone();
        }
        let mut chosen = Vec::new();
        for field in descriptor.fields().filter(|field| field.containing_oneof().is_none()) {
            chosen.extend(std::iter::repeat_n(field.clone(), self.count(&field, depth) as usize));
        }
        for oneof in descriptor.oneofs() {
            let mut members: Vec<_> = oneof.fields().collect();
            let count = if self.odd(20) { self.pick(&[0, 2, 2, 3]) } else { 1 };
            for _ in 0..count.min(members.len()) {
                // Most operations of a transaction should be puts.
                let put = members.iter().position(|member| member.name() == "request_put");
                let index = put.filter(|_| self.rng.chance(1, 3));
                let index = index.unwrap_or_else(|| self.rng.below(members.len() as u64) as usize);
                chosen.push(members.remove(index));
            }
        }
        // The children of a very long list stay small.
        let depth = if chosen.len() > 100 { DEPTH_MAX } else { depth + 1 };
        let fields = chosen.iter().map(|field| (field.number(), self.value(field, depth))).collect();
        let mut message = Message { descriptor, fields };
        for (flag, ignored) in [("ignore_value", "value"), ("ignore_lease", "lease")] {
            if message.int(flag) != 0 && !self.odd(4) {
                message.remove(ignored);
            }
        }
        if self.odd(8) {
            self.add_unknown_field(&mut message);
        }
        if self.odd(20) {
            message.fields.reverse();
        }
        message
    }

    /// Returns how often a field appears on the wire.
    fn count(&mut self, field: &FieldDescriptor, depth: u32) -> u64 {
        if field.is_list() {
            return match field.name() {
                _ if depth >= DEPTH_MAX => 0,
                "peerURLs" if self.odd(3) => self.rng.below(3),
                "peerURLs" => 1,
                _ if depth == 0 && self.odd(300) => TXN_OPS_MAX - 1 + self.rng.below(3),
                "compare" => self.pick(&[0, 0, 1, 1, 2]),
                _ if depth == 0 => self.pick(&[0, 1, 1, 2, 2, 3]),
                _ => self.pick(&[0, 1, 1, 2]),
            };
        }
        let parent = field.parent_message();
        let percent = match (parent.name(), field.name()) {
            // Without a fresh name, the request could wait for another holder.
            ("LockRequest" | "CampaignRequest", "name") => return 1,
            _ if self.odd(25) => return self.pick(&[0, 1, 2]),
            ("LockRequest" | "CampaignRequest", "lease") => 95,
            (_, "ignore_value" | "ignore_lease") => 6,
            ("RangeRequest", "revision") => 10,
            (_, "lease" | "no_password" | "physical") => 20,
            (_, "range_end" | "hashedPassword") => 35,
            (_, "isLearner" | "password" | "options") => 75,
            ("RangeRequest", name) if name != "key" => 20,
            _ if field.kind() == Kind::Bool => 30,
            _ => 100,
        };
        self.rng.chance(percent, 100).into()
    }

    fn value(&mut self, field: &FieldDescriptor, depth: u32) -> Value {
        let parent = field.parent_message();
        match field.kind() {
            _ if self.odd(1000) => Value::Fixed32,
            Kind::Message(inner) if self.odd(40) => Message::new(inner, Vec::new()).into(),
            Kind::Message(inner) => self.message(inner, depth).into(),
            Kind::Enum(variants) => {
                let count = variants.values().len() as i64;
                let odd = if self.rng.chance(1, 3) { count } else { self.pick(&ODD_VARIANTS) };
                Value::Int(if self.odd(5) { odd } else { self.below(count) })
            }
            Kind::Bool => Value::Int(if self.odd(8) { self.pick(&[0, 2, -1, 1 << 32]) } else { 1 }),
            Kind::String | Kind::Bytes => Value::Bytes(self.string(parent.name(), field.name())),
            Kind::Float | Kind::Fixed32 | Kind::Sfixed32 => Value::Fixed32,
            Kind::Double | Kind::Fixed64 | Kind::Sfixed64 => Value::Fixed64,
            _ => Value::Int(self.int(parent.name(), field.name())),
        }
    }

    fn int(&mut self, parent: &str, name: &str) -> i64 {
        let facts = self.facts;
        let [etcd, cairn] = [facts.voters[0].0, facts.voters[1].0];
        match name {
            _ if self.odd(6) => self.pick(&ODD_INTS),
            "ID" if parent.starts_with("Member") => {
                self.pick(&[etcd, cairn, facts.learner, facts.learner, 5])
            }
            "memberID" => self.pick(&[etcd, cairn, 5]),
            "ID" | "lease" if self.rng.chance(3, 4) => self.pick(&LEASES[..2]),
            "ID" | "lease" => self.pick(&LEASES),
            "TTL" if self.odd(8) => self.below(4),
            "TTL" => LONG_TTL + self.below(100),
            _ if parent == "CompactionRequest" && !self.odd(4) => facts.compared_revision - self.below(20),
            _ if name.contains("rev") && self.rng.chance(3, 4) => facts.revision + 2 - self.below(20),
            _ => self.below(4),
        }
    }

    fn string(&mut self, parent: &str, name: &str) -> Vec<u8> {
        let text = match name {
            "peerURLs" => return self.url(parent),
            "name" if matches!(parent, "LockRequest" | "CampaignRequest") => {
                let start = self.string(parent, "key");
                return [start, format!(".{}", self.number).into_bytes()].concat();
            }
            _ if self.odd(150) => return self.long_string(),
            "hashedPassword" if self.odd(2) => self.pick(&ODD_HASHES),
            _ if self.odd(12) => return self.pick(&ODD_STRINGS).to_vec(),
            "hashedPassword" => HASH,
            "password" if self.odd(10) => return vec![b'p'; self.pick(&[72, 73])],
            "password" => self.pick(&PASSWORDS),
            "role" => self.pick(&ROLES),
            "name" if parent.starts_with("AuthRole") => self.pick(&ROLES),
            "name" | "user" if parent.starts_with("Auth") => self.pick(&USERS),
            "version" => self.pick(&["3.3", "3.4", "3.5.0", "3.6", "3.7", "4", "x"]),
            "value" => return format!("v{}", self.below(20)).into_bytes(),
            "range_end" => self.pick(&ENDS),
            // Few keys, so that revocations find their permission.
            _ if parent.contains("Permission") => self.pick(&KEYS[..4]),
            _ => self.pick(&KEYS),
        };
        text.into()
    }

    fn long_string(&mut self) -> Vec<u8> {
        let length = match self.rng.below(20) {
            0 => REQUEST_BYTES_MAX - self.rng.below(150),
            1 => self.pick(&[1 << 20, REQUEST_BYTES_MAX + 1, 2 * REQUEST_BYTES_MAX]),
            _ => self.pick(&[255, 256, 4096, 32_768, 32_769, 65_536]),
        };
        vec![b'b'; length as usize]
    }

    fn url(&mut self, parent: &str) -> Vec<u8> {
        let [(_, etcd), (_, cairn)] = &self.facts.voters;
        let unused = format!("127.0.0.1:{}", self.facts.unused_port);
        let url = match self.rng.below(if self.is_odd { 12 } else { 4 }) {
            0 => etcd.clone(),
            // The second spelling lets an update succeed, and leaves the member reachable.
            1 | 2 if parent == "MemberUpdateRequest" => cairn.replace("http", self.pick(&["http", "HTTP"])),
            1..=3 => format!("http://{unused}"),
            4 => format!("https://{unused}"),
            5 => format!(" HTTP://{unused} "),
            6 => format!("http://user:password@{unused}?a=<b>#c"),
            7 => format!("http://{unused}/path"),
            8 => format!("ftp://{unused}"),
            9 => return [format!("http://{unused}?").as_bytes(), b"\xff"].concat(),
            10 => unused,
            _ => String::new(),
        };
        url.into_bytes()
    }

    fn add_unknown_field(&mut self, message: &mut Message) {
        let next = message.descriptor.fields().map(|field| field.number()).max().unwrap_or(0) + 1;
        let number = if self.rng.chance(1, 3) { next } else { self.pick(&UNKNOWN_NUMBERS) };
        let values = [
            Value::Int(1),
            Value::Int(-1),
            "".into(),
            "PUT".into(),
            Value::Fixed32,
            Value::Fixed64,
            Value::Group,
        ];
        if message.descriptor.get_field(number).is_none() {
            let index = self.rng.below(message.fields.len() as u64 + 1) as usize;
            message.fields.insert(index, (number, self.pick(&values)));
        }
    }

    /// Returns true once in `period` calls, if the request is odd.
    fn odd(&mut self, period: u64) -> bool {
        self.is_odd && self.rng.chance(1, period)
    }

    fn pick<T: Clone>(&mut self, pool: &[T]) -> T {
        pool[self.rng.below(pool.len() as u64) as usize].clone()
    }

    fn below(&mut self, bound: i64) -> i64 {
        self.rng.below(bound.cast_unsigned()).cast_signed()
    }
}
