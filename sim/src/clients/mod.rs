//! The simulated clients. Each client has one request in flight, and may never learn its outcome.

mod requests;
mod watchers;

use cairn_core::rng::Rng;

pub use self::requests::Requests;
pub use self::watchers::Watchers;
use crate::cluster::Cluster;
use crate::coverage::Point;
use crate::history::Reply;
use crate::model::Model;
use crate::time::{MS, SECOND};
use crate::workload::maintenance::Maintenance;
use crate::workload::script::{Completion, Script, ScriptHistory};
use crate::workload::v2::V2;
use crate::workload::{auth, draw_script};
use crate::world::{Event, World};

#[derive(Debug)]
struct Client {
    script: Box<dyn Script>,
    /// If set, the client always uses the running member at this position.
    home: Option<usize>,
    /// The number of operations so far. It seeds the generator of the next operation.
    operations: u64,
    /// The history number and start time of the pending operation.
    pending: Option<(u64, u64)>,
}

/// The clients that send unary requests.
#[derive(Debug)]
pub struct Clients {
    clients: Vec<Client>,
    pub(crate) script_history: ScriptHistory,
}

impl Clients {
    /// Creates the clients of a run and schedules their first requests.
    pub(crate) fn start(world: &mut World) -> Self {
        let options = &world.options;
        let mut clients = Vec::new();
        let mut add = |script, home| clients.push(Client { script, home, operations: 0, pending: None });
        for number in 0..options.clients as u64 {
            let mut rng = Rng::derive(options.seed, &[10, number]);
            let home = rng.chance(1, 2).then(|| rng.below(5) as usize);
            add(draw_script(&mut rng, number, options), home);
        }
        for _ in 0..options.v2_clients {
            add(Box::<V2>::default(), None);
        }
        for number in 0..options.auth_clients {
            add(auth::client(number, options.transition), None);
        }
        if options.auth_clients > 0 && options.transition {
            // A call of the lock service stays at one member.
            for (home, name) in auth::USERS.into_iter().enumerate().skip(1) {
                add(auth::contender(name), Some(home));
            }
        }
        if options.maintenance {
            add(Box::<Maintenance>::default(), None);
        }
        for client in 0..clients.len() {
            world.schedule(100 * MS, Event::ClientNext { client });
        }
        Self { clients, script_history: ScriptHistory::default() }
    }

    /// Sends a client's next request. Clients stop when the faults end.
    pub(crate) fn send_next(
        &mut self,
        world: &mut World,
        cluster: &mut Cluster,
        requests: &mut Requests,
        model: &Model,
        index: usize,
    ) {
        if !world.faults_enabled {
            return;
        }
        let running = cluster.members.running();
        if running.is_empty() {
            return world.schedule(100 * MS, Event::ClientNext { client: index });
        }
        let client = &mut self.clients[index];
        let op_id = (index, client.operations);
        let mut rng = Rng::derive(world.seed, &[12, index as u64, client.operations]);
        client.operations += 1;
        if !world.options.selection.includes_op(op_id) {
            return world.schedule(world.options.think.draw(&mut rng), Event::ClientNext { client: index });
        }
        world.trace.record(|recorded| recorded.op_ids.push(op_id));
        let member =
            running[client.home.unwrap_or_else(|| rng.below(running.len() as u64) as usize) % running.len()];
        let request = client.script.next(&mut requests.generator(world, &cluster.members, &mut rng));
        let caller = client.script.identity().caller(cluster.members.has_auth_enabled(member), &model.auth);
        let timeout = if rng.chance(1, 4) { 200 * MS + rng.below(3 * SECOND) } else { 15 * SECOND };
        let timeout =
            if world.options.is_miniature { timeout.min(world.options.outage / 2) } else { timeout };
        let number = requests.send(world, cluster, member, request, Some(index), caller);
        client.pending = Some((number, world.now));
        world.schedule(timeout, Event::ClientTimeout { client: index, number });
    }

    /// Gives up on all pending operations, so that the history has them with an unknown outcome.
    pub(crate) fn abandon_pending(&mut self, world: &mut World) {
        for index in 0..self.clients.len() {
            if let Some((number, _)) = self.clients[index].pending {
                self.complete(world, index, number, None);
            }
        }
    }

    /// Completes operation `number` with its reply, or with `None` after a timeout or a crash. Does nothing
    /// if the client no longer waits for that operation.
    pub(crate) fn complete(&mut self, world: &mut World, index: usize, number: u64, reply: Option<&Reply>) {
        let client = &mut self.clients[index];
        let Some((_, call)) = client.pending.take_if(|(pending, _)| *pending == number) else { return };
        let completion = Completion { client: index as u64, number, call, at: world.now, reply };
        client.script.complete(completion, &mut self.script_history);
        if reply.is_none() {
            world.coverage.hit(Point::OutcomeUnknown);
        }
        let mut rng = Rng::derive(world.seed, &[13, index as u64, client.operations]);
        world.schedule(world.options.think.draw(&mut rng), Event::ClientNext { client: index });
    }
}
