//! `cairn-jepsen check` on the example of the README, and on variants with a violation or a mistake.

use cairn_harness::programs::{self, Finished};

/// Checks the README's example after replacing `old` by `new`, and returns the outcome and the report.
fn check(old: &str, new: &str) -> (Finished, Option<String>) {
    let example =
        include_str!("../../README.md").split("```json").nth(1).and_then(|rest| rest.split("```").next());
    let example = example.expect("the README has an example");
    assert!(example.contains(old), "{old}");
    let directory = tempfile::tempdir().expect("a directory can be created");
    std::fs::write(directory.path().join("h.json"), example.replacen(old, new, 1))
        .expect("the file can be written");
    let mut command = programs::command(env!("CARGO_BIN_EXE_cairn-jepsen"));
    command.args(["check", "h.json", "--report", "r.html"]).current_dir(&directory);
    let finished = programs::run(&mut command).expect("the tool runs");
    (finished, std::fs::read_to_string(directory.path().join("r.html")).ok())
}

#[test]
fn the_example_passes() {
    let (finished, report) = check("", "");
    assert!(finished.success() && finished.stdout.contains("holds for 2 responses"), "{finished:?}");
    assert!(report.unwrap().contains("\"violation\":null"));
}

#[test]
fn a_violation_is_printed_and_reported() {
    let watch = r#""watches": [{"request": {"keys": {"One": "a"}, "start": 1, "no_put": false, "no_delete": false,
        "prev_kv": false}, "responses": [{"Progress": {"revision": 2}}]}], "members""#;
    let append = r#""appends": [{"number": 9, "call": 0, "ret": 1, "known": "Committed",
        "steps": [{"Read": {"key": 1, "list": [5]}}]}], "members""#;
    let lock = r#""locks": {"l": [{"at": 0, "client": 1, "token": 2, "step": "Accepted"}]}, "members""#;
    for (old, new, rule) in [
        (r#""version": 1"#, r#""version": 2"#, "linearizability"),
        (r#"{"revision": 2, "key": "a", "value": "1"}"#, "", "durability"),
        (r#""members""#, watch, "watch bookmarkable"),
        (r#""members""#, append, "phantom"),
        (r#""members""#, lock, "lock fencing"),
    ] {
        let (finished, report) = check(old, new);
        assert!(finished.code == Some(1) && finished.stderr.contains(rule), "{finished:?}");
        assert!(report.unwrap().contains(&format!("\"rule\":\"{rule}\"")));
    }
}

#[test]
fn bad_input_is_explained() {
    for (old, new, message) in [
        ("{", "", "expected an object with the field `operations` at line"),
        (r#""changes""#, r#""change""#, "unknown field `change`"),
        (r#""Put""#, r#""Set""#, "unknown variant `Set`"),
        (r#""number": 2"#, r#""number": 1"#, "two operations have the number 1"),
        (r#""value": "2""#, r#""value": "1""#, "operations 1 and 3 both write"),
        (r#""ret": 5000000"#, r#""ret": 1"#, "operation 2: `ret` is before `call`"),
        (r#""ret": 5000000,"#, "", "operation 2: a successful operation needs"),
        (r#""revision": 2"#, r#""revision": -9223372036854775808"#, "out of range"),
        (r#"{"Put": {}}"#, r#""Other""#, "operation 1: the response's body is of another kind"),
    ] {
        let (finished, report) = check(old, new);
        assert!(finished.code == Some(2) && finished.stderr.contains(message), "{finished:?}");
        assert_eq!(report, None);
    }
}
