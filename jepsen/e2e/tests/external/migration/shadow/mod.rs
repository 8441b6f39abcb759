//! Cairn members in a real etcd cluster. This file tests shadows.
//!
//! `CAIRN_SHADOW_OPERATIONS` sets the number of random operations for each release in `CAIRN_ETCD_RELEASES`, without
//! those that the shadow gets as a snapshot.

mod dry_run;
mod load;
mod remedies;
mod revert;
mod site;
mod swap;
mod voter;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Instant;

use cairn_client::proto::etcdserverpb as pb;
use cairn_core::api::AuthOp;
use cairn_core::auth::Auth;
use cairn_core::backend::tree::{TreeBackend, TreeOptions};
use cairn_core::backend::{Backend as _, Batch, RowChange, Table};
use cairn_core::bolt::write::Rows as _;
use cairn_core::lease::Lease;
use cairn_core::rng::Rng;
use cairn_datadir::backend_file::BackendFile;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::export;
use cairn_datadir::snapshot::SnapshotFile;
use cairn_e2e::certificates::{Ca, Spec};
use cairn_e2e::ctl::{Tool, ctl, run, try_ctl};
use cairn_e2e::servers::{Side, await_logged, await_ready};
use cairn_e2e::wait::{eventually, wait_until};
use cairn_harness::http::{self, Request};
use cairn_harness::{Cluster, Member, Ports, poll};

use self::site::Site;
use super::release::Release;
use super::site::ROOT;

/// etcd keeps this many entries for a follower, and sends a snapshot to one that is further behind.
const CATCH_UP_ENTRIES: u64 = 5000;

/// Returns the rows of a snapshot that do not depend on the time of a physical compaction or on a password's salt.
fn rows(file: &SnapshotFile, compacted: i64) -> BTreeMap<(&'static str, Vec<u8>), Vec<u8>> {
    let mut rows = BTreeMap::new();
    for bucket in ["key", "lease", "authUsers", "authRoles", "alarm", "members"] {
        let mut add = |key: &[u8], value: &[u8]| {
            if bucket != "key" || i64::from_be_bytes(*key.first_chunk().unwrap()) > compacted {
                let has_same_encoding = bucket == "key";
                rows.insert(
                    (bucket, key.to_vec()),
                    if has_same_encoding { value.to_vec() } else { Vec::new() },
                );
            }
            Ok(())
        };
        file.for_each(bucket, &mut add).unwrap();
    }
    rows
}

#[test]
fn random_operations_leave_the_same_state() {
    let total: u64 = std::env::var("CAIRN_SHADOW_OPERATIONS").map_or(3000, |text| text.parse().unwrap());
    for release in Release::all() {
        let (started, mut rng) = (Instant::now(), Rng::new(1));
        let mut site = Site::start(&release, 3, &release.corruption_checks());
        let version_url = format!("{}/version", site.etcd.client_url(0));
        let version = eventually("the cluster has its version", || {
            http::get(&version_url)
                .ok()
                .filter(|text| !text.contains("not_decided") && !text.contains("\"3.0.0"))
        });
        let cluster_version = |text: &str| text.parse::<serde_json::Value>().unwrap()["etcdcluster"].clone();
        site.join();
        site.await_verified();
        let mut outcomes = load::Outcomes::default();
        let mut send = |site: &Site, count| {
            load::run(&site.etcd.client_urls(), &release, &mut rng, count, &mut outcomes)
        };

        // The shadow gets the log from its first entry, then a snapshot, and then the log of another leader.
        send(&site, total / 2);
        site.await_verified();
        site.shadow.kill();
        let index = || site.client(0).must(pb::StatusRequest {}).raft_index;
        let goal = index() + CATCH_UP_ENTRIES + 300;
        while index() < goal {
            send(&site, 500);
        }
        site.shadow.spawn().unwrap();
        await_logged(site.shadow.process(), "received and saved database snapshot", 0);
        (1..3).for_each(|index| site.move_leader(index));
        send(&site, total / 2);
        wait_until("the short leases have expired", || {
            let client = site.client(0);
            let ttl = |lease: pb::LeaseStatus| {
                client.must(pb::LeaseTimeToLiveRequest { id: lease.id, keys: false }).granted_ttl
            };
            client.must(pb::LeaseLeasesRequest {}).leases.into_iter().all(|lease| ttl(lease) >= 3600)
        });
        let status = site.await_verified();

        // This comparison is independent of the shadow's own.
        let (client, directory) = (site.client(0), site.etcd.directory().to_owned());
        client.must(pb::RangeRequest { key: "k".into(), ..Default::default() });
        let hash = client.must(pb::HashKvRequest { revision: 0 });
        std::fs::write(directory.join("etcd.db"), client.must(pb::SnapshotRequest {})).unwrap();
        site.shadow.terminate().unwrap();
        let data = site.shadow.data_dir.to_str().unwrap();
        export::from_member(&DataDir::new(data, None), &directory.join("shadow.db")).unwrap();
        let rows = |name| rows(&SnapshotFile::open(&directory.join(name)).unwrap(), hash.compact_revision);
        assert_eq!(rows("shadow.db"), rows("etcd.db"));
        assert!(ctl("", &format!("hashkv {data}")).starts_with(&format!("{}, ", hash.hash)));

        assert_eq!(client.must(pb::AlarmRequest::default()).alarms, []);
        assert_eq!(cluster_version(&http::get(&version_url).unwrap()), cluster_version(&version));
        assert!(!site.shadow.full_log().contains("members disagree"), "{}", site.shadow.log_tail());
        assert!(outcomes.refused > total / 10 && outcomes.accepted > total / 4, "{outcomes:?}");
        println!(
            "{}: {outcomes:?} in {:.0?}; since the restart: {status}",
            release.version,
            started.elapsed()
        );
    }
}

/// Returns the output of a `convert status` that must fail.
fn failed_status(url: &str) -> String {
    let finished = run(&mut Tool::Cairnctl.command_at(url, "convert status"));
    assert!(!finished.success(), "{}", finished.text());
    finished.text()
}

/// Changes the database of a stopped shadow.
fn inject(shadow: &Member, change: fn(&TreeBackend) -> Vec<RowChange>) {
    let (file, _) = BackendFile::open(&shadow.data_dir.join("member/snap/db")).unwrap();
    let backend = TreeBackend::open(file, TreeOptions::default()).unwrap();
    let mut changes = change(&backend);
    changes.sort();
    backend.commit(&Batch { changes }).unwrap();
}

fn check_difference(expected: &str, cause: fn(&mut Site)) {
    for release in Release::all() {
        let mut site = Site::start(&release, 2, &release.corruption_checks());
        let client = site.client(0);
        // A repeated request finds its own lease.
        let _ = client.call(pb::LeaseGrantRequest { id: 7, ttl: 3600 });
        client.must(pb::PutRequest {
            key: "secret-name".into(),
            value: "value".into(),
            ..Default::default()
        });
        site.join();
        site.await_verified();
        site.shadow.terminate().unwrap();
        cause(&mut site);

        // The report outlasts a restart, and only the log has its details.
        for _ in 0..2 {
            site.shadow.spawn().unwrap();
            let details =
                await_logged(site.shadow.process(), "this member has stopped serving", 0)["details"]
                    .to_string();
            assert!(details.contains(expected), "{details}");
            wait_until("the stop is visible", || site.status()["stopped"].is_string());
            assert!(!site.status().to_string().contains(expected));
            let url = site.shadow.client_url();
            assert!(failed_status(&url).contains("stopped: the shadow differs from member"));
            assert_eq!(http::metric(&url, "cairn_shadow_stopped").unwrap(), 1.0);
            client.must(pb::PutRequest { key: "later".into(), ..Default::default() });
            site.shadow.kill();
        }
        assert_eq!(client.must(pb::AlarmRequest::default()).alarms, []);
    }
}

fn change_value(backend: &TreeBackend) -> Vec<RowChange> {
    let view = backend.view().unwrap();
    let rows = view.range(Table::History, Bound::Unbounded, Bound::Unbounded).unwrap();
    let (key, row) = rows.map(Result::unwrap).filter(|(_, row)| row.ends_with(b"value")).last().unwrap();
    let mut row = row.to_vec();
    *row.last_mut().unwrap() ^= 1;
    vec![(Table::History, key, Some(row.into()))]
}

#[test]
fn a_different_value_is_reported() {
    check_difference("secret-name", |site| inject(&site.shadow, change_value));
}

#[test]
fn a_large_database_is_compared_between_snapshots() {
    for release in Release::all() {
        let mut site = Site::start(&release, 1, &[]);
        let client = site.client(0);
        let put = |key: &'static str, value: Vec<u8>| {
            client.must(pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() })
        };
        for number in 0..40u8 {
            let (key, value) = (vec![0xff, 0xff, number].into(), vec![number; 1 << 20].into());
            client.must(pb::PutRequest { key, value, ..Default::default() });
        }
        site.join();
        site.await_verified();
        load::run(&site.etcd.client_urls(), &release, &mut Rng::new(2), 1000, &mut Default::default());
        let revision = put("secret-name", "value".into()).header.unwrap().revision;
        let status = site.await_verified();
        assert!(status["keys"]["revision"].as_i64().unwrap() >= revision, "{status}");
        assert!(status["keys"]["passed"].as_u64() > status["state"]["passed"].as_u64(), "{status}");
        // A watch that nobody reads makes etcd buffer events, and keeps etcd from shutting down.
        wait_until("the shadow has closed its watches", || {
            http::metric(&site.etcd.client_url(0), "etcd_debugging_mvcc_watch_stream_total").unwrap() == 0.0
        });

        site.shadow.terminate().unwrap();
        inject(&site.shadow, change_value);
        let stopped = await_logged(site.shadow.spawn().unwrap(), "this member has stopped serving", 0);
        assert!(stopped["details"].to_string().contains("recent change: etcd has"), "{stopped}");
    }
}

#[test]
fn a_missing_lease_is_reported() {
    check_difference("lease 0000000000000007", |site| inject(&site.shadow, |_| vec![Lease::row_deletion(7)]));
}

#[test]
fn a_different_revision_is_reported_with_its_key() {
    check_difference("refused-by-the-shadow", |site| {
        inject(&site.shadow, |_| vec![Lease::row_deletion(7)]);
        let key = "refused-by-the-shadow".into();
        site.client(0).must(pb::PutRequest { key, lease: 7, ..Default::default() });
    });
}

#[test]
fn an_additional_user_is_reported() {
    check_difference("mallory", |site| {
        inject(&site.shadow, |_| {
            let rows =
                Auth::default().apply(&AuthOp::UserAdd { name: "mallory".into(), password: None }).unwrap();
            rows.into_iter().map(|(key, value)| (Table::Auth, key, value)).collect()
        });
    });
}

#[test]
fn an_additional_member_is_reported() {
    check_difference("etcd has nothing, the shadow has the learner", |site| {
        site.shadow.flags.push("--max-learners=2".into());
        let refused = site
            .client(0)
            .call(pb::MemberAddRequest { peer_ur_ls: vec![Ports::free().peer_url()], is_learner: true });
        assert!(refused.unwrap_err().contains("too many learner members"));
    });
}

#[test]
fn the_status_fails_while_the_login_is_missing() {
    let mut site = Site::start(&Release::installed(), 1, &[]);
    site.join();
    let (url, login) = (site.shadow.client_url(), site.etcd.directory().join("login"));
    let is_unverified = || http::metric(&url, "cairn_shadow_unverified").unwrap() == 1.0;
    wait_until("the shadow is verified", || try_ctl(&url, "convert status").is_ok() && !is_unverified());
    std::fs::remove_file(&login).unwrap();
    wait_until("the status names the flag", || {
        try_ctl(&url, "convert status").is_err_and(|error| error.contains("--shadow-login-file"))
    });
    assert!(is_unverified());
    std::fs::write(&login, ROOT).unwrap();
    wait_until("the shadow is verified again", || try_ctl(&url, "convert status").is_ok());
}

#[test]
fn etcd_changes_its_members_beside_a_shadow() {
    for release in Release::all() {
        let mut site = Site::start(&release, 2, &[]);
        let id = site.join();
        site.await_verified();
        let client = site.client(0);
        let own = eventually("the shadow has published its name", || {
            let members = client.must(pb::MemberListRequest::default()).members;
            members.into_iter().find(|member| member.name == "shadow")
        });
        assert_eq!((own.id, own.is_learner, own.client_ur_ls), (id, true, Vec::new()));
        let url = site.shadow.client_url();
        site.shadow.wait_healthy().unwrap();
        let status = || eventually("the status succeeds", || try_ctl(&url, "convert status").ok());
        assert!(status().contains("Whole state: verified"));
        assert!(try_ctl(&url, "get key --consistency=s --command-timeout=1s").is_err());
        for (method, path) in [("POST", "/v3/kv/range"), ("GET", "/ui/api/groups"), ("GET", "/v2/keys/key")] {
            let response = http::send(&Request::new(method, &format!("{url}{path}"))).unwrap();
            assert!(response.status >= 400, "{path}: {response:?}");
        }

        // The shadow is down while a member joins and becomes the leader.
        site.shadow.kill();
        let ports = Ports::free();
        site.add_member(ports.peer_url(), false);
        let all = format!("{},m2={}", site.shadow.initial_cluster, ports.peer_url());
        let member = site.etcd.add_member(ports);
        member.initial_cluster = all;
        member.start().unwrap();
        site.move_leader(2);
        site.shadow.spawn().unwrap();
        assert_eq!(site.await_verified()["state"]["members"], 4);

        // With four voters, the two surviving members of etcd need the shadow's vote and acknowledgements.
        site.promote(id);
        assert!(status().contains("Voter:"));
        site.etcd.members[2].kill();
        client.must(pb::PutRequest { key: "key".into(), ..Default::default() });
        site.etcd.members[2].start().unwrap();

        let _ = client.call(pb::MemberRemoveRequest { id });
        assert!(site.shadow.process().wait_exit().unwrap().success());
    }
}

#[test]
fn a_shadow_works_with_mutual_tls_and_authentication() {
    for release in Release::all() {
        let mut etcd = Cluster::new(&release.server, &Ports::for_members(1), &[]).unwrap();
        let (directory, ca) = (etcd.directory().to_owned(), Ca::new("ca"));
        let mut shadow = etcd.new_member("shadow", Ports::free());
        shadow.binary = Side::Cairn.binary();
        let (ca_file, files) =
            (ca.write_own(&directory, "ca").cert, ca.issue(&directory, "own", &Spec::new("own"), ""));
        for member in [&mut etcd.members[0], &mut shadow] {
            member.use_mutual_tls(&ca_file, &files.cert, &files.key);
        }
        let [ca_file, cert, key] = [ca_file, files.cert, files.key].map(|path| path.display().to_string());
        await_ready(etcd.members[0].spawn().unwrap());
        let call = |url: &str, line: &str| {
            try_ctl(url, &format!("--cacert={ca_file} --cert={cert} --key={key} {line}"))
        };
        let add = format!("member add shadow --learner --peer-urls={}", shadow.peer_url());
        for line in
            [&add, "put key value", &format!("user add {ROOT}"), "user grant-role root root", "auth enable"]
        {
            call(&etcd.client_url(0), line).unwrap();
        }
        shadow.flags.push("--shadow-check-interval=100ms".into());
        let shows = |shadow: &Member, texts: [&str; 2]| {
            let line = format!("--cacert={ca_file} --cert={cert} --key={key} convert status");
            let status = || run(&mut Tool::Cairnctl.command_at(&shadow.client_url(), &line)).text();
            let shows = |status: String| texts.iter().all(|text| status.contains(text));
            let shown = poll(texts[1], || shows(status()).then_some(()));
            assert!(shown.is_ok(), "{}\n{}", status(), shadow.log_tail());
        };
        shadow.spawn().unwrap();
        shows(&shadow, ["Keys:        verified", "--shadow-login-file must name a user"]);

        let login = directory.join("login");
        std::fs::write(&login, format!("\u{feff}{ROOT}\r\n")).unwrap();
        shadow.kill();
        shadow.spawn_with(&["--shadow-login-file", login.to_str().unwrap()]).unwrap();
        shows(&shadow, ["Keys:        verified", "users: 1"]);
    }
}

#[test]
fn what_a_shadow_cannot_follow_is_refused() {
    let release = &Release::installed();
    let mut site = Site::start(release, 1, &["--enable-v2"]);
    site.join();
    site.await_verified();
    site.shadow.kill();
    assert!(!site.shadow.spawn_with(&["--force-new-cluster"]).unwrap().wait_exit().unwrap().success());
    assert!(site.shadow.log().contains("does not work before"), "{}", site.shadow.log());
    site.shadow.spawn().unwrap();
    assert_eq!(
        http::send(&Request::new("PUT", &format!("{}/v2/keys/a", site.etcd.client_url(0)))).unwrap().status,
        201
    );
    let stopped = await_logged(site.shadow.process(), "this member has stopped serving", 0);
    assert!(stopped["reason"].to_string().contains("v2 API"), "{stopped}");

    let mut site = Site::start(release, 2, &[]);
    site.add_member(site.shadow.peer_url(), false);
    assert!(!site.shadow.spawn().unwrap().wait_exit().unwrap().success());
    assert!(site.shadow.log().contains("Cairn can join etcd only as a learner"), "{}", site.shadow.log());
}

/// The cluster's version is 3.0 until all members have responded, and says nothing about the requests that they understand.
#[test]
fn a_shadow_publishes_its_name_once_the_cluster_has_its_version() {
    for release in Release::all() {
        let flags = ["--strict-reconfig-check=false"];
        let mut site = Site::of(Cluster::new(&release.server, &Ports::for_members(3), &flags).unwrap());
        let late = site.etcd.members.pop().unwrap();
        site.etcd.start_all().unwrap();
        site.join();
        site.await_verified();
        site.etcd.members.push(late);
        site.etcd.members[2].start().unwrap();
        wait_until("the shadow has published its name", || {
            let members = site.client(0).must(pb::MemberListRequest::default()).members;
            members.iter().any(|member| member.name == "shadow")
        });
        site.await_verified();
    }
}

#[test]
fn a_voter_keeps_the_quorum_after_a_difference() {
    let mut site = Site::start(&Release::installed(), 1, &[]);
    let (id, client) = (site.join(), site.client(0));
    let _ = client.call(pb::LeaseGrantRequest { id: 7, ttl: 3600 });
    site.await_verified();
    site.promote(id);
    site.await_verified();
    site.shadow.terminate().unwrap();
    inject(&site.shadow, |_| vec![Lease::row_deletion(7)]);
    await_logged(site.shadow.spawn().unwrap(), "this member has stopped serving", 0);
    client.must(pb::PutRequest { key: "key".into(), ..Default::default() });
}
