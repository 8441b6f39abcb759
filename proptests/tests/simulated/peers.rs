//! Three transports exchange numbered messages and snapshots, while links fail and processes restart.
//!
//! - A message arrives unchanged, and at most once.
//! - Between two reports of an unreachable peer, the messages of a lane arrive in order and without a gap.
//! - A snapshot that is reported as sent was received exactly.
//! - After the faults, every message and snapshot arrives.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use cairn_core::types::MemberId;
use cairn_net::admission::Policy;
use cairn_net::listener::{ListenerOptions, Serving};
use cairn_net::peer::{MESSAGES_PATH, PeerConfig, PeerEvents, SnapshotSink, Transport};
use cairn_net::routes::{Port, RouteTable};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tonic::service::Routes;

use crate::network::{FAULTS, Fate, Network};

const HOSTS: [&str; 3] = ["p1", "p2", "p3"];
/// The time in which a transport must replace a silent connection: a ping, its timeout, a dial and a pause, twice.
const RECONNECT: Duration = Duration::from_secs(15);

/// A sender's process, a recipient, a lane, and the number of reports that the recipient was unreachable.
type Sequence = [u64; 4];

/// What all processes have sent and received.
#[derive(Default)]
struct Ledger {
    /// The number of reports, by process and peer.
    reports: BTreeMap<(u64, MemberId), u64>,
    /// The number of messages that were sent, and the number after the last message that arrived.
    sent: BTreeMap<Sequence, u64>,
    received: BTreeMap<Sequence, u64>,
    snapshots: BTreeSet<(Bytes, Vec<Bytes>)>,
}

#[derive(Clone)]
struct Events {
    process: u64,
    ledger: Arc<Mutex<Ledger>>,
}

struct Sink {
    events: Events,
    header: Bytes,
    chunks: Vec<Bytes>,
}

struct Process {
    events: Events,
    transport: Transport,
    _serving: Serving,
}

/// Returns a message whose size and padding follow from its numbers.
fn message(sequence: Sequence, number: u64) -> Bytes {
    let mut bytes = Vec::new();
    sequence.into_iter().chain([number]).for_each(|word| bytes.put_u64(word));
    bytes.put_bytes(number as u8, if number % 16 == 5 { 40_000 } else { number as usize % 300 });
    bytes.into()
}

impl Events {
    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap()
    }
}

impl PeerEvents for Events {
    fn messages(&self, _: MemberId, messages: Vec<Bytes>) {
        for bytes in messages {
            let mut words = bytes.clone();
            let (sequence, number) = ([(); 4].map(|()| words.get_u64()), words.get_u64());
            assert!(bytes == message(sequence, number), "a message was changed");
            let expected = self.ledger().received.insert(sequence, number + 1);
            assert_eq!(
                expected.unwrap_or(number),
                number,
                "an unreported gap or a repetition in {sequence:?}"
            );
        }
    }

    fn unreachable(&self, to: MemberId) {
        *self.ledger().reports.entry((self.process, to)).or_default() += 1;
    }

    fn lost(&self, _: MemberId) {}

    fn connected(&self, _: MemberId) {}

    fn removed(&self) {
        panic!("no member is removed");
    }

    fn is_removed(&self, _: MemberId) -> bool {
        false
    }

    fn begin_snapshot(&self, _: MemberId, header: Bytes) -> Result<Box<dyn SnapshotSink>, String> {
        Ok(Box::new(Sink { events: self.clone(), header, chunks: Vec::new() }))
    }
}

impl SnapshotSink for Sink {
    fn resume_at(&self) -> u64 {
        self.chunks.len() as u64
    }

    fn chunk(&mut self, seq: u64, payload: Bytes) -> Result<(), String> {
        assert_eq!(seq, self.resume_at());
        self.chunks.push(payload);
        Ok(())
    }

    fn finish(self: Box<Self>, total_crc: u32) -> Result<(), String> {
        assert_eq!(crc32fast::hash(&self.chunks.concat()), total_crc);
        self.events.ledger().snapshots.insert((self.header, self.chunks));
        Ok(())
    }
}

/// Starts a transport and its listener. A member without the framed protocol behaves like an older release.
pub(crate) fn serve(
    network: &Network,
    host: &str,
    config: PeerConfig,
    events: Arc<dyn PeerEvents>,
) -> (Transport, Serving) {
    let config = PeerConfig { dialer: network.dialer(host), uses_blocking_pool: false, ..config };
    let transport = Transport::new(config, events, Handle::current());
    let mut routes = RouteTable::default();
    if network.below(4) > 0 {
        routes.http(MESSAGES_PATH, Policy::Peer, Port::PEER, transport.service().into_upgrade_handler());
    }
    let (http, _) = routes.for_port(Port::Peer);
    let grpc = Routes::new(transport.service().into_server());
    (transport, network.listen(host).serve(http, grpc, ListenerOptions::for_test()).unwrap())
}

impl Process {
    fn start(network: &Network, index: usize, events: Events) -> Self {
        let config = PeerConfig {
            queue_messages_max: network.pick(&[8, 4096]),
            ..PeerConfig::new(7, MemberId(index as u64 + 1))
        };
        let (transport, serving) = serve(network, HOSTS[index], config, Arc::new(events.clone()));
        for (id, host) in (1..).zip(HOSTS) {
            transport.set_peer(MemberId(id), vec![format!("http://{host}:2380")]);
        }
        Self { events, transport, _serving: serving }
    }

    fn send(&self, to: MemberId, lane: u64) -> Sequence {
        let mut ledger = self.events.ledger();
        let process = self.events.process;
        let sequence = [process, to.0, lane, ledger.reports.get(&(process, to)).copied().unwrap_or(0)];
        let sent = ledger.sent.entry(sequence).or_default();
        let message = message(sequence, std::mem::replace(sent, *sent + 1));
        drop(ledger);
        if lane == 0 {
            self.transport.send(to, message)
        } else {
            self.transport.send_urgent(to, message)
        }
        self.transport.flush();
        sequence
    }

    /// Starts a transfer, and returns its outcome later.
    fn send_snapshot(&self, network: &Network, to: MemberId) -> oneshot::Receiver<Result<(), String>> {
        let header = Bytes::from(network.below(u64::MAX).to_string());
        let chunk = |_| Bytes::from(vec![network.below(256) as u8; network.below(20_000) as usize]);
        let chunks: Vec<Bytes> = (0..network.below(30)).map(chunk).collect();
        let (snapshot, events, (done, outcome)) =
            ((header.clone(), chunks.clone()), self.events.clone(), oneshot::channel());
        let done = move |result: Result<(), String>| {
            assert!(
                result.is_err() || events.ledger().snapshots.contains(&snapshot),
                "a snapshot was not received"
            );
            let _ = done.send(result);
        };
        self.transport.send_snapshot(to, header, Box::new(chunks.into_iter().map(Ok)), Box::new(done));
        outcome
    }
}

pub(crate) async fn run(network: Network) {
    let (ledger, mut started) = (Arc::default(), 0);
    let mut start = |index| {
        started += 1;
        Process::start(&network, index, Events { process: started, ledger: Arc::clone(&ledger) })
    };
    let mut processes = [0, 1, 2].map(&mut start);
    let workload = async {
        while network.elapsed() < FAULTS {
            network.pause(40).await;
            let from = network.below(3) as usize;
            let to = (from as u64 + 1 + network.below(2)) % 3 + 1;
            match network.below(500) {
                0 => {
                    network.stop(HOSTS[from], network.pick(&[Fate::Reset, Fate::Silent]));
                    processes[from].transport.stop();
                    network.pause(2_000).await;
                    processes[from] = start(from);
                }
                1..5 => drop(processes[from].send_snapshot(&network, MemberId(to))),
                5..15 => processes[from]
                    .transport
                    .set_relay(MemberId(to), network.pick(&[None, Some(MemberId(5 - from as u64 - to))])),
                _ => drop(processes[from].send(MemberId(to), network.below(2))),
            }
        }
    };
    tokio::join!(workload, network.inject_faults(&HOSTS));

    sleep(RECONNECT).await;
    for (from, process) in (1..).zip(&processes) {
        for to in (1..=3).filter(|to| *to != from) {
            let sequences = [0, 1].map(|lane| process.send(MemberId(to), lane));
            // An older transfer may still interrupt this one, which then resumes.
            let outcome = timeout(RECONNECT, process.send_snapshot(&network, MemberId(to))).await;
            assert_eq!(outcome, Ok(Ok(Ok(()))), "the snapshot from {from} to {to}");
            sleep(Duration::from_secs(1)).await;
            let ledger = process.events.ledger();
            for sequence in sequences {
                assert_eq!(
                    ledger.received.get(&sequence),
                    ledger.sent.get(&sequence),
                    "{sequence:?} after the faults"
                );
            }
        }
    }
}
