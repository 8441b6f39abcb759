//! Entries of a transition, under the rules of several releases of etcd.

use super::*;
use crate::api::{RangeRequest, Request};
use crate::etcd_release::{EtcdOrigin, EtcdRelease};

struct Site {
    state: Replicated,
    backend: Arc<MemBackend>,
    origin: EtcdOrigin,
}

impl Site {
    /// Returns a member beside a release of etcd. The user `ann` may write the key `own`, and nothing else.
    fn new(version: &str) -> Self {
        let (state, backend) = bootstrapped();
        let origin = EtcdOrigin { release: EtcdRelease::parse(version), is_proposed_by_etcd: true };
        let mut site = Self { state, backend, origin };
        site.root(Op::Cluster(ClusterChange::Version(version.to_owned())));
        for name in ["root", "ann"].map(String::from) {
            site.root(Op::Auth(AuthOp::UserAdd { name: name.clone(), password: Some(Secret::default()) }));
            site.root(Op::Auth(AuthOp::RoleAdd { name: name.clone() }));
            site.root(Op::Auth(AuthOp::UserGrantRole { user: name.clone(), role: name }));
        }
        site.root(grant(PermissionKind::Write, "own", ""));
        site.root(Op::Auth(AuthOp::Enable));
        site
    }

    /// Applies an entry as it comes from the log, and restarts. Returns whether the entry succeeds.
    fn apply(&mut self, caller: Caller, op: Op) -> bool {
        let id = CommandId::of_etcd(7).with_etcd_origin(self.origin);
        let encoded = Command { id, caller, op }.encode_with_etcd_entry(b"\x08\x00");
        assert_eq!(Command::etcd_entry(&encoded), Some(&b"\x08\x00"[..]));
        let at = LogStart { index: self.state.applied().index + 1, ..self.state.applied() };
        let step = self.state.apply(at, Command::decode(&encoded).unwrap(), Time(0)).unwrap();
        flush(&mut self.state, &self.backend);
        self.state = Replicated::open(self.backend.clone(), options()).unwrap();
        matches!(step, Step::Done(Applied { result: Ok(_), .. }))
    }

    fn root(&mut self, op: Op) -> bool {
        self.apply(Caller::Internal, op)
    }

    fn ann(&mut self, op: Op) -> bool {
        self.apply(Caller::user("ann", self.state.auth().revision()), op)
    }
}

fn grant(kind: PermissionKind, key: &'static str, end: &'static str) -> Op {
    let permission = Permission { kind, range: KeyRange::new(key.into(), end.into()) };
    Op::Auth(AuthOp::RoleGrantPermission { role: "ann".to_owned(), permission })
}

fn alarm(action: AlarmAction, alarm: AlarmKind) -> Op {
    Op::Alarm { action, member_id: MemberId(1), alarm }
}

fn txn(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { success, ..TxnRequest::default() }
}

fn write(key: &'static str) -> RequestOp {
    RequestOp::Put(PutRequest { key: key.into(), ..PutRequest::default() })
}

fn nested(key: &'static str) -> Op {
    Op::Txn(txn(vec![RequestOp::Txn(txn(vec![write(key)]))]))
}

#[test]
fn the_patch_release_decides_about_a_nested_put_at_the_quota() {
    for (version, applies) in
        [("3.4.45", true), ("3.5.32", true), ("3.5.33", false), ("3.7.0", true), ("3.7.1", false)]
    {
        let mut site = Site::new(version);
        site.root(alarm(AlarmAction::Activate, AlarmKind::NoSpace));
        assert_eq!(site.ann(nested("own")), applies, "{version}");
        site.origin = EtcdOrigin::default();
        assert_eq!(site.ann(nested("own")), applies, "an entry from Cairn after {version}");
        assert!(!site.ann(put("own", 0)));
    }
}

#[test]
fn an_old_release_checks_no_nested_transaction() {
    for (version, applies) in [("3.4.23", true), ("3.4.44", false), ("3.6.8", true), ("3.6.9", false)] {
        assert_eq!(Site::new(version).ann(nested("other")), applies, "{version}");
    }
}

#[test]
fn before_3_6_an_alarm_replaces_the_other_checks_until_a_restart() {
    for (version, is_replaced) in [("3.5.33", true), ("3.6.14", false)] {
        let mut site = Site::new(version);
        site.root(alarm(AlarmAction::Activate, AlarmKind::Corrupt));
        site.root(alarm(AlarmAction::Activate, AlarmKind::NoSpace));
        assert_eq!(site.ann(everything()), is_replaced, "{version}");
        site.root(alarm(AlarmAction::Deactivate, AlarmKind::Corrupt));
        assert_eq!((site.ann(put("own", 0)), site.ann(everything())), (is_replaced, false), "{version}");
        site.root(Op::Publish { member: MemberId(1), name: "a".to_owned(), client_urls: Vec::new() });
        assert!(!site.ann(put("own", 0)), "{version}");
    }
}

#[test]
fn a_failed_read_has_the_result_that_the_client_gets() {
    let read =
        |key: &'static str| RequestOp::Range(RangeRequest { key: key.into(), ..RangeRequest::default() });
    let (mut site, request) = (Site::new("3.6.14"), Op::Txn(txn(vec![write("own"), read("other")])));
    assert!(!site.ann(request.clone()));
    site.origin.is_proposed_by_etcd = false;
    assert!(site.ann(request), "no member of etcd evaluates the read");
}

#[test]
fn a_grant_replaces_only_the_first_permission_with_its_start() {
    let mut site = Site::new("3.7.1");
    site.root(grant(PermissionKind::Write, "own", "p"));
    site.root(grant(PermissionKind::Read, "own", "p"));
    assert!(site.ann(put("owner", 0)));
}

#[test]
fn unnamed_types_are_stored_and_have_no_effect() {
    let mut site = Site::new("3.7.1");
    assert!(site.root(alarm(AlarmAction::Activate, AlarmKind::Unnamed(-9))) && site.ann(put("own", 0)));
    assert_eq!(site.state.alarms().map(|it| it.alarm).collect::<Vec<_>>(), [AlarmKind::Unnamed(-9)]);
    assert!(site.root(grant(PermissionKind::Unnamed(7), "own", "")) && !site.ann(put("own", 0)));
    assert!(site.state.uses(Feature::UnnamedTypes));
}

#[test]
fn a_hash_that_etcd_cannot_decode_changes_only_a_user_without_a_password() {
    let mut site = Site::new("3.7.1");
    site.root(Op::Auth(AuthOp::UserAdd { name: "bob".to_owned(), password: None }));
    let password = Secret(crate::bolt::text::IMPOSSIBLE.to_owned());
    let change = |name: &str| {
        Op::Auth(AuthOp::UserChangePassword { name: name.to_owned(), password: password.clone() })
    };
    assert_eq!((site.root(change("ann")), site.root(change("bob"))), (false, true));
}

#[test]
fn the_checks_return_if_an_older_release_has_disarmed_the_alarm() {
    let mut site = Site::new("3.5.33");
    let apply_without_rules = |site: &mut Site, action| {
        site.state
            .apply_op(alarm(action, AlarmKind::NoSpace), Time(0), &mut Vec::new(), &mut Vec::new())
            .unwrap();
    };
    site.root(alarm(AlarmAction::Activate, AlarmKind::NoSpace));
    apply_without_rules(&mut site, AlarmAction::Deactivate);
    assert_eq!((site.ann(put("own", 0)), site.ann(everything())), (true, false));
    site.root(alarm(AlarmAction::Activate, AlarmKind::NoSpace));
    site.root(alarm(AlarmAction::Deactivate, AlarmKind::NoSpace));
    apply_without_rules(&mut site, AlarmAction::Activate);
    assert!(!site.ann(put("own", 0)));
}

#[test]
fn a_permission_without_a_start_grants_a_client_nothing() {
    let mut site = Site::new("3.5.0");
    assert!(site.root(grant(PermissionKind::ReadWrite, "", "\0")) && !site.ann(put("other", 0)));
    let (state, denied) = (&site.state, Err(Error::PermissionDenied));
    let ann = Caller::user("ann", state.auth().revision());
    let read = Request::Range(RangeRequest { key: "other".into(), ..RangeRequest::default() });
    assert_eq!(state.permits_request(&ann, &read).unwrap(), denied);
    assert_eq!(state.permits_watch(&ann, &KeyRange::Single("other".into())), denied);
    assert_eq!(state.permits_op(&ann, &put("other", 0)).unwrap(), denied);
    // Release 0.2.0 proposes such a write, and applies it.
    assert!(state.trusts_entries_more(&ann) && state.permits_entry(&ann, &put("other", 0)).unwrap().is_ok());
}

#[test]
fn the_urls_of_members_are_compared_as_text() {
    let mut site = Site::new("3.7.1");
    let ids: Vec<_> = site.state.members().iter().map(|member| member.id).collect();
    let taken = site.state.members()[1].peer_urls[0].clone();
    let update = |url: String| Op::Member(MemberChange::Update(ids[0], vec![url]));
    assert!(site.root(update(taken.replace("http", "HTTP"))) && !site.root(update(taken)));
}

#[test]
fn an_old_release_leaves_a_deleted_role_with_a_user_that_it_does_not_list() {
    let (user, role) = (crate::bolt::text::text(b"\xff"), "ann".to_owned());
    for (version, remains) in [("3.4.19", true), ("3.4.20", false), ("3.5.4", true), ("3.5.5", false)] {
        let mut site = Site::new(version);
        site.root(Op::Auth(AuthOp::UserAdd { name: user.clone(), password: None }));
        assert!(site.root(Op::Auth(AuthOp::UserGrantRole { user: user.clone(), role: role.clone() })));
        assert!(site.root(Op::Auth(AuthOp::RoleDelete { name: role.clone() })));
        let mut revoke = |user: &str| {
            site.root(Op::Auth(AuthOp::UserRevokeRole { user: user.into(), role: role.clone() }))
        };
        assert_eq!((revoke(&user), revoke("ann")), (remains, false), "{version}");
    }
}
