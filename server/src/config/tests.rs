//! Tests which configurations are accepted, and the error messages of the others.

use cairn_datadir::peer_urls::resolve_host;

use super::*;

pub(super) fn run_env(args: &[&str], env: &[(&str, &str)], files: &[(&str, &str)]) -> Loaded {
    let env = env.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    let read = |path: &str| {
        let file = files.iter().find(|(name, _)| *name == path);
        file.map(|(_, text)| (*text).to_owned()).ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))
    };
    let host = || Ok(IpAddr::from([10, 0, 0, 7]));
    load_with(args.iter().map(|a| (*a).to_owned()), &env, &read, &host)
}

pub(super) fn exit(loaded: Loaded) -> (i32, String, String) {
    match loaded {
        Loaded::Exit { code, stdout, stderr } => (code, stdout, stderr),
        Loaded::Run { .. } => panic!("expected an exit"),
    }
}

pub(super) fn config(loaded: Loaded) -> (Config, Vec<Notice>) {
    match loaded {
        Loaded::Run { config, notices } => (*config, notices),
        Loaded::Exit { stderr, .. } => panic!("expected a start, got: {stderr}"),
    }
}

fn verify(text: &str) -> String {
    format!("error verifying flags, {text}. See 'etcd --help'.")
}

/// Returns the exit code and the first line of the error for these flags.
fn error(args: &[&str]) -> (i32, String) {
    let (code, _, stderr) = exit(run_env(args, &[], &[]));
    (code, stderr.lines().next().unwrap_or("").to_owned())
}

#[test]
fn defaults_start() {
    let (config, _) = config(run_env(&[], &[], &[]));
    assert_eq!((config.name.as_str(), config.data_dir.as_str()), ("default", "default.etcd"));
    assert_eq!((config.snapshot_count, config.pre_vote), (10_000, true));
    assert_eq!(config.quota_backend_bytes, Some(2 * 1024 * 1024 * 1024));
    assert_eq!(config.max_concurrent_streams, u32::MAX);
    assert_eq!(config.auto_compaction, None);
    assert_eq!(join_urls(&config.listen_client_urls), "http://localhost:2379");
    assert!(config.cors.is_empty() && config.wal_dir.is_none());
}

#[test]
fn validation_errors_match_etcd() {
    let client = "http://127.0.0.1:2379";
    let cases: &[(&[&str], &str)] = &[
        (&["foo"], "'foo' is not a valid flag"),
        (&["--pre-vote", "false"], "'false' is not a valid flag"),
        (
            &["--listen-client-urls", client],
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            &["--listen-client-urls", "http://a:1", "--advertise-client-urls", client],
            "expected IP in URL for binding (http://a:1)",
        ),
        (&["--listen-peer-urls", "http://a:1"], "expected IP in URL for binding (http://a:1)"),
        (&["--listen-metrics-urls", "http://a:1"], "expected IP in URL for binding (http://a:1)"),
        (
            &["--advertise-client-urls", "http://:1"],
            "--advertise-client-urls \"http://:1\" must be \"host:port\" (unexpected empty host (http://:1))",
        ),
        (
            &["--enable-distributed-tracing", "--distributed-tracing-sampling-rate=-1"],
            "distributed tracing configurition is not valid: (tracing sampling rate must be positive)",
        ),
        (
            &["--experimental-enable-distributed-tracing", "--distributed-tracing-sampling-rate=1000001"],
            "distributed tracing configurition is not valid: (tracing sampling rate must be less than 1000000)",
        ),
        (&["--heartbeat-interval=0"], "--heartbeat-interval must be >0 (set to 0ms)"),
        (&["--election-timeout=0"], "--election-timeout must be >0 (set to 0ms)"),
        (
            &["--election-timeout=400"],
            "--election-timeout[400ms] should be at least as 5 times as --heartbeat-interval[100ms]",
        ),
        (
            &["--election-timeout=60000"],
            "--election-timeout[60000ms] is too long, and should be set less than 50000ms",
        ),
        (&["--auto-compaction-mode=x"], "unknown auto-compaction-mode \"x\""),
        (&["--logger=foo"], "unknown logger option \"foo\""),
        (&["--log-outputs=default,stderr"], "multi logoutput for \"default\" is not supported yet"),
        (&["--log-outputs="], "open sink \"\": open : no such file or directory"),
        (&["--log-level=foo"], "unrecognized level: \"foo\""),
        (&["--log-format=xml"], "unknown log format: xml, supported values json, console"),
        (
            &["--enable-log-rotation"],
            "--log-outputs requires a single file path when --log-rotate-config-json is defined",
        ),
        (
            &["--feature-gates=LeaseCheckpointPersist=true"],
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
        ),
        (&["--compact-hash-check-time=0s"], "--compact-hash-check-time must be >0 (set to 0s)"),
    ];
    for (args, want) in cases {
        assert_eq!(error(args), (1, verify(want)), "{args:?}");
    }
}

#[test]
fn unwrapped_errors_match_etcd() {
    let cases: &[(&[&str], &str)] = &[
        (
            &["--auto-compaction-retention=x"],
            "error parsing CompactionRetention: time: invalid duration \"x\"",
        ),
        (
            &["--auto-compaction-retention", "-5"],
            "error parsing CompactionRetention: time: missing unit in duration \"-5\"",
        ),
        (&["--auth-token=foo"], "auth: invalid auth options"),
        (
            &["--listen-client-urls=https://127.0.0.1:1", "--advertise-client-urls=http://127.0.0.1:1"],
            "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:1 with HTTPS scheme",
        ),
        (
            &["--listen-peer-urls=https://127.0.0.1:1"],
            "cannot listen on TLS for 127.0.0.1:1: KeyFile and CertFile are not presented",
        ),
        (&["--peer-cert-file=/a"], "KeyFile and CertFile must both be present[key: , cert: /a]"),
        (
            &[
                "--listen-client-urls=https://127.0.0.1:1",
                "--advertise-client-urls=https://127.0.0.1:1",
                "--key-file=/k",
            ],
            "KeyFile and CertFile must both be present[key: /k, cert: ]",
        ),
        (
            &["--peer-cert-allowed-cn=a", "--peer-cert-allowed-hostname=b"],
            "AllowedCN and AllowedHostname are mutually exclusive (cn=\"a\", hostname=\"b\")",
        ),
        (&["--cipher-suites=FOO"], "unexpected TLS cipher suite \"FOO\""),
        (
            &["--listen-metrics-urls=https://127.0.0.1:1"],
            "cannot listen on TLS for 127.0.0.1:1: KeyFile and CertFile are not presented",
        ),
        (
            &["--experimental-enable-v2v3=/v2", "--enable-v2"],
            "cairn does not support --experimental-enable-v2v3 yet: the v2 API has its own store, see \
             --enable-v2; remove the flag",
        ),
    ];
    for (args, want) in cases {
        assert_eq!(error(args), (1, (*want).to_owned()), "{args:?}");
    }
}

#[test]
fn service_flags_are_parsed_and_require_their_companions() {
    let (config, _) = config(run_env(
        &[
            "--backup-dir=/b",
            "--backup-schedule=02:30",
            "--discovery-token=t",
            "--discovery-endpoints=a:1,https://b:2",
            "--discovery-user=ann:secret",
            "--listen-dns-urls=udp://127.0.0.1:53",
            "--dns-domain=example.org",
            "--dns-user=bob:a:b",
        ],
        &[],
        &[],
    ));
    let backup = config.backup.expect("a directory is configured");
    assert_eq!((backup.schedule, backup.keep), (Schedule::Daily(9000), 7));
    let registry = config.discovery.registry.expect("there is a token");
    assert_eq!(registry.endpoints, ["http://a:1", "https://b:2"]);
    assert_eq!(registry.login, Some(("ann".to_owned(), "secret".to_owned())));
    assert_eq!(config.proxy.dns_user, Some(("bob".to_owned(), "a:b".to_owned())));
    for (args, want) in [
        (&["--backup-keep=3"][..], "--backup-keep needs --backup-dir"),
        (&["--backup-dir=s3://b/x"], "--backup-dir takes a directory; for a bucket, use --archive-url"),
        (&["--backup-dir=/b", "--backup-keep=0"], "--backup-keep must be at least 1"),
        (&["--archive-unencrypted"], "--archive-unencrypted needs --archive-url"),
        (
            &["--archive-url=file:///a"],
            "--archive-url needs either --archive-key-file or --archive-unencrypted",
        ),
        (
            &["--archive-url=file:///a", "--archive-unencrypted", "--archive-retention=0"],
            "--archive-retention must be at least 10s",
        ),
        (&["--dns-user=bob"], "--dns-user must be name:password"),
        (&["--ui-writable", "--enable-ui=false"], "--ui-writable needs --enable-ui"),
        (&["--ui-writable", "--enable-grpc-gateway=false"], "--ui-writable needs --enable-grpc-gateway"),
        (&["--discovery-token=t"], "both --discovery-token and --discovery-endpoints must be set"),
        (&["--discovery-endpoints=a:1"], "both --discovery-token and --discovery-endpoints must be set"),
    ] {
        assert_eq!(error(args), (1, verify(want)), "{args:?}");
    }
    assert!(error(&["--listen-dns-urls=udp://127.0.0.1:53"]).1.contains("--dns-domain"));
}

#[test]
fn every_refused_flag_refuses_and_accepts_its_default() {
    for flag in table::FLAGS {
        let table::Status::Refused(_) = flag.status else { continue };
        let other = match flag.kind {
            table::Kind::Bool if flag.default == "true" => "false",
            table::Kind::Bool => "true",
            table::Kind::Enum(words) => words.last().expect("has words"),
            table::Kind::Duration => "77s",
            _ => "something",
        };
        let (code, text) = error(&[&format!("--{}={other}", flag.name), "--enable-v2"]);
        assert_eq!(code, 1);
        assert!(text.starts_with(&format!("cairn does not support --{} yet: ", flag.name)), "{text}");
        config(run_env(&[&format!("--{}={}", flag.name, flag.default)], &[], &[]));
    }
}

#[test]
fn syntax_errors_exit_2_with_usage() {
    for (args, want) in [
        (&["--foo"][..], "flag provided but not defined: -foo"),
        (&["--ca-file", "x"], "flag provided but not defined: -ca-file"),
        (&["--pre-vote=maybe"], "invalid boolean value \"maybe\" for -pre-vote: parse error"),
        (
            &["--initial-cluster-state=foo"],
            "invalid value \"foo\" for flag -initial-cluster-state: invalid value",
        ),
        (
            &["--feature-gates=Foo=true"],
            "invalid value \"Foo=true\" for flag -feature-gates: unrecognized feature gate: Foo",
        ),
    ] {
        let (code, stdout, stderr) = exit(run_env(args, &[], &[]));
        assert_eq!((code, stdout.as_str()), (2, ""));
        assert!(stderr.starts_with(&format!("{want}\nUsage:\n\n  etcd [flags]\n")), "{stderr}");
    }
}

#[test]
fn removed_flags_name_their_successors() {
    let (_, _, stderr) = exit(run_env(&["--peer-ca-file=x"], &[], &[]));
    let hint =
        "--peer-ca-file was removed from etcd: use --peer-trusted-ca-file and --peer-client-cert-auth\n";
    assert!(stderr.ends_with(hint), "{stderr}");
    let (_, notices) = config(run_env(&[], &[("ETCD_CA_FILE", "x")], &[]));
    let hint = ("use-instead", "--trusted-ca-file and --client-cert-auth".to_owned());
    assert!(notices.iter().any(|notice| notice.fields.contains(&hint)), "{notices:?}");
}

#[test]
fn client_and_peer_tls_flags_are_separate() {
    let file = "client-transport-security: {cert-file: /c, key-file: /k, trusted-ca-file: /ca, auto-tls: true}\n\
                peer-transport-security: {auto-tls: true, allowed-cn: 'a,b', skip-client-san-verification: true}\n\
                listen-peer-urls: https://127.0.0.1:1\ncipher-suites: [TLS_RSA_WITH_AES_128_CBC_SHA]";
    let (c, notices) = config(run_env(&["--config-file=f"], &[], &[("f", file)]));
    let (client, peer) = (c.client_tls, c.peer_tls);
    assert!(!client.auto && client.check_address && client.options.demands_certificate());
    assert!(peer.auto && !peer.check_address && !peer.options.demands_certificate());
    assert_eq!(peer.options.allowed_common_names, ["a", "b"]);
    let warned = |text: &str| notices.iter().filter(|notice| notice.msg.contains(text)).count();
    assert_eq!(warned("ignoring client auto TLS since certs given"), 1);
    assert_eq!(warned("scheme is HTTP while key and cert files are present"), 1);
    assert_eq!(warned("is too weak and is not offered"), 1);
}

#[test]
fn help_lists_every_flag_on_stdout() {
    for arg in ["-h", "--help"] {
        let (code, stdout, stderr) = exit(run_env(&[arg], &[], &[]));
        assert_eq!(code, 0);
        assert!(stderr.starts_with("Usage:\n"));
        assert!(stderr.contains(" gateway start ") && stderr.contains(" grpc-proxy start "));
        for flag in table::FLAGS.iter().filter(|flag| flag.status != table::Status::Legacy) {
            let shown = stdout.contains(&format!("\n  --{} '", flag.name));
            assert_eq!(shown, !matches!(flag.name, "config-file" | "version"), "{}", flag.name);
        }
        assert!(stdout.contains("  --snapshot-count '10000'\n"));
    }
}

#[test]
fn version_prints_and_exits() {
    let (code, stdout, stderr) = exit(run_env(&["--version"], &[], &[]));
    assert_eq!((code, stderr.as_str()), (0, ""));
    assert!(stdout.starts_with("etcd Version: 3.7.1\nGit SHA: "));
}

#[test]
fn environment_rules() {
    let env = [("ETCD_NAME", "a"), ("ETCD_FOO", "1"), ("ETCD_PRE_VOTE", "")];
    let (config, notices) = config(run_env(&[], &env, &[]));
    assert_eq!((config.name.as_str(), config.pre_vote), ("a", true));
    assert_eq!(config.initial_cluster, "a=http://localhost:2380");
    let messages: Vec<_> = notices.iter().map(|n| (n.level, n.msg.as_str(), n.fields.clone())).collect();
    let field = |name, value: &str| (name, value.to_owned());
    assert!(messages.contains(&(
        LogLevel::Info,
        "recognized and used environment variable",
        vec![field("variable-name", "ETCD_NAME"), field("variable-value", "a")]
    )));
    for unknown in ["ETCD_FOO=***", "ETCD_PRE_VOTE="] {
        let fields = vec![field("environment-variable", unknown)];
        assert!(messages.contains(&(LogLevel::Warn, "unrecognized environment variable", fields)));
    }

    let (code, _, stderr) = exit(run_env(&["--name", "a"], &[("ETCD_NAME", "a")], &[]));
    let want = "conflicting environment variable \"ETCD_NAME\" is shadowed by corresponding command-line flag \
                (either unset environment variable or disable flag)\n";
    assert_eq!((code, stderr.as_str()), (1, want));
}

#[test]
fn environment_errors_name_the_variable_and_the_cause() {
    let value = "http://127.0.0.1:1 // x";
    let (code, _, stderr) = exit(run_env(&[], &[("ETCD_LISTEN_CLIENT_URLS", value)], &[]));
    let want = verify(
        "invalid value \"http://127.0.0.1:1 // x\" for ETCD_LISTEN_CLIENT_URLS: parse \"http://127.0.0.1:1 // x\": \
         invalid port \":1 \" after host",
    );
    assert_eq!((code, stderr.lines().next()), (1, Some(want.as_str())));
    assert!(stderr.contains("the value contains a comment"));
    let (_, notices) = config(run_env(&[], &[("ETCD_INITIAL_CLUSTER_TOKEN", "\"x\"")], &[]));
    assert!(notices.iter().any(|n| n.msg.contains("contains quotes")));
    let (_, _, stderr) = exit(run_env(&[], &[("ETCD_PRE_VOTE", "maybe")], &[]));
    assert_eq!(stderr, format!("{}\n", verify("invalid value \"maybe\" for ETCD_PRE_VOTE: parse error")));
}

#[test]
fn file_overrides_flags_and_environment() {
    let file = "name: infra\nfoo: bar\nelection-timeout: 3000\ngrpc-keepalive-timeout: 5000000000\n\
                warning-apply-duration: 2s\nlog-outputs: [stderr, stdout]\nsocket-options:\n  reuse-port: true\n\
                listen-client-urls: http://127.0.0.1:1\npre-vote: off\ninitial-cluster-token: 5\n";
    let (c, _) = config(run_env(
        &["--config-file=f", "--name=z", "--heartbeat-interval=0"],
        &[("ETCD_NAME", "q"), ("ETCD_BCRYPT_COST", "x")],
        &[("f", file)],
    ));
    assert_eq!((c.name.as_str(), c.election_ms, c.heartbeat_ms), ("infra", 3000, 100));
    assert_eq!(
        (c.grpc_keepalive_timeout, c.warning_apply_duration),
        (Duration::from_secs(5), Duration::from_secs(2))
    );
    assert!(c.socket_reuse_port && !c.pre_vote && c.log.outputs.len() == 2);
    assert_eq!(c.initial_cluster_token, "5");
    let (c, _) = config(run_env(&[], &[("ETCD_CONFIG_FILE", "f")], &[("f", "name: x")]));
    assert_eq!(c.name, "x");
}

#[test]
fn nested_file_keys_match_etcd() {
    let file = "
client-transport-security: {allowed-cn: ['Doe, Jane', 7], allowed-hostname: [], alowed-cn: [x]}
peer-transport-security: {allowed-hostname: 'a,b'}
ClientTLSInfo: {CRLFile: revoked.crl, AllowedCN: ''}
cert-file: misplaced.crt
discovery-config:
  token: t
  client:
    endpoints: ['d:1']
    request-timeout: 7000000000
    secure: {cacert: ca.crt}
    auth: {username: ann, password: secret}
";
    let (config, notices) = config(run_env(&["--config-file=f"], &[], &[("f", file)]));
    assert_eq!(config.client_tls.options.allowed_common_names, ["Doe, Jane", "7"]);
    assert_eq!(config.client_tls.options.crl_file, Some("revoked.crl".into()));
    assert_eq!(config.peer_tls.options.allowed_hostnames, ["a", "b"]);
    let registry = config.discovery.registry.unwrap();
    assert_eq!((registry.token.as_str(), registry.request_timeout.as_secs()), ("t", 7));
    assert_eq!(registry.endpoints, ["https://d:1"]);
    assert_eq!(registry.login, Some(("ann".to_owned(), "secret".to_owned())));
    let unknown =
        notices.iter().filter_map(|notice| notice.msg.strip_suffix(" in f is unknown and has no effect"));
    assert_eq!(unknown.collect::<Vec<_>>(), ["key client-transport-security.alowed-cn", "key cert-file"]);
}

#[test]
fn file_errors() {
    let json = "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal ";
    let cases = [
        (
            "heartbeat-interval: abc",
            verify(&format!("{json}string into Go struct field configYAML.heartbeat-interval of type uint")),
        ),
        (
            "heartbeat-interval: -5",
            verify(&format!("{json}number -5 into Go struct field configYAML.heartbeat-interval of type uint")),
        ),
        ("log-outputs: stderr", verify(&format!("{json}string into Go struct field configYAML.log-outputs of type []string"))),
        ("- a", verify(&format!("{json}array into Go value of type embed.configYAML"))),
        ("initial-cluster-state: foo", verify("unexpected clusterState \"foo\"")),
        (
            "listen-client-urls: foo",
            "unexpected error setting up listen-client-urls: URL scheme must be http, https, unix, or unixs: foo".into(),
        ),
        (
            "peer-transport-security: {cert-file: /x}",
            "KeyFile and CertFile must both be present[key: , cert: /x]".to_owned(),
        ),
    ];
    for (file, want) in cases {
        let (code, _, stderr) = exit(run_env(&["--config-file=f.yml"], &[], &[("f.yml", file)]));
        assert_eq!((code, stderr.lines().next()), (1, Some(want.as_str())), "{file}");
        assert!(stderr.contains("f.yml"), "the file is named: {stderr}");
    }
    let (code, _, stderr) = exit(run_env(&["--config-file=f.yml"], &[], &[("f.yml", "name: a\n\tname: b")]));
    assert!(code == 1 && stderr.contains("error converting YAML to JSON: yaml: "), "{stderr}");
    assert!(stderr.contains("in f.yml line 2"), "{stderr}");
    assert_eq!(error(&["--config-file=/none"]), (1, verify("open /none: no such file or directory")));
}

#[test]
fn aliases_reach_their_target() {
    let (c, notices) = config(run_env(
        &[
            "--experimental-compaction-batch-limit=7",
            "--experimental-enable-lease-checkpoint",
            "--log-output=stdout",
        ],
        &[],
        &[],
    ));
    assert_eq!(c.compaction_batch_limit, 7);
    assert!(c.gates.enabled("LeaseCheckpoint"));
    assert_eq!(c.log.outputs, [crate::log::LogOutput::Stdout]);
    assert!(notices.iter().any(|n| n.msg.contains("use --compaction-batch-limit")));
    let (code, text) =
        error(&["--experimental-enable-lease-checkpoint", "--feature-gates=LeaseCheckpoint=true"]);
    assert!(code == 1 && text.contains("cannot specify both flags: --experimental-enable-lease-checkpoint="));
}

#[test]
fn legacy_and_effectless_flags_warn() {
    let (_, notices) = config(run_env(&["-vv", "--snapshot=1", "--memory-mlock"], &[], &[]));
    for want in [
        "flag \"-vv\" is no longer supported - ignoring.",
        "flag \"-snapshot\" is no longer supported - ignoring.",
        "flag --memory-mlock has no effect: pages are not locked in memory",
    ] {
        assert!(notices.iter().any(|n| n.level == LogLevel::Warn && n.msg == want), "{want}");
    }
}

#[test]
fn compaction_retention_forms() {
    for (mode, text, want) in [
        ("periodic", "2", Some(AutoCompaction::Periodic(Duration::from_secs(7200)))),
        ("periodic", "5m", Some(AutoCompaction::Periodic(Duration::from_secs(300)))),
        ("periodic", "0s", None),
        ("revision", "1000", Some(AutoCompaction::Revision(1000))),
        ("revision", "0", None),
    ] {
        let args =
            [&format!("--auto-compaction-mode={mode}")[..], &format!("--auto-compaction-retention={text}")];
        assert_eq!(config(run_env(&args, &[], &[])).0.auto_compaction, want, "{mode} {text}");
    }
}

#[test]
fn default_host_replaces_localhost() {
    let args = ["--listen-peer-urls=http://0.0.0.0:2380", "--name=a"];
    let (c, notices) = config(run_env(&args, &[], &[]));
    assert_eq!(join_urls(&c.initial_advertise_peer_urls), "http://10.0.0.7:2380");
    assert_eq!(c.initial_cluster, "a=http://10.0.0.7:2380");
    assert!(notices.iter().any(|n| n.msg == "detected default host for advertise"));
    let (c, _) = config(run_env(&args[..1], &[], &[]));
    assert!(c.bootstrap_cluster(&resolve_host).is_ok());
}

#[test]
fn initial_cluster_errors_match_etcd() {
    let own = "--initial-advertise-peer-urls=http://127.0.0.1:2381";
    let scheme = "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: ";
    let cases: &[(&[&str], &str)] = &[
        (&["--initial-cluster=x"], scheme),
        (
            &["--initial-cluster="],
            "couldn't find local name \"default\" in the initial cluster configuration",
        ),
        (
            &["--initial-cluster=default=http://127.0.0.1:2380"],
            "--initial-cluster has default=http://127.0.0.1:2380 but missing from \
             --initial-advertise-peer-urls=http://localhost:2380 \
             (resolved urls: \"http://localhost:2380\" != \"http://127.0.0.1:2380\")",
        ),
        (
            &["--initial-cluster=default=http://127.0.0.1:2381,default=http://127.0.0.1:2382", own],
            "--initial-cluster has default=http://127.0.0.1:2382 but missing from \
             --initial-advertise-peer-urls=http://127.0.0.1:2381 \
             (len([\"http://127.0.0.1:2381\"]) != len([\"http://127.0.0.1:2381\" \"http://127.0.0.1:2382\"]))",
        ),
        (
            &["--initial-cluster=default=http://localhost:2380,b=http://localhost:2380"],
            "initial cluster b=http://localhost:2380,default=http://localhost:2380 has duplicate url",
        ),
        (
            &[
                "--initial-cluster=default=http://127.0.0.1:2381",
                "--initial-advertise-peer-urls=http://127.0.0.1:2381,http://127.0.0.1:2382",
            ],
            "--initial-advertise-peer-urls has http://127.0.0.1:2382 but missing from \
             --initial-cluster=default=http://127.0.0.1:2381,default=http://127.0.0.1:2382",
        ),
    ];
    let fail = |_: &str| Err(io::Error::other("no resolver"));
    for (args, want) in cases {
        let (config, _) = config(run_env(args, &[], &[]));
        assert_eq!(config.bootstrap_cluster(&fail).expect_err("bad").text, *want, "{args:?}");
    }
    let by_name = ["--initial-cluster=default=http://infra:2381", own];
    let resolve = |_: &str| Ok(vec![IpAddr::from([127, 0, 0, 1])]);
    assert!(config(run_env(&by_name, &[], &[])).0.bootstrap_cluster(&resolve).is_ok());
    assert!(config(run_env(&by_name, &[], &[])).0.bootstrap_cluster(&fail).is_err());
}

#[test]
fn limits_warn() {
    let (c, notices) = config(run_env(
        &[
            "--bcrypt-cost=99",
            "--max-request-bytes=20000000",
            "--quota-backend-bytes=-1",
            "--raft-read-timeout=1s",
        ],
        &[],
        &[],
    ));
    assert_eq!((c.bcrypt_cost, c.quota_backend_bytes), (10, None));
    assert!(notices.iter().any(|n| n.msg.contains("below the minimum")));
    for want in
        ["use default bcrypt cost instead of the invalid given cost", "exceeded recommended request limit"]
    {
        assert!(notices.iter().any(|n| n.msg == want), "{want}");
    }
}

/// The expected values were observed on etcd 3.4.23.
#[test]
fn yaml_1_1_forms_are_accepted() {
    let loaded = |text: &str| config(run_env(&["--config-file=f"], &[], &[("f", text)])).0;
    for (text, count) in [
        ("4_000", 4000),
        ("010", 8),
        ("0x10", 16),
        ("4e3", 4000),
        ("4.5e+03", 4500),
        ("100.0", 100),
        ("1\nsnapshot-count: 2", 2),
        ("1\n---\nsnapshot-count: 2", 1),
        ("1\n...", 1),
    ] {
        assert_eq!(loaded(&format!("snapshot-count: {text}")).snapshot_count, count, "{text}");
    }
    for (text, name) in [
        ("x: &a {name: merged}\n<<: *a", "merged"),
        ("x: &a {name: merged}\n<<: *a\nname: own", "own"),
        ("x: &a {name: merged}\nname: own\n<<: *a", "merged"),
        ("x: &a {name: one}\ny: &b {name: two}\n<<: [*a, *b]", "one"),
        ("name: !mine own", "own"),
    ] {
        assert_eq!(loaded(text).name, name, "{text}");
    }
    for refused in ["'4.5'", "'-1'", "''", "'4 GB'", "4.5", "1e30", "-1", "true", "[1]"] {
        let file = format!("snapshot-count: {refused}");
        let (code, _, stderr) = exit(run_env(&["--config-file=f"], &[], &[("f", &file)]));
        assert!(
            code == 1 && stderr.contains("configYAML.snapshot-count of type uint"),
            "{refused}: {stderr}"
        );
    }
    for empty in ["auto-compaction-retention:", "auto-compaction-retention: \"\""] {
        assert_eq!(loaded(empty).auto_compaction, None);
    }
    let (c, _) = config(run_env(
        &["--config-file=f"],
        &[],
        &[(
            "f",
            "cipher-suites: [\n  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,\n  TLS_AES_128_GCM_SHA256\n]\ntls-min-version: 'TLS1.2'\ntls-max-version: 'TLS1.3'",
        )],
    ));
    assert_eq!(c.client_tls.options.cipher_suites.len(), 2);
}

#[test]
fn deep_nesting_is_refused_and_many_brackets_are_not() {
    let load = |value: &str| run_env(&["--config-file=f"], &[], &[("f", &format!("unknown: {value}"))]);
    for level in ["[", "{a: ", "[\"]\", ", "[ # ]\n "] {
        assert!(exit(load(&level.repeat(60_000))).2.contains("exceeded max depth"), "{level}");
    }
    assert!(exit(load(&format!("\n{}", "- ".repeat(60_000)))).2.contains("recursion limit exceeded"));
    config(load(&format!("[{}]", "'http://[::1]:2379', ".repeat(2000))));
}

#[test]
fn an_unusable_variable_fails_like_its_flag() {
    for (name, value) in [
        ("archive-url", "s3://bucket?endpoint=host:9000"),
        ("archive-key-file", "key"),
        ("backup-keep", "30d"),
        ("backup-schedule", "6h"),
        ("auto-defrag", "nightly"),
        ("scrub-interval", "daily"),
        ("listen-dns-urls", "53"),
    ] {
        let variable = table::find(name).unwrap().env();
        assert_ne!(exit(run_env(&[&format!("--{name}={value}")], &[], &[])).0, 0, "{name}");
        for flags in [&[][..], &["--dry-run"]] {
            assert_eq!(exit(run_env(flags, &[(&variable, value)], &[])).0, 1, "{name}");
        }
    }
}

/// Kubernetes sets these variables for each service, and services have names such as `etcd-backup`.
#[test]
fn no_variable_of_a_service_names_a_setting_that_etcd_lacks() {
    for variable in table::FLAGS.iter().filter(|flag| flag.since == "cairn").map(table::Flag::env) {
        let is_link = variable.ends_with("_SERVICE_HOST") || variable.split('_').any(|word| word == "PORT");
        assert!(!is_link, "{variable}");
    }
    for service in ["ETCD", "ETCD_BACKUP", "ETCD_ARCHIVE", "ETCD_DNS"] {
        let names = ["SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_URL", "PORT", "PORT_80_TCP_ADDR"]
            .map(|suffix| format!("{service}_{suffix}"));
        let env = names.each_ref().map(|name| (name.as_str(), "tcp://10.0.0.1:80"));
        let (config, _) = config(run_env(&[], &env, &[]));
        assert!(config.backup.is_none() && config.archive.is_none());
    }
}

/// Images set `ETCD_VERSION`, and Kubernetes sets `ETCD_PORT` for a service named etcd.
#[test]
fn unrelated_variables_only_warn() {
    let env = [("ETCD_VERSION", "v3.5.9"), ("ETCD_PORT", "tcp://10.0.0.1:2379")];
    let (_, notices) = config(run_env(&[], &env, &[]));
    assert_eq!(notices.iter().filter(|notice| notice.msg == "unrecognized environment variable").count(), 2);
}

#[test]
fn requests_must_fit_into_a_message_to_a_peer() {
    assert_eq!(config(run_env(&["--max-request-bytes=62914560"], &[], &[])).0.max_request_bytes, 60 << 20);
    let (config, notices) = config(run_env(&["--max-request-bytes=62914561"], &[], &[]));
    assert_eq!(config.max_request_bytes, 60 << 20);
    assert!(notices.iter().any(|notice| notice.msg.contains("lowered from 62914561 to 62914560")));
}

#[test]
fn a_zero_progress_interval_means_the_default() {
    for flag in ["--watch-progress-notify-interval=0s", "--experimental-watch-progress-notify-interval=0s"] {
        assert_eq!(
            config(run_env(&[flag], &[], &[])).0.watch_progress_notify_interval,
            Duration::from_secs(600)
        );
    }
}

#[test]
fn quotes_do_not_change_a_number_or_a_boolean() {
    let loaded = |text: &str| format!("{:?}", config(run_env(&["--config-file=f"], &[], &[("f", text)])).0);
    for (key, value) in [
        ("snapshot-count", "4000"),
        ("quota-backend-bytes", "8.589934592e+09"),
        ("quota-backend-bytes", "-1"),
        ("max-concurrent-streams", "7"),
        ("warning-apply-duration", "5000000"),
        ("pre-vote", "false"),
        ("enable-pprof", "True"),
    ] {
        let plain = loaded(&format!("{key}: {value}"));
        assert_ne!(plain, loaded(""), "{key}");
        assert_eq!(loaded(&format!("{key}: \"{value}\"")), plain);
    }
}
