//! `cairnctl` has every command and flag that the help of etcd's tools lists.

use std::collections::BTreeMap;

use cairn_e2e::clients::Client;
use cairn_e2e::ctl::output;
use cairn_e2e::recording;
use regex::Regex;

/// The flags of each command, by the command's words.
type Inventory = BTreeMap<String, Vec<String>>;

#[test]
fn the_help_of_each_mode_lists_the_commands_and_flags_of_its_release() {
    for minor in 4..=7 {
        let theirs = recording::load("commands", minor, |tools| {
            inventory(tools)
                .iter()
                .map(|(command, flags)| format!("{command}:{}\n", flags.concat()))
                .collect()
        });
        let ours = inventory(&Client::cairnctl(Some(minor)));
        assert!(theirs.lines().count() > 50, "{theirs}");
        // In 3.4, `migrate` converts v2 data. Cairn's command of that name explains the difference.
        for line in theirs.lines().filter(|line| !line.starts_with("etcdctl migrate:")) {
            let (command, flags) = line.split_once(':').unwrap();
            let known =
                ours.get(command).unwrap_or_else(|| panic!("3.{minor} has `{command}`")).concat() + " ";
            for flag in flags.split_whitespace() {
                assert!(known.contains(&format!(" {flag} ")), "3.{minor} has `{command} {flag}`");
            }
        }
    }
}

/// Reads the help of all commands, recursively.
fn inventory(client: &Client) -> Inventory {
    let sections =
        Regex::new(r"(?m)^(?:COMMANDS:|Available Commands:|[\w -]+ commands)\n((?:[\t ].*\n)+)").unwrap();
    let flag = Regex::new(r"(?m)^ +(?:(-\w), )?(--\w[\w-]*)").unwrap();
    let (mut found, mut pending) = (Inventory::new(), vec!["etcdctl".to_owned()]);
    pending.extend((client.minor > 4).then(|| "etcdutl".to_owned()));
    while let Some(command) = pending.pop() {
        let line = command.strip_prefix("etcdctl").unwrap_or(&command);
        // This command prints the global flags that the help leaves out.
        let line = if line == " options" { line.to_owned() } else { format!("{line} --help") };
        let help = output(&mut client.command(&line, "unix://unused"));
        let own = help.split("\nGLOBAL OPTIONS:").next().unwrap().split("\nGlobal Flags:").next().unwrap();
        let names = flag.captures_iter(own).flat_map(|names| [names.get(1), names.get(2)]).flatten();
        let names = names.map(|name| name.as_str()).filter(|name| !["-h", "--help"].contains(name));
        found.insert(command.clone(), names.map(|name| format!(" {name}")).collect());
        for section in sections.captures_iter(own) {
            for name in section[1].lines().filter_map(|line| line.split_whitespace().next()) {
                let child = format!("{command} {name}");
                if !pending.contains(&child) {
                    pending.push(child);
                }
            }
        }
    }
    found
}
