//! Tests that text arrives unchanged, that a configuration for current etcd starts, and that a member whose settings an
//! earlier release has misread finds its data.

use std::fs;

use super::etcd_tests::{from_file, from_flags};
use super::tests::{config, exit, run_env};
use super::*;

fn warnings<'a>(notices: &'a [Notice], part: &str) -> Vec<&'a str> {
    let warnings = notices.iter().filter(|notice| notice.level == LogLevel::Warn);
    warnings.map(|notice| notice.msg.as_str()).filter(|text| text.contains(part)).collect()
}

#[test]
fn a_string_that_looks_like_a_number_keeps_its_text() {
    let long = "123456789012345678901234567890";
    for text in ["1.10", "1.", "0x1F", "0o17", "+5", "-0", "12e34", "007", ".NaN", "True", "5", long] {
        let (config, _) = from_file(&format!(
            "x: &x !tag {{name: &n {text}, y: !tag [{text}]}}\n<<: *x\ninitial-cluster-token: *n\n\
             peer-transport-security: {{allowed-cn: [{text}]}}"
        ));
        assert_eq!(config.name, text);
        assert_eq!(config.initial_cluster_token, text);
        assert_eq!(config.peer_tls.options.allowed_common_names, [text]);
    }
}

#[test]
fn an_integer_has_the_value_that_etcd_gives_it() {
    for (text, value) in [("010", 8), ("08", 8), ("0x10", 16), ("+7", 7), ("1__000", 1000), ("1_000.0", 1000)]
    {
        assert_eq!(from_file(&format!("snapshot-count: {text}")).0.snapshot_count, value, "{text}");
    }
    assert_eq!(from_file("snapshot-count: 0xffffffffffffffff").0.snapshot_count, u64::MAX);
}

#[test]
fn a_retention_is_decimal() {
    for (text, hours) in [("024", 24), ("'024'", 24), ("'08'", 8), ("0x10", 16)] {
        let (config, _) = from_file(&format!("auto-compaction-retention: {text}"));
        assert_eq!(config.auto_compaction, Some(AutoCompaction::Periodic(Duration::from_hours(hours))));
    }
}

#[test]
fn a_harmless_setting_of_etcd_starts_with_a_warning() {
    for (text, warning) in [
        ("auto-compaction-retention: -1h", "automatic compaction is off"),
        ("experimental-enable-v2v3: /a", "the v2 API is off"),
    ] {
        let (config, notices) = from_file(text);
        assert!(config.auto_compaction.is_none() && !config.enable_v2);
        assert_eq!(warnings(&notices, warning).len(), 1, "{text}");
    }
}

#[test]
fn standard_tags_have_their_meaning_in_yaml_1_1() {
    for start in ["", "# comment\n---\n", "%YAML 1.1\n--- !!map\n"] {
        let (config, _) = from_file(&format!(
            "{start}name: !!str null\nenable-v2: !!bool yes\nsnapshot-count: !!int 010\nwal-dir: !!null ''\n\
             initial-cluster-token: !!binary YWJj\nlog-outputs: !!seq [stderr]"
        ));
        assert_eq!(config.name, "null");
        assert_eq!(config.initial_cluster_token, "abc");
        assert_eq!(config.snapshot_count, 8);
        assert!(config.enable_v2 && config.wal_dir.is_none());
    }
    let error = document::first("---\nname: a\n- b").err().unwrap();
    assert_eq!(error.location().unwrap().line(), 3);
}

#[test]
fn a_blank_item_does_not_stop_the_start_or_allow_every_name() {
    let (config, _) = from_file("log-outputs:\n- \npeer-transport-security:\n  allowed-cn:\n  - \n");
    assert_eq!(config.log.outputs, from_file("").0.log.outputs);
    assert_eq!(config.peer_tls.options.allowed_common_names, [""]);
}

#[test]
fn the_names_of_rotation_limits_have_any_case() {
    let (config, _) = from_flags(
        r#"--enable-log-rotation --log-outputs=a --log-rotation-config-json={"MaxSize":5,"maxage":null,"maxBackups":-1,"Compress":true}"#,
    );
    let rotation = config.log.rotation.unwrap();
    assert_eq!((rotation.size_bytes_max, rotation.compress), (5 << 20, true));
}

#[test]
fn a_colon_is_kept_in_a_password_and_in_a_name_beside_a_password() {
    for (flags, name, password) in [("a:b:c", "a", "b:c"), ("a:b --discovery-password=c", "a:b", "c")] {
        let (config, _) =
            from_flags(&format!("--discovery-token=t --discovery-endpoints=d:1 --discovery-user={flags}"));
        assert_eq!(config.discovery.registry.unwrap().login, Some((name.to_owned(), password.to_owned())));
    }
}

#[test]
fn no_value_of_a_key_that_etcd_has_dropped_stops_the_start() {
    let rows = include_str!("etcd_settings.txt").lines().map(|line| line.split(' ').collect::<Vec<_>>());
    let dropped = rows.filter(|row| row[0] == "key" && !row[3].contains('7')).map(|row| row[1]);
    let dropped: Vec<_> = dropped.filter(|key| *key != "experimental-enable-v2v3").collect();
    assert!(dropped.contains(&"log-output"));
    for key in dropped {
        for value in ["default", "''", "0", "-1", "true", "['']"] {
            from_file(&format!("{key}: {value}"));
        }
        let (_, notices) = from_file(&format!("{key}: {{a: b}}"));
        assert_eq!(warnings(&notices, &format!("key {key} in f belongs to older")).len(), 1, "{key}");
    }
}

#[test]
fn only_the_unusable_settings_of_older_releases_are_ignored() {
    let (c, notices) = from_file(
        "{log-output: default, proxy: false, enable-v2: true, experimental-enable-lease-checkpoint: true,
          experimental-compaction-batch-limit: 7, compaction-batch-limit: 8,
          discovery: 'http://d/1', initial-cluster: 'default=http://a:1'}",
    );
    assert!(c.enable_v2 && c.gates.enabled("LeaseCheckpoint") && c.discovery.url.is_empty());
    assert_eq!(c.compaction_batch_limit, 8);
    assert_eq!(warnings(&notices, "is ignored").len(), 4, "{notices:?}");

    let (c, notices) = config(run_env(&[], &[("ETCD_PROXY", "http://p:1"), ("ETCD_ENABLE_V2", "true")], &[]));
    assert!(c.enable_v2 && c.proxy.mode == ProxyMode::Off);
    assert_eq!(warnings(&notices, "variable ETCD_PROXY belongs to older").len(), 1);

    for (file, reason) in [
        ("{log-output: default, log-level: loud}", "unrecognized level"),
        ("{experimental-enable-v2v3: /a, enable-v2: true}", "v2v3"),
    ] {
        let (_, _, stderr) = exit(run_env(&["--config-file=f"], &[], &[("f", file)]));
        assert!(stderr.lines().next().unwrap().contains(reason), "{stderr}");
    }
    assert_eq!(exit(run_env(&["--proxy=on"], &[("ETCD_PROXY", "off")], &[])).0, 1);
}

#[test]
fn the_gate_of_etcd_3_8_is_accepted() {
    for (on, count) in [(true, 0), (false, 1)] {
        let (_, notices) = from_file(&format!("feature-gates: NonBlockingDefrag={on}"));
        assert_eq!(warnings(&notices, "NonBlockingDefrag").len(), count);
    }
}

#[test]
fn a_member_keeps_the_directories_of_an_earlier_reading() {
    let directories = |text: &str, used: &[&str]| {
        let (mut config, mut notices) = from_file(text);
        let file = yaml::File::parse("f", text).unwrap();
        misread::keep_directories(&file, &mut config, &mut notices, &|directory| used.contains(&directory));
        (config.data_dir, config.wal_dir, warnings(&notices, "an earlier release").len())
    };
    assert_eq!(directories("name: 1.10", &["1.1.etcd"]), ("1.1.etcd".into(), None, 1));
    for (text, used) in
        [("name: 1.10", &[][..]), ("name: 1.10", &["1.1.etcd", "1.10.etcd"]), ("name: '1.10'", &["1.1.etcd"])]
    {
        assert_eq!(directories(text, used), ("1.10.etcd".into(), None, 0), "{text} {used:?}");
    }
    assert_eq!(directories("{name: 1.10, data-dir: d}", &["1.1.etcd"]), ("d".into(), None, 0));
    let found = directories("{data-dir: 0x10, wal-dir: 2.50}", &["16", "2.5"]);
    assert_eq!(found, ("16".into(), Some("2.5".into()), 2));
}

#[test]
fn a_variable_that_is_not_utf_8_stops_only_a_member_without_data() {
    let directory = tempfile::tempdir().unwrap();
    let env = [
        ("ETCD_INITIAL_CLUSTER_TOKEN", "b\u{fffd}ro"),
        ("ETCD_DATA_DIR", directory.path().to_str().unwrap()),
    ];
    fs::create_dir(directory.path().join("lost+found")).unwrap();
    let (_, _, stderr) = exit(run_env(&[], &env, &[]));
    assert!(stderr.contains("ETCD_INITIAL_CLUSTER_TOKEN is not valid UTF-8"), "{stderr}");
    fs::create_dir(directory.path().join("member")).unwrap();
    assert_eq!(warnings(&config(run_env(&[], &env, &[])).1, "is not valid UTF-8").len(), 1);
}
