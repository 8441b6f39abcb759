//! The help of the v2 commands, in etcdctl's layout.

/// A command's path, arguments, description, and flags with their descriptions.
type Entry = (&'static str, &'static str, &'static str, &'static [(&'static str, &'static str)]);

const TTL: (&str, &str) = ("--ttl value", "seconds until the key expires");
const QUORUM: (&str, &str) = ("--quorum, -q", "read through the leader, so that the result is up to date");
const SORT: (&str, &str) = ("--sort", "sort the result by key");
const RECURSIVE: (&str, &str) = ("--recursive, -r", "include all keys below the key");
const AFTER: (&str, &str) = ("--after-index value", "start with the first event after this index");

const COMMANDS: &[Entry] = &[
    (
        "backup",
        "",
        "copy a member's data directory",
        &[
            ("--data-dir value", "the data directory"),
            ("--wal-dir value", "the WAL directory, if it is separate"),
            ("--backup-dir value", "the backup directory"),
            ("--backup-wal-dir value", "the backup's WAL directory, if it is to be separate"),
            ("--with-v3", "accepted for compatibility; v3 keys are always copied"),
        ],
    ),
    (
        "cluster-health",
        "",
        "check the health of every member",
        &[("--forever, -f", "repeat the check every 10 seconds")],
    ),
    (
        "mk",
        "<key> <value>",
        "create a key that does not exist yet",
        &[("--in-order", "create a key with the next number below the directory <key>"), TTL],
    ),
    ("mkdir", "<key>", "create a directory", &[TTL]),
    (
        "rm",
        "<key>",
        "delete a key or a directory",
        &[
            ("--dir", "delete an empty directory"),
            RECURSIVE,
            ("--with-value value", "only if the key has this value"),
            ("--with-index value", "only if the key has this modified index"),
        ],
    ),
    ("rmdir", "<key>", "delete an empty directory or a key", &[]),
    ("get", "<key>", "print the value of a key", &[SORT, QUORUM]),
    ("ls", "[key]", "list a directory", &[SORT, RECURSIVE, ("-p", "mark directories with a slash"), QUORUM]),
    (
        "set",
        "<key> <value>",
        "write a key; a value that begins with '-' needs '--' before it",
        &[
            TTL,
            ("--swap-with-value value", "only if the key has this value"),
            ("--swap-with-index value", "only if the key has this modified index"),
        ],
    ),
    ("setdir", "<key>", "create a directory", &[TTL]),
    ("update", "<key> <value>", "write a key that exists", &[TTL]),
    ("updatedir", "<key>", "change a directory's time to live", &[TTL]),
    (
        "watch",
        "<key>",
        "print the next change of a key",
        &[("--forever, -f", "print all changes until the command is interrupted"), AFTER, RECURSIVE],
    ),
    (
        "exec-watch",
        "<key> <command> [args...]",
        "run a program for each change of a key",
        &[AFTER, RECURSIVE],
    ),
    ("member list", "", "list the members of the cluster", &[]),
    ("member add", "<name> <peerURL>", "add a member to the cluster", &[]),
    ("member remove", "<memberID>", "remove a member from the cluster", &[]),
    ("member update", "<memberID> <peerURLs>", "change a member's peer URLs", &[]),
    ("user add", "<user>", "create a user", &[]),
    ("user get", "<user>", "print a user's roles", &[]),
    ("user list", "", "list the users", &[]),
    ("user remove", "<user>", "delete a user", &[]),
    ("user grant", "<user>", "grant roles to a user", &[("--roles value", "the roles, separated by commas")]),
    (
        "user revoke",
        "<user>",
        "revoke roles from a user",
        &[("--roles value", "the roles, separated by commas")],
    ),
    ("user passwd", "<user>", "change a user's password", &[]),
    ("role add", "<role>", "create a role", &[]),
    ("role get", "<role>", "print a role's permissions", &[]),
    ("role list", "", "list the roles", &[]),
    ("role remove", "<role>", "delete a role", &[]),
    ("role grant", "<role>", "grant a role access to a path", PERMISSION),
    ("role revoke", "<role>", "revoke a role's access to a path", PERMISSION),
    ("auth enable", "", "require users to authenticate", &[]),
    ("auth disable", "", "turn off authentication", &[]),
];

const PERMISSION: &[(&str, &str)] = &[
    ("--path value", "the path; a trailing '*' matches any suffix"),
    ("--read", "read access"),
    ("--write", "write access"),
    ("--readwrite, --rw", "read and write access"),
];

const GLOBAL: &[(&str, &str)] = &[
    ("--debug", "print a curl command for each request"),
    ("--no-sync", "use the given endpoints only, not those that the members advertise"),
    ("--output simple, -o simple", "the format: simple, extended or json"),
    ("--endpoints value", "the members' client URLs, separated by commas"),
    ("--cert-file value", "the client's certificate"),
    ("--key-file value", "the key of the client's certificate"),
    ("--ca-file value", "the CA bundle for verifying server certificates"),
    ("--username value, -u value", "user[:password]; prompts for a missing password"),
    ("--timeout value", "the timeout of one request (default: 2s)"),
    ("--total-timeout value", "the timeout of a command, except for watches (default: 5s)"),
    ("--help, -h", "print this help"),
    ("--version, -v", "print the version"),
];

/// Commands that exist only in the v2 command line.
pub(super) const V2_ONLY: [&str; 11] = [
    "cluster-health",
    "mk",
    "mkdir",
    "rm",
    "rmdir",
    "ls",
    "set",
    "setdir",
    "update",
    "updatedir",
    "exec-watch",
];

/// Returns the subcommands of `member`, `user`, `role` or `auth`.
pub(super) fn subcommands(group: &str) -> Vec<&'static str> {
    let split = COMMANDS.iter().filter_map(|(path, ..)| path.split_once(' '));
    split.filter(|(first, _)| *first == group).map(|(_, command)| command).collect()
}

fn columns(rows: &[(&str, &str)]) -> String {
    let width = rows.iter().map(|(left, _)| left.len()).max().unwrap_or(0);
    rows.iter().map(|(left, right)| format!("   {left:width$}  {right}\n")).collect()
}

/// Returns the output of `--help`.
pub(super) fn general() -> String {
    let groups = [
        ("member", "members of the cluster"),
        ("user", "users"),
        ("role", "roles"),
        ("auth", "authentication"),
    ];
    let single = COMMANDS.iter().filter(|(path, ..)| !path.contains(' '));
    let rows: Vec<_> = single.map(|(path, _, what, _)| (*path, *what)).chain(groups).collect();
    format!(
        "NAME:\n   etcdctl - A simple command line client for etcd.\n\nUSAGE:\n   etcdctl [global options] command \
         [command options] [arguments...]\n\nVERSION:\n   {}\n\nCOMMANDS:\n{}\nGLOBAL OPTIONS:\n{}",
        crate::compat::Compat::current().version(),
        columns(&rows),
        columns(GLOBAL)
    )
}

/// Returns the help of a command or a command group.
pub(super) fn command(path: &str) -> String {
    if let Some((_, arguments, what, flags)) = COMMANDS.iter().find(|(known, ..)| *known == path) {
        let options =
            if flags.is_empty() { String::new() } else { format!("\nOPTIONS:\n{}", columns(flags)) };
        let mark = if flags.is_empty() { "" } else { "[command options] " };
        return format!(
            "NAME:\n   etcdctl {path} - {what}\n\nUSAGE:\n   etcdctl {path} {mark}{arguments}\n{options}"
        );
    }
    let group = subcommands(path);
    if group.is_empty() {
        return format!("No help topic for '{path}'\n");
    }
    let rows: Vec<_> = COMMANDS
        .iter()
        .filter_map(|(known, _, what, _)| {
            Some((known.split_once(' ').filter(|(first, _)| *first == path)?.1, *what))
        })
        .collect();
    format!(
        "USAGE:\n   etcdctl {path} command [command options] [arguments...]\n\nCOMMANDS:\n{}",
        columns(&rows)
    )
}
