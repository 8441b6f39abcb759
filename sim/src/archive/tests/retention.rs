//! Scenarios of retention: short timelines, wrong clocks, and clones with another window.

use cairn_core::record::Mark;

use super::*;

#[test]
fn timelines_expire_although_none_outlasts_the_window() {
    let mut world = with_retention(10);
    let id = world.sites[0].cluster.borrow().ids()[0];
    for _ in 0..10 {
        world.server().capacity = 0;
        world.run(2).unwrap();
        world.sites[0].restart(id);
        world.heal();
        world.run(5).unwrap();
        world.auditor.audit().unwrap();
    }
    assert!(world.server().tips.len() > 8);
    assert!(world.auditor.catalog().timelines.len() <= 4);
}

#[test]
fn a_jump_of_the_only_clock_deletes_nothing() {
    let mut world = with_retention(120);
    let first = world.auditor.catalog().timelines[0].periods[0].first;
    world.server().clock_offset += HOUR;
    world.server().clock_error += HOUR;
    world.run(70).unwrap();
    assert_eq!(world.auditor.catalog().timelines[0].periods[0].first, first);
}

#[test]
fn a_clock_that_keeps_jumping_away_and_back_deletes_nothing() {
    let mut world = with_retention(120);
    let first = first_point(&world);
    for step in [HOUR, -HOUR].repeat(25) {
        world.server().clock_offset += step;
        world.server().clock_error += step;
        world.run(2).unwrap();
    }
    assert_eq!(first_point(&world), first);
}

#[test]
fn an_idle_original_keeps_the_timeline_of_a_clone_that_a_wrong_clock_has_dated() {
    let mut world = with_retention(20);
    world.run(30).unwrap();
    world.is_idle = true;
    world.run(15).unwrap();
    world.server().clock_offset -= HOUR;
    world.server().clock_error -= HOUR;
    world.bootstrap(None);
    world.run(15).unwrap();
    assert_eq!(world.auditor.catalog().timelines.len(), 2);
    assert!(!world.server().reached.contains("deleted timeline"));
}

#[test]
fn a_step_back_ages_no_earlier_timeline() {
    let mut world = with_retention(120);
    let first = first_point(&world);
    world.run(60).unwrap();
    for step in [-HOUR, HOUR] {
        world.server().clock_offset += step;
        world.server().clock_error += step;
        world.run(20).unwrap();
        let end = world.auditor.catalog().periods().next_back().unwrap().end();
        world.sites.clear();
        world.bootstrap(world.auditor.try_restore(&end).unwrap());
    }
    world.run(5).unwrap();
    assert_eq!(first_point(&world), first);
}

#[test]
fn bases_that_are_dated_in_the_future_expire() {
    let mut world = with_retention(10);
    world.server().clock_error = HOUR;
    world.run(20).unwrap();
    world.server().clock_error = 0;
    let first = world.auditor.catalog().timelines[0].end.unwrap();
    world.run(25).unwrap();
    assert!(first_point(&world).index > first.index);
}

#[test]
fn a_shorter_retention_applies_only_after_the_longer_one_has_gone() {
    let mut world = with_retention(86_400);
    let first = first_point(&world);
    start_clone(&mut world);
    world.run(250).unwrap();
    assert_eq!(first_point(&world), first);
    world.sites.remove(0);
    world.run(200).unwrap();
    let catalog = world.auditor.catalog();
    let (timeline, _) = world.sites[0].shared.values().find_map(|shared| shared.status().end()).unwrap();
    assert!(catalog.periods().find(|period| period.timeline == timeline).unwrap().bases.len() < 10);
}

#[test]
fn the_timeline_of_a_stopped_original_keeps_its_own_retention() {
    let mut world = with_retention(250);
    let first = first_point(&world);
    let restored = world.auditor.catalog().periods().next().unwrap().end();
    world.run(5).unwrap();
    world.sites.clear();
    world.settings.options.retention = Duration::from_secs(10);
    world.bootstrap(world.auditor.try_restore(&restored).unwrap());
    world.run(235).unwrap();
    // The original's claim has expired, so the clone prunes its own timeline.
    assert!(world.auditor.catalog().periods().next_back().unwrap().bases.len() < 10);
    assert_eq!(first_point(&world), first);

    world.run(40).unwrap();
    let directory = restored.period.timeline.path("");
    assert!(!world.server().objects.keys().any(|name| name.starts_with(&directory)));
}

#[test]
fn a_shorter_retention_makes_room_in_the_timeline_before_the_restart() {
    let mut world = with_retention(86_400);
    world.run(30).unwrap();
    let first = first_point(&world);
    world.server().capacity = 0;
    world.run(2).unwrap();
    let id = world.sites[0].cluster.borrow().ids()[0];
    world.sites[0].settings.options.retention = Duration::from_secs(10);
    world.sites[0].restart(id);
    world.heal();
    world.run(5).unwrap();
    assert_eq!(world.auditor.catalog().timelines.len(), 2);

    world.server().capacity = 0;
    world.run(50).unwrap();
    assert_ne!(first_point(&world), first);
}

/// With a fixed capacity, each deletion makes room for one object.
#[test]
fn a_clone_deletes_no_history_from_a_full_bucket() {
    for (is_idle, has_capacity) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut world = with_retention(86_400);
        world.run(30).unwrap();
        let first = first_point(&world);
        let capacity = if has_capacity { world.server().objects.len() } else { 0 };
        world.server().capacity = capacity;
        start_clone(&mut world);
        world.is_idle = is_idle;
        world.run(220).unwrap();
        assert_eq!(first_point(&world), first);

        // This is the manual's remedy for a defended claim whose leader has gone.
        world.sites.remove(0);
        world.server().objects.retain(|name, _| !name.contains("/retention/"));
        world.is_idle = false;
        world.run(30).unwrap();
        assert_ne!(first_point(&world), first);
    }
}

#[test]
fn a_leader_keeps_its_claim_during_a_long_base() {
    let mut world = with_retention(86_400);
    world.server().part_delay = Duration::from_secs(1000);
    world.run(5).unwrap();
    world.server().part_delay = Duration::ZERO;
    start_clone(&mut world);
    world.run(220).unwrap();
    let server = world.server();
    assert!(
        server
            .tips
            .keys()
            .all(|timeline| server.objects.contains_key(&format!("{timeline}log/000000/00/00")))
    );
}

/// Starts a clone with a retention of at most ten seconds.
fn start_clone(world: &mut World) {
    world.is_idle = true;
    world.settings.options.retention = Duration::from_secs(10);
    world.clone_site(0);
    world.run(5).unwrap();
    world.is_idle = false;
}

fn first_point(world: &World) -> Mark {
    world.auditor.catalog().periods().next().unwrap().first
}
