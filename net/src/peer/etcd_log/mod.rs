//! Translates entries of etcd's Raft log into Cairn's commands, for a member that takes over an etcd data
//! directory or runs beside etcd.
//!
//! The result depends only on the entry and on etcd's release: no clock or randomness. The commands carry an ID that marks
//! them as translated (`core/src/state/translated.rs` and `transition.rs`).
//!
//! Invariant: no request of a v3 client makes the translation fail, however odd it is. Its command has the effect that the
//! entry has in etcd, which may be none. The translation therefore shares no code with the client port, which validates.

mod auth;
mod kv;
mod wire;

#[cfg(test)]
mod tests;

use cairn_client::proto::etcdserverpb as pb;
use cairn_core::api::{AlarmAction, AlarmKind, AuthOp, Member, Secret, V2Op};
use cairn_core::bolt::rows::decode_member;
use cairn_core::caller::Caller;
use cairn_core::command::{ClusterChange, Command, CommandId, MemberChange, Op};
use cairn_core::etcd_release::{EtcdOrigin, EtcdRelease};
use cairn_core::node::Confirmation;
use cairn_core::types::{Index, MemberId, Term};
use cairn_core::v2::import::{read_attributes, translate_path};
use cairn_core::v2::{Command as V2Command, Expected};

use self::auth::Hasher;
use self::wire::Message;
use pb::conf_change::ConfChangeType;

/// The fields of an entry that are not its request. Only Cairn's proposals have the first.
const ID: u64 = 1;
const HEADER: u64 = 100;
/// The field of a v2 request within an entry, and of the method within a bare v2 request.
const V2: u64 = 2;
/// The request fields that etcd 3.7 knows. Any other field comes from a later version and must not be
/// ignored.
const KNOWN_FIELDS: [std::ops::RangeInclusive<u64>; 8] =
    [1..=11, 100..=100, 1000..=1000, 1011..=1013, 1100..=1107, 1200..=1204, 1300..=1302, 9900..=9900];
/// The methods of the v2 API. They identify an entry that is a bare v2 request.
const V2_METHODS: [&[u8]; 5] = [b"PUT", b"POST", b"DELETE", b"QGET", b"SYNC"];
/// etcd's default cost. Passwords are hashed here only if etcd 3.4 has left a plain password in the log.
const BCRYPT_COST: u32 = 10;
/// Marks the v2 requests that Cairn proposes. etcd reads the time of no request but SYNC.
pub(super) const OWN_V2_TIME: i64 = 1;
const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// The position of an entry, which is the same on every member.
#[derive(Clone, Copy, Debug)]
pub struct EntryPosition {
    /// The cluster ID.
    pub cluster_id: u64,
    /// The entry's term.
    pub term: Term,
    /// The entry's index.
    pub index: Index,
}

/// Why an entry is translated.
#[derive(Clone, Copy, Debug)]
enum Purpose {
    Takeover(EntryPosition),
    Transition { bcrypt_cost: u32, release: Option<EtcdRelease> },
}

/// Translates a membership change.
///
/// # Errors
/// The bytes are not a valid membership change.
pub fn conf_change(data: &[u8]) -> Result<Command, String> {
    conf_change_in_transition(data).map(|command| Command { id: CommandId::ETCD, ..command })
}

/// Like [`conf_change`], and keeps the entry's request ID.
///
/// # Errors
/// As [`conf_change`].
pub fn conf_change_in_transition(data: &[u8]) -> Result<Command, String> {
    let change: pb::ConfChange = decode(data)?;
    let id = CommandId::of_etcd(change.id);
    let member = || -> Result<Member, String> {
        let member = decode_member(&change.context)?;
        if member.id == MemberId(change.node_id) {
            Ok(member)
        } else {
            Err("the change names two different members".to_owned())
        }
    };
    let change = match ConfChangeType::try_from(change.r#type).map_err(|error| error.to_string())? {
        ConfChangeType::AddNode if is_promotion(&change.context)? => {
            MemberChange::Promote(MemberId(change.node_id))
        }
        ConfChangeType::AddNode | ConfChangeType::AddLearnerNode => MemberChange::Add(member()?),
        ConfChangeType::RemoveNode => MemberChange::Remove(MemberId(change.node_id)),
        ConfChangeType::UpdateNode => MemberChange::Update(MemberId(change.node_id), member()?.peer_urls),
    };
    Ok(Command { id, caller: Caller::Internal, op: Op::Member(change) })
}

fn decode<M: prost::Name + Default>(data: &[u8]) -> Result<M, String> {
    cairn_client::nesting::decode(data.to_vec().into()).map_err(|error| error.to_string())
}

fn is_promotion(context: &[u8]) -> Result<bool, String> {
    #[derive(serde::Deserialize)]
    struct Context {
        #[serde(rename = "isPromote", default)]
        is_promote: bool,
    }
    serde_json::from_slice(context).map(|read: Context| read.is_promote).map_err(|error| error.to_string())
}

/// Translates a normal entry. Returns `None` if the entry changes nothing.
///
/// # Errors
/// The bytes are not a request of etcd 3.4 to 3.7.
pub fn request(position: EntryPosition, data: &[u8]) -> Result<Option<Command>, String> {
    translate(Purpose::Takeover(position), data)
}

/// Like [`request`], and keeps the entry's request ID and a login. `release` is that of the member of etcd that sent
/// the entry. etcd 3.4's plain passwords are hashed with `bcrypt_cost`.
///
/// # Errors
/// As [`request`].
pub fn request_in_transition(
    data: &[u8],
    release: Option<EtcdRelease>,
    bcrypt_cost: u32,
) -> Result<Option<Command>, String> {
    translate(Purpose::Transition { bcrypt_cost, release }, data)
}

fn translate(purpose: Purpose, data: &[u8]) -> Result<Option<Command>, String> {
    let id = |request_id, is_proposed_by_etcd| match purpose {
        Purpose::Takeover(_) => CommandId::ETCD,
        Purpose::Transition { release, .. } => {
            CommandId::of_etcd(request_id).with_etcd_origin(EtcdOrigin { release, is_proposed_by_etcd })
        }
    };
    let entry = Message::exact(data)?;
    if let Some(inner) = entry.slices(V2).next() {
        let request: pb::V2Request = decode(if V2_METHODS.contains(&inner) { data } else { inner })?;
        let id = id(request.id, request.time != OWN_V2_TIME);
        return Ok(v2_request(request)?.map(|op| Command { id, caller: Caller::Internal, op }));
    }
    if let Some(field) = entry.numbers().find(|field| !KNOWN_FIELDS.iter().any(|known| known.contains(field)))
    {
        return Err(format!("the entry contains field {field}, which is not defined in etcd 3.7"));
    }
    let Some((number, request)) = entry.one_of(|number| number != HEADER) else { return Ok(None) };
    let header = entry.message(HEADER);
    let request_id = header.int(1).cast_unsigned();
    let hasher = match purpose {
        Purpose::Takeover(EntryPosition { cluster_id, term, index }) => {
            Hasher { unique: [cluster_id, term.0, index.0], cost: BCRYPT_COST, release: None }
        }
        // A proposal has no position yet.
        Purpose::Transition { bcrypt_cost: cost, release } => {
            Hasher { unique: [request_id, 0, 0], cost, release }
        }
    };
    let user = |revision| match header.text(2).as_str() {
        "" => Caller::Anonymous,
        name => Caller::user(name, revision),
    };
    let (caller, op) = if let Some(op) = data_op(number, &request) {
        (user(header.int(3).cast_unsigned()), op)
    } else if let Some(op) = auth::change(number, &request, hasher) {
        // etcd checks only whether the user is an administrator, not the auth revision.
        (user(u64::MAX), Op::Auth(op))
    } else if let Some(op) = other_op(purpose, number, &request) {
        // etcd checks these requests before proposing them, and not again when it applies them.
        (Caller::Internal, op)
    } else {
        return Ok(None);
    };
    Ok(Some(Command { id: id(request_id, !entry.flag(ID)), caller, op }))
}

/// Translates the requests that need permissions for keys. The numbers are those of the fields in `raft_log.proto`.
fn data_op(number: u64, request: &Message<'_>) -> Option<Op> {
    Some(match number {
        4 => Op::Put(kv::put(request)),
        5 => Op::DeleteRange(kv::delete(request)),
        6 => Op::Txn(kv::txn(request, 1)),
        9 => Op::LeaseRevoke { id: request.int(1) },
        _ => return None,
    })
}

fn other_op(purpose: Purpose, number: u64, request: &Message<'_>) -> Option<Op> {
    Some(match (number, purpose) {
        (7, _) => Op::Compact { revision: request.int(1) },
        (8, _) => Op::LeaseGrant { id: request.int(2), ttl: request.int(1) },
        (10, _) => {
            let has_none = matches!(purpose, Purpose::Transition { release: Some(it), .. } if it.raises_untyped_alarms());
            let action = match (request.int(1), request.int(3)) {
                (0, _) => AlarmAction::Get,
                (1, 0) if !has_none => return None,
                (1, _) => AlarmAction::Activate,
                (2, _) => AlarmAction::Deactivate,
                _ => return None,
            };
            let member_id = MemberId(request.int(2).cast_unsigned());
            let op = Op::Alarm { action, member_id, alarm: AlarmKind::of_number(request.int(3)) };
            (action != AlarmAction::Get || Confirmation::MARKS.contains(&op)).then_some(op)?
        }
        (11, _) => {
            Op::LeaseCheckpoint(request.messages(1).map(|lease| (lease.int(1), lease.int(2))).collect())
        }
        // A login without a simple token is for a JWT, which needs no entry.
        (1012, Purpose::Transition { .. }) if !request.slice(3).is_empty() => Op::Auth(AuthOp::IssueToken {
            user: request.text(1),
            prefix: Secret(request.text(3)),
            checked: u64::MAX,
        }),
        (1300, _) => Op::Cluster(ClusterChange::Version(request.text(1))),
        (1301, _) => {
            // etcd stores the attributes as JSON, which replaces invalid bytes.
            let (attributes, text) =
                (request.message(2), |bytes| String::from_utf8_lossy(bytes).into_owned());
            let (name, client_urls) = (text(attributes.slice(1)), attributes.slices(2).map(text).collect());
            Op::Publish { member: MemberId(request.int(1).cast_unsigned()), name, client_urls }
        }
        _ => return None,
    })
}

/// Translates a request for the v2 store, which also holds the members' attributes and the cluster version.
fn v2_request(request: pb::V2Request) -> Result<Option<Op>, String> {
    let sets = request.method == "PUT" && request.prev_exist.is_none();
    if let Some(path) = request.path.strip_prefix("/0/") {
        let member = path.strip_prefix("members/").and_then(|path| path.strip_suffix("/attributes"));
        return Ok(match member.and_then(|id| u64::from_str_radix(id, 16).ok()) {
            Some(member) if sets => {
                let (name, client_urls) = read_attributes(&String::from_utf8_lossy(&request.val))?;
                Some(Op::Publish { member: MemberId(member), name, client_urls })
            }
            _ => {
                Some(Op::Cluster(ClusterChange::Version(String::from_utf8_lossy(&request.val).into_owned())))
            }
        });
    }
    if request.method == "SYNC" {
        let command = V2Command::Expire { max: u32::MAX };
        return Ok(Some(Op::V2(V2Op { command, now: request.time })));
    }
    if request.method == "QGET" {
        return Ok(None);
    }
    let path = translate_path(&request.path)?
        .ok_or_else(|| format!("{} is not a path of the v2 store", request.path))?;
    // The entry contains an expiry time, whereas a command contains a TTL.
    let expires = request.expiration != 0;
    let (ttl, now) =
        if expires { (Some(1), request.expiration.saturating_sub(NANOS_PER_SECOND)) } else { (None, 0) };
    let pb::V2Request { val: value, dir, recursive, refresh, .. } = request;
    let expected = Expected { value: request.prev_value, index: request.prev_index };
    let compares = expected != Expected::default();
    let command = match (request.method.as_str(), request.prev_exist) {
        ("POST", _) => V2Command::CreateInOrder { path, dir, value, ttl },
        ("DELETE", _) if compares => V2Command::CompareAndDelete { path, expected },
        ("DELETE", _) => V2Command::Delete { path, dir, recursive },
        ("PUT", Some(false)) => V2Command::Create { path, dir, value, ttl },
        ("PUT", _) if compares => V2Command::CompareAndSwap { path, expected, value, ttl, refresh },
        ("PUT", Some(true)) => V2Command::Update { path, value, ttl, refresh },
        ("PUT", None) => V2Command::Set { path, dir, value, ttl, refresh },
        (method, _) => return Err(format!("the v2 API has no method {method}")),
    };
    Ok(Some(Op::V2(V2Op { command, now })))
}
