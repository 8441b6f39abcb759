//! Tests that every setting of etcd 3.4 to 3.7 is known, with etcd's type and its rules for repeated, empty and zero
//! values.

use super::tests::{config, run_env};
use super::*;

/// Returns the name, the type and a sample value of each of the `count` settings of one kind.
fn settings(kind: &str, count: usize) -> Vec<[&'static str; 3]> {
    let rows = include_str!("etcd_settings.txt").lines().map(|line| line.split(' ').collect::<Vec<_>>());
    let found: Vec<_> = rows.filter(|row| row[0] == kind).map(|row| [row[1], row[2], row[4]]).collect();
    assert_eq!(found.len(), count, "{kind}");
    found
}

/// Returns a value that the type excludes, unless the type is text.
fn invalid(type_name: &str) -> Option<&'static str> {
    match type_name {
        "uint" => Some("-1"),
        "bool" | "int" | "duration" | "urls" => Some("1.5"),
        _ => None,
    }
}

pub(super) fn from_flags(line: &str) -> (Config, Vec<Notice>) {
    config(run_env(&line.split(' ').collect::<Vec<_>>(), &[], &[]))
}

pub(super) fn from_file(text: &str) -> (Config, Vec<Notice>) {
    config(run_env(&["--config-file=f"], &[], &[("f", text)]))
}

#[test]
fn every_flag_and_variable_of_etcd_is_known() {
    for [name, type_name, sample] in settings("flag", 166) {
        let parse = |value: &str| args::parse(std::iter::once(format!("--{name}={value}")));
        let (flag, _) = parse(sample).expect(name).set[0];
        assert!(invalid(type_name).is_none_or(|value| parse(value).is_err()), "{name}");
        if !env::has_no_variable(flag) {
            let variable = format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
            let mut values = Values::default();
            env::apply(&mut values, &[(variable, sample.to_owned())].into(), &mut Vec::new()).expect(name);
            assert_eq!(values.text(flag), sample, "{name}");
        }
    }
}

#[test]
fn every_key_of_etcd_is_known() {
    for [key, type_name, sample] in settings("key", 151) {
        let parse = |value: &str| {
            let value = if type_name == "string" { format!("'{value}'") } else { value.to_owned() };
            let text = key.rsplit('.').fold(value, |inner, name| format!("{{{name}: {inner}}}"));
            let mut notices = Vec::new();
            yaml::File::parse("f", &text)?.values(&[], &mut notices).map(|values| (values, notices))
        };
        let (values, notices) = parse(sample).expect(key);
        if yaml_keys::IGNORED.contains(&key) {
            assert_eq!(notices, [Notice::warn(format!("key {key} in f has no effect"))]);
        } else {
            assert!(notices.is_empty(), "{notices:?}");
            assert_eq!(
                table::FLAGS.iter().filter(|flag| values.source(flag.name).is_some()).count(),
                1,
                "{key}"
            );
            assert!(invalid(type_name).is_none_or(|value| parse(value).is_err()), "{key}");
        }
    }
}

#[test]
fn every_flag_of_the_proxies_is_known() {
    for (proxy, count) in [("grpc-proxy", 39), ("gateway", 7)] {
        for [name, type_name, sample] in settings(proxy, count) {
            let is_valid = |value: &str| {
                let flag = format!("--{name}={value}");
                let line = [proxy, flag.as_str(), "start", flag.as_str()];
                crate::proxy::Command::from_args(line.map(str::to_owned).into()).is_ok()
            };
            assert!(is_valid(sample), "{proxy} --{name}");
            assert!(!invalid(type_name).is_some_and(is_valid), "{proxy} --{name}");
        }
    }
}

#[test]
fn repeated_flags_follow_etcd() {
    let (c, _) = from_flags(
        "--feature-gates=InitialCorruptCheck=true,LeaseCheckpoint=true --feature-gates=CompactHashCheck=true \
         --feature-gates=LeaseCheckpoint=false --name=a --name=b --log-outputs=stdout --log-outputs=default,default \
         --advertise-client-urls=http://a:1,http://b:1 --advertise-client-urls=http://a:1 --advertise-client-urls= \
         --listen-peer-urls= --v2-deprecation=write-only,gone",
    );
    let gates = ["InitialCorruptCheck", "CompactHashCheck", "LeaseCheckpoint"];
    assert_eq!(gates.map(|gate| c.gates.enabled(gate)), [true, true, false]);
    assert_eq!((c.name.as_str(), c.log.outputs), ("b", vec![crate::log::LogOutput::Stderr]));
    assert_eq!(join_urls(&c.advertise_client_urls), "http://a:1,http://b:1");
    assert_eq!(join_urls(&c.listen_peer_urls), "http://localhost:2380");
}

#[test]
fn empty_and_zero_values_select_the_defaults() {
    let (spelled_out, _) = from_file(
        "{listen-peer-urls: '', listen-client-urls: '', advertise-client-urls: '', initial-advertise-peer-urls: '',
          initial-cluster-state: '', proxy: '', discovery-fallback: '', v2-deprecation: '', log-outputs: [], log-format: '',
          backend-bbolt-freelist-type: '', auto-compaction-mode: '', snapshot-count: 0, snapshot-catchup-entries: 0,
          experimental-compaction-batch-limit: 0, compaction-sleep-interval: 0, max-concurrent-streams: 0,
          auth-token-ttl: 0, warning-unary-request-duration: 0, watch-progress-notify-interval: 0}",
    );
    assert_eq!(format!("{spelled_out:#?}"), format!("{:#?}", from_file("").0));
    for cluster in ["''", "default=http://localhost:2380"] {
        assert_eq!(
            from_file(&format!("discovery-srv: a.test\ninitial-cluster: {cluster}")).0.discovery.srv,
            "a.test"
        );
    }
    let (c, _) =
        from_flags("--max-learners=0 --grpc-keepalive-timeout=0s --discovery-srv=a.test --initial-cluster=");
    assert_eq!((c.max_learners, c.grpc_keepalive_interval), (0, Duration::ZERO));
}

#[test]
fn a_default_does_not_conflict_with_the_other_name_of_a_flag() {
    for [old, new] in [[7, 1000], [1000, 7]] {
        let line = format!("--experimental-compaction-batch-limit={old} --compaction-batch-limit={new}");
        assert_eq!(from_flags(&line).0.compaction_batch_limit, 7);
    }
    let conflict =
        run_env(&["--experimental-compaction-batch-limit=7", "--compaction-batch-limit=8"], &[], &[]);
    assert!(matches!(conflict, Loaded::Exit { code: 1, .. }));
}

#[test]
fn every_unknown_key_is_named() {
    let (_, notices) =
        from_file("{a: , b: {c: 1}, 7: x, socket-options: {d: []}, peer-transport-security: , wal-dir: }");
    let unknown =
        notices.iter().filter_map(|notice| notice.msg.strip_suffix(" in f is unknown and has no effect"));
    assert_eq!(unknown.collect::<Vec<_>>(), ["key a", "key b", "key 7", "key socket-options.d"]);
}

#[test]
fn the_logger_of_etcd_3_4_only_warns() {
    let (c, notices) = from_flags("--logger=capnslog --log-level=warning");
    assert_eq!(c.log.level, LogLevel::Warn);
    assert!(notices.iter().any(|notice| notice.msg.starts_with("--logger=capnslog has no effect")));
}

#[test]
fn a_gate_selects_the_source_of_peer_connections() {
    let urls = "--initial-advertise-peer-urls=http://127.0.0.1:1,http://192.0.2.1:1,http://a:1";
    assert_eq!(from_flags(urls).0.peer_source(), None);
    let (c, _) = from_flags(&format!("{urls} --feature-gates=SetMemberLocalAddr=true"));
    assert_eq!(c.peer_source(), Some(IpAddr::from([192, 0, 2, 1])));
}
