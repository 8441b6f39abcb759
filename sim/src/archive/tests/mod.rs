//! A sample of seeds, and scenarios whose exact outcome the random runs do not judge.

mod retention;

use cairn_archive::format::{self, Part, Segment};
use cairn_archive::{Replay, request_base, verify};
use cairn_core::api::{MigrationOp, MigrationRequest, Request};
use cairn_core::testing::TestCluster;

use super::audit::InMemory;
use super::bucket::Access;
use super::*;

/// Returns three members that have archived for ten seconds.
fn healthy() -> World {
    healthy_with(|_| {})
}

/// Like `healthy`, with other settings.
fn healthy_with(change: impl FnOnce(&mut Settings)) -> World {
    let (cluster, day) = (membership(3).id(), Duration::from_secs(86_400));
    let options = Options {
        cluster,
        retention: day,
        base_interval: day,
        object_bytes: 1 << 20,
        release: String::new(),
    };
    let mut settings =
        Settings { options, size: 3, log_bytes_max: 1 << 20, flush_entries_max: 4, disk_bytes: 0 };
    change(&mut settings);
    let mut world = World::new(settings, Rng::new(1), false);
    world.server().clock_offset = 0;
    world.run(10).unwrap();
    world
}

fn locate(world: &World, target: Target) -> Result<i64, String> {
    let point = at_once(world.auditor.catalog().locate(&world.bucket, target));
    point.map(|point| point.mark.counters.revision).map_err(|error| error.to_string())
}

#[test]
fn seeds_pass_and_reach_the_rare_situations() {
    let run = |seed| run(seed, None, false).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
    let reached: BTreeSet<&str> = (1..=60).flat_map(run).collect();
    for situation in [
        "ambiguous time",
        "cold timeline",
        "deleted timeline",
        "diverged base",
        "full bucket",
        "gap",
        "late write",
        "longer retention",
        "refused restore",
        "spilled entries",
        "throttled request",
    ] {
        assert!(reached.contains(situation), "{situation}");
    }
}

#[test]
fn only_the_repeated_times_of_a_clock_step_are_ambiguous() {
    let mut world = healthy();
    let (before, revision) = (world.server().wall_clock(), world.sites[0].branch.model.revision);
    world.run(20).unwrap();
    world.server().clock_offset -= 10_000_000;
    world.run(20).unwrap();
    let at = |seconds: i64| locate(&world, Target::Time(before + seconds * 1_000_000));
    assert_eq!(at(0), Ok(revision));
    assert!(at(15).unwrap_err().contains("a clock was set back"));
    assert!(at(25).unwrap() > revision);
    assert!(at(40).unwrap_err().contains("the archive ends with"));
}

#[test]
fn a_follower_uploads_the_entries_that_a_restarted_leader_lacks() {
    let mut world = healthy();
    world.server().down_until = Time(u64::MAX);
    world.run(30).unwrap();
    let cluster = world.sites[0].cluster.clone();
    let (leader, target) = (cluster.borrow().leader().unwrap(), cluster.borrow().follower());
    world.sites[0].restart(target);
    world.run(3).unwrap();
    cluster.borrow_mut().submit(leader, Request::MoveLeader { target });
    world.run(30).unwrap();
    assert_eq!(cluster.borrow().leader(), Some(target));
    world.recover().unwrap();
    assert_eq!(world.auditor.catalog().periods().count(), 1);
}

/// The member that catches up becomes the leader or stays a follower. Followers look for stale entries only in the
/// longer outages.
#[test]
fn the_times_of_an_outage_come_from_a_member_that_was_present() {
    for (seconds, leads) in (0..12).flat_map(|seconds| [(seconds, true), (seconds, false)]) {
        let mut world = healthy();
        let cluster = world.sites[0].cluster.clone();
        let (leader, target) = (cluster.borrow().leader().unwrap(), cluster.borrow().follower());
        world.server().down_until = Time(u64::MAX);
        cluster.borrow_mut().faults.isolated.insert(target);
        world.run(5).unwrap();
        let (time, revision) = (world.server().wall_clock(), world.sites[0].branch.model.revision);
        world.run(2).unwrap();
        world.heal();
        world.run(1).unwrap();
        if leads {
            cluster.borrow_mut().submit(leader, Request::MoveLeader { target });
        }
        world.run(seconds).unwrap();
        world.recover().unwrap();
        assert_eq!(cluster.borrow().leader() == Some(target), leads);
        assert_eq!(locate(&world, Target::Time(time)), Ok(revision), "after {seconds} s");
    }
}

#[test]
fn a_revision_that_a_shorter_segment_lacks_is_refused() {
    let mut world = healthy();
    world.run(30).unwrap();
    let timeline = world.auditor.catalog().timelines[0].timeline;
    let read = |number| at_once(format::read::<Segment>(&world.bucket, &timeline.segment(number))).unwrap();
    let lacks = |segment: &Segment| segment.records[0].mark.counters.revision + 1;
    let mut segment = (5..).map(read).find(|it| lacks(it) < it.head.end.mark.counters.revision).unwrap();
    segment.records.truncate(1);
    segment.head.end = segment.records[0].anchor().unwrap();
    let name = timeline.segment(segment.head.number);
    world.server().objects.get_mut(&name).unwrap().data = Some(format::encode(&segment, 0));
    assert!(locate(&world, Target::Revision(lacks(&segment))).unwrap_err().contains(&name));
}

#[test]
fn a_cluster_that_starts_empty_does_not_become_the_latest_point() {
    let mut world = healthy();
    world.run(30).unwrap();
    world.sites.clear();
    let gap = world.server().wall_clock();
    world.bootstrap(None);
    world.run(8).unwrap();
    assert!(locate(&world, Target::Latest).unwrap_err().contains("choose one with --timeline"));
    assert!(locate(&world, Target::Time(gap + 1)).unwrap_err().contains("has a gap"));
}

#[test]
fn an_emptied_bucket_gets_a_new_base_within_a_minute() {
    let mut world = healthy();
    world.server().objects.clear();
    let goal = world.sites[0].branch.model.revision;
    world.run(60).unwrap();
    assert!(locate(&world, Target::Latest).unwrap() > goal);
}

fn revision(world: &World) -> i64 {
    world.sites[0].branch.model.revision
}

#[test]
fn a_backlog_above_the_memory_limit_leaves_a_gap_only_without_disk_space() {
    for (disk_bytes, gaps) in [(1 << 20, 0), (8000, 1), (0, 1)] {
        let mut world = healthy_with(|settings| {
            settings.log_bytes_max = 12_000;
            settings.disk_bytes = disk_bytes;
        });
        world.server().down_until = Time(u64::MAX);
        world.run(60).unwrap();
        world.recover().unwrap();
        assert_eq!(world.auditor.catalog().breaks().iter().filter(|found| found.is_gap).count(), gaps);
        let statuses: Vec<_> = world.sites[0].shared.values().map(|shared| shared.status()).collect();
        assert_eq!(statuses.iter().filter(|status| status.gap.is_some()).count(), gaps);
        assert!(statuses.iter().all(|status| status.spilled_bytes == 0));
    }
}

#[test]
fn a_restore_is_a_break_but_no_gap() {
    let mut world = healthy();
    let period = world.auditor.catalog().timelines[0].periods[0].clone();
    world.sites.clear();
    world.bootstrap(world.auditor.try_restore(&period.end()).unwrap());
    world.run(10).unwrap();
    assert!(matches!(world.auditor.catalog().breaks()[..], [found] if !found.is_gap));
}

/// The restored cluster passes the archived index and revision before it starts its timeline.
#[test]
fn the_restore_of_a_young_cluster_is_no_gap() {
    let mut world = with_retention(86_400);
    let period = world.auditor.catalog().timelines[0].periods[0].clone();
    world.sites.clear();
    world.server().down_until = Time(u64::MAX);
    world.bootstrap(world.auditor.try_restore(&period.end()).unwrap());
    world.run(40).unwrap();
    world.server().down_until = Time(0);
    world.run(10).unwrap();
    let [found] = world.auditor.catalog().breaks()[..] else { panic!("there are two timelines") };
    assert!(
        found.after.index > found.before.index && !found.before.counters.is_ahead_of(found.after.counters)
    );
    assert!(!found.is_gap && !world.server().reached.contains("gap"));
}

#[test]
fn a_first_segment_that_arrives_late_leaves_no_second_timeline() {
    let settings = with_retention(86_400).settings;
    for seed in 0..150 {
        let mut world = World::new(settings.clone(), Rng::new(seed), false);
        world.is_idle = true;
        world.server().loss_percent = 20;
        world.run(20).unwrap();
        assert!(world.server().tips.len() <= 1, "seed {seed}");
    }
}

#[test]
fn a_clone_does_not_pass_for_the_successor_of_an_idle_original() {
    let mut world = healthy();
    world.is_idle = true;
    world.run(15).unwrap();
    let period = world.auditor.catalog().timelines[0].periods[0].clone();
    world.bootstrap(world.auditor.try_restore(&period.end()).unwrap());
    world.run(65).unwrap();
    assert_eq!(world.auditor.catalog().timelines[0].end, Some(period.last));
    assert!(locate(&world, Target::Latest).unwrap_err().contains("choose one with --timeline"));
}

#[test]
fn an_idle_member_knows_after_a_snapshot_that_the_archive_is_complete() {
    let mut world = healthy_with(|settings| settings.log_bytes_max = 4000);
    let cluster = world.sites[0].cluster.clone();
    let follower = cluster.borrow().follower();
    cluster.borrow_mut().faults.isolated.insert(follower);
    world.run(30).unwrap();
    // The leases and the v2 keys end meanwhile.
    world.is_idle = true;
    world.run(15).unwrap();
    world.sites[0].heal();
    world.run(20).unwrap();
    assert_eq!(world.sites[0].shared[&follower].status().lag, Duration::ZERO);
}

#[test]
fn the_times_of_an_idle_cluster_are_restorable_and_those_of_a_lost_one_are_not() {
    let mut world = healthy();
    world.is_idle = true;
    world.run(60).unwrap();
    let time = world.server().wall_clock();
    world.run(65).unwrap();
    assert_eq!(locate(&world, Target::Time(time)), Ok(revision(&world)));
    world.sites.clear();
    let later = world.server().wall_clock() + 1;
    assert!(locate(&world, Target::Time(later)).unwrap_err().contains("the archive ends with"));
}

#[test]
fn a_new_leader_with_a_wrong_clock_keeps_the_times_of_the_timeline() {
    for skew in [-HOUR, HOUR] {
        let mut world = healthy();
        let cluster = world.sites[0].cluster.clone();
        let leader = cluster.borrow().leader().unwrap();
        let target = cluster.borrow().follower();
        world.sites[0].skews.insert(target, skew);
        world.run(5).unwrap();
        cluster.borrow_mut().submit(leader, Request::MoveLeader { target });
        world.run(5).unwrap();
        let time = world.server().wall_clock();
        let expected = revision(&world);
        world.run(5).unwrap();
        assert_eq!(cluster.borrow().leader(), Some(target));
        assert_eq!(locate(&world, Target::Time(time)), Ok(expected));
        assert!(
            locate(&world, Target::Time(time - HOUR / 2)).unwrap_err().contains("the archive starts with")
        );
    }
}

#[test]
fn the_bucket_dates_the_times_that_a_clock_has_jumped_over() {
    let mut world = healthy();
    world.server().clock_offset += HOUR;
    world.run(3).unwrap();
    let skipped = world.server().wall_clock() - HOUR / 2;
    assert!(locate(&world, Target::Time(skipped)).unwrap_err().contains("--index"));
    world.server().clock_offset -= HOUR;
    world.run(5).unwrap();
    let time = world.server().wall_clock();
    let expected = revision(&world);
    world.run(5).unwrap();
    assert_eq!(locate(&world, Target::Time(time)), Ok(expected));
}

#[test]
fn a_time_that_only_a_wrong_clock_has_shown_is_refused() {
    let mut world = healthy();
    world.server().clock_offset -= HOUR;
    world.run(5).unwrap();
    let time = world.server().wall_clock();
    world.run(5).unwrap();
    assert!(locate(&world, Target::Time(time)).unwrap_err().contains("had left the bucket's clock"));
}

#[test]
fn a_restore_takes_few_requests_however_many_bases_precede_it() {
    let mut world = healthy_with(|settings| {
        settings.size = 1;
        settings.options.base_interval = Duration::from_secs(1);
    });
    world.run(120).unwrap();
    assert!(world.auditor.catalog().timelines[0].periods[0].bases.len() > 50);
    let before = world.server().requests.get();
    let target = Target::Revision(revision(&world) / 2);
    let point = at_once(world.auditor.read_catalog(false).locate(&world.bucket, target)).unwrap();
    world.auditor.try_restore(&point).unwrap();
    let requests = world.server().requests.get() - before;
    assert!(requests < 30, "{requests}");
}

#[test]
fn an_unreadable_old_timeline_does_not_stop_the_archive() {
    let mut world = healthy();
    world.sites.clear();
    world.server().objects.values_mut().for_each(|object| object.access = Access::Denied);
    let old = world.auditor.catalog().timelines[0].timeline;
    let last =
        world.server().objects.keys().rfind(|name| name.starts_with(&old.path("log"))).cloned().unwrap();
    world.server().objects.get_mut(&last).unwrap().access = Access::Cold;
    world.bootstrap(None);
    world.run(10).unwrap();
    world.server().objects.get_mut(&last).unwrap().access = Access::Denied;
    world.server().down_until = Time(u64::MAX);
    world.run(5).unwrap();
    world.auditor.has_damage = true;
    world.may_fork = true;
    world.recover().unwrap();
    assert_eq!(world.auditor.catalog().timelines.len(), 2);
}

#[test]
fn a_failed_verification_gets_a_new_base() {
    let mut world = healthy();
    let period = world.auditor.catalog().timelines[0].periods[0].clone();
    world.server().objects.get_mut(&period.timeline.segment(3)).unwrap().data = None;
    assert!(at_once(verify(&world.bucket, &InMemory, &period, &period.bases)).unwrap_err().needs_new_base());
    at_once(request_base(&world.bucket, period.timeline, &period.bases[0])).unwrap();
    world.run(62).unwrap();
    let period = world.auditor.catalog().timelines[0].periods[0].clone();
    at_once(verify(&world.bucket, &InMemory, &period, &Base::trusted(&period.bases))).unwrap();
    at_once(Replay::to(&world.bucket, &InMemory, &period.end())).unwrap();
}

/// Returns one member that writes a base every two seconds, and keeps them for this long.
fn with_retention(seconds: u64) -> World {
    healthy_with(|settings| {
        settings.size = 1;
        settings.options.retention = Duration::from_secs(seconds);
        settings.options.base_interval = Duration::from_secs(2);
    })
}

#[test]
fn a_verification_ignores_the_minimum_ttl_of_each_member() {
    let mut world = with_retention(86_400);
    world.run(20).unwrap();
    let period = world.auditor.catalog().timelines[0].periods[0].clone();
    for name in period.segments.clone().map(|number| period.timeline.segment(number)) {
        let mut segment: Segment = at_once(format::read(&world.bucket, &name)).unwrap();
        segment.records.iter_mut().for_each(|record| record.lease_ttl_min = 75);
        world.server().objects.get_mut(&name).unwrap().data = Some(format::encode(&segment, 0));
    }
    at_once(verify(&world.bucket, &InMemory, &period, &period.bases)).unwrap();
}

#[test]
fn a_state_that_does_not_fit_into_a_snapshot_fails_its_verification() {
    let mut world = with_retention(86_400);
    world.run(20).unwrap();
    let mut period = world.auditor.catalog().timelines[0].periods[0].clone();
    let (base, name, mut part, user) = (period.bases.iter())
        .find_map(|base| {
            let name = period.timeline.part(&base.name, 0);
            let part: Part = at_once(format::read(&world.bucket, &name)).unwrap();
            let user =
                part.iter().rposition(|(table, key, _)| *table == Table::Auth as u8 && key.len() > 1)?;
            Some((base.clone(), name, part, user))
        })
        .unwrap();
    part[user].1 = [&part[user].1[..], &[b'x'; 40_000]].concat().into();
    world.server().objects.get_mut(&name).unwrap().data = Some(format::encode(&part, 0));
    period.last = at_once(base.manifest(&world.bucket, period.timeline)).unwrap().unwrap().end.mark;
    let error = at_once(verify(&world.bucket, &InMemory, &period, &[base])).unwrap_err();
    assert!(error.to_string().contains("cannot be exported"), "{error}");
}

#[test]
fn a_member_that_cannot_archive_by_design_has_no_lag() {
    let mut cluster = TestCluster::new(1, |_| {});
    cluster.run(Duration::from_secs(6));
    let id = cluster.leader().unwrap();
    cluster.member(id).node.start_feed(0);
    cluster.call(id, Request::Migrate(MigrationRequest::Change(MigrationOp::Begin { source: 9 }))).unwrap();
    cluster.run(Duration::from_secs(5));
    let feed = cluster.member(id).node.feed();
    assert!(feed.is_paused());
    assert_eq!(feed.lag(), Duration::ZERO);
}
