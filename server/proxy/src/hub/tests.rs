use cairn_client::proto::mvccpb::{Event, KeyValue};
use cairn_net::respond::budget::Budget;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};

use super::*;

/// A hub whose clients and member are played by the test.
struct Fixture {
    hub: Hub,
    member: mpsc::UnboundedReceiver<WatchRequest>,
    clients: Vec<BoxStream<'static, Result<WatchResponse, Status>>>,
    commands: mpsc::UnboundedReceiver<Command>,
}

fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

impl Fixture {
    fn new(clients: usize, queue: usize) -> Self {
        let (commands, command_rx) = mpsc::unbounded_channel();
        let mut hub = Hub::new(Namespace::default(), Arc::default(), commands);
        let (to_member, member) = mpsc::unbounded_channel();
        hub.handle_upstream(Upstream::Up(to_member));
        let clients = (0..clients as u64).map(|client| {
            let (out, responses) = Outbox::new(queue, Budget::default());
            hub.handle_command(Command::Open { client, out, needs_leader: false });
            responses.boxed()
        });
        let clients = clients.collect();
        Self { hub, member, clients, commands: command_rx }
    }

    fn watch(&mut self, client: u64, start_revision: i64) {
        let request = WatchCreateRequest { key: "k".into(), start_revision, ..Default::default() };
        self.hub.handle_command(Command::Create { client, request });
    }

    /// Returns the requests to the member: `+start` for create, `-` for cancel, `?` for progress.
    fn requests(&mut self) -> String {
        let mut requests = String::new();
        while let Ok(request) = self.member.try_recv() {
            requests += &match request.request_union.unwrap() {
                RequestUnion::CreateRequest(create) => format!("+{}", create.start_revision),
                RequestUnion::CancelRequest(_) => "-".to_owned(),
                RequestUnion::ProgressRequest(_) => "?".to_owned(),
            };
        }
        requests
    }

    fn respond(&mut self, response: WatchResponse) {
        self.hub.handle_upstream(Upstream::Message(response));
    }

    fn created(&mut self, watch_id: i64, revision: i64) {
        self.respond(WatchResponse {
            header: header(revision),
            watch_id,
            created: true,
            ..Default::default()
        });
    }

    fn events(&mut self, watch_id: i64, revisions: &[i64]) {
        let event = |revision: &i64| Event {
            kv: Some(KeyValue { mod_revision: *revision, ..Default::default() }),
            ..Default::default()
        };
        let events: Vec<_> = revisions.iter().map(event).collect();
        let header = header(*revisions.last().unwrap());
        self.respond(WatchResponse { header, watch_id, events, ..Default::default() });
    }

    fn progress(&mut self, revision: i64) {
        self.respond(WatchResponse { header: header(revision), watch_id: -1, ..Default::default() });
    }

    /// Returns the responses to a client: `c` for created, `x` for canceled, and the revisions of events.
    fn received(&mut self, client: usize) -> String {
        let mut received = Vec::new();
        while let Some(Some(response)) = self.clients[client].next().now_or_never() {
            let response = response.unwrap();
            if response.created {
                received.push("c".to_owned());
            }
            if response.canceled {
                received.push("x".to_owned());
            }
            received.extend(response.events.iter().map(|event| revision(event).to_string()));
        }
        received.join(" ")
    }
}

#[test]
fn a_compaction_cancels_only_the_watchers_that_are_behind_it() {
    let mut fixture = Fixture::new(3, 16);
    (0..).zip([4, 5, 11]).for_each(|(client, start)| fixture.watch(client, start));
    fixture.created(1, 10);
    fixture.respond(WatchResponse {
        header: header(10),
        watch_id: 1,
        canceled: true,
        compact_revision: 5,
        ..Default::default()
    });
    assert!(fixture.requests().ends_with("+5"));
    fixture.created(2, 10);
    fixture.events(2, &[5, 11]);
    assert_eq!([0, 1, 2].map(|client| fixture.received(client)), ["c x", "c 5 11", "c 11"]);
}

#[test]
fn identical_watchers_share_one_upstream_watcher() {
    let mut fixture = Fixture::new(3, 16);
    fixture.watch(0, 0);
    assert_eq!(fixture.requests(), "+0");
    fixture.created(1, 10);
    // The second watcher's start revision is unknown until the member reports its progress.
    fixture.watch(1, 0);
    fixture.watch(2, 11);
    assert_eq!((fixture.received(1), fixture.received(2)), (String::new(), "c".to_owned()));
    assert_eq!(fixture.requests(), "?");
    fixture.events(1, &[11]);
    fixture.progress(12);
    fixture.events(1, &[13, 14]);
    assert_eq!(fixture.received(0), "c 11 13 14");
    assert_eq!(fixture.received(1), "c 13 14");
    assert_eq!(fixture.received(2), "11 13 14");
    assert_eq!(fixture.requests(), "");
}

#[test]
fn a_watcher_replays_history_on_its_own_feed_and_then_merges() {
    let mut fixture = Fixture::new(2, 16);
    fixture.watch(0, 0);
    fixture.created(1, 10);
    fixture.events(1, &[12]);
    fixture.watch(1, 5);
    assert_eq!(fixture.requests(), "+0+5");
    fixture.created(2, 12);
    fixture.events(2, &[6, 7]);
    assert_eq!(fixture.requests(), "");
    fixture.events(2, &[12]);
    assert_eq!(fixture.requests(), "-");
    fixture.events(1, &[13]);
    // The member sent this event before it received the cancellation.
    fixture.events(2, &[13]);
    assert_eq!(fixture.received(0), "c 12 13");
    assert_eq!(fixture.received(1), "c 6 7 12 13");
}

#[test]
fn feeds_resume_from_their_position_after_a_failover() {
    let mut fixture = Fixture::new(1, 16);
    fixture.watch(0, 0);
    fixture.created(1, 10);
    fixture.events(1, &[11]);
    fixture.hub.handle_upstream(Upstream::Down(Status::unavailable("gone")));
    let (to_member, member) = mpsc::unbounded_channel();
    fixture.member = member;
    fixture.hub.handle_upstream(Upstream::Up(to_member));
    assert_eq!(fixture.requests(), "+12");
    fixture.created(1, 14);
    fixture.events(1, &[12, 14]);
    assert_eq!(fixture.received(0), "c 11 12 14");
}

#[test]
fn only_a_watcher_that_starts_at_the_compact_revision_can_lack_previous_values() {
    let mut fixture = Fixture::new(2, 16);
    let watch = |fixture: &mut Fixture, client, start_revision| {
        let request =
            WatchCreateRequest { key: "k".into(), start_revision, prev_kv: true, ..Default::default() };
        fixture.hub.handle_command(Command::Create { client, request });
    };
    let fail_over = |fixture: &mut Fixture| {
        fixture.hub.handle_upstream(Upstream::Down(Status::unavailable("gone")));
        let (to_member, member) = mpsc::unbounded_channel();
        fixture.member = member;
        fixture.hub.handle_upstream(Upstream::Up(to_member));
        fixture.created(1, 14);
    };
    watch(&mut fixture, 0, 11);
    fixture.created(1, 10);
    fixture.events(1, &[11]);
    fail_over(&mut fixture);
    fixture.events(1, &[11, 12]);
    watch(&mut fixture, 1, 13);
    assert_eq!(fixture.requests(), "+11");

    // The next member has compacted the previous values of revision 13.
    fail_over(&mut fixture);
    fixture.respond(WatchResponse {
        watch_id: 1,
        canceled: true,
        compact_revision: 13,
        ..Default::default()
    });
    assert_eq!(fixture.requests(), "+12+13");
    fixture.created(2, 14);
    fixture.events(2, &[13]);
    assert_eq!([0, 1].map(|client| fixture.received(client)), ["c 11 12 x", "c 13"]);
}

#[test]
fn a_cancellation_or_rejection_reaches_the_client() {
    let mut fixture = Fixture::new(1, 16);
    fixture.watch(0, 3);
    fixture.created(1, 10);
    fixture.respond(WatchResponse {
        header: header(10),
        watch_id: 1,
        canceled: true,
        compact_revision: 7,
        ..Default::default()
    });
    assert_eq!(fixture.received(0), "c x");
    assert!(fixture.hub.feeds.is_empty() && fixture.hub.feeds_by_request.is_empty());
    fixture.watch(0, 0);
    fixture.respond(WatchResponse {
        header: header(10),
        watch_id: -1,
        created: true,
        canceled: true,
        ..Default::default()
    });
    assert_eq!(fixture.received(0), "c x");
}

#[tokio::test]
async fn a_slow_client_delays_no_other_client_and_misses_no_events() {
    let mut fixture = Fixture::new(2, 2);
    fixture.watch(0, 0);
    fixture.created(1, 10);
    fixture.watch(1, 11);
    assert_eq!(fixture.received(0), "c");
    for revision in 11..=15 {
        fixture.events(1, &[revision]);
        assert_eq!(fixture.received(0), revision.to_string());
    }
    // Two responses were sent, one is in the backlog, and the watcher has been detached from its feed.
    assert_eq!(fixture.received(1), "c 11");
    fixture.hub.handle_command(Command::Unblocked { client: 1 });
    assert_eq!(fixture.received(1), "12");
    assert_eq!(fixture.requests(), "+0+13");
    fixture.created(2, 15);
    fixture.events(2, &[13, 14, 15]);
    assert_eq!(fixture.received(1), "13 14 15");
    assert_eq!(fixture.requests(), "-");
}

#[test]
fn the_upstream_watcher_is_canceled_with_its_last_client() {
    let mut fixture = Fixture::new(2, 16);
    fixture.watch(0, 0);
    fixture.created(1, 10);
    fixture.watch(1, 11);
    fixture.hub.handle_command(Command::Cancel { client: 0, id: 0 });
    assert_eq!((fixture.received(0), fixture.requests()), ("c x".to_owned(), "+0".to_owned()));
    fixture.hub.handle_command(Command::Close { client: 1 });
    assert_eq!(fixture.requests(), "-");
    assert_eq!((fixture.hub.attached_watchers, fixture.hub.feeds.len()), (0, 0));
}

#[tokio::test]
async fn a_client_reconnects_if_its_token_has_expired_before_a_failover() {
    let mut fixture = Fixture::new(1, 16);
    fixture.watch(0, 0);
    fixture.created(1, 10);
    assert_eq!(fixture.received(0), "c");
    fixture.hub.handle_upstream(Upstream::Up(mpsc::unbounded_channel().0));
    let cancel_reason = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token".to_owned();
    fixture.respond(WatchResponse { created: true, canceled: true, cancel_reason, ..Default::default() });
    assert_eq!(fixture.clients[0].next().await.unwrap().unwrap_err().code(), tonic::Code::Unavailable);
}

#[tokio::test]
async fn a_rewound_client_reads_its_withdrawn_events_from_the_history() {
    // With the short queue, the client has a backlog and its watcher is parked already.
    for queue in [3, 16] {
        let mut fixture = Fixture::new(1, queue);
        fixture.watch(0, 0);
        fixture.created(1, 10);
        (11..=15).for_each(|revision| fixture.events(1, &[revision]));
        fixture.hub.rewind(0);
        assert_eq!(fixture.received(0), "c");
        let unblocked = fixture.commands.recv().await.unwrap();
        fixture.hub.handle_command(unblocked);
        assert_eq!(fixture.requests(), "+0-+11");
        fixture.created(2, 15);
        fixture.events(2, &[11, 12, 13, 14, 15]);
        assert_eq!((fixture.received(0).as_str(), fixture.hub.attached_watchers), ("11 12 13 14 15", 1));
    }
}

#[test]
fn a_client_resumes_by_itself_after_a_failover_between_fragments() {
    let mut fixture = Fixture::new(1, 16);
    fixture.watch(0, 0);
    fixture.created(1, 10);
    let kv = Some(KeyValue { mod_revision: 11, ..Default::default() });
    let events = vec![Event { kv, ..Default::default() }];
    fixture.respond(WatchResponse { watch_id: 1, events, fragment: true, ..Default::default() });
    assert_eq!(fixture.received(0), "c 11");
    fixture.hub.handle_upstream(Upstream::Down(Status::unavailable("gone")));
    let end = fixture.clients[0].next().now_or_never().flatten().unwrap();
    assert_eq!(end.unwrap_err().code(), tonic::Code::Unavailable);
}
