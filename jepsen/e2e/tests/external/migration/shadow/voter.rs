//! A promoted Cairn member beside two members of etcd.

use cairn_client::proto::etcdserverpb as pb;
use cairn_core::rng::Rng;
use cairn_e2e::ctl::{ctl, try_ctl};
use cairn_e2e::servers::await_logged;
use cairn_e2e::wait::{eventually, wait_until};
use cairn_harness::http::{self, Request};
use cairn_harness::{Member, Ports};

use super::load;
use super::site::{Site, enable_auth};
use crate::migration::release::Release;
use crate::migration::site::ROOT;

/// The index of Cairn's member.
const CAIRN: usize = 2;

fn start(release: &Release, flags: &[&str]) -> Site {
    let mut site = Site::start(release, 2, flags);
    let backups = format!("--backup-dir={}", site.etcd.directory().join("backups").display());
    site.shadow.flags.extend(["--bcrypt-cost=4".into(), "--enable-v2".into(), backups]);
    let id = site.join();
    site.await_verified();
    site.promote(id);
    site
}

fn put(key: &'static str, lease: i64) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), lease, ..Default::default() }
}

#[test]
fn random_operations_through_all_members_leave_the_same_state() {
    let total: u64 = std::env::var("CAIRN_VOTER_OPERATIONS").map_or(1000, |text| text.parse().unwrap());
    for release in Release::all() {
        let (site, mut rng) = (start(&release, &release.corruption_checks()), Rng::new(2));
        // The learner never starts. It makes all members refuse the additions among the operations.
        site.add_member(Ports::free().peer_url(), true);
        let mut outcomes = load::Outcomes::default();
        for leader in [0, CAIRN, 1, CAIRN].into_iter().cycle().take(total.div_ceil(500) as usize) {
            site.move_leader(leader);
            load::run(&site.urls(), &release, &mut rng, 500, &mut outcomes);
        }
        // The whole state is compared only with a leader of etcd, so Cairn must also hand over.
        let status = site.await_verified();
        assert_eq!(site.client(0).must(pb::AlarmRequest::default()).alarms, []);
        assert!(outcomes.refused > total / 10 && outcomes.accepted > total / 4, "{outcomes:?}");
        println!("{}: {outcomes:?}; {status}", release.version);
    }
}

/// Returns the status of a put with a token.
fn put_with(url: &str, token: &str) -> u16 {
    let url = format!("{url}/v3/kv/put");
    let request = Request::new("POST", &url)
        .header(::http::header::AUTHORIZATION, token)
        .body("application/json", r#"{"key":"a2V5"}"#);
    http::send(&request).unwrap().status
}

/// Asks Cairn's peer port, as a follower of etcd does, to promote a member that does not exist.
fn check_forwarded_promotion(site: &Site) {
    let url = format!("{}/members/promote/5", site.shadow.peer_url());
    let login = pb::AuthenticateRequest { name: "ann".into(), password: "secret".into() };
    let token = site.client(CAIRN).must(login).token;
    let with_token = Request::new("POST", &url).header(::http::header::AUTHORIZATION, &token);
    for (request, expected) in
        [(Request::new("POST", &url), "user name is empty"), (with_token, "ID not found")]
    {
        let reply = eventually("Cairn leads", || {
            site.move_leader(CAIRN);
            Some(http::send(&request).unwrap().text()).filter(|text| !text.contains("not leader"))
        });
        assert!(reply.contains(expected), "{reply}");
    }
}

fn check_shared_state(site: &Site, leader: usize) {
    let (urls, root) = (site.urls(), |line: &str| format!("--user={ROOT} {line}"));
    for (own, other) in [(0, CAIRN), (CAIRN, 0)] {
        site.move_leader(leader);
        let login = pb::AuthenticateRequest { name: "ann".into(), password: "secret".into() };
        let token = site.client(own).must(login).token;
        wait_until("the other member accepts the token", || put_with(&urls[other], &token) == 200);
        ctl(&urls[own], &root("user revoke-role ann root"));
        site.client(other).must(pb::RangeRequest { key: "key".into(), ..Default::default() });
        assert_ne!(put_with(&urls[other], &token), 200);
        ctl(&urls[other], &root("user grant-role ann root"));

        site.move_leader(leader);
        let id = site.client(own).must(pb::LeaseGrantRequest { id: 0, ttl: 600 }).id;
        site.client(other).must(pb::PutRequest { value: vec![7; 1_500_000].into(), ..put("leased", id) });
        for index in [own, other] {
            assert!(
                ctl(&urls[index], &root(&format!("lease keep-alive --once {id:x}"))).contains("TTL(600)")
            );
            let lease = site.client(index).must(pb::LeaseTimeToLiveRequest { id, keys: true });
            assert_eq!((lease.granted_ttl, lease.keys), (600, vec!["leased".into()]));
            assert_eq!(site.client(index).must(pb::LeaseTimeToLiveRequest { id: 5, keys: true }).ttl, -1);
        }

        let alarm = |action| pb::AlarmRequest { action, member_id: 5, alarm: pb::AlarmType::Nospace.into() };
        site.client(own).must(alarm(pb::alarm_request::AlarmAction::Activate.into()));
        assert!(site.client(other).call(put("key", 0)).unwrap_err().contains("space exceeded"));
        site.client(other).must(alarm(pb::alarm_request::AlarmAction::Deactivate.into()));
        site.client(own).must(put("key", 0));
    }
    site.move_leader(leader);
    let id = site.client(1).must(pb::LeaseGrantRequest { id: 0, ttl: 2 }).id;
    wait_until("the lease has expired", || {
        site.client(1).must(pb::LeaseLeasesRequest {}).leases.iter().all(|lease| lease.id != id)
    });
}

#[test]
fn tokens_leases_and_alarms_hold_on_both_kinds_of_member() {
    for release in Release::all() {
        let mut site = start(&release, &[]);
        let url = site.etcd.client_url(0);
        ctl(&url, "user add ann:secret");
        ctl(&url, "user grant-role ann root");
        enable_auth(&url);
        for leader in [1, CAIRN] {
            check_shared_state(&site, leader);
        }
        check_forwarded_promotion(&site);
        let Some(successor) = release.successor() else { continue };

        // Cairn's member follows an upgrade of etcd.
        for member in &mut site.etcd.members {
            member.terminate().unwrap();
            member.binary.clone_from(&successor.server);
            member.start().unwrap();
        }
        let version = format!(
            "\"etcdcluster\":\"{}",
            successor.version.trim_start_matches("etcd ").rsplit_once('.').unwrap().0
        );
        wait_until("the cluster has the new version", || {
            http::get(&format!("{url}/version")).is_ok_and(|text| text.contains(&version))
        });
        check_shared_state(&site, CAIRN);
        site.await_verified();
    }
}

#[test]
fn a_write_to_the_v2_api_stops_a_voter_from_serving() {
    let mut site = start(&Release::installed(), &["--enable-v2"]);
    let write = |member: &Member| {
        let url = format!("{}/v2/keys/a", member.client_url());
        eventually("the member responds", || http::send(&Request::new("PUT", &url)).ok()).status
    };
    assert!(write(&site.shadow) >= 400);
    // etcd has led so far.
    await_logged(site.shadow.process(), "wrote and verified a backup", 0);
    site.move_leader(0);
    assert_eq!(write(&site.etcd.members[0]), 201);
    await_logged(site.shadow.process(), "this member has stopped serving", 0);
    let url = site.shadow.client_url();
    wait_until("the probe names the stop", || {
        http::send(&Request::new("GET", &format!("{url}/health"))).unwrap().text().contains("v2 API")
    });
    for liveness in ["livez", "health?serializable=true"] {
        http::get(&format!("{url}/{liveness}")).unwrap();
    }
    let refusal = try_ctl(&url, "endpoint health --command-timeout=60s").unwrap_err();
    assert!(refusal.contains("v2 API"), "{refusal}");

    // Afterwards Cairn is the only running member that has this write.
    site.etcd.members[1].kill();
    site.client(0).must(put("key", 0));
    site.etcd.members[0].kill();
    site.etcd.members[1].start().unwrap();
    assert_eq!(site.client(1).must(pb::RangeRequest { key: "key".into(), ..Default::default() }).count, 1);
}
