//! The decoders, on valid and on mutated input. `jepsen/e2e` tests the protocol against etcd.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use cairn_client::dial::Dialer;
use cairn_client::proto::etcdserverpb as pb;
use cairn_core::api::{
    AlarmAction, AlarmKind, AuthOp, DeleteRangeRequest, Member, Permission, PutRequest, Request, RequestOp,
    Secret, TxnRequest,
};
use cairn_core::caller::Caller;
use cairn_core::command::{Command, CommandId, MemberChange};
use cairn_core::node::EtcdMessage;
use cairn_core::rng::Rng;
use cairn_core::types::KeyRange;
use cairn_core::wal::Metadata;
use futures::StreamExt as _;
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::entry::Entry;
use crate::frames::Frames;
use crate::message::{APPEND, Message, PROPOSE};

const IDS: Metadata = Metadata { cluster_id: 9, member_id: MemberId(2) };

/// Records the callbacks as text. The second field is the error of each snapshot.
#[derive(Default)]
struct Recorder(Mutex<Vec<String>>, &'static str);

impl Events for Recorder {
    fn entry(&self, term: Term, index: Index, op: &Op) {
        self.0.lock().unwrap().push(format!("entry {term} {index} {}", matches!(op, Op::Put(_))));
    }
    fn messages(&self, from: MemberId, messages: Vec<Bytes>) {
        self.0.lock().unwrap().push(format!("{} from {from}", messages.len()));
    }
    fn cannot_follow(&self, reason: &str, detail: String) {
        self.0.lock().unwrap().push(if reason == USES_V2 { reason.to_owned() } else { detail });
    }
    fn link(&self, _: MemberId, _: bool) {}
    fn runs_cairn(&self, _: MemberId, _: Vec<String>) {}
    fn runs_etcd(&self, peer: MemberId) {
        self.0.lock().unwrap().push(format!("{peer} runs etcd"));
    }
    fn removed(&self) {}
    fn is_removed(&self, _: MemberId) -> bool {
        false
    }
    fn snapshot_file(&self) -> Result<File, String> {
        Err(self.1.to_owned())
    }
    fn snapshot(&self, _: Snapshot) -> Result<(), String> {
        Err("no import".to_owned())
    }
}

fn append(kind: i32, data: Vec<u8>) -> Message {
    let entries = vec![Entry { kind, term: 3, index: 8, data: data.into() }];
    Message {
        kind: APPEND,
        from: 1,
        to: IDS.member_id.0,
        term: 4,
        log_term: 3,
        index: 7,
        entries,
        ..Message::default()
    }
}

fn put() -> Vec<u8> {
    let put = Some(pb::PutRequest { key: "key".into(), value: "value".into(), ..Default::default() });
    pb::InternalRaftRequest { put, ..Default::default() }.encode_to_vec()
}

fn receive(message: Vec<u8>) -> Result<Vec<String>, String> {
    let events = Arc::new(Recorder::default());
    let options = Options { ids: IDS, urls: Vec::new(), dialer: Dialer::default(), bcrypt_cost: 4 };
    let transport = Transport::new(options, events.clone(), tokio::runtime::Handle::current());
    transport.receive(vec![Message::parse(message.into())?], None, &mut reversed::Reversed::default());
    Ok(events.0.lock().unwrap().clone())
}

#[tokio::test]
async fn an_entry_that_is_not_understood_is_reported_and_stored() {
    let events = |message: Message| receive(message.encode_to_vec()).unwrap();
    assert_eq!(events(append(0, put())), ["entry 4 8 true", "1 from 1"]);
    assert_eq!(events(append(0, Vec::new())), ["entry 4 8 false", "1 from 1"]);
    assert!(events(Message { to: 3, ..append(0, put()) }).is_empty());
    assert!(events(Message::link_heartbeat()).is_empty());

    let later = [put(), vec![0xe0, 0x01, 0x01]].concat();
    assert_eq!(
        events(append(0, later)),
        [
            "entry 8: the entry contains field 28, which is not defined in etcd 3.7",
            "entry 4 8 false",
            "1 from 1"
        ]
    );
    assert_eq!(events(append(2, Vec::new()))[0], "entry 8: etcd 3.7 writes no entry of type 2");
    let v2 = pb::V2Request { method: "PUT".into(), path: "/1/key".into(), ..Default::default() };
    assert_eq!(events(append(0, v2.encode_to_vec()))[0], USES_V2);
}

#[tokio::test]
async fn the_stream_to_a_peer_ends_with_the_stream_from_that_peer() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let options = Options { ids: IDS, urls: Vec::new(), dialer: Dialer::default(), bcrypt_cost: 4 };
    let transport = Transport::new(options, Arc::new(Recorder::default()), tokio::runtime::Handle::current());
    let frames = transport.open_writer(MemberId(1), transport::StreamKind::Messages);
    transport.set_peer(MemberId(1), vec![format!("http://{}", listener.local_addr().unwrap())]);
    let (mut socket, _) = listener.accept().await.unwrap();
    socket.read_u8().await.unwrap();
    socket.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
    assert!(frames.take(10).count().await < 10, "the heartbeats continue");
}

#[tokio::test]
async fn a_probe_tells_etcd_from_cairn_and_from_a_proxy() {
    const ETCD: &str = "x-server-version: 3.7.1\r\n";
    for (status, header, is_etcd) in
        [(200, ETCD, true), (404, ETCD, true), (421, ETCD, false), (404, "", false)]
    {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let options = Options { ids: IDS, urls: Vec::new(), dialer: Dialer::default(), bcrypt_cost: 4 };
        let events = Arc::new(Recorder::default());
        let transport = Transport::new(options, events.clone(), tokio::runtime::Handle::current());
        transport.set_cairn(MemberId(1));
        transport.set_peer(MemberId(1), vec![format!("http://{}", listener.local_addr().unwrap())]);
        // The second probe starts only after the first has ended.
        for _ in 0..2 {
            let (mut socket, _) = loop {
                transport.probe(MemberId(1));
                tokio::select! {
                    accepted = listener.accept() => break accepted.unwrap(),
                    () = tokio::task::yield_now() => {}
                }
            };
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(socket.read_u8().await.unwrap());
            }
            let response = format!("HTTP/1.1 {status} Status\r\n{header}content-length: 0\r\n\r\n");
            socket.write_all(response.as_bytes()).await.unwrap();
        }
        assert_eq!(events.0.lock().unwrap().contains(&"1 runs etcd".to_owned()), is_etcd, "{status}");
        assert!(!transport.may_be_etcd(MemberId(1)), "only the node changes to etcd's protocol");
        transport.set_etcd(MemberId(1));
        assert!(transport.may_be_etcd(MemberId(1)));
    }
}

#[tokio::test]
async fn a_proposal_that_would_stop_cairn_is_dropped() {
    let events = |data| receive(Message { kind: PROPOSE, ..append(0, data) }.encode_to_vec()).unwrap();
    assert_eq!(events(put()), ["1 from 1"]);
    let v2 = pb::V2Request { method: "PUT".into(), path: "/1/key".into(), ..Default::default() };
    let downgrade = vec![0xb2, 0x51, 0x02, 0x08, 0x01];
    assert_eq!([events(v2.encode_to_vec()), events(downgrade)], [[""; 0]; 2]);
}

/// Returns one operation of each kind that etcd 3.5 and later know.
fn operations() -> Vec<Op> {
    let (name, secret) = (|| "name".to_owned(), || Secret("secret".into()));
    let put = PutRequest { key: "key".into(), value: "value".into(), lease: 3, ..PutRequest::default() };
    let member = |is_learner| Member {
        id: MemberId(5),
        peer_urls: vec!["http://a:1".into()],
        is_learner,
        ..Member::default()
    };
    let range = || KeyRange::new("a".into(), "b".into());
    let auth = [
        AuthOp::Enable,
        AuthOp::Disable,
        AuthOp::UserAdd { name: name(), password: None },
        AuthOp::UserAdd { name: name(), password: Some(secret()) },
        AuthOp::UserDelete { name: name() },
        AuthOp::UserChangePassword { name: name(), password: secret() },
        AuthOp::UserGrantRole { user: name(), role: "role".into() },
        AuthOp::UserRevokeRole { user: name(), role: "role".into() },
        AuthOp::RoleAdd { name: name() },
        AuthOp::RoleDelete { name: name() },
        AuthOp::RoleGrantPermission {
            role: name(),
            permission: Permission { kind: Default::default(), range: range() },
        },
        AuthOp::RoleRevokePermission { role: name(), range: range() },
    ];
    let members = [
        MemberChange::Add(member(false)),
        MemberChange::Add(member(true)),
        MemberChange::Remove(MemberId(5)),
        MemberChange::Update(MemberId(5), vec!["http://b:1".into()]),
        MemberChange::Promote(MemberId(5)),
    ];
    let others = [
        Op::Put(put.clone()),
        Op::DeleteRange(DeleteRangeRequest { key: "a".into(), range_end: "b".into(), prev_kv: true }),
        Op::Txn(TxnRequest { success: vec![RequestOp::Put(put)], ..TxnRequest::default() }),
        Op::Compact { revision: 4 },
        Op::LeaseGrant { id: 3, ttl: 9 },
        Op::LeaseRevoke { id: 3 },
        Op::Alarm { action: AlarmAction::Activate, member_id: MemberId(5), alarm: AlarmKind::NoSpace },
        Op::Publish { member: MemberId(5), name: name(), client_urls: vec!["http://c:1".into()] },
    ];
    let others = others.into_iter().chain(cairn_core::node::Confirmation::MARKS);
    auth.map(Op::Auth).into_iter().chain(members.map(Op::Member)).chain(others).collect()
}

fn proposal(op: Op, minor: u64) -> Bytes {
    encode_command(&Command { id: CommandId::ETCD, caller: Caller::user("ann", 6), op }, 77, minor, None)
        .unwrap()
}

#[test]
fn a_proposal_keeps_its_operation_and_its_id_in_the_format_of_etcd() {
    for (op, minor) in operations().into_iter().flat_map(|op| [(op.clone(), 5), (op, 7)]) {
        let command = Command::decode(&proposal(op.clone(), minor)).unwrap();
        assert_eq!((command.op, command.id), (op, CommandId::of_etcd(77)));
    }
    let command = Command::decode(&proposal(Op::LeaseRevoke { id: 3 }, 4)).unwrap();
    assert_eq!(command.caller, Caller::user("ann", 6));
}

#[test]
fn an_entry_in_the_format_of_cairn_has_no_translation() {
    let command = Command { id: CommandId::ETCD, caller: Caller::Internal, op: Op::LeaseRevoke { id: 3 } };
    assert_eq!(
        Message::from_output(MemberId(2), MemberId(1), EtcdMessage::Propose(command.encode().into())),
        None
    );
}

/// Returns 30,000 copies of the inputs, each with up to three random bytes.
fn mutations(valid: Vec<Vec<u8>>) -> impl Iterator<Item = Vec<u8>> {
    let mut rng = Rng::new(1);
    valid.into_iter().cycle().take(30_000).map(move |mut bytes| {
        for _ in 0..=rng.below(3) {
            let at = rng.below(bytes.len() as u64) as usize;
            bytes[at] = rng.next_u64() as u8;
        }
        bytes
    })
}

#[tokio::test]
async fn mutated_messages_are_translated_or_rejected() {
    let messages = operations().into_iter().flat_map(|op| {
        let proposed =
            Message::from_output(MemberId(1), IDS.member_id, EtcdMessage::Propose(proposal(op, 5))).unwrap();
        let Entry { kind, data, .. } = proposed.entries[0].clone();
        [append(kind, data.into()), proposed].map(|message| message.encode_to_vec())
    });
    let outcomes: BTreeSet<_> =
        mutations(messages.collect()).map(|bytes| receive(bytes).ok().map(|events| events.len())).collect();
    assert!(outcomes.is_superset(&[None, Some(0), Some(1), Some(2), Some(3)].into()), "{outcomes:?}");
}

#[test]
fn mutated_commands_are_decoded_or_rejected() {
    let commands = operations().into_iter().map(|op| proposal(op, 7).to_vec());
    let outcomes: BTreeSet<_> = mutations(commands.collect())
        .map(|bytes| (Command::decode(&bytes).is_ok(), Entry::carried_by(&bytes).is_some()))
        .collect();
    assert_eq!(outcomes.len(), 4);
}

#[test]
fn mutated_replies_are_decoded_or_rejected() {
    let lease =
        pb::LeaseTimeToLiveResponse { id: 3, ttl: 8, granted_ttl: 9, keys: vec!["key".into()], header: None };
    let replies = [
        (
            Request::LeaseKeepAlive { id: 3 },
            pb::LeaseKeepAliveResponse { header: None, id: 3, ttl: 9 }.encode_to_vec(),
        ),
        (
            Request::LeaseTimeToLive { id: 3, keys: true },
            [vec![0x0a], lease.encode_length_delimited_to_vec()].concat(),
        ),
        (
            Request::MemberPromote { id: MemberId(5) },
            br#"[{"id":5,"peerURLs":["http://a:1"],"name":"a"}]"#.to_vec(),
        ),
    ];
    for (request, valid) in replies {
        assert!(matches!(calls::read_reply(&request, 200, valid.clone().into()), Some(Ok(_))));
        let is_decoded = |body: Vec<u8>| calls::read_reply(&request, 200, body.into()).is_some();
        assert_eq!(mutations(vec![valid]).map(is_decoded).collect::<BTreeSet<_>>().len(), 2);
    }
}

#[test]
fn frames_do_not_depend_on_the_chunks() {
    let messages = [append(0, put()), Message::link_heartbeat(), append(0, vec![7; 300])];
    let stream = messages.iter().flat_map(frames::encode).collect::<Vec<u8>>();
    for size in 1..=stream.len() {
        let (mut frames, mut decoded) = (Frames::default(), Vec::new());
        for chunk in stream.chunks(size) {
            frames.push(chunk);
            decoded.extend(
                std::iter::from_fn(|| frames.pop().unwrap()).map(|frame| Message::decode(frame).unwrap()),
            );
        }
        assert_eq!(decoded, messages);
    }
}

#[test]
fn an_oversized_frame_is_rejected_before_it_arrives() {
    let mut frames = Frames::default();
    frames.push(&u64::MAX.to_be_bytes());
    assert!(frames.pop().unwrap_err().contains("exceeds the limit"));
}

#[test]
fn only_known_releases_are_followed() {
    let check = |server: &str| {
        let json = serde_json::json!({ "etcdserver": server, "etcdcluster": "3.0.0" });
        serde_json::from_value::<peer::Release>(json).unwrap().check().is_ok()
    };
    assert_eq!(["3.4.23", "3.7.0-rc.1"].map(check), [true; 2]);
    assert_eq!(["3.3.27", "3.8.0", "4.5.0", "unknown"].map(check), [false; 4]);
}

#[tokio::test]
async fn an_entry_that_a_stopped_leader_has_not_understood_stops_its_follower() {
    for (kind, data, stops) in [(0, put(), false), (0, Vec::new(), false), (9, put(), true)] {
        let (sender, events) = (Recorder::default(), Arc::new(Recorder::default()));
        let options = Options { ids: IDS, urls: Vec::new(), dialer: Dialer::default(), bcrypt_cost: 4 };
        let transport = Transport::new(options, events.clone(), tokio::runtime::Handle::current());
        append(kind, data)
            .into_inputs(&sender, None, 4)
            .iter()
            .for_each(|message| transport.examine(message));
        assert_eq!(events.0.lock().unwrap().len(), usize::from(stops));
    }
}

#[tokio::test]
async fn the_disarming_that_an_older_leader_has_skipped_stops_nobody() {
    let alarm = Some(pb::AlarmRequest { action: 2, ..Default::default() });
    let disarm = pb::InternalRaftRequest { alarm, ..Default::default() }.encode_to_vec();
    for (data, stops) in [(disarm, false), (put(), true)] {
        let events = Arc::new(Recorder::default());
        let options = Options { ids: IDS, urls: Vec::new(), dialer: Dialer::default(), bcrypt_cost: 4 };
        let transport = Transport::new(options, events.clone(), tokio::runtime::Handle::current());
        let message = append(0, data);
        let skipped = message.entries[0].with(&crate::entry::no_change());
        let input = message.into_inputs(&Recorder::default(), None, 4).remove(0);
        let Some(EtcdMessage::Raft(mut raft)) = EtcdMessage::from_output(&input) else { panic!("no append") };
        raft.entries[0].data = skipped.data;
        transport.examine(&EtcdMessage::Raft(raft).into_input(MemberId(1)).unwrap());
        assert_eq!(events.0.lock().unwrap().len(), usize::from(stops));
    }
}

#[tokio::test(start_paused = true)]
async fn a_learner_gives_up_on_snapshots_unless_it_only_lacks_space() {
    for (error, gives_up) in [("No space left on device (os error 28)", false), ("Input/output error", true)]
    {
        let events = Arc::new(Recorder(Mutex::default(), error));
        let options = Options { ids: IDS, urls: Vec::new(), dialer: Dialer::default(), bcrypt_cost: 4 };
        let state =
            (Transport::new(options, events.clone(), tokio::runtime::Handle::current()), Arc::default());
        let message =
            Message { kind: message::SNAPSHOT, snapshot: Some(Default::default()), ..append(0, put()) };
        for _ in 0..5 {
            download::receive(axum::extract::State(state.clone()), frames::encode(&message).into()).await;
        }
        assert_eq!(events.0.lock().unwrap().contains(&error.to_owned()), gives_up, "{error}");
    }
}
