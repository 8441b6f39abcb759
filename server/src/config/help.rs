//! The help text, generated from the flag table.
//!
//! As in etcd, `USAGE` goes to standard error, after a syntax error and for `--help`, and the flag list goes
//! to standard output. The scripts `manual` and `completion` in `server/packaging` parse the flag list, so
//! its layout must not change.

use super::table::{FLAGS, Kind, Status};

/// The usage summary.
pub(super) const USAGE: &str = "\
Usage:

  etcd [flags]
    Run a server.

  etcd --version
    Print versions and exit.

  etcd -h | --help
    Print all flags and exit.

  etcd --config-file
    Read a YAML file. All other flags and environment variables are then ignored.

  etcd gateway start [flags]
    Run a TCP load balancer for a cluster. Add --help for its flags.

  etcd grpc-proxy start [flags]
    Run a gRPC proxy for a cluster. Add --help for its flags.

";

/// Returns all flags by section, each with its default and description.
pub(super) fn flags_text() -> String {
    let mut text = String::new();
    let mut section = "";
    for flag in FLAGS {
        if flag.status == Status::Legacy || flag.name == "config-file" || flag.name == "version" {
            continue;
        }
        if flag.section != section {
            section = flag.section;
            text.push_str(&format!("\n{section}:\n"));
        }
        text.push_str(&format!("  --{} '{}'\n", flag.name, flag.shown_default()));
        if !flag.help.is_empty() {
            text.push_str(&format!("    {}\n", flag.help));
        }
        if let Kind::Enum(words) | Kind::Enums(words) = flag.kind {
            text.push_str(&format!("    One of {}.\n", words.join(", ")));
        }
        match flag.status {
            Status::NoOp(why) => text.push_str(&format!("    Has no effect: {why}.\n")),
            Status::Refused(why) => text.push_str(&format!("    Not supported yet: {why}.\n")),
            Status::Alias(target) => text.push_str(&format!("    Old name of --{target}.\n")),
            Status::GateAlias(gate) => {
                text.push_str(&format!("    Old name of --feature-gates={gate}=...\n"))
            }
            Status::Works | Status::Legacy => {}
        }
    }
    text
}
