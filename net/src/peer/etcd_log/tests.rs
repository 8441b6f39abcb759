//! Tests that translate entries as etcd writes them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;

use cairn_core::api::PutRequest;
use cairn_core::types::{Index, MemberId, Term};
use cairn_core::v2::Path;

use super::*;

const POSITION: EntryPosition = EntryPosition { cluster_id: 7, term: Term(2), index: Index(9) };

fn read(request: pb::InternalRaftRequest) -> Option<Command> {
    super::request(POSITION, &request.encode_to_vec()).unwrap()
}

fn v2(request: pb::V2Request) -> Option<Op> {
    let bytes = request.encode_to_vec();
    let bare = super::request(POSITION, &bytes).unwrap();
    let wrapped = read(pb::InternalRaftRequest { v2: Some(request), ..Default::default() });
    assert_eq!(bare, wrapped, "both forms mean the same");
    bare.map(|command| command.op)
}

fn translated(caller: Caller, op: Op) -> Command {
    Command { id: CommandId::ETCD, caller, op }
}

#[test]
fn a_put_keeps_its_user() {
    // From the log of an etcd 3.4.23: put foo bar.
    let bytes = b"\x22\x0a\x0a\x03foo\x12\x03bar\xa2\x06\x0a\x08\x85\xf2\x88\xa3\xa1\xd1\xa8\xe2\x76";
    let command = super::request(POSITION, bytes).unwrap().unwrap();
    let put = PutRequest { key: "foo".into(), value: "bar".into(), ..Default::default() };
    assert_eq!(command, translated(Caller::Anonymous, Op::Put(put.clone())));

    let header = pb::RequestHeader { id: 1, username: "ann".to_owned(), auth_revision: 5 };
    let wire = pb::PutRequest { key: "foo".into(), value: "bar".into(), ..Default::default() };
    let request = pb::InternalRaftRequest { header: Some(header), put: Some(wire), ..Default::default() };
    assert_eq!(read(request), Some(translated(Caller::user("ann", 5), Op::Put(put))));
}

#[test]
fn a_password_in_the_log_gets_the_same_hash_everywhere() {
    let add = pb::AuthUserAddRequest {
        name: "ann".to_owned(),
        password: "secret".to_owned(),
        ..Default::default()
    };
    let request = pb::InternalRaftRequest { auth_user_add: Some(add.clone()), ..Default::default() };
    let hash = |command: Option<Command>| match command.unwrap().op {
        Op::Auth(AuthOp::UserAdd { password, .. }) => password.unwrap().0,
        other => panic!("{other:?}"),
    };
    let first = hash(read(request.clone()));
    assert_eq!(first, hash(read(request.clone())));
    assert!(bcrypt::verify("secret", &first).unwrap());
    let elsewhere = EntryPosition { index: Index(10), ..POSITION };
    assert_ne!(
        first,
        hash(super::request(elsewhere, &request.encode_to_vec()).unwrap()),
        "a salt is used once"
    );

    let hashed = STANDARD.encode("$2a$10$hash");
    let add = pb::AuthUserAddRequest { password: String::new(), hashed_password: hashed, ..add };
    let request = pb::InternalRaftRequest { auth_user_add: Some(add), ..Default::default() };
    assert_eq!(hash(read(request)), "$2a$10$hash");
}

#[test]
fn membership_changes_are_translated() {
    let change = |kind: ConfChangeType, context: &str| {
        let change = pb::ConfChange {
            id: 0,
            r#type: kind.into(),
            node_id: 10,
            context: context.as_bytes().to_vec().into(),
        };
        conf_change(&change.encode_to_vec()).map(|command| command.op)
    };
    let urls = vec!["http://a:1".to_owned()];
    let learner = r#"{"id":10,"peerURLs":["http://a:1"],"isLearner":true,"isPromote":false}"#;
    let member = Member { id: MemberId(10), peer_urls: urls.clone(), is_learner: true, ..Member::default() };
    assert_eq!(change(ConfChangeType::AddLearnerNode, learner), Ok(Op::Member(MemberChange::Add(member))));
    let promotion = r#"{"id":10,"peerURLs":["http://a:1"],"isPromote":true}"#;
    assert_eq!(
        change(ConfChangeType::AddNode, promotion),
        Ok(Op::Member(MemberChange::Promote(MemberId(10))))
    );
    assert_eq!(change(ConfChangeType::RemoveNode, ""), Ok(Op::Member(MemberChange::Remove(MemberId(10)))));
    let update = Op::Member(MemberChange::Update(MemberId(10), urls));
    assert_eq!(change(ConfChangeType::UpdateNode, learner), Ok(update));
    assert!(change(ConfChangeType::AddNode, r#"{"id":11,"peerURLs":[]}"#).is_err());
}

#[test]
fn v2_requests_are_translated() {
    let put = |path: &str| pb::V2Request {
        id: 3,
        method: "PUT".to_owned(),
        path: path.to_owned(),
        val: "v".into(),
        ..Default::default()
    };
    let path = Path::new(b"/d/k").unwrap();
    let set = V2Command::Set { path: path.clone(), dir: false, value: "v".into(), ttl: None, refresh: false };
    assert_eq!(v2(put("/1/d/k")), Some(Op::V2(V2Op { command: set, now: 0 })));

    let expiring =
        pb::V2Request { expiration: 5 * NANOS_PER_SECOND, prev_exist: Some(true), ..put("/1/d/k") };
    let update = V2Command::Update { path: path.clone(), value: "v".into(), ttl: Some(1), refresh: false };
    assert_eq!(v2(expiring), Some(Op::V2(V2Op { command: update, now: 4 * NANOS_PER_SECOND })));

    let expected = Expected { value: "u".into(), index: 0 };
    let swap = pb::V2Request { prev_value: "u".into(), prev_exist: Some(true), ..put("/1/d/k") };
    let command = V2Command::CompareAndSwap { path, expected, value: "v".into(), ttl: None, refresh: false };
    assert_eq!(v2(swap), Some(Op::V2(V2Op { command, now: 0 })));

    let attributes = pb::V2Request {
        val: r#"{"name":"a","clientURLs":["http://a:2"]}"#.into(),
        ..put("/0/members/8e9e05c52164694d/attributes")
    };
    let client_urls = vec!["http://a:2".to_owned()];
    let publish = Op::Publish { member: MemberId(0x8e9e_05c5_2164_694d), name: "a".to_owned(), client_urls };
    assert_eq!(v2(attributes), Some(publish));
    assert_eq!(
        v2(pb::V2Request { val: "3.4.0".into(), ..put("/0/version") }),
        Some(Op::Cluster(cairn_core::command::ClusterChange::Version("3.4.0".into())))
    );
    let sync = pb::V2Request { method: "SYNC".to_owned(), time: 6, ..Default::default() };
    assert_eq!(v2(sync), Some(Op::V2(V2Op { command: V2Command::Expire { max: u32::MAX }, now: 6 })));
}

#[test]
fn entries_of_a_later_version_are_rejected() {
    assert_eq!(super::request(POSITION, b""), Ok(None));
    // Field 1400.
    let error = super::request(POSITION, b"\xc2\x57\x00").unwrap_err();
    assert!(error.contains("1400"), "{error}");
}

fn field(number: u32, content: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    prost::encoding::bytes::encode(number, &content.to_vec(), &mut out);
    out
}

/// Translates the request in the field `number`, as a release of etcd has logged it.
fn logged(version: &str, number: u32, request: &[u8]) -> Option<Op> {
    let command = request_in_transition(&field(number, request), EtcdRelease::parse(version), 4);
    command.unwrap().map(|command| command.op)
}

#[test]
fn no_content_of_a_request_makes_the_translation_fail() {
    let mut rng = cairn_core::rng::Rng::new(1);
    for number in KNOWN_FIELDS.into_iter().flatten().filter(|number| ![ID, V2].contains(number)) {
        for _ in 0..50 {
            let bytes: Vec<u8> = (0..rng.below(12)).map(|_| (rng.below(40) << rng.below(3)) as u8).collect();
            logged("3.7.1", number as u32, &bytes);
        }
    }
    // Unknown groups that are deep and do not match follow the known fields.
    let put = [field(1, b"key"), vec![b'{'; 5000], vec![b't'; 5000]].concat();
    assert_eq!(
        logged("3.5.33", 4, &put),
        Some(Op::Put(PutRequest { key: "key".into(), ..Default::default() }))
    );
    assert_eq!(logged("3.7.1", 10, b"\x18\x09"), None, "a listing of alarms");
}

#[test]
fn an_unknown_comparison_has_the_outcome_that_it_has_in_etcd() {
    use cairn_core::api::CompareResult::{Equal, Greater};
    use cairn_core::api::CompareTarget::Version;
    let (always, never, exists) = ((Greater, Version(-1)), (Equal, Version(-1)), (Greater, Version(0)));
    for (result, target, expected) in
        [(4, 0, &always), (4, 3, &exists), (0, 9, &always), (3, 9, &never), (9, 9, &always)]
    {
        let compare = pb::Compare { result, target, key: "key".into(), ..Default::default() };
        let Some(Op::Txn(txn)) = logged("3.7.1", 6, &field(1, &compare.encode_to_vec())) else { panic!() };
        assert_eq!(&(txn.compare[0].result, txn.compare[0].target.clone()), expected, "{compare:?}");
    }
}

#[test]
fn a_very_deep_transaction_still_needs_its_permissions() {
    let put = field(2, &field(2, &field(1, b"deep")));
    let txn = (0..2000).fold(put, |inner, _| field(2, &field(4, &inner)));
    let Some(Op::Txn(txn)) = logged("3.7.1", 6, &txn) else { panic!() };
    let mut needs = Vec::new();
    cairn_core::auth::access::txn_needs(&txn, &mut needs);
    assert_eq!(
        needs,
        [cairn_core::auth::access::Need::Write(cairn_core::types::KeyRange::Single("deep".into()))]
    );
}

#[test]
fn a_password_is_read_as_the_release_reads_it() {
    use cairn_core::bolt::text::{IMPOSSIBLE, text};
    let hash = |version, password: &[u8], hashed: &[u8]| {
        let request = [field(1, b"\xffann"), field(2, password), field(3, hashed)].concat();
        logged(version, 1103, &request).map(|op| match op {
            Op::Auth(AuthOp::UserChangePassword { name, password }) if name == text(b"\xffann") => password.0,
            other => panic!("{other:?}"),
        })
    };
    assert_eq!(hash("3.6.14", b"", b"$2a$10$plain").unwrap(), IMPOSSIBLE);
    assert_eq!(hash("3.6.14", b"", b"/x\r\n==").unwrap(), text(b"\xff"));
    assert_eq!(hash("3.6.14", b"", b"").unwrap(), "");
    assert!(bcrypt::verify("", &hash("3.4.45", b"", b"ignored").unwrap()).unwrap());
    assert_eq!((hash("3.4.27", &[1; 73], b"").is_some(), hash("3.4.28", &[1; 73], b"")), (true, None));
}
