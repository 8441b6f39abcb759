//! Generates a request by walking its descriptor.
//!
//! A field's name only selects a pool of likely values, so a new field gets values without a change here. The pools are
//! small, so requests collide and etcd refuses some of them. Most refused requests are still in its log.
//!
//! Invariants:
//!
//! - A peer URL is invalid or names a loopback port of this run, because the members dial such URLs.
//! - The revisions in [`Facts`] affect only the revisions in a request, so a list of seeds can be shrunk.

use std::collections::BTreeSet;

use cairn_core::rng::Rng;
use cairn_core::types::prefix_end;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use super::message::{Message, Value};
use super::methods;

/// The users' passwords. The first is that of `root`.
pub const PASSWORDS: [&str; 2] = ["secret", "other"];
/// The IDs of the leases that may outlast a round.
pub const LEASES: [i64; 8] = [1, 0x1234_5678_9abc, i64::MAX, 2, 3, 4, 5, -1];
/// A lease with this TTL does not expire during a run.
pub const LONG_TTL: i64 = 100_000;

const KEYS: [&str; 16] =
    ["a", "a/1", "a/2", "b", "a/3", "a/4", "b/1", "b/2", "b/3", "c", "d", "e", "f", "g", "m", "z"];
const UNUSUAL_KEYS: [&[u8]; 8] = [b"a/", b"a/", b"a/", b"\xff", b"\xff", b"a/1\0", b"\0", b""];
/// The only end of a plain permission for each of the first keys.
const PERMISSION_ENDS: [&str; 4] = ["zz", "b0", "", "\0"];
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

/// How far a request may depart from ordinary use. Each style includes the values of the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Style {
    /// Well-formed requests. They never name `root`, an empty range, a range of keys without an end, or two permissions
    /// that start at the same key. They use the first three of the [`LEASES`].
    Plain,
    /// Also edge cases with a specified response: empty keys and operations, contradictory flags, and TTLs that are too long.
    Unusual,
    /// Also unknown and repeated fields, unknown enum values, extreme numbers, and strings that are huge or not UTF-8.
    Odd,
}

/// What the generator knows about the cluster.
#[derive(Debug, Default)]
pub struct Facts {
    /// The highest revision in a response.
    pub revision: i64,
    /// The revision of the last compaction.
    pub compacted: i64,
    /// The revision of the last comparison of two states. A compaction beyond it could erase a difference, and so is rare.
    pub compared_revision: Option<i64>,
    /// The revisions in which a transaction may have deleted a key and put it again.
    pub recreations: BTreeSet<i64>,
    /// The IDs and peer URLs of etcd's voter and Cairn's.
    pub voters: [(i64, String); 2],
    /// The ID of the latest learner, which may have been removed.
    pub learner: i64,
    /// A port that this run has reserved, and on which nothing listens.
    pub unused_port: u16,
    /// The `LeaderKey` of the latest campaign.
    pub leader: Option<Message>,
    /// The number of the request, which makes the name of a lock or an election unique.
    pub number: u64,
}

impl Facts {
    /// Returns whether a membership change has the URL of etcd's voter. etcd logs such a change, and then refuses it.
    pub fn has_etcd_url(&self, request: &Message) -> bool {
        request.strings("peerURLs").contains(&self.voters[0].1.as_bytes())
    }
}

/// Generates a request for a method. For `Watch`, it generates the request that creates a watcher.
pub fn request(method: &str, style: Style, facts: &Facts, rng: &mut Rng) -> Message {
    let mut descriptor = methods::find(method).input();
    if let Some(Kind::Message(create)) = descriptor.get_field_by_name("create_request").map(|it| it.kind()) {
        descriptor = create;
    }
    let mut generator = Generator { facts, rng, style, key: b"" };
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
    rng: &'a mut Rng,
    style: Style,
    /// The latest key from a pool, on which the end of its range depends.
    key: &'static [u8],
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
            let is_empty = self.unusual(if descriptor.name() == "Compare" { 25 } else { 100 });
            let count = if self.odd(20) { self.pick(&[0, 2, 2, 3]) } else { usize::from(!is_empty) };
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
            if message.int(flag) != 0 && !self.unusual(4) {
                message.remove(ignored);
            }
        }
        if message.descriptor.name() == "Compare" && self.style != Style::Odd && !self.unusual(8) {
            // The operands have the order of the targets.
            if let Some(&(operand @ 4..=8, _)) = message.fields.last() {
                message.set("target", i64::from(operand) - 4);
            }
        }
        // See the defect `empty-range-end`.
        if self.style != Style::Odd && message.bytes("range_end").is_empty() {
            message.remove("range_end");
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
                "filters" => self.pick(&[0, 0, 0, 0, 1, 1, 2]),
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
            (_, "hashedPassword") if self.style == Style::Plain => 0,
            (_, "password") if self.style == Style::Plain => 100,
            (name, "range_end") if self.style == Style::Plain && name.contains("Permission") => 100,
            ("RangeRequest" | "WatchCreateRequest", "range_end") => 60,
            // A failing read makes its whole transaction fail.
            ("RangeRequest", "revision") if depth > 0 => 15,
            ("RangeRequest" | "HashKVRequest", "revision") | (_, "start_revision") => 60,
            (_, "sort_order" | "sort_target") => 70,
            (_, "serializable" | "prev_kv" | "physical") => 40,
            (_, "range_end" | "hashedPassword" | "limit") => 35,
            (_, "lease" | "no_password" | "keys_only" | "watch_id") => 20,
            (_, "isLearner" | "password" | "options" | "keys") => 75,
            ("RangeRequest", name) if name != "key" => 10,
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
            // See the defect `sort-option`.
            _ if field.name() == "sort_order" && depth == 1 && self.unusual(70) => Value::Int(7),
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
            "lease" if parent == "Compare" && self.rng.chance(1, 4) => 0,
            "ID" | "lease" if self.style == Style::Plain => self.pick(&LEASES[..3]),
            "ID" | "lease" if self.rng.chance(2, 3) => self.pick(&LEASES[..2]),
            "ID" | "lease" => self.pick(&LEASES),
            "TTL" if self.odd(8) => self.below(4),
            "TTL" if self.unusual(5) => self.pick(&[9_000_000, 9_000_000_001]),
            "TTL" => LONG_TTL + self.below(1000),
            "limit" => self.below(8) - 1,
            "watch_id" if self.rng.chance(4, 5) => 1,
            "watch_id" => 1 + self.below(6),
            _ if name.contains("rev") => self.revision(parent),
            _ => self.below(5),
        }
    }

    /// Generates current, old, compacted and future revisions.
    fn revision(&mut self, parent: &str) -> i64 {
        let Facts { revision, compacted, compared_revision, .. } = *self.facts;
        if let Some(compared) = compared_revision.filter(|_| parent == "CompactionRequest" && !self.odd(4)) {
            return compared - self.below(20);
        }
        let oldest = compacted.max(1);
        match self.below(16) {
            _ if parent == "Compare" && self.rng.chance(1, 3) => 0,
            0..=5 => oldest + self.below((revision - oldest).max(0) + 1),
            6 => self.below(revision + 2),
            7..=9 => (revision + 2 - self.below(20)).max(0),
            10 | 11 => revision + self.pick(&[0, 0, 1, 1, 2, 3, 8]),
            12 | 13 => (compacted - self.pick(&[0, 0, 0, 1, 1, 2, 3])).max(0),
            // A watcher that starts this far ahead would hold up all progress requests.
            14 if matches!(parent, "RangeRequest" | "Compare") => self.pick(&[1, 1000, i64::MAX]),
            _ => self.pick(&[-1, -1, 0, 1, 2, 3]),
        }
    }

    fn string(&mut self, parent: &str, name: &str) -> Vec<u8> {
        let text = match name {
            "peerURLs" => return self.url(parent),
            "name" if matches!(parent, "LockRequest" | "CampaignRequest") => {
                let start = self.string(parent, "key");
                return [start, format!(".{}", self.facts.number).into_bytes()].concat();
            }
            _ if self.odd(150) => return self.long_string(),
            "hashedPassword" if self.odd(2) => self.pick(&ODD_HASHES),
            _ if self.odd(12) => return self.pick(&ODD_STRINGS).to_vec(),
            "hashedPassword" => HASH,
            "password" if self.odd(10) => return vec![b'p'; self.pick(&[72, 73])],
            "password" if self.style == Style::Plain && self.rng.chance(1, 2) => PASSWORDS[0],
            "password" => self.pick(&PASSWORDS),
            "role" => self.name(&ROLES),
            "name" if parent.starts_with("AuthRole") => self.name(&ROLES),
            "name" | "user" if parent.starts_with("Auth") => self.name(&USERS),
            "version" => self.pick(&["3.3", "3.4", "3.5.0", "3.6", "3.7", "4", "x"]),
            "value" if self.unusual(10) => return vec![self.below(256) as u8; 300],
            "value" => {
                let bound = self.pick(&[20, 20, 1 << 16]);
                // The largest values span more than one page of etcd's database.
                let repetitions = self.pick(&[0, 1, 1, 1, 1, 1, 1, 2, 20, 1100]);
                return format!("{:04x}", self.below(bound)).repeat(repetitions).into_bytes();
            }
            "range_end" => return self.range_end(parent),
            _ => {
                self.key = self.pooled_key(parent);
                return self.key.to_vec();
            }
        };
        text.into()
    }

    fn name(&mut self, pool: &[&'static str]) -> &'static str {
        self.pick(if self.style == Style::Plain { &pool[..2] } else { pool })
    }

    fn pooled_key(&mut self, parent: &str) -> &'static [u8] {
        match parent {
            // Few keys, so that revocations find their permission.
            _ if parent.contains("Permission") => self.pick(&KEYS[..PERMISSION_ENDS.len()]).as_bytes(),
            _ if self.unusual(8) => self.pick(&UNUSUAL_KEYS),
            _ => self.pick(&KEYS).as_bytes(),
        }
    }

    fn range_end(&mut self, parent: &str) -> Vec<u8> {
        let (key, other) = (self.key, self.pooled_key(parent));
        match (self.style, parent.contains("Permission"), self.below(8)) {
            (Style::Plain, true, _) => {
                let index = KEYS.iter().position(|it| it.as_bytes() == key);
                PERMISSION_ENDS[index.expect("a plain key is in the pool")].into()
            }
            (Style::Plain, ..) if other > key => other.to_vec(),
            (Style::Plain, ..) | (_, false, 0 | 1) => prefix_end(key).to_vec(),
            (_, false, 2 | 3) => other.to_vec(),
            (_, false, 4) => vec![0],
            _ => self.pick(&ENDS).into(),
        }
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
        let url = match self.rng.below(if self.style == Style::Odd { 12 } else { 4 }) {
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
        self.style == Style::Odd && self.rng.chance(1, period)
    }

    /// Returns true once in `period` calls, unless the request is plain.
    fn unusual(&mut self, period: u64) -> bool {
        self.style >= Style::Unusual && self.rng.chance(1, period)
    }

    fn pick<T: Clone>(&mut self, pool: &[T]) -> T {
        pool[self.rng.below(pool.len() as u64) as usize].clone()
    }

    fn below(&mut self, bound: i64) -> i64 {
        self.rng.below(bound.cast_unsigned()).cast_signed()
    }
}
