//! `doctor`, which prints the diagnosis of a cluster.
//!
//! `visit` asks one URL, `metrics` derives a report from what etcd exports, and `survey` combines the
//! answers as far as `agreement` allows. `commands` adds the connection flags to the printed commands. The rules are in `cairn_diagnosis`.
//!
//! Invariant: the command needs no quorum, and sends credentials only to the operator's endpoints.

mod agreement;
mod commands;
mod metrics;
mod survey;
mod visit;

use std::fmt::Write as _;

use cairn_diagnosis::{Diagnosis, Severity, diagnose};
use console::Style;

use crate::args::Words;
use crate::client::Client;
use crate::environment::variable;
use crate::error::{CtlError, EXIT_BAD_CONNECTION, EXIT_ERROR, Outcome};
use crate::output::{self, Format};

/// The description in the help.
pub(crate) const ABOUT: &str = "\
Checks all members of the cluster, and prints each problem with its evidence and the next command.
The likely cause comes first. One endpoint is enough, and no quorum is needed.

The exit code is 0 for a healthy cluster, 1 for a warning, and 2 for a critical finding.
--write-out=json prints the findings for scripts.";

/// The width of the text on a wide terminal or in a pipe.
const WIDTH_MAX: usize = 100;

/// Runs the command.
pub(crate) async fn run(client: &Client, words: &Words) -> Outcome {
    if !words.args.is_empty() {
        return Err(CtlError::args("doctor takes no arguments; name the members with --endpoints"));
    }
    client.check().await?;
    if !matches!(client.format, Format::Simple | Format::Json) {
        return Err(client.format.unsupported());
    }
    let mut cluster = survey::run(client).await?;
    crate::top::add_measurements(client, &mut cluster).await?;
    let mut diagnosis = diagnose(&cluster);
    let has_variable = |flag: &str| std::env::var_os(variable(flag)).is_some();
    let directed = |command: &str| commands::directed(command, &client.global, has_variable);
    for command in diagnosis.findings.iter_mut().flat_map(|finding| &mut finding.commands) {
        *command = directed(command);
    }
    if client.format == Format::Json {
        output::print_line(&serde_json::json!(diagnosis).to_string())?;
    } else {
        let columns = console::Term::stdout().size_checked().map(|(_, columns)| usize::from(columns));
        output::print_styled(render(&diagnosis, columns.unwrap_or(WIDTH_MAX).min(WIDTH_MAX)).as_bytes())?;
        if diagnosis.severity <= Some(Severity::Notice) && cluster.has_top() {
            let top = directed("cairnctl top --once");
            output::print_line(&format!(
                "\nIf requests are slow, find the busiest keys and clients:\n    $ {top}"
            ))?;
        }
    }
    // These are also the codes of a monitoring plugin.
    match diagnosis.severity {
        None | Some(Severity::Notice) => Ok(()),
        Some(Severity::Warning) => Err(CtlError::silent(EXIT_ERROR)),
        Some(Severity::Critical) => Err(CtlError::silent(EXIT_BAD_CONNECTION)),
    }
}

fn render(diagnosis: &Diagnosis, width: usize) -> String {
    let bold = Style::new().bold();
    let mut out = format!("{}: {}\n", bold.apply_to(diagnosis.verdict), diagnosis.summary);
    for finding in &diagnosis.findings {
        let label = match finding.severity {
            Severity::Notice => bold.apply_to("NOTICE"),
            Severity::Warning => bold.apply_to("WARNING").yellow(),
            Severity::Critical => bold.apply_to("CRITICAL").red(),
        };
        let _ = writeln!(out, "\n{label}: {}", bold.apply_to(&finding.title));
        push_paragraph(&mut out, &finding.evidence, width);
        push_paragraph(&mut out, &format!("{} See {}.", finding.advice, finding.manual), width);
        for command in &finding.commands {
            let _ = writeln!(out, "    $ {command}");
        }
    }
    if !diagnosis.unchecked.is_empty() {
        let _ = writeln!(out, "\n{}", bold.apply_to("Not checked:"));
    }
    for sentence in &diagnosis.unchecked {
        push_paragraph(&mut out, sentence, width);
    }
    out
}

/// Appends indented text, and breaks its lines between words.
fn push_paragraph(out: &mut String, text: &str, width: usize) {
    let mut line = String::new();
    for word in text.split(' ') {
        if !line.is_empty() && line.len() + word.len() + 2 > width {
            let _ = writeln!(out, " {line}");
            line.clear();
        }
        line.push(' ');
        line.push_str(word);
    }
    let _ = writeln!(out, " {line}");
}
