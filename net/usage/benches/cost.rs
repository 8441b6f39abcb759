//! Measures the CPU time that counting adds to a request: filling its ticket, counting it, and ending the periods.
//!
//! The times are those of the threads on a CPU, so a busy machine changes them little. Each case subtracts a run that only
//! builds the keys and touches the same memory. Linux only.
//!
//! On a busy virtual machine with two Xeon cores at 2 GHz, counting takes 0.32 us per request with one key and one
//! client, and 0.43 us with ten million keys and 10,000 clients. That is about 1% of a request's CPU time.

use std::hint::black_box;
use std::net::Ipv4Addr;
use std::time::Duration;

use cairn_usage::{Action, Client, Dimension, Kind, Operation, PERIOD, Returned, Tickets, Usage};

const REQUESTS: u64 = 2_000_000;
/// The requests of a period at 50,000 a second.
const PERIOD_REQUESTS: u64 = 500_000;
/// The requests that the event loop accepts before it responds to them.
const BATCH: u64 = 50;
/// The memory that stands for the rest of the server. It is larger than a core's caches.
const OTHER_BYTES: usize = 16 << 20;
const RUNS: usize = 3;

#[derive(Clone, Copy)]
struct Case {
    keys: u64,
    clients: u64,
    /// A server counts on one thread at a time, apart from refusals and large lists.
    threads: u64,
    /// The other memory that each request touches.
    other_bytes: usize,
}

fn main() {
    let one = Case { keys: 1, clients: 1, threads: 1, other_bytes: 0 };
    let many = Case { keys: 10_000_000, clients: 10_000, ..one };
    for (name, case) in [
        ("one key, one client", one),
        ("ten million keys, one client", Case { clients: 1, ..many }),
        ("ten million keys, 10,000 clients", many),
        ("the same, with 4 KiB of other memory per request", Case { other_bytes: 4096, ..many }),
        ("the same, on two threads", Case { other_bytes: 4096, threads: 2, ..many }),
        ("two threads that do nothing but count", Case { threads: 2, ..many }),
    ] {
        let mut nanos = [(); RUNS].map(|()| run(case, true).saturating_sub(run(case, false)) / REQUESTS);
        nanos.sort_unstable();
        println!("{:>4} ns per request ({}-{}): {name}", nanos[RUNS / 2], nanos[0], nanos[RUNS - 1]);
    }
}

/// Returns the nanoseconds of all threads.
fn run(case: Case, counts: bool) -> u64 {
    let usage = Usage::new(7);
    let usage = counts.then_some(&usage);
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            (0..case.threads).map(|index| scope.spawn(move || serve(case, index, usage))).collect();
        threads.into_iter().map(|thread| thread.join().expect("the thread does not panic")).sum()
    })
}

fn serve(case: Case, index: u64, usage: Option<&Usage>) -> u64 {
    let mut key = *b"/registry/pods/production/frontend-5d8f7c9b6d-00000000";
    let mut other = vec![1_u8; OTHER_BYTES];
    let mut tickets = Tickets::default();
    let mut in_flight = Vec::new();
    let share = REQUESTS / case.threads;
    let started = cpu_nanos();
    for number in index * share + 1..=(index + 1) * share {
        let random = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16;
        *key.last_chunk_mut().expect("the key is long enough") = (random % case.keys).to_be_bytes();
        let address = Some(Ipv4Addr::from((random % case.clients) as u32).into());
        let client = black_box(Client {
            user: b"root",
            certificate: b"kube-apiserver-etcd-client",
            address,
            port: 40_000,
        });
        let start = number as usize * case.other_bytes % OTHER_BYTES;
        black_box(&mut other)[start..][..case.other_bytes].iter_mut().step_by(64).for_each(|byte| *byte ^= 1);
        let key = black_box(&key[..]);
        let Some(usage) = usage else { continue };

        let mut ticket = tickets.take(client);
        ticket.push(Operation {
            action: Action::Write,
            kind: Kind::Key,
            key,
            bytes: 300,
            ..Operation::default()
        });
        in_flight.push(ticket);
        if number.is_multiple_of(BATCH) {
            for ticket in in_flight.drain(..) {
                usage.count(&ticket, black_box(Duration::from_micros(900)), |_| {
                    black_box(Some(Returned::default()))
                });
                tickets.give_back(ticket);
            }
        }
        // A live view asks five times in each period.
        if number.is_multiple_of(PERIOD_REQUESTS / 5) {
            black_box(usage.summary(Dimension::Keys, Duration::MAX, PERIOD));
        }
        if number.is_multiple_of(PERIOD_REQUESTS) {
            usage.end_period(PERIOD);
        }
    }
    cpu_nanos() - started
}

fn cpu_nanos() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").expect("the system is Linux");
    text.split(' ').next().and_then(|nanos| nanos.parse().ok()).expect("the first field is a number")
}
