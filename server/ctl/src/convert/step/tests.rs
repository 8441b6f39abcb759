//! Runs the decisions against a model of a cluster, with random members, commands and interruptions.

use cairn_core::rng::Rng;

use super::*;

const SEEDS: u64 = 5000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Unstarted,
    Up,
    Stopped,
    Dead,
}

#[derive(Clone, Debug)]
struct Node {
    id: MemberId,
    host: u64,
    side: Side,
    state: State,
    is_learner: bool,
}

#[derive(Debug)]
struct Model {
    nodes: Vec<Node>,
    leader: MemberId,
    last_id: u64,
    file: Option<Replacement>,
    rng: Rng,
}

#[derive(Debug, PartialEq, Eq)]
enum End {
    Done,
    /// The command has refused, or waits for the operator.
    Refused(String),
    Killed,
}

fn url(host: u64) -> String {
    format!("http://h{host}:1")
}

fn described(old: MemberId, host: u64) -> Replacement {
    Replacement { old, name: format!("m{host}"), peer_urls: vec![url(host)], ..Replacement::default() }
}

impl Model {
    /// Creates a cluster of 1 to 5 voters. Each voter has a fault with a chance of `faults` in 10.
    fn new(seed: u64, faults: u64) -> Self {
        let mut model =
            Self { nodes: Vec::new(), leader: MemberId::NONE, last_id: 0, file: None, rng: Rng::new(seed) };
        for host in 0..=model.rng.below(5) {
            let side = model.side();
            let state = match (model.rng.chance(faults, 10), side == Side::Cairn && model.rng.chance(1, 2)) {
                (false, _) => State::Up,
                (true, true) => State::Stopped,
                (true, false) => State::Dead,
            };
            model.push(host, side, state, false);
        }
        model.elect();
        model
    }

    fn side(&mut self) -> Side {
        if self.rng.chance(1, 2) { Side::Cairn } else { Side::Etcd }
    }

    fn push(&mut self, host: u64, side: Side, state: State, is_learner: bool) {
        self.last_id += 1;
        self.nodes.push(Node { id: MemberId(self.last_id), host, side, state, is_learner });
    }

    fn node(&mut self, id: MemberId) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.id == id).unwrap()
    }

    fn any(&mut self) -> Node {
        self.nodes[self.rng.below(self.nodes.len() as u64) as usize].clone()
    }

    fn voters(&self) -> usize {
        self.nodes.iter().filter(|node| !node.is_learner).count()
    }

    fn dead(&self) -> usize {
        self.nodes.iter().filter(|node| node.state == State::Dead).count()
    }

    fn elect(&mut self) {
        let fit: Vec<_> =
            self.nodes.iter().filter(|node| !node.is_learner && node.state == State::Up).collect();
        let has_quorum = !fit.is_empty() && self.dead() * 2 < self.voters();
        self.leader =
            if has_quorum { fit[self.rng.below(fit.len() as u64) as usize].id } else { MemberId::NONE };
    }

    fn survey(&self) -> Survey {
        let surveyed = |node: &Node| {
            let has_started = node.state != State::Unstarted;
            let has_published = has_started && !(node.is_learner && node.side == Side::Cairn);
            let member = Member {
                id: node.id,
                name: if has_started { format!("m{}", node.host) } else { String::new() },
                peer_urls: vec![url(node.host)],
                client_urls: Vec::from_iter(has_published.then(|| url(node.host))),
                is_learner: node.is_learner,
            };
            let program = match (node.state, node.side) {
                _ if node.is_learner => Program::Unknown("is a learner".to_owned()),
                (State::Up, Side::Etcd) => {
                    Program::Etcd { version: "3.7.1".to_owned(), is_downgrading: false }
                }
                (State::Up, Side::Cairn) => Program::Cairn { in_transition: true },
                (State::Stopped, _) => Program::Stopped,
                _ => Program::Unknown("does not serve".to_owned()),
            };
            Surveyed { member, program }
        };
        Survey { cluster: 1, members: self.nodes.iter().map(surveyed).collect(), leader: self.leader }
    }

    fn open(&self) -> Option<Replacement> {
        self.file.clone().filter(|it| it.is_open(&self.survey()))
    }

    /// Carries out a replacement, and checks each change as etcd and the operator would.
    fn drive(&mut self, mut replacement: Replacement, side: Side, is_run: bool) -> End {
        for _ in 0..50 {
            self.file = Some(replacement.clone());
            if self.rng.chance(1, 6) {
                return End::Killed;
            } else if self.rng.chance(1, 8) {
                self.elect();
            }
            let survey = self.survey();
            let step =
                if is_run { replacement.next_towards(&survey, side) } else { replacement.next(&survey) };
            match step {
                Step::Add => {
                    assert_eq!(
                        (self.dead(), self.voters()),
                        (0, self.nodes.len()),
                        "etcd refuses the learner"
                    );
                    let host = (0..20).find(|host| replacement.peer_urls == [url(*host)]).unwrap();
                    assert!(self.nodes.iter().all(|node| node.host != host), "the host still has a member");
                    replacement.vacated_for = is_run.then_some(side);
                    self.push(host, side, State::Unstarted, true);
                }
                Step::Start(id) => {
                    assert!(!is_run || !replacement.is_in_place || replacement.vacated_for == Some(side));
                    (self.node(id).state, self.node(id).side) = (State::Up, side);
                }
                Step::Promote(id) => {
                    let has_etcd = self.nodes.iter().any(|node| node.side == Side::Etcd && !node.is_learner);
                    assert!(
                        self.node(id).side == Side::Etcd || survey.has_etcd() == has_etcd,
                        "no comparison"
                    );
                    self.node(id).is_learner = false;
                }
                Step::MoveLeader(id) => {
                    assert_eq!(self.node(id).state, State::Up);
                    self.leader = id;
                }
                Step::Remove => {
                    self.nodes.retain(|node| node.id != replacement.old);
                    assert!(
                        self.dead() == 0 && self.nodes.iter().any(|node| node.id == self.leader),
                        "{self:?}"
                    );
                }
                Step::Discard(id) => {
                    assert!(self.node(id).is_learner);
                    self.nodes.retain(|node| node.id != id);
                }
                Step::Done(_) => return End::Done,
                Step::Wait(why) | Step::AwaitService(why) | Step::Refuse(why) => return End::Refused(why),
            }
        }
        panic!("the replacement does not end: {self:?}");
    }

    fn replace(&mut self, described: Replacement, side: Side) -> End {
        match described.admit(&self.survey(), self.open().as_ref(), false) {
            Ok(replacement) => self.drive(replacement, side, false),
            Err(why) => End::Refused(why),
        }
    }

    fn run(&mut self, side: Side, size: Option<usize>) -> End {
        let mut next = self.open();
        for _ in 0..20 {
            match next.take().map(|replacement| self.drive(replacement, side, true)) {
                None | Some(End::Done) => {}
                Some(end) => return end,
            }
            match choose(&self.survey(), side, size) {
                Choice::Replace(replacement) => next = Some(replacement),
                Choice::Wait(why) | Choice::Refuse(why) => return End::Refused(why),
                Choice::Done => return End::Done,
            }
        }
        panic!("the run does not end: {self:?}");
    }
}

/// Repeats a command until it is not killed.
fn repeat(mut command: impl FnMut() -> End) -> End {
    std::iter::repeat_with(&mut command).find(|end| *end != End::Killed).unwrap()
}

#[test]
fn no_sequence_of_replacements_loses_a_voter() {
    let mut done = 0;
    for seed in 0..SEEDS {
        let mut model = Model::new(seed, 2);
        let size = model.voters();
        for _ in 0..6 {
            // The ID is a member's or mistyped. The URLs are that member's, new, or recalled from another command.
            let (node, side) = (model.any(), model.side());
            let old = if model.rng.chance(1, 6) { MemberId(99) } else { node.id };
            let host = [node.host, 10 + model.rng.below(5), model.any().host][model.rng.below(3) as usize];
            let was_open = model.open().is_some();
            let mut end = model.replace(described(old, host), side);
            if end == End::Killed && model.rng.chance(2, 3) {
                end = repeat(|| model.replace(described(old, host), side));
            }
            done += u64::from(end == End::Done);
            assert!(model.voters() + 1 >= size, "seed {seed}: {model:?}");
            if model.open().is_none() || end != End::Killed && !was_open {
                assert!(model.voters() >= size, "seed {seed}: {end:?}, {model:?}");
            }
        }
    }
    assert!(done > SEEDS, "{done}");
}

#[test]
fn a_replacement_succeeds_if_the_other_voters_serve() {
    for seed in 0..SEEDS {
        let mut model = Model::new(seed, 0);
        let (size, old, side) = (model.voters(), model.any(), model.side());
        if size > 2 {
            model.node(old.id).state = [State::Up, State::Dead, State::Stopped][model.rng.below(3) as usize];
            model.node(old.id).side =
                if model.node(old.id).state == State::Stopped { Side::Cairn } else { old.side };
            model.elect();
        }
        let host = if size > 1 && model.rng.chance(1, 2) { old.host } else { 10 };
        assert_eq!(repeat(|| model.replace(described(old.id, host), side)), End::Done, "seed {seed}");
        assert_eq!((model.voters(), model.nodes.len(), model.dead()), (size, size, 0), "seed {seed}");
        assert!(model.nodes.iter().all(|node| node.id != old.id), "seed {seed}");
    }
}

#[test]
fn a_run_survives_interruptions_and_reversals() {
    for seed in 0..SEEDS {
        let mut model = Model::new(seed, seed % 3);
        let (size, mut side) = (model.voters(), model.side());
        let is_healthy = size > 1 && model.nodes.iter().all(|node| node.state == State::Up);
        if model.rng.chance(1, 3) {
            let old = model.any();
            model.replace(described(old.id, old.host), side);
        }
        let confirmed = size.is_multiple_of(2).then_some(size);
        let end = repeat(|| {
            side = if model.rng.chance(1, 4) { model.side() } else { side };
            let end = model.run(side, confirmed);
            assert!(model.voters() + 1 >= size, "seed {seed}: {model:?}");
            end
        });
        assert_eq!((model.voters(), model.nodes.len()), (size, size), "seed {seed}: {end:?}");
        assert!(end == End::Done || !is_healthy, "seed {seed}: {end:?}");
        assert!(end != End::Done || model.nodes.iter().all(|node| node.side == side), "seed {seed}");
    }
}

#[test]
fn a_run_without_its_plan_file_removes_no_further_voter() {
    for seed in 0..SEEDS {
        let mut model = Model::new(seed, 0);
        let (size, side) = (model.voters(), model.side());
        let end = repeat(|| {
            model.file = None;
            let end = model.run(side, None);
            assert!(model.voters() + 1 >= size, "seed {seed}: {model:?}");
            end
        });
        assert!(end != End::Done || model.voters() == size, "seed {seed}: {model:?}");
        assert!(model.voters() == size || model.survey().check_finish(None).is_err(), "seed {seed}");
    }
}

#[test]
fn a_shadow_replaces_the_member_on_its_host() {
    let mut model =
        Model { nodes: Vec::new(), leader: MemberId(2), last_id: 0, file: None, rng: Rng::new(1) };
    (0..3).for_each(|host| model.push(host, Side::Etcd, State::Up, false));
    model.push(9, Side::Cairn, State::Up, true);
    let mut survey = model.survey();
    survey.members[3].member.peer_urls = vec!["http://h1:2".to_owned()];
    let Choice::Replace(chosen) = choose(&survey, Side::Cairn, None) else { panic!() };
    assert_eq!(
        (chosen.old, chosen.is_in_place, chosen.next(&survey)),
        (MemberId(2), false, Step::Promote(MemberId(4)))
    );
    assert_eq!(choose(&survey, Side::Etcd, None), Choice::Done);
}

/// Returns three members of etcd on the hosts 0 to 2, and the replacement of the first in place.
fn three() -> (Survey, Replacement) {
    let mut model =
        Model { nodes: Vec::new(), leader: MemberId(3), last_id: 0, file: None, rng: Rng::new(1) };
    (0..3).for_each(|host| model.push(host, Side::Etcd, State::Up, false));
    let survey = model.survey();
    let Choice::Replace(first) = choose(&survey, Side::Cairn, None) else { panic!() };
    (survey, first)
}

#[test]
fn an_outdated_plan_stops_no_member() {
    let (survey, plan) = three();
    assert!(plan.is_due(&survey, Side::Cairn));
    assert!(!Replacement { voters: 5, ..plan.clone() }.is_due(&survey, Side::Cairn));
    // The host's member has other peer URLs, and has kept its ID, its client URL or its name.
    for kept in 0..3 {
        let mut survey = survey.clone();
        survey.members[0].member = Member {
            id: if kept == 0 { plan.old } else { MemberId(9) },
            client_urls: vec![url(if kept == 1 { 0 } else { 9 })],
            name: if kept == 2 { "m0" } else { "m9" }.to_owned(),
            peer_urls: vec!["https://h0:1".to_owned()],
            is_learner: false,
        };
        assert!(!plan.is_due(&survey, Side::Cairn));
        assert!(matches!(plan.next_towards(&survey, Side::Cairn), Step::Refuse(_)), "{kept}");
    }
}

#[test]
fn odd_names_cost_no_voter() {
    let (mut survey, plan) = three();
    assert!(matches!(Replacement { name: "a,b".into(), ..plan.clone() }.next(&survey), Step::Refuse(_)));
    assert_eq!(plan.initial_cluster(&survey, plan.old), "m0=http://h0:1,m1=http://h1:1,m2=http://h2:1");
    (survey.members[1].member.name, survey.members[2].member.name) = ("m0".into(), "a=b".into());
    assert_eq!(plan.initial_cluster(&survey, plan.old), "m0=http://h0:1,2=http://h1:1,3=http://h2:1");
}

#[test]
fn the_advice_for_a_second_failure_needs_no_second_replacement() {
    let (mut survey, plan) = three();
    survey.members[1].program = Program::Unknown("does not serve".to_owned());
    assert!(matches!(plan.next(&survey), Step::Wait(why) if why.ends_with("replace it first")));
    survey.members.remove(0);
    assert!(matches!(plan.next(&survey), Step::Wait(why) if why.contains("member remove 2")));
}
