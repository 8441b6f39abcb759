//! Compares the states of the two members through their client API, independently of the shadow's own comparison.

use std::time::Duration;

use cairn_e2e::comparison::defects::Release;
use cairn_e2e::comparison::generate::Facts;
use cairn_e2e::comparison::{Client, Part, State};
use cairn_harness::{Deadline, Result};

use super::pair::Pair;
use super::request::{CAIRN, ETCD, MEMBER_NAMES};

/// How long a difference must last. A lease may expire between two reads, and a compaction may still be running.
const PATIENCE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    /// The revisions, the hash of the keys' history, the alarms, the members and the IDs of the leases.
    Summary,
    /// Also the leases' TTLs and keys.
    Leases,
    /// Also the keys, users, passwords and roles.
    Everything,
}

/// Fails if the members differ. No request may be in flight.
pub(super) async fn compare(pair: &mut Pair, scope: Scope, release: Release, facts: &Facts) -> Result<()> {
    let mut deadline = None;
    loop {
        pair.settle(ETCD).await?;
        let [etcd, cairn] = &pair.clients;
        let (etcd, cairn) =
            tokio::join!(read(etcd, scope, release, facts), read(cairn, scope, release, facts));
        let mut states = [etcd.map_err(|it| it.with("at etcd"))?, cairn.map_err(|it| it.with("at Cairn"))?];
        if scope >= Scope::Leases {
            // A follower forwards a question about a lease, so each member is asked while it leads.
            for member in [CAIRN, ETCD] {
                let deadline = Deadline::after(5 * PATIENCE);
                // Cairn returns the leadership to etcd after a while, which interrupts a request.
                while let Err(error) = {
                    pair.settle(member).await?;
                    states[member]
                        .add_leases(&async |request| pair.clients[member].send(&request).await)
                        .await
                } {
                    deadline.pause_async(format!("the leases ({error})")).await?;
                }
            }
        }
        if check_equal(&states).is_ok() {
            return Ok(());
        }
        let Some(deadline) = deadline else {
            deadline = Some(Deadline::after(PATIENCE));
            continue;
        };
        if deadline.pause_async("equal states").await.is_err() {
            let error = check_equal(&states);
            // The users and keys often show the cause.
            for (state, client) in states.iter_mut().zip(&pair.clients) {
                state.merge(read(client, Scope::Everything, release, facts).await.unwrap_or_default());
            }
            return check_equal(&states).and(error);
        }
    }
}

fn check_equal([etcd, cairn]: &[State; 2]) -> Result<()> {
    State::compare((MEMBER_NAMES[ETCD], etcd), (MEMBER_NAMES[CAIRN], cairn))
}

async fn read(client: &Client, scope: Scope, release: Release, facts: &Facts) -> Result<State> {
    let mut parts = vec![Part::Members];
    parts.extend((release >= (5, 0)).then_some(Part::AuthStatus));
    if scope == Scope::Everything {
        parts.extend([Part::Keys, Part::Accounts]);
    }
    let mut state = State::read(&async |request| client.send(&request).await, &parts).await?;
    state.add("compacted", [state.compacted]);
    // See the defect `recreated-key`. The next comparison covers the same rows.
    state.add("hash", (!facts.recreations.contains(&state.revision)).then_some(state.hash));
    Ok(state)
}
