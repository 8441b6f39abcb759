//! `--dry-run`: reports whether a start with these flags would succeed, and what could not be checked.
//!
//! It writes nothing and holds no lock, so it works beside the running etcd or Cairn that the start is to replace.

use std::io::Write as _;
use std::process::ExitCode;

use cairn_client::dial::Dialer;
use cairn_core::error::Fatal;
use cairn_core::start::Plan;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::restart::{Outcome, Rehearsal, rehearse};
use cairn_datadir::shadow::Marker;
use cairn_datadir::start::Findings;
use cairn_datadir::takeover::{self as files, TakeoverState};

use super::peers;
use super::preflight::{Report, Verdict};
use super::{RISK_WITHOUT_WAL, swap, takeover};
use crate::archive::Access;
use crate::config::Config;

/// How many times the files of a running etcd are read before the check gives up.
const READS_MAX: usize = 4;

/// Prints the report. The exit code shows whether the start would succeed.
pub(crate) async fn dry_run(mut config: Config) -> ExitCode {
    let dir = config.dir();
    let mut report = Report { running: dir.is_in_use(), ..Report::default() };
    report.add(Verdict::Passed, "the flags are valid");
    report.check_directory("data directory", dir.root());
    if !config.runs_as_proxy(&dir) {
        report.check_backups(&config, &dir, Access::Read).await;
    }
    if config.runs_as_proxy(&dir) {
        config.listen_peer_urls.clear();
        report.check_host(&config, &dir);
        report.add(Verdict::Unchecked, "the members behind the proxy");
    } else {
        report.check_directory("WAL directory", dir.wal());
        let dialer = report.check_host(&config, &dir).map(|security| security.dialer).unwrap_or_default();
        if let Err(error) = check_data(&mut report, &config, &dir, &dialer).await {
            report.add(Verdict::Failed, error);
        }
        report.add(Verdict::Unchecked, "whether a quorum of members will be running");
    }
    let mut out = String::new();
    for (verdict, text) in &report.lines {
        let label = match verdict {
            Verdict::Passed => "ok",
            Verdict::Warning => "warning",
            Verdict::Unchecked => "not checked",
            Verdict::Failed => "FAILED",
        };
        out.extend([label, ": ", text, "\n"]);
    }
    let (code, outcome) = match report.result() {
        Err(_) => (ExitCode::FAILURE, "fail"),
        Ok(()) if report.running => (ExitCode::SUCCESS, "succeed once the running server is stopped"),
        Ok(()) => (ExitCode::SUCCESS, "succeed"),
    };
    // The exit code carries the result even if stdout is closed.
    let _ =
        writeln!(std::io::stdout(), "{out}A start with these flags would {outcome}. Nothing was written.");
    code
}

async fn check_data(
    report: &mut Report,
    config: &Config,
    dir: &DataDir,
    dialer: &Dialer,
) -> Result<(), String> {
    dir.check_single_role()?;
    dir.check_complete()?;
    let Some(found) = inspect(report, config, dir)? else { return Ok(()) };
    match found {
        TakeoverState::Etcd(found) => {
            let (version, revision, space) = (found.version(), found.revision, found.bytes.div_ceil(1 << 20));
            // A young etcd has not stored its version yet.
            let etcd = if version.is_empty() { "etcd".to_owned() } else { format!("etcd {version}") };
            report.add(
                Verdict::Passed,
                format!("the data of {etcd} at revision {revision} can be taken over"),
            );
            report.add(
                Verdict::Passed,
                format!("there is space for the new log and about {space} MiB of data"),
            );
            if report.running {
                report.add(Verdict::Unchecked, "data that the running etcd writes until it is stopped");
            }
            swap::choose_mode(report, config, dialer, &found).await?;
        }
        TakeoverState::Interrupted => {
            report.add(Verdict::Unchecked, "the files of an interrupted takeover, which the start completes, or of a revert, which it undoes")
        }
        TakeoverState::Nothing if report.running => {
            report.add(Verdict::Unchecked, "the files of the running Cairn")
        }
        TakeoverState::Nothing => {
            check_start(report, config, &Findings::collect(dir, config.force_new_cluster)?, dialer).await?
        }
        TakeoverState::Unused => {
            let findings = Findings::collect(dir, config.force_new_cluster)?.without_files();
            check_start(report, config, &findings, dialer).await?
        }
    }
    Ok(())
}

/// Takes the decision of a start.
async fn check_start(
    report: &mut Report,
    config: &Config,
    findings: &Findings,
    dialer: &Dialer,
) -> Result<(), Fatal> {
    match findings.decide()? {
        Plan::AskPeers => check_new_member(report, config, findings, dialer).await,
        Plan::Examine => check_member(report, config, findings),
        Plan::ForceFromDatabase => {
            report.add(Verdict::Warning, RISK_WITHOUT_WAL);
            report.add(Verdict::Unchecked, "whether a new cluster can be created from the database alone");
            Ok(())
        }
        plan => unreachable!("{plan:?} needs evidence that is not collected yet"),
    }
}

/// Inspects etcd's files. A running etcd reuses pages while they are read, so an error counts only if it
/// repeats.
fn inspect(report: &mut Report, config: &Config, dir: &DataDir) -> Result<Option<TakeoverState>, String> {
    let mut last = String::new();
    for _ in 0..READS_MAX {
        match files::inspect(dir, takeover::options(config)) {
            Err(error) if report.running && error != last => last = error,
            result => return result.map(Some),
        }
    }
    report.add(
        Verdict::Unchecked,
        "etcd's files, which changed while they were read: repeat the dry run under less load",
    );
    Ok(None)
}

/// Rehearses the start on Cairn's files.
fn check_member(report: &mut Report, config: &Config, findings: &Findings) -> Result<(), Fatal> {
    let has_peers = super::configured_cluster(config).is_ok_and(|(cluster, _)| cluster.members().len() > 1);
    let Rehearsal { outcome, harmless, .. } = rehearse(findings, has_peers)?;
    harmless.into_iter().for_each(|damage| report.add(Verdict::Warning, damage));
    match outcome {
        Outcome::Serves => report.add(Verdict::Passed, "the log is consistent with the database"),
        Outcome::Repairs(damage) => {
            report.add(Verdict::Warning, damage);
            report.add(Verdict::Unchecked, "whether another member has intact data");
        }
        Outcome::ServesReads(damage) => report.add(Verdict::Warning, damage),
        Outcome::ServesNothing(damage) => report.add(Verdict::Failed, damage),
    }
    Ok(())
}

async fn check_new_member(
    report: &mut Report,
    config: &Config,
    findings: &Findings,
    dialer: &Dialer,
) -> Result<(), Fatal> {
    report.add(Verdict::Warning, "the data directory has no data, so the member starts empty");
    let discovery = &config.discovery;
    if !discovery.url.is_empty() || discovery.registry.is_some() || !discovery.srv.is_empty() {
        report.add(Verdict::Unchecked, "the discovery of the other members");
        return Ok(());
    }
    let answer = peers::ask(config, findings, dialer).await?;
    let plan = answer.decide(findings)?;
    let described = answer.described.expect("the peers describe the cluster unless they object");
    match plan {
        Plan::Create => {
            if described.cluster.members().len() == 1 {
                report.add(
                    Verdict::Unchecked,
                    "whether this is the wiped first member of a cluster that has grown",
                );
            }
            Ok(())
        }
        Plan::Join => {
            if described.marker == Marker::Following {
                report
                    .add(Verdict::Passed, "the cluster runs etcd, and this member can follow it as a shadow");
                report.add(
                    Verdict::Unchecked,
                    "whether the cluster has keys of the v2 API, and the space for its snapshots",
                );
                let voters = Vec::from_iter(described.cluster.voters());
                match crate::shadow::check_access(config, described.cluster.id(), &voters).await {
                    Ok(()) => report.add(Verdict::Passed, "the shadow may fetch snapshots from etcd"),
                    Err(why) => report
                        .add(Verdict::Warning, format!("the shadow cannot fetch snapshots: {}", why.text)),
                }
            }
            Ok(())
        }
        Plan::CreateAndReturn | Plan::JoinAndReturn => {
            report.add(
                Verdict::Warning,
                "the member has run before, and waits for its data from the other members",
            );
            Ok(())
        }
        _ => unreachable!("a member without files creates or joins a cluster"),
    }
}
