//! Tests which rows the counts report.

use std::net::Ipv4Addr;

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

fn read(usage: &Usage, client: u32, key: &str, bytes: u64) {
    let mut ticket =
        Ticket::new(Client { address: Some(Ipv4Addr::from(client).into()), ..Client::default() });
    ticket.push(Operation { kind: Kind::Key, key: key.as_bytes(), ..Operation::default() });
    usage.count(&ticket, Duration::ZERO, |_| Some(Returned { bytes, ..Returned::default() }));
}

fn first(usage: &Usage, dimension: Dimension, order: Order) -> Row {
    let mut summary = usage.summary(dimension, HOUR, PERIOD);
    summary.sort(order);
    summary.rows.swap_remove(0)
}

fn name(row: &Row) -> String {
    Subject::decode(&row.name).to_string()
}

#[test]
fn a_late_hot_key_and_a_single_large_read_surface_among_distinct_keys() {
    for seed in 0..3 {
        let usage = Usage::new(seed);
        for number in 0..60_000 {
            read(&usage, 100 + number % 10_000, &format!("/cold/{number}"), 10);
            if number >= 30_000 && number % 50 == 0 {
                read(&usage, 1, "/hot", 10);
            }
            if number == 30_000 {
                read(&usage, 2, "/large", 1 << 20);
            }
        }
        usage.end_period(PERIOD);
        let hot = first(&usage, Dimension::Keys, Order::Load);
        assert_eq!(name(&hot), "/hot");
        assert!((540..=600).contains(&hot.counts.requests), "{hot:?}");
        let client = first(&usage, Dimension::Clients, Order::Load).name;
        assert_eq!(Client::decode(&client, 0).to_string(), "0.0.0.1");
        assert_eq!(hot.partner.winner(hot.counts.load), Some(&client));
        assert_eq!(name(&first(&usage, Dimension::Keys, Order::Sent)), "/large");
        let cold = first(&usage, Dimension::Prefixes, Order::Load);
        assert_eq!(cold.counts.requests, 60_000);
        assert_eq!(cold.partner.winner(cold.counts.load), None, "no client has a large share");
    }
}

#[test]
fn many_light_prefixes_surface_as_their_parent() {
    for tenants in [300, 30_000] {
        let usage = Usage::new(1);
        for number in 0..30_000 {
            let letters: String =
                (number % tenants).to_string().bytes().map(|digit| char::from(digit + 49)).collect();
            read(&usage, 1, &format!("/tenants/{letters}/key"), 0);
            if number % 4 == 0 {
                read(&usage, 1, "/other/key", 0);
            }
        }
        usage.end_period(PERIOD);
        assert_eq!(name(&first(&usage, Dimension::Prefixes, Order::Load)), "/tenants/*");
    }
}

#[test]
fn a_window_covers_its_periods_once_and_the_history_ends() {
    let usage = Usage::new(1);
    read(&usage, 1, "/burst", 1 << 30);
    for period in 1..=500 {
        read(&usage, 1, "/steady", 0);
        let now = PERIOD * period;
        usage.end_period(now);
        for window in [PERIOD, 30 * PERIOD, HOUR] {
            let summary = usage.summary(Dimension::Keys, window, now);
            let covered = Duration::from_secs_f64(summary.seconds);
            assert!(covered >= window.min(now) && covered <= window * 6 / 5, "{covered:?} for {window:?}");
            let steady = summary.rows.iter().find(|row| name(row) == "/steady").unwrap();
            assert_eq!(steady.counts.requests, covered.as_secs() / PERIOD.as_secs());
            assert_eq!(summary.rows.iter().any(|row| name(row) == "/burst"), covered == now);
        }
    }
    let rates = usage.rates(500 * PERIOD);
    assert_eq!(rates.len(), 361);
    assert!(rates[1..].iter().all(|rates| rates.requests == 0.1));
}

#[test]
fn a_transaction_is_one_request_of_its_client_and_one_of_each_key() {
    let usage = Usage::new(1);
    let mut ticket = Ticket::new(Client::default());
    for (action, key) in
        [(Action::Read, b"a"), (Action::Write, b"b"), (Action::Write, b"c"), (Action::Write, b"d")]
    {
        ticket.push(Operation { action, kind: Kind::Key, key, bytes: 5, ..Operation::default() });
    }
    usage.count(&ticket, Duration::from_micros(7), |operation| {
        (operation.key != b"d").then(Returned::default)
    });
    let client = first(&usage, Dimension::Clients, Order::Load).counts;
    assert_eq!([client.requests, client.writes, client.received_bytes, client.micros], [1, 1, 15, 7]);
    let keys = usage.summary(Dimension::Keys, HOUR, PERIOD);
    assert_eq!(keys.rows.iter().map(name).collect::<Vec<_>>(), ["a", "b", "c"]);
    assert_eq!(keys.total, client);
}

#[test]
fn names_are_printable() {
    assert_eq!(printable(b"a\x1b[2J\n\\\xff"), r"a\x1b[2J\n\\\xff");
    assert_eq!(printable("\u{e9}\u{202e}\u{9b}".as_bytes()), "\u{e9}\\u{202e}\\u{9b}");
    assert_eq!(Client::decode(&[0, 1, 2], 0), Client::default());
}

fn client(address: u32, port: u16) -> Client<'static> {
    Client { address: Some(Ipv4Addr::from(address).into()), port, ..Client::default() }
}

#[test]
fn only_successful_writes_decide_the_writer_of_a_prefix() {
    let usage = Usage::new(1);
    let write = |address, bytes, has_failed| {
        let mut ticket = Ticket::new(client(address, 0));
        let key = b"/jobs/state";
        ticket.push(Operation { action: Action::Write, kind: Kind::Key, key, bytes, ..Operation::default() });
        usage.count(&ticket, Duration::ZERO, |_| Some(Returned { has_failed, ..Returned::default() }));
    };
    write(1, 20_000, false);
    for _ in 0..100 {
        read(&usage, 2, "/jobs/state", 20_000);
        write(3, 20, false);
        write(4, 20_000, true);
    }
    usage.end_period(PERIOD);
    let main = usage.summary(Dimension::Writers, HOUR, PERIOD).main_holder(Dimension::Writers);
    assert_eq!((main.holder(), main.used), (Some(client(1, 0)), 22_000));
}

#[test]
fn a_password_check_outweighs_many_reads_and_counts_once() {
    let usage = Usage::new(1);
    (0..1000).for_each(|_| read(&usage, 2, "/app/a", 10));
    let mut ticket = Ticket::new(client(1, 0));
    ticket.set_overhead(Overhead { cpu_micros: 60_000, is_new_connection: true });
    for key in [b"a", b"b"] {
        ticket.push(Operation { kind: Kind::Key, key, ..Operation::default() });
    }
    usage.count(&ticket, Duration::ZERO, |_| Some(Returned::default()));
    let row = first(&usage, Dimension::Clients, Order::Load);
    assert_eq!((Client::decode(&row.name, 0), row.counts.connections), (client(1, 0), 1));
}

#[test]
fn many_connections_of_one_client_are_one_holder() {
    let mut holders = Holders::default();
    holders.add(client(1, 7), None, 50);
    (1..=60).for_each(|port| holders.add(client(2, port), Some(Subject::of_range(b"/a", b"")), 1));
    let largest = holders.largest();
    assert_eq!((largest.used, largest.held, largest.holder()), (110, 60, Some(client(2, 0))));
    assert_eq!(Subject::decode(&largest.subject.unwrap()).to_string(), "/a");
}
