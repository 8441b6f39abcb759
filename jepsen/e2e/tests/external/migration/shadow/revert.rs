//! `cairnctl revert` on the voters of an unfinished conversion.

use cairn_client::proto::etcdserverpb as pb;
use cairn_core::rng::Rng;
use cairn_e2e::ctl::try_ctl;
use cairn_e2e::servers::Side;
use cairn_e2e::wait::wait_until;
use cairn_harness::{Member, Ports};

use super::load;
use super::site::Site;
use crate::migration::release::Release;
use crate::migration::revert::revert;

/// The positions of the members in [`Site::urls`].
const ETCD: usize = 0;
const STAYING: usize = 1;
const RETURNING: usize = 2;

/// Starts one voter of etcd and two of Cairn.
fn start(release: &Release) -> Site {
    let mut site = Site::start(release, 1, &[]);
    let id = site.join();
    site.await_verified();
    site.promote(id);

    let ports = Ports::free();
    let id = site.add_member(ports.peer_url(), true);
    let initial_cluster = format!("{},m1={}", site.shadow.initial_cluster, ports.peer_url());
    let member = site.etcd.add_member(ports);
    member.binary = Side::Cairn.binary();
    member.initial_cluster = initial_cluster;
    member.flags.clear();
    member.start().unwrap();
    wait_until("the second member is promoted", || {
        let _ = site.client(ETCD).attempt(pb::MemberPromoteRequest { id });
        site.client(ETCD)
            .must(pb::MemberListRequest::default())
            .members
            .iter()
            .all(|member| !member.is_learner)
    });
    site
}

fn start_as_etcd(member: &mut Member, release: &Release) {
    revert(&member.data_dir, &[]).unwrap();
    member.binary.clone_from(&release.server);
    member.flags = vec!["--bcrypt-cost=4".into()];
    member.spawn().unwrap();
}

/// Writes a key, and returns its revision.
fn put(site: &Site, index: usize, key: &'static str) -> i64 {
    site.client(index).must(pb::PutRequest { key: key.into(), ..Default::default() }).header.unwrap().revision
}

fn ids(site: &Site, index: usize) -> (u64, u64) {
    let header = site.client(index).must(pb::StatusRequest {}).header.unwrap();
    (header.cluster_id, header.member_id)
}

#[test]
fn voters_return_to_etcd_one_by_one_and_lose_no_write() {
    for release in Release::all_and_current() {
        let mut site = start(&release);
        load::run(&site.urls(), &release, &mut Rng::new(3), 300, &mut load::Outcomes::default());
        let before = [STAYING, RETURNING].map(|index| ids(&site, index));
        site.move_leader(RETURNING);
        site.shadow.kill();
        start_as_etcd(&mut site.shadow, &release);
        put(&site, RETURNING, "returned");

        // The quorum depends on the link between the member that has returned and the one that knew it as Cairn.
        site.etcd.members[ETCD].kill();
        put(&site, STAYING, "without the third member");
        let refused = try_ctl(&site.urls()[STAYING], "convert finish").unwrap_err();
        assert!(refused.contains("etcd") || refused.contains("respond"), "{refused}");

        // Afterwards the reverted member is the only running one with this write.
        let revision = put(&site, RETURNING, "last");
        site.etcd.members[STAYING].kill();
        site.shadow.kill();
        start_as_etcd(&mut site.etcd.members[STAYING], &release);
        site.etcd.members[ETCD].spawn().unwrap();
        let last = pb::RangeRequest { key: "last".into(), ..Default::default() };
        assert_eq!(site.client(ETCD).must(last.clone()).count, 1, "{}", release.version);

        site.shadow.spawn().unwrap();
        assert_eq!([STAYING, RETURNING].map(|index| ids(&site, index)), before);
        let hashes = [ETCD, STAYING, RETURNING].map(|index| {
            site.client(index).must(last.clone());
            site.client(index).must(pb::HashKvRequest { revision }).hash
        });
        assert_eq!(hashes, [hashes[0]; 3], "{}", release.version);
    }
}
