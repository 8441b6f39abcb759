//! A sample of seeds, and scenarios whose exact outcome the random runs do not judge.

use cairn_archive::format::{self, Segment};

use super::*;

/// Returns three members that have archived for ten seconds.
fn healthy() -> World {
    let (cluster, day) = (membership(3).id(), Duration::from_secs(86_400));
    let options = Options {
        cluster,
        retention: day,
        base_interval: day,
        object_bytes: 1 << 20,
        release: String::new(),
    };
    let mut world = World::new(
        Settings { options, size: 3, log_bytes_max: 1 << 20, flush_entries_max: 4 },
        Rng::new(1),
        false,
    );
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
    for situation in ["ambiguous time", "deleted timeline", "diverged base", "late write", "refused restore"]
    {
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
    cluster.borrow_mut().submit(leader, cairn_core::api::Request::MoveLeader { target });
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
            cluster.borrow_mut().submit(leader, cairn_core::api::Request::MoveLeader { target });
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
