//! Assigns calls to clients, so that the inbox can serve clients round-robin under load.
//!
//! A user counts as one client across all its connections, and so do the anonymous requests for one limited prefix, and
//! all others from one address. Each watch stream has its own queue, because its calls carry no client identity and must stay in
//! order.

use std::net::IpAddr;

use cairn_core::api::{Request, Tenant};
use cairn_core::caller::Caller;
use cairn_net::dispatch::handle::Call;
use cairn_net::fair::Source;

use super::Event;
use super::inbox::QueueKey;

/// A client for the purpose of fair scheduling.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Client {
    User(String),
    Tenant(Tenant),
    Address(Option<IpAddr>),
    Watchers,
}

/// Returns the queue for an event, or `None` for internal events, which never wait.
pub(super) fn queue_key(
    event: &Event,
    tenant_of: impl Fn(&Request) -> Option<Tenant>,
) -> Option<QueueKey<Client>> {
    let Event::Call(call) = event else { return None };
    let (caller, request, source) = match call {
        Call::Request { caller, request, in_flight, .. } => (caller, request, in_flight.source()),
        Call::Abandoned(_) => return None,
        Call::WatchOpen { stream, .. }
        | Call::WatchCreate { stream, .. }
        | Call::WatchRefuse { stream, .. }
        | Call::WatchCancel { stream, .. }
        | Call::WatchProgress { stream }
        | Call::WatchCredit { stream, .. }
        | Call::WatchClose { stream } => {
            return Some(QueueKey { client: Client::Watchers, connection: *stream, urgent: false });
        }
    };
    let client = match caller {
        Caller::Internal => return None,
        Caller::User(user) => Client::User(user.name.clone()),
        Caller::Anonymous => tenant_of(request)
            .map_or_else(|| Client::Address(source.and_then(Source::address)), Client::Tenant),
    };
    // An expired lease deletes all its keys, so lease requests go ahead of reads and writes.
    let urgent = matches!(
        request,
        Request::LeaseGrant { .. } | Request::LeaseRevoke { .. } | Request::LeaseKeepAlive { .. }
    );
    Some(QueueKey { client, connection: source.map_or(0, Source::number), urgent })
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use cairn_net::fair::InFlight;
    use tokio::sync::oneshot;

    use super::*;

    fn call(caller: Caller, request: Request) -> Event {
        let (reply, submitted_at, in_flight) =
            (oneshot::channel().0.into(), Instant::now(), InFlight::default());
        Event::Call(Call::Request {
            caller,
            request,
            timeout: None,
            in_frames: false,
            submitted_at,
            in_flight,
            reply,
        })
    }

    #[test]
    fn calls_are_queued_by_user_and_renewals_are_urgent() {
        let key_of =
            |caller, request| queue_key(&call(caller, request), |_| None).map(|key| (key.client, key.urgent));
        let list = Request::LeaseLeases;
        let user = Client::User("user".to_owned());
        assert_eq!(key_of(Caller::user("user", 1), list.clone()), Some((user.clone(), false)));
        assert_eq!(key_of(Caller::user("user", 2), Request::LeaseKeepAlive { id: 1 }), Some((user, true)));
        assert_eq!(key_of(Caller::Anonymous, list.clone()), Some((Client::Address(None), false)));
        assert_eq!(key_of(Caller::Internal, list), None);
        assert!(queue_key(&Event::Stop, |_| None).is_none());
    }

    #[test]
    fn anonymous_calls_for_a_limited_prefix_share_their_turns() {
        let client_of = |caller| {
            queue_key(&call(caller, Request::LeaseLeases), |_| Some(Tenant(7))).map(|key| key.client)
        };
        assert_eq!(client_of(Caller::Anonymous), Some(Client::Tenant(Tenant(7))));
        // The permissions are not checked yet, so a user could otherwise take the turns of another tenant.
        assert_eq!(client_of(Caller::user("user", 1)), Some(Client::User("user".to_owned())));
    }
}
