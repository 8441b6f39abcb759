//! The state that a migration must preserve. `cluster.rs` checks the members.

use cairn_client::proto::etcdserverpb as pb;
use cairn_e2e::comparison::{Message, Part, State};

use super::client::{Client, History, RUNTIME};

/// Reads a member's state with the history of its keys. No client may write to the cluster meanwhile.
pub(super) fn read(client: &Client) -> State {
    let send = async |request: Message| client.call_async(request).await;
    let parts = [Part::Keys, Part::Accounts, Part::ExactLists];
    let mut state = RUNTIME.block_on(State::read(&send, &parts)).unwrap();
    RUNTIME.block_on(state.add_leases(&send)).unwrap();
    let (key, range_end, revision) = ("\0".into(), "\0".into(), state.compacted.max(1));
    let oldest = client.must(pb::RangeRequest { key, range_end, revision, ..Default::default() }).kvs;
    state.add("oldest", oldest.iter().map(|kv| format!("{kv:?}")));
    let events = client.must(History { first: revision + 1, last: state.revision });
    state.add("watched", events.iter().map(|event| format!("{event:?}")));
    state
}
