//! Short runs and their reports. The target `heavy` has the other faults and verdicts.

use crate::user::{LAB, User, assert_has};

#[test]
fn a_killed_copy_starts_again_with_its_files() {
    let user = User::new();
    let script = "test -e mark && echo again && exit; : >mark; echo first; exec sleep 100";
    user.run(0, &format!("cairn-lab --members 1 --copies 1 --replay kill-copy:1@1+2 sh -c '{script}'"));
    assert_eq!(user.report("copy-1.out"), "first\nagain\n");
    user.run(1, "test -e mark");
}

#[test]
fn the_check_sees_the_outputs_and_the_store() {
    let user = User::new();
    let script =
        r#"echo "$LAB_COPY/$LAB_COPIES $WHO" >&2; exec "$0" --endpoints "$LAB_ENDPOINTS" put k{copy} v"#;
    let check = r#"grep -q OK "$LAB_RUN/copy-2.out" && grep -q k2 "$LAB_RUN/store.json""#;
    let options = format!("--copies 2 --seeds 3 --longest-fault 0.2 --env WHO=c{{copy}} --check '{check}'");
    let program = format!("sh -c '{script}' $(command -v cairnctl)");
    let output = user.run(0, &format!("{LAB} {options} --faults pause-copy {program}"));
    assert_has(&output, "PASSED: 3 seeds");
    assert_has(&output, "seed 3 passed");
    assert_eq!(user.report("copy-2.err"), "2/2 c2\n");
    assert_has(&user.report("store.json"), r#""value": "v""#);
}

#[test]
fn a_failure_without_faults_is_reported_as_such_and_output_stays_text() {
    let user = User::new();
    let program = r#"sh -c 'printf "</script><b>\033[2J"; exit 7'"#;
    let output = user.run(1, &format!("{LAB} {program}"));
    assert_has(&output, "FAILED without any fault");
    assert_has(&output, "exited with code 7");
    assert_has(&output, ": </script><b> [2J");
    assert_eq!(user.report("timeline.html").matches("</script>").count(), 1);
    assert_has(&output, "LAB_ENDPOINTS");
    assert!(!output.contains("--allow-exit"), "{output}");
    assert_eq!(user.report("store.json"), "{}\n");
}

#[test]
fn an_option_after_the_program_gets_a_warning() {
    let user = User::new();
    let lab = format!("{LAB} --copies 1 --replay none");
    let output = user.run(0, &format!("{lab} true --check false"));
    assert_has(&output, "Testing 1 copy of true --check false with");
    assert_has(&output, "There is no --check");
    assert_has(&output, "warning: --check follows the program");
    assert!(!user.run(0, &format!("{lab} -- true --check false")).contains("warning"));
}

#[test]
fn bad_input_is_explained() {
    let user = User::new();
    for (arguments, message) in [
        ("no-such-program", "is not on the PATH"),
        ("./no-such-file", "No such file"),
        ("/etc/passwd", "lacks the permission to execute"),
        ("/etc", "is a directory"),
        ("--server true true", "is not a server of Cairn or of etcd"),
        ("--replay kill-copy:4@1+1 true", "copy 4, which this run does not have"),
        ("--replay kill-copy@before:nap:1+1 true", "is none of the requests get, put"),
        ("--restart always true", "needs --run-for"),
        ("--timeout soon true", "is not a number of seconds"),
        ("--report /dev/null/report true", "/dev/null/report"),
    ] {
        assert_has(&user.run(2, &format!("cairn-lab {arguments}")), message);
    }
}

#[test]
fn each_copy_has_its_own_names() {
    let user = User::new();
    let script = "read id </etc/machine-id; echo $$; echo $id; exec uname -n";
    user.run(0, &format!("{LAB} --copies 2 --replay none sh -c '{script}'"));
    let [first, second] = ["copy-1.out", "copy-2.out"].map(|name| user.report(name));
    assert_has(&second, "\ncopy-2\n");
    assert!(first.lines().zip(second.lines()).all(|(one, other)| one != other), "{first}{second}");
}

#[test]
fn a_refused_call_excuses_a_failure_unless_the_program_passes_with_it() {
    let user = User::new();
    let lab = format!("{LAB} --copies 1 --replay kill-copy:1@0.5+0");
    let output = user.run(2, &format!("{LAB} --copies 1 ln -s a b"));
    assert_has(&output, "perhaps because the program needs the system call symlink");
    assert_has(&output, "Function not implemented");

    let udp = "echo >/dev/udp/192.0.2.1/53";
    let rest = ": >mark; exec sleep 1";
    user.run(2, &format!("{lab} bash -c 'test -e mark && {{ {udp}; exit 3; }}; {rest}'"));
    let output = user.run(1, &format!("{lab} bash -c '{udp}; test -e mark && exit 3; {rest}'"));
    assert_has(&output, "so the program got an error:\n  UDP");
}

#[test]
fn a_supervisor_restarts_a_copy_that_has_given_up() {
    let user = User::new();
    let starts = |options: &str, code: u8| {
        let script = format!("echo start; test -e mark && exit; : >mark; exit {code}");
        user.run(0, &format!("{LAB} --copies 1 --allow-exit 1 {options} sh -c '{script}'"));
        user.report("copy-1.out").lines().count()
    };
    assert_eq!(starts("--replay pause-copy:1@0+0.1", 1), 1);
    assert_eq!(starts("--replay pause-copy:1@0+0.1 --run-for 3", 1), 2);
    assert_eq!(starts("--replay none --restart on-failure", 1), 2);
    assert_eq!(starts("--replay none --restart always --run-for 2.5", 0), 3);
}
