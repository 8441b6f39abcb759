use cairn_client::proto::mvccpb::{Event, KeyValue};

use super::*;

/// A hub whose clients and member are played by the test.
struct World {
    hub: Hub,
    member: mpsc::UnboundedReceiver<WatchRequest>,
    clients: Vec<mpsc::Receiver<Result<WatchResponse, Status>>>,
    _says: mpsc::UnboundedReceiver<Say>,
}

fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

impl World {
    fn new(clients: usize, queue: usize) -> Self {
        let (say, says) = mpsc::unbounded_channel();
        let mut hub = Hub::new(Namespace::default(), Arc::default(), say);
        let (to_member, member) = mpsc::unbounded_channel();
        hub.hear(Heard::Up(to_member));
        let clients = (0..clients as u64).map(|client| {
            let (out, responses) = mpsc::channel(queue);
            hub.take(Say::Open { client, out, needs_leader: false });
            responses
        });
        let clients = clients.collect();
        Self { hub, member, clients, _says: says }
    }

    fn watch(&mut self, client: u64, start_revision: i64) {
        let request = WatchCreateRequest { key: "k".into(), start_revision, ..Default::default() };
        self.hub.take(Say::Create { client, request });
    }

    /// Returns the requests to the member: `+start` for create, `-` for cancel, `?` for progress.
    fn asked(&mut self) -> String {
        let mut asked = String::new();
        while let Ok(request) = self.member.try_recv() {
            asked += &match request.request_union.unwrap() {
                RequestUnion::CreateRequest(create) => format!("+{}", create.start_revision),
                RequestUnion::CancelRequest(_) => "-".to_owned(),
                RequestUnion::ProgressRequest(_) => "?".to_owned(),
            };
        }
        asked
    }

    fn hear(&mut self, response: WatchResponse) {
        self.hub.hear(Heard::Message(response));
    }

    fn created(&mut self, watch_id: i64, revision: i64) {
        self.hear(WatchResponse { header: header(revision), watch_id, created: true, ..Default::default() });
    }

    fn events(&mut self, watch_id: i64, revisions: &[i64]) {
        let event = |revision: &i64| Event {
            kv: Some(KeyValue { mod_revision: *revision, ..Default::default() }),
            ..Default::default()
        };
        let events: Vec<_> = revisions.iter().map(event).collect();
        let header = header(*revisions.last().unwrap());
        self.hear(WatchResponse { header, watch_id, events, ..Default::default() });
    }

    fn progress(&mut self, revision: i64) {
        self.hear(WatchResponse { header: header(revision), watch_id: -1, ..Default::default() });
    }

    /// Returns the responses to a client: `c` for created, `x` for canceled, and the revisions of events.
    fn heard(&mut self, client: usize) -> String {
        let mut heard = Vec::new();
        while let Ok(response) = self.clients[client].try_recv() {
            let response = response.unwrap();
            if response.created {
                heard.push("c".to_owned());
            }
            if response.canceled {
                heard.push("x".to_owned());
            }
            heard.extend(response.events.iter().map(|event| revision(event).to_string()));
        }
        heard.join(" ")
    }
}

#[test]
fn watchers_of_one_key_cost_the_member_one() {
    let mut world = World::new(3, 16);
    world.watch(0, 0);
    assert_eq!(world.asked(), "+0");
    world.created(1, 10);
    // The second watcher's start revision is unknown until the member reports its progress.
    world.watch(1, 0);
    world.watch(2, 11);
    assert_eq!((world.heard(1), world.heard(2)), (String::new(), "c".to_owned()));
    assert_eq!(world.asked(), "?");
    world.events(1, &[11]);
    world.progress(12);
    world.events(1, &[13, 14]);
    assert_eq!(world.heard(0), "c 11 13 14");
    assert_eq!(world.heard(1), "c 13 14");
    assert_eq!(world.heard(2), "11 13 14");
    assert_eq!(world.asked(), "");
}

#[test]
fn who_needs_older_events_gets_them_alone_and_then_joins() {
    let mut world = World::new(2, 16);
    world.watch(0, 0);
    world.created(1, 10);
    world.events(1, &[12]);
    world.watch(1, 5);
    assert_eq!(world.asked(), "+0+5");
    world.created(2, 12);
    world.events(2, &[6, 7]);
    assert_eq!(world.asked(), "");
    world.events(2, &[12]);
    assert_eq!(world.asked(), "-");
    world.events(1, &[13]);
    // The member sent this event before it received the cancellation.
    world.events(2, &[13]);
    assert_eq!(world.heard(0), "c 12 13");
    assert_eq!(world.heard(1), "c 6 7 12 13");
}

#[test]
fn feeds_go_on_where_they_were_at_another_member() {
    let mut world = World::new(1, 16);
    world.watch(0, 0);
    world.created(1, 10);
    world.events(1, &[11]);
    world.hub.hear(Heard::Down(Status::unavailable("gone")));
    let (to_member, member) = mpsc::unbounded_channel();
    world.member = member;
    world.hub.hear(Heard::Up(to_member));
    assert_eq!(world.asked(), "+12");
    world.created(1, 14);
    world.events(1, &[12, 14]);
    assert_eq!(world.heard(0), "c 11 12 14");
}

#[test]
fn a_refusal_reaches_who_asked() {
    let mut world = World::new(1, 16);
    world.watch(0, 3);
    world.created(1, 10);
    world.hear(WatchResponse {
        header: header(10),
        watch_id: 1,
        canceled: true,
        compact_revision: 7,
        ..Default::default()
    });
    assert_eq!(world.heard(0), "c x");
    assert!(world.hub.feeds.is_empty() && world.hub.questions.is_empty());
    world.watch(0, 0);
    world.hear(WatchResponse {
        header: header(10),
        watch_id: -1,
        created: true,
        canceled: true,
        ..Default::default()
    });
    assert_eq!(world.heard(0), "c x");
}

#[tokio::test]
async fn a_client_that_does_not_read_delays_nobody_and_misses_nothing() {
    let mut world = World::new(2, 2);
    world.watch(0, 0);
    world.created(1, 10);
    world.watch(1, 11);
    assert_eq!(world.heard(0), "c");
    for revision in 11..=15 {
        world.events(1, &[revision]);
        assert_eq!(world.heard(0), revision.to_string());
    }
    // Two responses were sent, one is in the backlog, and the watcher has been detached from its feed.
    assert_eq!(world.heard(1), "c 11");
    world.hub.take(Say::Room { client: 1 });
    assert_eq!(world.heard(1), "12");
    assert_eq!(world.asked(), "+0+13");
    world.created(2, 15);
    world.events(2, &[13, 14, 15]);
    assert_eq!(world.heard(1), "13 14 15");
    assert_eq!(world.asked(), "-");
}

#[test]
fn a_watcher_that_nobody_wants_ends_at_the_member() {
    let mut world = World::new(2, 16);
    world.watch(0, 0);
    world.created(1, 10);
    world.watch(1, 11);
    world.hub.take(Say::Cancel { client: 0, id: 0 });
    assert_eq!((world.heard(0), world.asked()), ("c x".to_owned(), "+0".to_owned()));
    world.hub.take(Say::Close { client: 1 });
    assert_eq!(world.asked(), "-");
    assert_eq!((world.hub.seated, world.hub.feeds.len()), (0, 0));
}

#[tokio::test]
async fn a_client_reconnects_if_its_token_has_expired_before_a_failover() {
    let mut world = World::new(1, 16);
    world.watch(0, 0);
    world.created(1, 10);
    assert_eq!(world.heard(0), "c");
    world.hub.hear(Heard::Up(mpsc::unbounded_channel().0));
    let cancel_reason = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token".to_owned();
    world.hear(WatchResponse { created: true, canceled: true, cancel_reason, ..Default::default() });
    assert_eq!(world.clients[0].recv().await.unwrap().unwrap_err().code(), tonic::Code::Unavailable);
}
