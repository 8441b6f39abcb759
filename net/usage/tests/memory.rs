//! Measures the peak memory of the counts in a process of its own, with the longest names and a full history.
//!
//! The tables are full after a few thousand keys. `CAIRN_KEYS=10000000` with `--release` shows that more keys change nothing.

#![allow(clippy::unwrap_used, reason = "the whole crate is a test")]

use std::net::Ipv4Addr;
use std::time::Duration;

use cairn_usage::{
    Action, Client, Dimension, Kind, Operation, Order, PERIOD, Returned, Subject, Tickets, Usage,
};

const CLIENTS: u32 = 10_000;
/// More than an hour, and the moment at which the history has the most spans.
const PERIODS: u32 = 425;
/// The keys of a period that only fills its span of the history.
const SPAN_KEYS: u32 = 70;
/// The last periods share all other keys.
const BUSY_PERIODS: u32 = 5;

fn memory_kib(field: &str) -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    line.trim_end_matches("kB").trim().parse().unwrap()
}

#[test]
fn the_counts_fit_into_eight_mebibytes_and_find_the_hot_key() {
    let keys = std::env::var("CAIRN_KEYS").map_or(100_000, |keys| keys.parse::<u32>().unwrap());
    let before = memory_kib("VmRSS:");
    let usage = Usage::new(7);
    let mut tickets = Tickets::default();
    let mut in_flight = Vec::new();
    let long = "x".repeat(80);
    let mut number = 0_u32;
    for period in 1..=PERIODS {
        let is_busy = period > PERIODS - BUSY_PERIODS;
        for _ in 0..if is_busy { keys / BUSY_PERIODS } else { SPAN_KEYS } {
            number += 1;
            // Letters make each key a prefix of its own, without a parent.
            let word: String = number.to_string().bytes().map(|digit| char::from(digit + 49)).collect();
            let key =
                if number.is_multiple_of(200) { "hot".to_owned() } else { format!("{word}{long}{long}") };
            let address = Some(Ipv4Addr::from(number % CLIENTS).into());
            let mut ticket = tickets.take(Client {
                user: long.as_bytes(),
                certificate: long.as_bytes(),
                address,
                port: 1,
            });
            // A write reaches all tables.
            let write =
                Operation { action: Action::Write, kind: Kind::Key, bytes: 200, ..Operation::default() };
            ticket.push(Operation { key: key.as_bytes(), ..write });
            usage.count(&ticket, Duration::ZERO, |_| Some(Returned::default()));
            in_flight.push(ticket);
            if in_flight.len() == 1024 {
                in_flight.drain(..).for_each(|ticket| tickets.give_back(ticket));
            }
        }
        if is_busy {
            let mut summary = usage.summary(Dimension::Keys, Duration::MAX, PERIOD * period);
            summary.sort(Order::Load);
            assert_eq!(Subject::decode(&summary.rows[0].name).bytes, b"hot");
        }
        usage.end_period(PERIOD * period);
    }
    let peak = memory_kib("VmHWM:") - before;
    println!("{number} requests of {CLIENTS} clients: {peak} KiB at the peak");
    assert!(peak <= 8 << 10, "{peak} KiB");
}
