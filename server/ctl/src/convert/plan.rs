//! `convert plan`: describes the cluster, and prints the complete next command for each direction.
//!
//! Invariant: the standard output has at most one command, as its last line, and that command leads towards Cairn or
//! completes an open replacement. Scripts run it. Alternatives and the way back go to the standard error.

use super::driver::Driver;
use super::step::{Choice, Replacement, choose};
use super::survey::{Side, Survey};
use super::{printable, refusal};
use crate::client::Client;
use crate::environment::variable;
use crate::error::Outcome;
use crate::output::print_line;
use crate::shell::{connection_flags, quoted};

pub(super) async fn run(client: &Client) -> Outcome {
    let driver = Driver::open(client).await?;
    let survey = &driver.survey;
    let flags = connection_flags(&client.global, |flag| std::env::var_os(variable(flag)).is_some());
    print_line(&survey.table())?;
    if survey.is_converted() {
        return print_line("The conversion is finished.");
    }
    let open = driver.file.read_open(survey)?;
    let voters = survey.voters().count();
    if voters == 2 {
        print_line(
            "Warning: two voters tolerate no failure. If a replacement was interrupted, complete it first.",
        )?;
    } else if voters.is_multiple_of(2) {
        print_line(&format!(
            "Warning: {voters} voters tolerate no more failures than {}. If a replacement was interrupted, complete it first.",
            voters - 1
        ))?;
    }
    let shadow_url = describe_shadows(&driver, open.as_ref()).await?;
    if let Some(open) = open {
        let (command, path) = (replace_command(&open, &flags), driver.file.path.display());
        print_line(&format!(
            "A replacement is open. To complete it, repeat \"convert run\", or run:\n{command}"
        ))?;
        eprintln!("To abandon it, remove its learner, and delete {path}.");
        let has_shadow = voters % 2 == 1 && survey.learners().all(|it| it.side() == Some(Side::Cairn));
        return if has_shadow { Ok(()) } else { survey.check_no_learner().map_err(refusal) };
    }
    survey.check_voters(None).map_err(refusal)?;

    // The warning above stands in for the confirmation of an even number of voters.
    let size = survey.learners().next().is_none().then_some(voters);
    let propose = |side, mut next: Replacement| {
        if next.client_url.is_empty() {
            next.client_url.clone_from(&shadow_url);
        }
        print_proposal(survey, side, &next, &flags)
    };
    let onward = match choose(survey, Side::Cairn, size) {
        Choice::Done => survey.check_finish(size).map_err(refusal).and_then(|()| {
            let text = "All members run Cairn. To give up the way back to etcd, run:";
            print_line(&format!("{text}\n  cairnctl convert finish{flags}"))
        }),
        Choice::Replace(next) if next.old.is_none() => survey.check_no_learner().map_err(refusal),
        Choice::Replace(next) => {
            driver.cluster.check_convertible(survey).await.and_then(|()| propose(Side::Cairn, next))
        }
        Choice::Wait(why) | Choice::Refuse(why) => Err(refusal(why)),
    };
    // The way back is the remedy for several refusals, so it is printed in any case.
    match choose(survey, Side::Etcd, size) {
        Choice::Replace(next) if !next.old.is_none() => propose(Side::Etcd, next)?,
        _ => {
            for shadow in survey.learners().filter(|it| it.side() == Some(Side::Cairn) && voters % 2 == 1) {
                let id = shadow.member.id;
                eprintln!("To return to etcd, remove the shadow:\n  cairnctl member remove {id:x}{flags}");
            }
        }
    }
    onward
}

/// Prints the problems of each shadow. Returns the client URL of the last one, or a placeholder.
async fn describe_shadows(driver: &Driver<'_>, open: Option<&Replacement>) -> Outcome<String> {
    let mut client_url = "SHADOW_CLIENT_URL".to_owned();
    for shadow in driver.survey.learners().filter(|it| it.side() == Some(Side::Cairn)) {
        let (id, recorded) = (shadow.member.id, Vec::from_iter(open.map(|open| open.client_url.clone())));
        let found = driver.cluster.shadow_status(id, &recorded).await;
        let Some((url, status)) = found.or(driver.cluster.find_shadow(id).await?) else {
            print_line(&format!(
                "The shadow {id:x} responds at no endpoint. Add its client URL to --endpoints to check it."
            ))?;
            continue;
        };
        client_url = url;
        for (state, text) in [
            ("has stopped", &status["stopped"]),
            ("cannot compare", &status["waiting"]),
            ("cannot verify the keys", &status["keys"]["problem"]),
            ("cannot verify the whole state", &status["state"]["problem"]),
        ] {
            if let Some(text) = text.as_str() {
                print_line(&format!("Warning: the shadow {id:x} {state}: {}", printable(text)))?;
            }
        }
    }
    Ok(client_url)
}

fn print_proposal(survey: &Survey, side: Side, next: &Replacement, flags: &str) -> Outcome {
    let is_alone = next.is_in_place && survey.members.len() == 1;
    let place = match (is_alone, next.is_in_place, side) {
        (true, ..) => "by one with other URLs than these",
        (_, true, _) => "on the same host",
        (_, _, Side::Cairn) => "by the shadow",
        (_, _, Side::Etcd) => "by the learner",
    };
    let (one, all, to) = match side {
        Side::Cairn => ("To replace the next member", "To convert all members", ""),
        Side::Etcd => ("To return the next member to etcd", "To return all members to etcd", " --to etcd"),
    };
    let proposal = format!("{one} {place}, run:\n{}", replace_command(next, flags));
    match side {
        Side::Cairn => print_line(&proposal)?,
        Side::Etcd => eprintln!("{proposal}"),
    }
    if next.is_in_place && !is_alone && side == Side::Cairn {
        eprintln!(
            "That member leaves first. Before, run \"cairn --dry-run-successor=full\" on its host, with the flags and the user of the new member."
        );
    }
    if !is_alone {
        eprintln!("{all}, with prompts or with --exec COMMAND, run:\n  cairnctl convert run{to}{flags}");
    }
    Ok(())
}

fn replace_command(replacement: &Replacement, flags: &str) -> String {
    let Replacement { old, name, peer_urls, client_url, .. } = replacement;
    let [name, peer_urls, client_url] = [name, &peer_urls.join(","), client_url].map(|word| quoted(word));
    format!(
        "  cairnctl convert replace {old:x} --name {name} --peer-urls {peer_urls} --client-url {client_url}{flags}"
    )
}
