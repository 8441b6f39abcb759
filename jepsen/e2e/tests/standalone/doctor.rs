//! `cairnctl doctor` in the incidents that need no privileges. The acceptance scenario `incidents` has the others.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};

use cairn_e2e::certificates::{Ca, Spec};
use cairn_e2e::ctl::{Tool, ctl, enable_auth, restore_command, run, try_ctl};
use cairn_e2e::doctor::{await_first, check_common_incidents};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::eventually;
use cairn_harness::{Cluster, Member, Ports, Signal, free_port, http, loopback_url};
use serde_json::{Value, json};

#[test]
fn a_full_quota_a_lost_member_and_a_lost_quorum_are_diagnosed() {
    assert_eq!(check_common_incidents(&Side::Cairn.binary())["unchecked"], json!([]));
}

#[test]
fn a_frozen_endpoint_hides_nothing_and_a_starting_member_answers_at_its_metrics_port() {
    let mut cluster = Side::Cairn.start(3, &["--enable-grpc-gateway=false"]);
    let all = cluster.client_urls().join(",");
    cluster.members[0].process().signal(Signal::STOP);
    let diagnosis = await_first(&all, "--command-timeout 3s", &["member_down", "m0"]);
    assert!(!diagnosis.to_string().contains("endpoint_down"), "{diagnosis:#}");
    cluster.members[0].process().signal(Signal::CONT);
    await_first(&all, "", &[]);

    cluster.terminate_all().unwrap();
    assert_eq!(await_first(&all, "", &["endpoint_down"])["severity"], "critical");
    let metrics = loopback_url(free_port());
    cluster.members[0].spawn_with(&[&format!("--listen-metrics-urls={metrics}")]).unwrap();
    await_first(&metrics, "", &["no_quorum"]);
    let diagnosis = await_first(&all, "", &["no_quorum", "m1", "m2"]);
    assert_eq!((&diagnosis["verdict"], &diagnosis["covered"]), (&json!("Quorum lost"), &json!(["m0"])));
    let serializable = "get key --consistency=s --dial-timeout=1s --command-timeout=1s";
    try_ctl(&cluster.client_url(0), serializable).expect_err("other clients still wait");
}

#[test]
fn the_printed_command_repairs_a_moved_member_and_a_restored_one_is_found_from_both_sides() {
    let mut cluster = Side::Cairn.start(3, &[]);
    let url = cluster.client_url(0);
    cluster.members[2].terminate().unwrap();
    cluster.members[2].ports.peer = free_port();
    cluster.members[2].initial_cluster = format!("m2={}", cluster.members[2].peer_url());
    cluster.members[2].spawn().unwrap();
    let moved = await_first(&url, "", &["peer_url_outdated", "m2"]);
    let command = moved["findings"][0]["commands"][0].as_str().unwrap().strip_prefix("cairnctl ").unwrap();
    run(&mut Tool::Cairnctl.command(command)).into_result().unwrap();
    await_first(&url, "", &[]);

    let snapshot = cluster.directory().join("snapshot.db");
    ctl(&url, &format!("snapshot save {}", snapshot.display()));
    let member = &mut cluster.members[2];
    member.terminate().unwrap();
    member.data_dir.set_extension("restored");
    run(&mut restore_command(Tool::Cairnctl.binary(), &snapshot, member)).into_result().unwrap();
    member.spawn().unwrap();
    for url in [url, member.client_url()] {
        await_first(&url, "", &["other_cluster", "m2"]);
    }
}

#[test]
fn a_split_is_critical_in_either_order_of_the_endpoints() {
    let mut cluster = Side::Cairn.start(3, &[]);
    let mut urls = cluster.client_urls();
    let forced = &mut cluster.members[2];
    forced.terminate().unwrap();
    // The other two members cannot reach this port, so they never learn of the new cluster.
    forced
        .spawn_with(&["--force-new-cluster", &format!("--listen-peer-urls={}", loopback_url(free_port()))])
        .unwrap();
    forced.wait_healthy().unwrap();
    cluster.members[0].wait_healthy().unwrap();
    for _ in 0..2 {
        let diagnosis = await_first(&urls.join(","), "", &["other_history"]);
        assert!(diagnosis["findings"].to_string().contains("has split from"), "{diagnosis:#}");
        assert!(diagnosis["summary"].to_string().contains("one side of a split"), "{diagnosis:#}");
        urls.reverse();
    }
}

#[test]
fn a_second_cluster_with_the_same_ids_is_critical_and_a_second_url_is_not() {
    let cluster = Side::Cairn.start(1, &[]);
    let (original, url) = (&cluster.members[0], cluster.client_url(0));
    await_first(&format!("{url},{}", url.replace("127.0.0.1", "localhost")), "", &[]);

    let mut twin = Member::new(&Side::Cairn.binary(), cluster.directory(), "twin", Ports::free());
    twin.flags =
        vec!["--name=m0".to_owned(), format!("--initial-advertise-peer-urls={}", original.peer_url())];
    twin.initial_cluster.clone_from(&original.initial_cluster);
    twin.start().unwrap();
    let diagnosis = await_first(&format!("{url},{}", twin.client_url()), "", &["other_history"]);
    assert!(diagnosis["findings"][0]["evidence"].to_string().contains("the same member ID"), "{diagnosis:#}");
}

#[test]
fn a_user_reads_nothing_from_the_certificate_of_a_refused_caller() {
    let mut cluster = Cluster::new(&Side::Cairn.binary(), &[Ports::free()], &["--bcrypt-cost=4"]).unwrap();
    let directory = cluster.directory().to_owned();
    let ca = Ca::new("ca");
    let trusted = ca.write_own(&directory, "ca").cert;
    let [root, ann, payroll] = ["root", "ann", "payroll"].map(|name| {
        let files = ca.issue(&directory, name, &Spec::new(name), "");
        let flags = format!(
            "--cacert={} --cert={} --key={}",
            trusted.display(),
            files.cert.display(),
            files.key.display()
        );
        (files, flags)
    });
    let member = &mut cluster.members[0];
    member.use_mutual_tls(&trusted, &root.0.cert, &root.0.key);
    member.flags.push("--client-cert-allowed-cn=root,ann".to_owned());
    member.spawn().unwrap();
    let url = member.client_url();
    await_first(&url, &root.1, &[]);
    ctl(&url, &format!("{} user add ann --no-password", root.1));
    enable_auth(&format!("{url} {}", root.1));
    try_ctl(&url, &format!("doctor {}", payroll.1)).expect_err("the name is not allowed");
    for (flags, sees_name) in [(root.1, true), (ann.1, false)] {
        let printed = eventually("the refusal is reported", || {
            let printed =
                run(&mut Tool::Cairnctl.command_at(&url, &format!("doctor -w json {flags}"))).stdout;
            printed.contains("a certificate's name is not allowed").then_some(printed)
        });
        assert_eq!(printed.contains("payroll"), sees_name, "{printed}");
        assert_eq!(printed.contains("authentication failed"), sees_name, "{printed}");
    }
}

#[test]
fn a_member_whose_peer_port_is_closed_is_named_although_it_works() {
    let mut cluster = Side::Cairn.start(3, &[]);
    let url = cluster.client_url(0);
    let member = &mut cluster.members[2];
    member.terminate().unwrap();
    member.spawn_with(&[&format!("--listen-peer-urls={}", loopback_url(free_port()))]).unwrap();
    ctl(&member.client_url(), "put key value --dial-timeout=30s --command-timeout=30s");
    let finding = eventually("the finding quotes a dial", || {
        let finding = await_first(&url, "", &["link_down", "m2"])["findings"][0].clone();
        finding["evidence"].to_string().contains("Connection refused").then_some(finding)
    });
    assert_eq!(finding["title"], "m2 runs, but its peer port is unreachable");
    member.terminate().unwrap();
    member.spawn().unwrap();
    await_first(&url, "", &[]);
}

#[test]
fn health_checks_of_a_tls_port_are_kept_apart_from_refused_certificates() {
    let mut cluster = Cluster::new(&Side::Cairn.binary(), &[Ports::free()], &[]).unwrap();
    let directory = cluster.directory().to_owned();
    let ca = Ca::new("ca");
    let trusted = ca.write_own(&directory, "ca").cert;
    let files = ca.issue(&directory, "good", &Spec::new("good"), "");
    let expired = ca.issue(&directory, "old", &Spec { from: -9, until: -1, ..Spec::new("old") }, "");
    let member = &mut cluster.members[0];
    member.use_mutual_tls(&trusted, &files.cert, &files.key);
    member.initial_cluster = format!("m0={}", member.peer_url());
    member.spawn().unwrap();
    let (url, port) = (member.client_url(), member.ports.client);
    let cacert = format!("--cacert={}", trusted.display());
    let tls = format!("{cacert} --cert={} --key={}", files.cert.display(), files.key.display());
    await_first(&url, &tls, &[]);

    // HAProxy's checks: a connection, the hello of `ssl-hello-chk`, and the handshake of `check-ssl`.
    let hello = [&b"\x16\x03\x00\x00\x2d\x01\x00\x00\x29\x03\x00"[..], &[0; 33], b"\x00\x02\x00\x2f\x01\x00"]
        .concat();
    for sent in [&[][..], &hello] {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        stream.write_all(sent).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        stream.read_to_end(&mut Vec::new()).unwrap();
    }
    try_ctl(&url, &format!("doctor {cacert}")).expect_err("the port needs a certificate");
    let old = format!("doctor {cacert} --cert={} --key={}", expired.cert.display(), expired.key.display());
    try_ctl(&url, &old).expect_err("the certificate has expired");

    let diagnosis: Value = eventually("the refused certificate is reported", || {
        let printed = run(&mut Tool::Cairnctl.command_at(&url, &format!("doctor -w json {tls}"))).stdout;
        printed.contains("has expired").then(|| serde_json::from_str(&printed).unwrap())
    });
    let refusals =
        diagnosis["findings"].as_array().unwrap().iter().filter(|it| it["kind"] == "connections_refused");
    let is_check: Vec<bool> =
        refusals.map(|it| it["evidence"].to_string().contains("health check")).collect();
    assert_eq!(is_check, [false, true, true], "{diagnosis:#}");

    for flags in ["", &cacert, &tls] {
        let plain = await_first(&url.replace("https:", "http:"), flags, &["endpoint_down"]);
        let title = plain["findings"][0]["title"].as_str().unwrap();
        assert!(title.ends_with("one side uses TLS and the other does not"), "{flags}: {title}");
    }
}

#[test]
fn a_peer_from_another_ca_is_named_although_it_never_had_a_quorum() {
    let mut cluster = Cluster::new(&Side::Cairn.binary(), &[(); 3].map(|()| Ports::free()), &[]).unwrap();
    let directory = cluster.directory().to_owned();
    let ca = Ca::new("ca");
    let trusted = ca.write_own(&directory, "ca").cert;
    let files = ca.issue(&directory, "good", &Spec::new("good"), "");
    let other = Ca::new("other").issue(&directory, "bad", &Spec::new("bad"), "");
    cluster.members.iter_mut().for_each(|member| member.use_mutual_tls(&trusted, &files.cert, &files.key));
    let initial = cairn_harness::initial_cluster(&cluster.members);
    cluster.members.iter_mut().for_each(|member| member.initial_cluster.clone_from(&initial));
    let flags = [("cert", &other.cert), ("key", &other.key)];
    cluster.members[2]
        .flags
        .extend(flags.map(|(name, path)| format!("--peer-{name}-file={}", path.display())));
    cluster.spawn_all().unwrap();
    let cacert = format!("--cacert={}", trusted.display());
    let tls = format!("{cacert} --cert={} --key={}", files.cert.display(), files.key.display());
    let url = cluster.client_url(2);
    let title = |diagnosis: Value| diagnosis["findings"][0]["title"].as_str().unwrap().to_owned();
    let all = cluster.client_urls().join(",");
    assert!(title(await_first(&all, &tls, &["peer_connections_fail", "m2"])).contains("from a CA"));
    // That member has never learnt the client URLs of its peers.
    assert_eq!(await_first(&url, &tls, &["peer_connections_fail", "m2"])["covered"], json!(["m2"]));
    assert!(
        title(await_first(&url, &cacert, &["endpoint_down"])).ends_with("a client certificate is missing")
    );
    let stranger = format!("--cacert={}", Ca::new("third").write_own(&directory, "third").cert.display());
    assert!(title(await_first(&url, &stranger, &["endpoint_down"])).contains("from a CA"));
}

#[test]
fn a_new_member_that_lacks_the_users_shows_no_client() {
    let mut cluster = Side::Cairn.start(2, &["--bcrypt-cost=4", "--strict-reconfig-check=false"]);
    let url = cluster.client_url(0);
    enable_auth(&url);
    let peer_url = cluster.add_member(Ports::free()).peer_url();
    ctl(&url, &format!("--user root:r member add m2 --learner --peer-urls={peer_url}"));
    cluster.members[1].kill();
    eventually("no leader can send the users", || {
        http::metric(&url, "etcd_server_has_leader").ok().filter(|has_leader| *has_leader < 1.0)
    });
    cluster.members[2].spawn().unwrap();

    let get = |path: &str| http::get(&format!("{}{path}", cluster.client_url(2)));
    let refusal = eventually("the member reports a refusal", || {
        drop(http::get(&format!("{peer_url}/v3/kv/range")));
        let body: Value = serde_json::from_str(&get("/diagnosis").ok()?).ok()?;
        let reports = body["cluster"]["members"].as_array()?.iter().map(|it| &it["report"]);
        let mut observations = reports.filter_map(|it| it["observations"].as_array()).flatten();
        observations.find(|it| it["topic"] == "client_port").cloned()
    });
    assert_eq!(refusal["addresses"], json!([]), "{refusal}");
    let error = get("/diagnosis/clients").unwrap_err().to_string();
    assert!(error.contains("status 503"), "{error}");
}

#[test]
fn refusals_are_counted_at_any_log_level_and_only_root_sees_their_clients() {
    let cluster = Side::Cairn.start(1, &["--bcrypt-cost=4", "--log-level=error", "--max-request-bytes=1000"]);
    let url = cluster.client_url(0);
    ctl(&url, "user add app:a");
    enable_auth(&url);
    try_ctl(&url, &format!("--user root:r put key {}", "v".repeat(2000)))
        .expect_err("the value is too large");
    for (user, sees_address) in [("root:r", true), ("app:a", false)] {
        let printed =
            run(&mut Tool::Cairnctl.command_at(&url, &format!("doctor -w json --user {user}"))).stdout;
        let diagnosis: Value = serde_json::from_str(&printed).unwrap();
        let findings = diagnosis["findings"].as_array().unwrap();
        let finding =
            findings.iter().find(|it| it["title"].to_string().contains("too large")).expect(&printed);
        assert_eq!(finding["severity"], "notice");
        assert_eq!(finding["evidence"].to_string().contains("127.0.0.1: 1"), sees_address, "{finding}");
    }
}

#[test]
fn a_stray_endpoint_a_wrong_password_and_a_missing_login_are_named() {
    let clusters = [(); 2].map(|()| Side::Cairn.start(1, &["--bcrypt-cost=4"]));
    let [url, stray] = clusters.each_ref().map(|cluster| cluster.client_url(0));
    let printed = run(&mut Tool::Cairnctl.command_at(&format!("{url},{stray}"), "doctor")).stdout;
    assert_eq!(printed.lines().nth(2), Some(&*format!("CRITICAL: {stray} belongs to another cluster")));
    assert!(printed.contains(&format!("status -w json --endpoints={url},{stray}\n")), "{printed}");

    enable_auth(&url);
    let denied = run(&mut Tool::Cairnctl.command_at(&url, "doctor --user root:wrong"));
    assert!(denied.code == Some(2) && denied.stderr.contains("invalid user ID or password"), "{denied:?}");
    assert!(await_first(&url, "", &[])["unchecked"].to_string().contains("add --user"));
}

#[test]
fn a_failing_backup_command_and_an_expiring_certificate_clear_after_their_repairs() {
    let mut cluster =
        Cluster::new(&Side::Cairn.binary(), &[Ports::free()], &["--backup-schedule=1s"]).unwrap();
    let directory = cluster.directory().to_owned();
    let ca = Ca::new("ca");
    let trusted = ca.write_own(&directory, "ca").cert;
    let files = ca.issue(&directory, "root", &Spec { from: -60, until: 5, ..Spec::new("root") }, "");
    let member = &mut cluster.members[0];
    member.use_mutual_tls(&trusted, &files.cert, &files.key);
    member.flags.push(format!("--backup-dir={}/backups", directory.display()));
    member.flags.push(format!("--backup-command=test -e {}/repaired #", directory.display()));
    member.spawn().unwrap();
    let url = member.client_url();
    let tls = format!(
        "--cacert={} --cert={} --key={}",
        trusted.display(),
        files.cert.display(),
        files.key.display()
    );
    await_first(&url, &tls, &["backup_command_failed", "m0"]);
    // The certificate then names the user.
    enable_auth(&format!("{url} {tls}"));
    std::fs::write(directory.join("repaired"), "").unwrap();
    await_first(&url, &tls, &["certificate_expires", "m0"]);
    ca.issue(&directory, "root", &Spec::new("root"), "");
    assert_eq!(await_first(&url, &tls, &[])["unchecked"], json!([]));
}

#[test]
fn a_healthy_verdict_points_to_top_without_the_password() {
    let cluster = Side::Cairn.start(1, &["--bcrypt-cost=4"]);
    let url = cluster.client_url(0);
    enable_auth(&url);
    let finished = run(&mut Tool::Cairnctl.command_at(&url, "doctor --user root:r"));
    let hint = format!("$ cairnctl top --once --endpoints={url} --user=root\n");
    // A busy or full host can cause a warning.
    assert_eq!(finished.stdout.ends_with(&hint), finished.success(), "{finished:?}");
    assert!(finished.stdout.contains("1 of 1") && !finished.stdout.contains("root:r"), "{finished:?}");
}
