//! What a comparison of outputs cannot show: tokens, alarms, locks on files, v2 data and colours.

use std::process::Command;

use cairn_e2e::ctl::{Tool, ctl, enable_auth, output, run, try_ctl};
use cairn_e2e::servers::Side;
use cairn_e2e::wait::wait_until;
use cairn_harness::programs;

#[test]
fn a_token_authenticates_and_is_never_printed() {
    let cluster = Side::Cairn.start(1, &["--bcrypt-cost=4"]);
    let url = cluster.client_url(0);
    enable_auth(&url);
    let login = ["-s", "-d", r#"{"name":"root","password":"r"}"#, &format!("{url}/v3/auth/authenticate")];
    let response: serde_json::Value =
        serde_json::from_str(&output(Command::new("curl").args(login))).unwrap();
    let token = response["token"].as_str().unwrap();

    assert_eq!(ctl(&url, &format!("put a 1 --auth-jwt-token={token}")), "OK\n");
    let mut watch = Tool::Cairnctl.command_at(&url, "--debug watch a --rev=1 -- false");
    let watched = run(watch.env("ETCDCTL_AUTH_JWT_TOKEN", token).env("CAIRNCTL_COMPAT", "3.7"));
    assert!(watched.stdout == "PUT\na\n1\n" && !watched.stderr.contains(token), "{watched:?}");
}

#[test]
fn an_alarm_makes_an_endpoint_unhealthy_in_every_mode() {
    let cluster = Side::Cairn.start(1, &["--quota-backend-bytes=100000"]);
    let url = cluster.client_url(0);
    wait_until("the quota is reached", || try_ctl(&url, &format!("put a {}", "v".repeat(60_000))).is_err());
    wait_until("the alarm is raised", || ctl(&url, "alarm list").contains("NOSPACE"));
    for compat in ["", "3.4", "3.7"] {
        let health = run(Tool::Cairnctl.command_at(&url, "endpoint health").env("CAIRNCTL_COMPAT", compat));
        assert!(health.code == Some(1) && health.stderr.contains("Active Alarm(s): NOSPACE"), "{health:?}");
    }
}

#[test]
fn an_offline_command_waits_for_the_lock_until_its_timeout() {
    let mut cluster = Side::Cairn.start(1, &[]);
    let data = cluster.members[0].data_dir.display().to_string();
    let defrag =
        |timeout| Tool::Cairnctl.command(&format!("utl defrag --data-dir={data} --timeout={timeout}"));
    let mut patient = defrag("0").spawn().unwrap();
    let impatient = run(&mut defrag("300ms"));
    assert!(impatient.stderr.contains("in use by another process"), "{impatient:?}");
    cluster.members[0].kill();
    assert!(patient.wait().unwrap().success());
}

#[test]
fn v2_data_is_found_in_the_directories_of_both_servers() {
    for side in Side::BOTH {
        let cluster = side.start(1, &["--enable-v2=true"]);
        let (url, data) = (cluster.client_url(0), cluster.members[0].data_dir.display());
        let check = || run(&mut Tool::Cairnctl.command(&format!("utl check v2store --data-dir={data}")));
        ctl(&url, "put a 1");
        // The health check of etcd 3.4 is a v2 request, so its log is never clean.
        if side == Side::Cairn {
            assert_eq!(check().text(), "No custom content found in both v2store and WAL records.\n");
        }
        output(Tool::Cairnctl.command_at(&url, "set a 1").env("ETCDCTL_API", "2"));
        let found = check();
        assert!(found.code == Some(1) && found.stderr.contains("detected custom"), "{side:?}: {found:?}");
    }
}

#[test]
fn colours_do_not_split_an_error_on_a_terminal() {
    let mut script = programs::command("script");
    script.args(["-qc", &format!("'{}' get", Tool::Cairnctl.binary().display()), "/dev/null"]);
    let screen = run(script.env("TERM", "xterm").env("SHELL", "/bin/sh").env_remove("NO_COLOR")).stdout;
    assert!(screen.contains("\x1b[31mError: get command needs one argument"), "{screen:?}");
}

#[test]
fn a_terminal_gets_escaped_text_and_a_pipe_gets_the_bytes() {
    let text = "a\x1b[2J\nb";
    let directory = tempfile::tempdir().unwrap();
    let mut member = cairn_harness::Member::new(
        &Side::Cairn.binary(),
        directory.path(),
        "m0",
        cairn_harness::Ports::free(),
    );
    member.flags.push(format!("--name={text}"));
    member.initial_cluster = format!("{text}={}", member.peer_url());
    member.start().unwrap();
    let url = member.client_url();
    output(Tool::Cairnctl.command_at(&url, "put").args([text, "one\x1b[2J\ntwo"]));
    output(Tool::Cairnctl.command_at(&url, "user add --no-password").arg(text));
    output(Tool::Cairnctl.command_at(&url, "role add").arg(text));
    for line in ["member list", "member list -w table", "user list", "role list", "get a --prefix"] {
        assert!(ctl(&url, line).contains(text), "{line}");
        let mut script = programs::command("script");
        script.args([
            "-qc",
            &format!("'{}' --endpoints={url} {line}", Tool::Cairnctl.binary().display()),
            "/dev/null",
        ]);
        let screen = run(script.env("SHELL", "/bin/sh")).stdout;
        assert!(screen.contains(r"a\u{1b}[2J\nb") && !screen.contains('\x1b'), "{line}: {screen:?}");
        assert_eq!(screen.contains("one\\u{1b}[2J\r\ntwo"), line.starts_with("get"), "{line}: {screen:?}");
    }
}

/// The transcripts mask an ID in both bases.
#[test]
fn fields_have_hexadecimal_ids_since_3_6() {
    let cluster = Side::Cairn.start(1, &[]);
    let url = cluster.client_url(0);
    let id = u64::from_str_radix(ctl(&url, "member list").split(',').next().unwrap(), 16).unwrap();
    for (compat, shown) in [("3.5", id.to_string()), ("3.6", format!("{id:x}"))] {
        let fields = output(
            Tool::Cairnctl.command_at(&url, "member list -w fields --hex").env("CAIRNCTL_COMPAT", compat),
        );
        assert!(
            ["MemberID", "ID"].iter().all(|name| fields.contains(&format!("\"{name}\" : {shown}\n"))),
            "{fields}"
        );
    }
}
