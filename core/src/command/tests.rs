//! The encoding of log entries. Format 1 must stay exactly as Cairn 0.1.0 writes and reads it.

use super::*;
use crate::api::{Compare, CompareResult, CompareTarget, RangeRequest, RequestOp};

const ID: CommandId = CommandId { origin: MemberId(1), boot: 2, seq: 3 };

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns every kind of command in Cairn 0.1.0, with its encoding after the format byte and the ID.
fn released() -> Vec<(Op, &'static str)> {
    let put = PutRequest {
        key: "k".into(),
        value: "v".into(),
        lease: 5,
        prev_kv: true,
        ignore_value: false,
        ignore_lease: true,
        ..PutRequest::default()
    };
    let delete = DeleteRangeRequest { key: "a".into(), range_end: "b".into(), prev_kv: true };
    let compare = Compare {
        result: CompareResult::Greater,
        target: CompareTarget::Mod(7),
        key: "k".into(),
        range_end: "".into(),
    };
    let range = RangeRequest { key: "r".into(), limit: 9, ..RangeRequest::default() };
    let txn = TxnRequest {
        compare: vec![compare],
        success: vec![RequestOp::Put(put.clone()), RequestOp::DeleteRange(delete.clone())],
        failure: vec![RequestOp::Range(range), RequestOp::Txn(TxnRequest::default())],
    };
    let member = Member {
        id: MemberId(6),
        name: "n".into(),
        peer_urls: vec!["p".into()],
        client_urls: vec![],
        is_learner: true,
    };
    vec![
        (Op::Put(put), "00016b01760a010001"),
        (Op::DeleteRange(delete), "010161016201"),
        (
            Op::Txn(txn),
            "020101020e016b000201016b01760a0100010201610162010200017200120000000000000000000003000000",
        ),
        (Op::Compact { revision: 300 }, "03fb5802"),
        (Op::LeaseGrant { id: 5, ttl: 60 }, "040a78"),
        (Op::LeaseRevoke { id: 5 }, "050a"),
        (Op::LeaseCheckpoint(vec![(5, 30)]), "06010a3c"),
        (
            Op::Alarm { action: AlarmAction::Activate, member_id: MemberId(6), alarm: AlarmKind::Corrupt },
            "07010601",
        ),
        (Op::Member(MemberChange::Add(member)), "080006016e0101700001"),
        (Op::Member(MemberChange::Remove(MemberId(6))), "080106"),
        (Op::Member(MemberChange::Update(MemberId(6), vec!["p".into()])), "080206010170"),
        (Op::Member(MemberChange::Promote(MemberId(6))), "080306"),
        (
            Op::Publish { member: MemberId(6), name: "n".into(), client_urls: vec!["c".into()] },
            "0906016e010163",
        ),
        (Op::Cluster(ClusterChange::Version("3.7.0".into())), "0a05332e372e30"),
        (Op::Cluster(ClusterChange::Downgrade("3.6".into())), "0a10646f776e677261646520746f20332e36"),
        (Op::Cluster(ClusterChange::CancelDowngrade), "0a0d646f776e677261646520746f20"),
        (lineage::Change::Name(lineage::HistoryId(10)).into(), "0a0f6964656e74697479206e616d652061"),
    ]
}

#[test]
fn commands_in_format_1_keep_their_encoding() {
    for (op, bytes) in released() {
        let command = Command { id: ID, caller: Caller::Anonymous, op };
        let encoded = command.encode();
        assert_eq!(hex(&encoded), format!("01010203{bytes}"), "{:?}", command.op);
        assert_eq!(Command::decode(&encoded), Ok(command));
    }
}

#[test]
fn an_entry_without_a_caller_is_internal_or_anonymous() {
    let caller = |origin, seq| {
        let id = CommandId { origin, boot: 2, seq };
        let command = Command { id, caller: id.caller(), op: Op::LeaseRevoke { id: 5 } };
        assert_eq!(command.encode()[0], FORMAT_BASE);
        Command::decode(&command.encode()).unwrap().caller
    };
    assert_eq!(caller(MemberId(1), 3), Caller::Anonymous);
    assert_eq!(caller(MemberId(1), CommandId::INTERNAL), Caller::Internal);
    assert_eq!(caller(MemberId::NONE, 0), Caller::Internal, "made by --force-new-cluster");
    // With authentication enabled, a member may propose under a client's sequence number, for example to
    // raise an alarm.
    let command = Command { id: ID, caller: Caller::Internal, op: Op::LeaseRevoke { id: 5 } };
    assert_eq!(command.encode()[0], FORMAT_CALLER);
    assert_eq!(Command::decode(&command.encode()), Ok(command));
}

#[test]
fn the_user_is_encoded_with_the_command() {
    let command = Command { id: ID, caller: Caller::user("root", 4), op: Op::LeaseRevoke { id: 5 } };
    assert_eq!(command.features().collect::<Vec<_>>(), [Feature::Auth]);
    let encoded = command.encode();
    assert_eq!(hex(&encoded), "020102030204726f6f7404050a");
    assert_eq!(Command::decode(&encoded), Ok(command));
}

#[test]
fn only_the_values_that_shrink_are_compressed() {
    let put = |value: String| PutRequest { key: "k".into(), value: value.into(), ..PutRequest::default() };
    let command = |op| Command { id: ID, caller: Caller::Anonymous, op };
    assert_eq!(command(Op::Put(put("short".into()))).encode_compressed(), None);
    let branch = || vec![RequestOp::Put(put("short".into())), RequestOp::Put(put("a".repeat(800)))];
    let nested = RequestOp::Txn(TxnRequest { failure: branch(), ..TxnRequest::default() });
    let txn = command(Op::Txn(TxnRequest { success: branch(), failure: vec![nested], compare: Vec::new() }));
    let encoded = txn.clone().encode_compressed().unwrap();
    assert!(encoded[0] == 4 && encoded.ends_with(b"\x04\0\xfb\x20\x03\0\xfb\x20\x03") && encoded.len() < 300);
    let mut decoded = Command::decode(&encoded).unwrap();
    assert_eq!(decoded, txn);
    assert_eq!((txn.op.feature(), decoded.op.feature()), (None, Some(Feature::Compression)));
    let stored = decoded.op.puts_mut().into_iter().map(|put| put.compressed.0.as_ref().map(Bytes::len));
    assert_eq!(Vec::from_iter(stored), [None, Some(100), None, Some(100)]);
    let longer = [&encoded[..encoded.len() - 1], b"\x04"].concat();
    assert_eq!(Command::decode(&longer).unwrap_err(), "a compressed value cannot be decoded");
}

#[test]
fn malformed_commands_are_rejected() {
    assert_eq!(Command::decode(&[]).unwrap_err(), "the command is empty");
    assert_eq!(Command::decode(&[5, 1, 2, 3]).unwrap_err(), "command format 5, this version reads up to 4");
    let encoded = Command { id: ID, caller: Caller::Anonymous, op: Op::Compact { revision: 1 } }.encode();
    assert!(Command::decode(&encoded[..encoded.len() - 1]).is_err());
    assert_eq!(
        Command::decode(&[&encoded[..], &[0]].concat()).unwrap_err(),
        "unexpected bytes after the command"
    );
}
