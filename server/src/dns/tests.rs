use std::sync::Arc;

use cairn_client::follow::{Change, Row};
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{Name, RecordType};

use super::DnsOptions;
use super::answer::{Answer, Item, Zones};
use super::table::Table;

fn row(key: &str, value: &str, lease: i64) -> Row {
    Row { key: key.to_owned().into(), value: value.to_owned().into(), lease }
}

/// Creates the zones with these keys below `/skydns`.
fn zones(rows: &[(&str, &str)]) -> (Zones, Arc<Table>) {
    let table = Arc::new(Table::new("/skydns".to_owned()));
    let rows = rows.iter().map(|(key, value)| row(&format!("/skydns/{key}"), value, 0));
    table.change(Change::All(rows.collect()));
    let domains = ["skydns.test.", "1.0.10.in-addr.arpa."].map(|name| Name::from_ascii(name).unwrap());
    (Zones::new(domains.to_vec(), table.clone()), table)
}

fn query(zones: &Zones, name: &str, kind: RecordType) -> Answer {
    let name = Name::from_ascii(name).unwrap();
    let zone = zones.zone(&name).expect("the name is ours").clone();
    zones.answer(&zone, &name, kind)
}

fn texts(items: &[Item]) -> Vec<String> {
    let text = |item: &Item| match item {
        Item::Record(record) => {
            format!("{} {} {} {}", record.name, record.ttl, record.record_type(), record.data)
        }
        Item::Alias(record, ..) => format!("{} -> {}", record.name, record.data),
        Item::Lookup(name, kind) => format!("? {name} {kind}"),
    };
    let mut texts: Vec<String> = items.iter().map(text).collect();
    texts.sort();
    texts
}

#[test]
fn addresses_are_found_at_a_name_and_below_it() {
    let (zones, _) = zones(&[
        ("test/skydns/web/a", r#"{"host":"10.0.0.1","ttl":60}"#),
        ("test/skydns/web/b", r#"{"Host":"10.0.0.2","port":null}"#),
        ("test/skydns/web/c", r#"{"host":"::1"}"#),
        ("test/skydns/website", r#"{"host":"10.0.0.9"}"#),
    ]);
    let both = ["WEB.skydns.test. 300 A 10.0.0.2", "WEB.skydns.test. 60 A 10.0.0.1"];
    assert_eq!(texts(&query(&zones, "WEB.skydns.test.", RecordType::A).answers), both);
    assert_eq!(texts(&query(&zones, "a.web.skydns.test.", RecordType::A).answers).len(), 1);
    assert_eq!(
        texts(&query(&zones, "web.skydns.test.", RecordType::AAAA).answers),
        ["web.skydns.test. 300 AAAA ::1"]
    );
    let missing = query(&zones, "mail.skydns.test.", RecordType::A);
    assert_eq!((missing.code, missing.authority.is_some()), (ResponseCode::NXDomain, true));
    let other = query(&zones, "web.skydns.test.", RecordType::HINFO);
    assert_eq!(
        (other.code, other.answers.len(), other.authority.is_some()),
        (ResponseCode::NoError, 0, true)
    );
}

#[test]
fn srv_records_have_scaled_weights_and_targets_from_keys() {
    let (zones, _) = zones(&[
        ("test/skydns/db/x1", r#"{"host":"10.0.0.1","port":5432,"weight":30}"#),
        ("test/skydns/db/x2", r#"{"host":"10.0.0.2","port":5432,"weight":10,"targetstrip":1}"#),
        ("test/skydns/db/x3", r#"{"host":"x1.db.skydns.test","port":1,"priority":20}"#),
        ("test/skydns/db/x4", r#"{"host":"db.example.org","port":2,"priority":30}"#),
        ("test/skydns/db/x5", r#"{"host":"10.0.0.5","port":-1,"priority":40}"#),
    ]);
    let answer = query(&zones, "db.skydns.test.", RecordType::SRV);
    assert_eq!(
        texts(&answer.answers),
        [
            "db.skydns.test. 300 SRV 10 25 5432 db.skydns.test.",
            "db.skydns.test. 300 SRV 10 75 5432 x1.db.skydns.test.",
            "db.skydns.test. 300 SRV 20 100 1 x1.db.skydns.test.",
            "db.skydns.test. 300 SRV 30 100 2 db.example.org.",
        ]
    );
    assert_eq!(
        texts(&answer.additionals),
        [
            "? db.example.org. A",
            "? db.example.org. AAAA",
            "db.skydns.test. 300 A 10.0.0.2",
            "x1.db.skydns.test. 300 A 10.0.0.1",
        ]
    );
}

#[test]
fn aliases_are_followed_without_loops() {
    let (zones, _) = zones(&[
        ("test/skydns/www", r#"{"host":"web.skydns.test"}"#),
        ("test/skydns/web", r#"{"host":"10.0.0.1"}"#),
        ("test/skydns/out", r#"{"host":"example.org"}"#),
        ("test/skydns/loop1", r#"{"host":"loop2.skydns.test"}"#),
        ("test/skydns/loop2", r#"{"host":"loop1.skydns.test"}"#),
        ("test/skydns/self", r#"{"host":"self.skydns.test"}"#),
    ]);
    assert_eq!(
        texts(&query(&zones, "www.skydns.test.", RecordType::A).answers),
        ["web.skydns.test. 300 A 10.0.0.1", "www.skydns.test. 300 CNAME web.skydns.test."]
    );
    assert_eq!(
        texts(&query(&zones, "www.skydns.test.", RecordType::CNAME).answers),
        ["www.skydns.test. 300 CNAME web.skydns.test."]
    );
    assert_eq!(
        texts(&query(&zones, "out.skydns.test.", RecordType::A).answers),
        ["out.skydns.test. -> example.org."]
    );
    for name in ["loop1.skydns.test.", "self.skydns.test."] {
        assert_eq!(texts(&query(&zones, name, RecordType::A).answers), [""; 0], "{name}");
    }
}

/// external-dns appends a random label to each key, and stores its ownership note in the text.
#[test]
fn records_of_external_dns_are_served() {
    let (zones, _) = zones(&[
        ("test/skydns/web/1a", r#"{"host":"10.0.0.1","text":"owner","targetstrip":1}"#),
        ("test/skydns/www/2b", r#"{"host":"web.skydns.test","text":"owner","targetstrip":1}"#),
        ("arpa/in-addr/10/0/1/7/3c", r#"{"host":"web.skydns.test","text":"owner","targetstrip":1}"#),
    ]);
    let answers = |name: &str, kind| texts(&query(&zones, name, kind).answers);
    let alias = "www.skydns.test. 300 CNAME web.skydns.test.";
    assert_eq!(answers("www.skydns.test.", RecordType::A), ["web.skydns.test. 300 A 10.0.0.1", alias]);
    assert_eq!(answers("www.skydns.test.", RecordType::CNAME), [alias]);
    assert_eq!(answers("www.skydns.test.", RecordType::TXT), ["www.skydns.test. 300 TXT owner"]);
    assert_eq!(
        answers("7.1.0.10.in-addr.arpa.", RecordType::PTR),
        ["7.1.0.10.in-addr.arpa. 300 PTR web.skydns.test."]
    );
    for (name, kind) in [
        ("web.skydns.test.", RecordType::CNAME),
        ("skydns.test.", RecordType::CNAME),
        ("1.0.10.in-addr.arpa.", RecordType::PTR),
    ] {
        assert_eq!(answers(name, kind), [""; 0], "{name}");
    }
}

#[test]
fn txt_ptr_apex_and_ns_records_are_served() {
    let long = "x".repeat(300);
    let (zones, _) = zones(&[
        ("test/skydns/note", &format!(r#"{{"text":"{long}"}}"#)),
        ("arpa/in-addr/10/0/1/7", r#"{"host":"seven.skydns.test"}"#),
        ("test/skydns/dns/apex/1", r#"{"host":"10.0.0.1"}"#),
        ("test/skydns/dns/ns/ns1", r#"{"host":"10.0.0.53"}"#),
    ]);
    let Item::Record(record) = &query(&zones, "note.skydns.test.", RecordType::TXT).answers[0] else {
        panic!()
    };
    assert!(matches!(&record.data, hickory_proto::rr::RData::TXT(text) if text.txt_data[1].len() == 45));
    assert_eq!(
        texts(&query(&zones, "7.1.0.10.in-addr.arpa.", RecordType::PTR).answers),
        ["7.1.0.10.in-addr.arpa. 300 PTR seven.skydns.test."]
    );
    assert_eq!(texts(&query(&zones, "skydns.test.", RecordType::A).answers), ["skydns.test. 300 A 10.0.0.1"]);
    let servers = query(&zones, "skydns.test.", RecordType::NS);
    assert_eq!(texts(&servers.answers), ["skydns.test. 300 NS ns1.ns.dns.skydns.test."]);
    assert_eq!(texts(&servers.additionals), ["ns1.ns.dns.skydns.test. 300 A 10.0.0.53"]);
}

#[test]
fn a_wildcard_matches_one_label() {
    let (zones, _) = zones(&[
        ("test/skydns/east/web/1", r#"{"host":"10.0.0.1"}"#),
        ("test/skydns/west/web/1", r#"{"host":"10.0.0.2"}"#),
        ("test/skydns/west/db/1", r#"{"host":"10.0.0.3"}"#),
    ]);
    let count = |name| query(&zones, name, RecordType::A).answers.len();
    assert_eq!(count("web.*.skydns.test."), 2);
    assert_eq!(count("any.west.skydns.test."), 2);
    assert_eq!(count("1.db.*.skydns.test."), 1);
}

#[test]
fn groups_are_not_mixed_in_an_answer() {
    let rows = [
        ("test/skydns/dom/a", r#"{"host":"10.0.0.1","group":"g1"}"#),
        ("test/skydns/dom/b", r#"{"host":"10.0.0.2","group":"g1"}"#),
        ("test/skydns/dom/sub/c", r#"{"host":"10.0.0.3","group":"g2"}"#),
        ("test/skydns/dom/sub/d", r#"{"host":"10.0.0.4"}"#),
    ];
    let (one, _) = zones(&rows);
    assert_eq!(query(&one, "dom.skydns.test.", RecordType::A).answers.len(), 3);
    assert_eq!(query(&one, "sub.dom.skydns.test.", RecordType::A).answers.len(), 2);
    // The closest services have different groups, so nothing is filtered.
    let (two, _) = zones(&[rows[0], ("test/skydns/dom/b", r#"{"host":"10.0.0.2","group":"g2"}"#)]);
    assert_eq!(query(&two, "dom.skydns.test.", RecordType::A).answers.len(), 2);
}

#[test]
fn answers_track_key_changes_and_leases_cap_the_ttl() {
    let (zones, table) = zones(&[]);
    let ttl = || texts(&query(&zones, "web.skydns.test.", RecordType::A).answers);
    table.change(Change::Put(row("/skydns/test/skydns/web", r#"{"host":"10.0.0.1","ttl":60}"#, 7)));
    table.change(Change::Lease(7, 10));
    assert_eq!(ttl(), ["web.skydns.test. 10 A 10.0.0.1"]);
    table.change(Change::Put(row("/skydns/test/skydns/web", "not json", 0)));
    assert_eq!(query(&zones, "web.skydns.test.", RecordType::A).code, ResponseCode::ServFail);
    table.change(Change::Deleted("/skydns/test/skydns/web".into()));
    assert_eq!(query(&zones, "web.skydns.test.", RecordType::A).code, ResponseCode::NXDomain);
}

#[test]
fn flags_are_checked() {
    let parse = |listen: &str, domain: &str, forward: &str| {
        DnsOptions::parse(listen.split(','), domain.split(','), "skydns/", forward.split(','))
    };
    let options = parse("udp://0.0.0.0:53,tcp://[::1]", "Example.org", "8.8.8.8").unwrap();
    assert_eq!((options.listen.len(), options.prefix.as_str()), (2, "/skydns"));
    assert_eq!(options.domains, [Name::from_ascii("example.org.").unwrap()]);
    assert_eq!(options.forward, ["8.8.8.8:53".parse().unwrap()]);
    assert_eq!(parse("", "", "").unwrap().listen, []);
    for (listen, domain, forward) in [
        ("udp://localhost:53", "a", ""),
        ("http://127.0.0.1:53", "a", ""),
        ("udp://0.0.0.0:53", "", ""),
        ("udp://0.0.0.0:53", "a", "127.0.0.1"),
        ("", "", "dns.example.org"),
    ] {
        assert!(parse(listen, domain, forward).is_err(), "{listen} {domain} {forward}");
    }
}
