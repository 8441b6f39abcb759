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
        ("--timeout soon true", "is not a number of seconds"),
        ("--report /dev/null/report true", "/dev/null/report"),
    ] {
        assert_has(&user.run(2, &format!("cairn-lab {arguments}")), message);
    }
}
