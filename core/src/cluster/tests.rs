//! Membership rules. The expected messages, IDs and order of checks come from runs of etcd 3.4.23.

use super::*;

fn strings(urls: &[&str]) -> Vec<String> {
    urls.iter().map(|&url| url.to_owned()).collect()
}

fn urls_of(id: u64) -> Vec<String> {
    vec![format!("http://h{id}:1")]
}

/// Returns a member whose only URL contains its ID.
fn member(id: u64, started: bool, is_learner: bool) -> Member {
    let name = if started { format!("n{id}") } else { String::new() };
    Member { id: MemberId(id), name, peer_urls: urls_of(id), client_urls: Vec::new(), is_learner }
}

fn cluster(members: &[(u64, bool, bool)]) -> Cluster {
    let mut cluster = Cluster { id: 9, ..Cluster::default() };
    for &(id, started, learner) in members {
        cluster.members.insert(MemberId(id), member(id, started, learner));
    }
    cluster
}

const STARTED: [(u64, bool, bool); 3] = [(1, true, false), (2, true, false), (3, true, false)];

#[test]
fn ids_match_etcd() {
    // Printed by etcd 3.4.23 for `--initial-cluster d=URL`.
    for (urls, member, cluster) in [
        (&["http://localhost:2380"][..], 0x8e9e_05c5_2164_694d, 0xcdf8_1819_4e3a_8c32),
        (&["http://127.0.0.1:33380"], 0x5c76_a90a_e78b_cee7, 0x536f_0188_ef20_75ac),
        (&["https://127.0.0.1:2380"], 0x0a87_4c87_fd42_044f, 0xc9be_114f_c2da_2776),
        (&["HTTP://127.0.0.1:2380"], 0xb71f_7532_0dc0_6a6c, 0x1c45_a069_f3a1_d796),
        (&["http://127.0.0.1:2380#"], 0xb71f_7532_0dc0_6a6c, 0x1c45_a069_f3a1_d796),
        (&["http://127.0.0.1:2380#frag"], 0xc12e_8ff9_32e6_ccf6, 0x5829_60aa_b333_5d90),
        (&["http://127.0.0.1:2380?"], 0x9759_9581_8bd9_32bf, 0x8410_eab8_1720_0d32),
        (&["http://127.0.0.1:2380?a=b"], 0xd2cd_6406_b5c2_199a, 0x6449_f776_91b8_047a),
        (&["http://LocalHost:2380"], 0x97a1_3540_f455_044b, 0x9462_d51d_e062_12dd),
        (&["http://[::1]:2380"], 0x9f01_c011_11e4_7e74, 0xf34e_429f_9173_d762),
        (&["http://user@127.0.0.1:2380"], 0x4185_5982_d544_fb41, 0x63f5_28aa_bcb9_1682),
        (&["http://user:secret@127.0.0.1:2380"], 0xed08_b857_495f_0524, 0x088f_0a7d_4ff8_1a39),
        (&["http://127.0.0.1:02380"], 0x3963_26f6_2af3_1769, 0x4062_3403_b783_7bac),
        (&["unix://localhost:2380"], 0x4713_bed0_b89d_ee81, 0xa915_6865_cd60_8528),
        (&["http://127.0.0.2:2380", "http://127.0.0.1:2380"], 0x0092_5858_5264_9dcf, 0xc9f4_281d_7028_f4e0),
    ] {
        let made = Cluster::from_initial("etcd-cluster", &[("d".to_owned(), strings(urls))]).unwrap();
        assert_eq!((made.members().next().unwrap().id, made.id()), (MemberId(member), cluster), "{urls:?}");
    }
    // A member that was added to a running etcd cluster: its ID depends on the time in seconds, not on the
    // token.
    let added = member_id(&strings(&["http://y:2", "http://x:9"]), "", Some(1_795_218_494));
    assert_eq!(added, MemberId(0x0f50_31f9_a26f_3c56));
}

#[test]
fn cluster_id_ignores_the_order_of_members() {
    assert_eq!(
        cluster_id([3, 1, 2].into_iter().map(MemberId)),
        cluster_id([1, 2, 3].into_iter().map(MemberId))
    );
    assert_ne!(cluster_id([1, 2].into_iter().map(MemberId)), cluster_id([1, 2, 3].into_iter().map(MemberId)));
}

#[test]
fn an_initial_cluster_merges_repeated_names() {
    let parsed = parse_initial_cluster("b=http://x:3,a=http://x:2,a=http://x:1,").unwrap();
    let expected = vec![
        ("a".to_owned(), strings(&["http://x:1", "http://x:2"])),
        ("b".to_owned(), strings(&["http://x:3"])),
    ];
    assert_eq!(parsed, expected);
    assert_eq!(parse_initial_cluster(",").unwrap(), vec![]);
    let error = parse_initial_cluster("foo").unwrap_err().to_string();
    assert_eq!(error, "URL scheme must be http, https, unix, or unixs: ");
}

#[test]
fn strict_addition_of_a_voter_needs_a_started_quorum() {
    let add = MemberChange::Add(member(7, false, false));
    let refused = Err(Error::MemberNotEnoughStarted);
    for (members, expected) in [
        (vec![(1, true, false)], Ok(())),
        (vec![(1, true, false), (2, false, false)], refused.clone()),
        (vec![(1, true, false), (2, true, false)], Ok(())),
        (STARTED.to_vec(), Ok(())),
        (vec![(1, true, false), (2, true, false), (3, false, false)], refused.clone()),
        (vec![(1, true, false), (2, true, false), (3, true, false), (4, false, false)], Ok(())),
        (vec![(1, true, false), (2, true, false), (3, false, false), (4, false, false)], refused),
        // Learners do not count.
        (vec![(1, true, false), (2, false, true)], Ok(())),
    ] {
        let cluster = cluster(&members);
        assert_eq!(cluster.validate(&add, true, 1), expected, "{members:?}");
        assert_eq!(cluster.validate(&add, false, 1), Ok(()), "{members:?}");
    }
}

#[test]
fn strict_removal_leaves_a_started_quorum() {
    let refused = Err(Error::MemberNotEnoughStarted);
    let partial = [(1, true, false), (2, true, false), (3, false, false), (4, false, true)];
    let partial = cluster(&partial);
    assert_eq!(partial.validate(&MemberChange::Remove(MemberId(1)), true, 1), refused);
    assert_eq!(partial.validate(&MemberChange::Remove(MemberId(1)), false, 1), Ok(()));
    assert_eq!(partial.validate(&MemberChange::Remove(MemberId(3)), true, 1), Ok(()));
    assert_eq!(partial.validate(&MemberChange::Remove(MemberId(4)), true, 1), Ok(()));
    assert_eq!(partial.validate(&MemberChange::Remove(MemberId(77)), false, 1), Err(Error::MemberNotFound));
    assert_eq!(
        cluster(&STARTED).validate(&MemberChange::Remove(MemberId(77)), true, 1),
        Err(Error::MemberNotFound)
    );
}

#[test]
fn the_last_voter_cannot_be_removed() {
    let mut cluster = cluster(&[(1, true, false), (2, true, true)]);
    for strict in [false, true] {
        let result = cluster.validate(&MemberChange::Remove(MemberId(1)), strict, 1);
        assert_eq!(result, Err(Error::MemberNotEnoughStarted));
    }
    assert_eq!(cluster.apply(&MemberChange::Remove(MemberId(1))), Err(Error::MemberNotEnoughStarted));
    assert_eq!(cluster.members().len(), 2);
}

#[test]
fn an_addition_is_refused_for_its_urls_its_id_or_too_many_learners() {
    let mut cluster = cluster(&STARTED);
    let add = |id, urls: &[&str], is_learner| {
        MemberChange::Add(Member { id, peer_urls: strings(urls), is_learner, ..Member::default() })
    };
    for (change, error) in [
        (add(MemberId(7), &["foo"], false), Error::MemberBadUrls),
        (add(MemberId(7), &[], true), Error::MemberBadUrls),
        (add(MemberId(7), &["http://new:1", "http://h2:1"], false), Error::PeerUrlExists),
        (add(MemberId(7), &["HTTP://h2:1"], false), Error::PeerUrlExists),
        (add(MemberId(2), &["http://new:1"], false), Error::MemberExists),
    ] {
        assert_eq!(cluster.validate(&change, true, 1), Err(error.clone()), "{change:?}");
        assert_eq!(cluster.apply(&change), Err(error), "{change:?}");
    }
    let learner = add(MemberId(7), &["http://new:1"], true);
    assert_eq!(cluster.validate(&learner, true, 0), Err(Error::TooManyLearners));
    assert_eq!(cluster.validate(&learner, true, 1), Ok(()));
    cluster.apply(&learner).unwrap();
    assert_eq!(
        cluster.validate(&add(MemberId(8), &["http://newer:1"], true), true, 1),
        Err(Error::TooManyLearners)
    );
    assert_eq!(
        cluster.validate(&add(MemberId(8), &["http://new:1"], true), true, 1),
        Err(Error::PeerUrlExists)
    );
}

#[test]
fn a_removed_id_cannot_be_used_again() {
    let mut cluster = cluster(&STARTED);
    let rows = cluster.apply(&MemberChange::Remove(MemberId(3))).unwrap();
    let key = Bytes::copy_from_slice(&3u64.to_be_bytes());
    assert_eq!(rows, vec![(Table::Members, key.clone(), None), (Table::Removed, key, Some(Bytes::new()))]);
    assert!(cluster.is_removed(MemberId(3)));
    for change in [
        MemberChange::Add(member(3, false, false)),
        MemberChange::Update(MemberId(3), urls_of(4)),
        MemberChange::Promote(MemberId(3)),
        MemberChange::Remove(MemberId(3)),
    ] {
        assert_eq!(cluster.validate(&change, false, 1), Err(Error::MemberNotFound), "{change:?}");
        assert_eq!(cluster.apply(&change), Err(Error::MemberNotFound), "{change:?}");
    }
    assert_eq!(cluster.publish(MemberId(3), "ghost", &[]), vec![]);
    assert_eq!(cluster.member(MemberId(3)), None);
}

#[test]
fn an_update_changes_peer_urls_and_nothing_else() {
    let mut cluster = cluster(&[(1, true, false), (2, true, true)]);
    for (id, urls, error) in [
        (2, vec!["foo"], Error::MemberBadUrls),
        (2, vec![], Error::MemberBadUrls),
        (2, vec!["http://h1:1"], Error::PeerUrlExists),
        (77, vec!["http://h1:1"], Error::MemberNotFound),
    ] {
        let change = MemberChange::Update(MemberId(id), strings(&urls));
        assert_eq!(cluster.validate(&change, true, 1), Err(error.clone()));
        assert_eq!(cluster.apply(&change), Err(error));
    }
    let before = cluster.member(MemberId(2)).unwrap().clone();
    let rows =
        cluster.apply(&MemberChange::Update(MemberId(2), strings(&["http://z:1", "http://h2:1"]))).unwrap();
    let after = Member { peer_urls: strings(&["http://z:1", "http://h2:1"]), ..before };
    assert_eq!(cluster.member(MemberId(2)), Some(&after));
    assert!(after.is_learner);
    let stored = rows[0].2.as_ref().unwrap();
    assert_eq!(decode_member(stored), Ok(after));
}

#[test]
fn only_a_started_learner_is_promoted() {
    let mut cluster = cluster(&[(1, true, false), (2, false, true)]);
    assert_eq!(cluster.validate(&MemberChange::Promote(MemberId(1)), true, 1), Err(Error::MemberNotLearner));
    assert_eq!(cluster.validate(&MemberChange::Promote(MemberId(77)), true, 1), Err(Error::MemberNotFound));
    assert_eq!(cluster.validate(&MemberChange::Promote(MemberId(2)), true, 1), Err(Error::LearnerNotReady));
    cluster.publish(MemberId(2), "b", &strings(&["http://c:1"]));
    assert_eq!(cluster.validate(&MemberChange::Promote(MemberId(2)), true, 1), Ok(()));
    cluster.apply(&MemberChange::Promote(MemberId(2))).unwrap();
    assert_eq!(cluster.voters().map(|member| member.id).collect::<Vec<_>>(), [MemberId(1), MemberId(2)]);
    assert_eq!(cluster.learners().count(), 0);
    assert_eq!(cluster.member(MemberId(2)).unwrap().client_urls, ["http://c:1"]);
}

#[test]
fn strict_promotion_counts_the_learner_as_started() {
    let refused = Err(Error::MemberNotEnoughStarted);
    for (members, expected) in [
        (vec![(1, true, false), (9, true, true)], Ok(())),
        (vec![(1, true, false), (2, false, false), (9, true, true)], Ok(())),
        (vec![(1, true, false), (2, false, false), (3, false, false), (9, true, true)], refused),
    ] {
        assert_eq!(cluster(&members).validate(&MemberChange::Promote(MemberId(9)), true, 1), expected);
    }
}

#[test]
fn stored_rows_rebuild_the_same_state() {
    let mut cluster = cluster(&STARTED);
    let mut stored: BTreeMap<(Table, Bytes), Bytes> = BTreeMap::new();
    let mut store = |rows: Vec<RowChange>| {
        for (table, key, value) in rows {
            match value {
                Some(value) => stored.insert((table, key), value),
                None => stored.remove(&(table, key)),
            };
        }
    };
    store(cluster.rows());
    store(cluster.apply(&MemberChange::Add(member(7, false, true))).unwrap());
    store(cluster.apply(&MemberChange::Remove(MemberId(2))).unwrap());
    store(cluster.publish(MemberId(7), "seven", &strings(&["http://c:7"])));
    store(cluster.apply(&MemberChange::Promote(MemberId(7))).unwrap());
    store(cluster.set_version("3.4.0"));
    stored.insert((Table::Meta, Bytes::from_static(b"other")), Bytes::from_static(b"\xff"));
    let rows = stored.into_iter().map(|((table, key), value)| (table, key, value));
    let loaded = Cluster::load(9, rows).unwrap();
    assert_eq!(loaded, cluster);
    assert_eq!(loaded.version(), Some("3.4.0"));
}

#[test]
fn damaged_rows_are_refused() {
    let good = encode_member(&member(7, true, false));
    let key = id_key(MemberId(7));
    let load = |table, key: &Bytes, value: &[u8]| {
        Cluster::load(9, [(table, key.clone(), Bytes::copy_from_slice(value))]).map(|_| ())
    };
    assert_eq!(load(Table::Members, &key, &good), Ok(()));
    assert!(load(Table::Members, &key, &good[..good.len() - 1]).is_err());
    assert!(load(Table::Members, &key, &[&good[..], &[0]].concat()).is_err());
    assert!(load(Table::Members, &key, &[]).is_err());
    assert_eq!(load(Table::Members, &key, &[2]), Err("unsupported member format 2 (expected 1)".to_owned()));
    assert!(load(Table::Members, &id_key(MemberId(8)), &good).is_err());
    assert!(load(Table::Removed, &Bytes::from_static(b"short"), &[]).is_err());
}

#[test]
fn bootstrap_errors_have_etcds_texts() {
    let initial = |text: &str| Cluster::from_initial("t", &parse_initial_cluster(text).unwrap());
    let text = |error: BootstrapError| error.to_string();
    assert_eq!(text(initial("").unwrap_err()), "initial cluster unset and no discovery URL found");
    assert_eq!(
        text(initial("b=http://x:1,a=http://x:1").unwrap_err()),
        "initial cluster a=http://x:1,b=http://x:1 has duplicate url"
    );
    let cluster = initial("a=http://x:1,a=http://x:2,b=http://x:3").unwrap();
    assert_eq!(cluster.voters().count(), 2);
}

#[test]
fn joining_adopts_the_ids_of_the_running_cluster() {
    let same = |left: &[String], right: &[String]| {
        if left == right { Ok(()) } else { Err("differ".to_owned()) }
    };
    let own = Cluster::from_initial("t", &parse_initial_cluster("a=http://h1:1,b=http://h2:1").unwrap());
    let own = own.unwrap();
    let existing = [member(1, true, false), member(2, false, true)];
    let joined = own.join(9, &existing, same).unwrap();
    assert_eq!(joined, cluster(&[(1, true, false), (2, false, true)]));
    let unequal = own.join(9, &existing[..1], same).unwrap_err();
    assert_eq!(unequal.to_string(), "member count is unequal");
    let other = own.join(9, &[member(1, true, false), member(0x3f, true, false)], same).unwrap_err();
    assert_eq!(
        other.to_string(),
        "PeerURLs: no match found for existing member (3f, [http://h63:1]), last resolver error (differ)"
    );
}

/// This is etcd's order: the member that receives the request validates the URLs first.
#[test]
fn urls_are_validated_before_the_member_is_looked_up() {
    let cluster = cluster(&STARTED);
    let update = |id, url| cluster.check(&MemberChange::Update(id, strings(&[url])));
    assert_eq!(update(MemberId(9), "http://h9:1"), Err(Error::MemberNotFound));
    assert_eq!(update(MemberId(9), "nonsense"), update(MemberId(1), "nonsense"));
}
