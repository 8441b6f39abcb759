//! A sick member and its serving peer, with the test in the place of both nodes.

use std::io::Read as _;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use cairn_core::api::{
    AlarmAction, AlarmRequest, AuthRequest, Header, RangeRequest, RangeResponse, Response, ResponseBody,
    V2Request, WatchBatch, WatchResponse,
};
use cairn_core::backend::mem::MemBackend;
use cairn_core::mvcc::{Store, StoreView};
use cairn_core::node::AuthUpdate;
use cairn_core::node::condition::{Contact, Log, Pace};
use cairn_core::types::{KeyValue, Term};
use futures::{StreamExt, TryStreamExt};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use super::*;
use crate::admit::auth::{AuthOptions, Authenticator};
use crate::admit::{Admission, PassedCalls};
use crate::dispatch::handle::{Call, PeerView, Responder, Start};
use crate::respond::reply::LargeReply;
use crate::respond::row_frames::{FRAME_BYTES, Part, RowFrames};
use crate::respond::views::{Export, Views};

const SICK: MemberId = MemberId(1);
const PEER: MemberId = MemberId(2);
/// A peer that agrees to serve at once.
const OTHER_PEER: MemberId = MemberId(3);
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// With a paused clock, this time passes only when no task can proceed.
const QUIET: Duration = Duration::from_secs(60);
const HEADER: Header = Header { cluster_id: 1, member_id: PEER, revision: 3, raft_term: Term::ZERO };

struct Link {
    peer: Arc<PassedCalls>,
    delay_millis: AtomicU64,
    has_other_peer: AtomicBool,
}

impl Peers for Link {
    fn ids(&self) -> Vec<MemberId> {
        if self.has_other_peer.load(Ordering::SeqCst) { vec![PEER, OTHER_PEER] } else { vec![PEER] }
    }

    fn is_any_connected(&self) -> bool {
        true
    }

    fn exchange(
        &self,
        to: MemberId,
        messages: BoxStream<'static, Bytes>,
    ) -> BoxStream<'static, Result<Bytes, Failure>> {
        if to == OTHER_PEER {
            let view = protocol::Answer::View(PeerView { member_id: to, ..PeerView::default() });
            return futures::stream::iter([Ok(protocol::encode(&view).into())]).boxed();
        }
        let delay = sleep(Duration::from_millis(self.delay_millis.load(Ordering::SeqCst)));
        let chunks = self.peer.clone().accept(SICK, messages).map(Ok);
        delay.map(|()| chunks).flatten_stream().boxed()
    }
}

/// Exports a file that is longer than the parts in transit.
struct Exporter;

fn file() -> Vec<u8> {
    (0..20 * FRAME_BYTES + 512).map(|at| (at % 251) as u8).collect()
}

impl Views for Exporter {
    fn range(&self, _: &StoreView, _: &RangeRequest) -> Result<RangeResponse, Error> {
        Err(Error::Stopped)
    }

    fn slice(&self, _: &StoreView, _: &RangeRequest, _: usize, _: usize) -> Result<Vec<KeyValue>, Error> {
        Err(Error::Stopped)
    }

    fn export(&self, _: StoreView) -> std::io::Result<Export> {
        Ok((file().len() as u64, Box::new(std::io::Cursor::new(file()))))
    }
}

/// The calls that reach a node, without the barriers, which fail only while the node is cut off.
struct Node {
    calls: mpsc::UnboundedReceiver<Call>,
    status: watch::Sender<MemberStatus>,
}

impl Node {
    fn new(member_id: MemberId) -> (Self, Handle) {
        let (sender, calls) = mpsc::unbounded_channel();
        let status = watch::Sender::new(MemberStatus { member_id, ..MemberStatus::default() });
        let current = status.subscribe();
        let submit = move |call: Call| {
            match call {
                Call::Request { request: Request::MemberList { linearizable: true }, reply, .. } => {
                    let is_cut_off = current.borrow().condition.contact == Contact::CutOff;
                    reply.send(if is_cut_off { Err(Error::Timeout) } else { Ok(empty_reply()) }.into());
                }
                call => _ = sender.send(call),
            }
            Ok(())
        };
        let handle = Handle::new(Arc::new(submit), status.subscribe());
        (Self { calls, status }, handle)
    }

    async fn next_request(&mut self) -> (Request, Responder) {
        match self.calls.recv().await.unwrap() {
            Call::Request { request, reply, .. } => (request, reply),
            call => panic!("{call:?}"),
        }
    }
}

fn empty_reply() -> Reply {
    Reply { response: Response { header: HEADER, body: ResponseBody::LeaseRevoke }, view: None, large: None }
}

struct Pair {
    dispatcher: Dispatcher,
    sick: Node,
    peer: Node,
    link: Arc<Link>,
    peer_auth: Arc<Authenticator>,
}

/// Returns a member whose log hangs, once it has found its serving peer.
async fn pair() -> Pair {
    let ((sick, sick_handle), (peer, peer_handle)) = (Node::new(SICK), Node::new(PEER));
    let peer_auth = Arc::new(Authenticator::new(AuthOptions::default()));
    let admission = Admission::new(peer_handle, peer_auth.clone(), None, None);
    let calls = PassedCalls::new(admission, Arc::new(Exporter), ELECTION_TIMEOUT);
    let link = Arc::new(Link {
        peer: calls,
        delay_millis: AtomicU64::new(0),
        has_other_peer: AtomicBool::new(false),
    });
    let dispatcher = Dispatcher::new(sick_handle, link.clone(), Budget::default(), ELECTION_TIMEOUT);
    sick.status.send_modify(|status| {
        status.condition.pace = Pace::LogHangs;
        status.referral = status.condition.referral();
    });
    tokio::spawn(dispatcher.clone().choose_peers(sick.status.clone()));
    sick.status.subscribe().wait_for(|status| Place::of(status) == Some(Place::Peer(PEER))).await.unwrap();
    Pair { dispatcher, sick, peer, link, peer_auth }
}

fn in_frames() -> Submission {
    Submission { in_frames: true, ..Submission::default() }
}

#[tokio::test(start_paused = true)]
async fn a_list_is_read_only_as_fast_as_its_client_reads() {
    let Pair { dispatcher, mut peer, .. } = pair().await;
    let list = dispatcher.request_as(Caller::Anonymous, Request::Range(RangeRequest::default()), in_frames());
    let Call::Request { in_frames: true, reply, .. } = peer.calls.recv().await.unwrap() else {
        panic!("the peer builds the whole list")
    };
    let (parts, fields) = mpsc::unbounded_channel();
    let taken = Arc::new(AtomicUsize::new(0));
    for number in 0..100 {
        let taken = taken.clone();
        let next = Box::new(move || _ = taken.fetch_add(1, Ordering::SeqCst));
        parts.send(Part { bytes: vec![number].into(), next: Some(next) }).unwrap();
    }
    drop(parts);
    let frames = Box::new(RowFrames::with_header(HEADER, 100, 100, fields));
    reply.send(Ok(Reply { large: Some(LargeReply::Frames(frames)), ..empty_reply() }).into());

    let list = list.await.unwrap();
    assert_eq!(list.response.header, Header { member_id: SICK, ..HEADER });
    sleep(QUIET).await;
    assert!(taken.load(Ordering::SeqCst) <= parts::AHEAD_MAX + 1, "{taken:?}");
    let Some(LargeReply::Frames(frames)) = list.large else { panic!("the list has no frames") };
    let received: Vec<Bytes> = frames.into_fields().try_collect().await.unwrap();
    assert_eq!(received.concat(), Vec::from_iter(0..100_u8));
}

#[tokio::test]
async fn a_snapshot_comes_from_the_serving_peer() {
    let Pair { dispatcher, mut peer, .. } = pair().await;
    let snapshot = dispatcher.request_as(Caller::Anonymous, Request::Snapshot, in_frames());
    let view = Store::open(Arc::new(MemBackend::new())).unwrap().view();
    peer.next_request().await.1.send(Ok(Reply { view: Some(Box::new(view)), ..empty_reply() }).into());
    let Some(LargeReply::Export(mut export)) = snapshot.await.unwrap().large else { panic!("no file") };
    let read = tokio::task::spawn_blocking(move || {
        let mut bytes = Vec::new();
        export.read_to_end(&mut bytes).map(|_| bytes)
    });
    assert!(read.await.unwrap().unwrap() == file());
}

#[tokio::test(start_paused = true)]
async fn the_peer_rejects_the_token_of_a_deleted_user() {
    let Pair { dispatcher, mut peer, peer_auth, .. } = pair().await;
    peer_auth.update(AuthUpdate::State { enabled: true, revision: 6 });
    let revoke =
        dispatcher.request_as(Caller::user("bob", 5), Request::LeaseRevoke { id: 1 }, Submission::default());
    let (request, reply) = peer.next_request().await;
    assert_eq!(request, Request::Auth(AuthRequest::Credentials { user: "bob".to_owned() }));
    reply.send(Err(Error::AuthFailed).into());
    assert_eq!(revoke.await.unwrap_err(), Error::InvalidAuthToken);
    assert!(peer.calls.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_slow_link_causes_no_referral() {
    let Pair { sick, link, .. } = pair().await;
    link.delay_millis.store(400, Ordering::SeqCst);
    let mut status = sick.status.subscribe();
    assert!(timeout(QUIET, status.wait_for(|it| it.referral_of(Need::Write).is_some())).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_busy_peer_is_replaced_only_when_it_falls_silent() {
    let Pair { dispatcher, sick, mut peer, link, .. } = pair().await;
    let mut pending = Vec::new();
    for id in 0..10 {
        let response = dispatcher.request(Request::LeaseRevoke { id }, None);
        pending.push((response, peer.next_request().await.1));
    }
    link.delay_millis.store(u32::MAX.into(), Ordering::SeqCst);
    link.has_other_peer.store(true, Ordering::SeqCst);
    for (response, reply) in pending {
        sleep(ELECTION_TIMEOUT / 2).await;
        reply.send(Ok(empty_reply()).into());
        response.await.unwrap();
        assert_eq!(Place::of(&sick.status.borrow()), Some(Place::Peer(PEER)));
    }
    sleep(QUIET).await;
    assert_eq!(Place::of(&sick.status.borrow()), Some(Place::Peer(OTHER_PEER)));
}

#[tokio::test(start_paused = true)]
async fn a_watch_stream_does_not_return_to_an_outdated_state() {
    let Pair { dispatcher, mut sick, mut peer, .. } = pair().await;
    let mut stream = MovableStream::open(&dispatcher, None).unwrap();
    tokio::spawn(async move { while stream.next().await.is_ok() {} });
    let opened = peer.calls.recv().await.unwrap();
    let Call::WatchOpen { out, .. } = opened else { panic!("{opened:?}") };
    out.send(WatchBatch { watch_ids: [0].into(), response: WatchResponse::default() }).unwrap();
    sleep(ELECTION_TIMEOUT).await;
    sick.status.send_modify(|status| {
        status.condition.contact = Contact::CutOff;
        status.referral = None;
        status.serving_peer = ServingPeer::None;
    });
    assert!(timeout(QUIET, sick.calls.recv()).await.is_err());
    sick.status.send_modify(|status| status.condition = Default::default());
    assert!(matches!(timeout(QUIET, sick.calls.recv()).await, Ok(Some(Call::WatchOpen { .. }))));
}

/// Lets the peer answer a request at the revision of [`HEADER`], and then cuts the sick member off.
async fn cut_off_behind_its_clients() -> (Dispatcher, Node) {
    let Pair { dispatcher, sick, mut peer, .. } = pair().await;
    let response = dispatcher.request(Request::LeaseRevoke { id: 1 }, None);
    peer.next_request().await.1.send(Ok(empty_reply()).into());
    response.await.unwrap();
    sick.status.send_modify(|status| {
        status.condition.contact = Contact::CutOff;
        status.referral = None;
        status.serving_peer = ServingPeer::None;
    });
    (dispatcher, sick)
}

#[tokio::test(start_paused = true)]
async fn a_report_describes_the_member_itself() {
    let (dispatcher, mut sick) = cut_off_behind_its_clients().await;
    for request in [Request::Status, Request::Hash] {
        let response = dispatcher.request(request, None);
        let mut own = empty_reply();
        own.response.header.revision = 2;
        sick.next_request().await.1.send(Ok(own).into());
        assert_eq!(response.await.unwrap().response.header.revision, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn an_answer_about_a_lease_or_an_alarm_needs_no_current_state_and_shows_no_old_revision() {
    let (dispatcher, mut sick) = cut_off_behind_its_clients().await;
    let disarm = AlarmRequest { action: AlarmAction::Deactivate, member_id: MemberId::NONE, alarm: None };
    let time_to_live = Request::LeaseTimeToLive { id: 1, keys: false };
    for request in [Request::LeaseKeepAlive { id: 1 }, time_to_live, Request::Alarm(disarm)] {
        for own in [HEADER.revision - 1, HEADER.revision + 1] {
            let response = dispatcher.request(request.clone(), None);
            let mut reply = empty_reply();
            reply.response.header.revision = own;
            sick.next_request().await.1.send(Ok(reply).into());
            assert_eq!(response.await.unwrap().response.header.revision, own.max(HEADER.revision));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_shows_the_keys_or_the_end_of_a_lease_only_once_it_has_caught_up() {
    for (leader, contact, keys, ttl, is_answered) in [
        (PEER, Contact::InStep, true, 5, true),
        (PEER, Contact::CutOff, true, 5, false),
        (PEER, Contact::CutOff, false, -1, false),
        (PEER, Contact::CutOff, false, 5, true),
        (SICK, Contact::CutOff, true, -1, true),
    ] {
        let (mut node, handle) = Node::new(SICK);
        node.status.send_modify(|status| (status.leader, status.condition.contact) = (leader, contact));
        let dispatcher = Dispatcher::from(handle);
        let response = dispatcher.request(Request::LeaseTimeToLive { id: 1, keys }, None);
        let mut reply = empty_reply();
        reply.response.body = ResponseBody::LeaseTimeToLive { id: 1, ttl, granted_ttl: 5, keys: Vec::new() };
        node.next_request().await.1.send(Ok(reply).into());
        assert_eq!(response.await.is_ok(), is_answered, "{leader:?} {contact:?} {keys} {ttl}");
        // Serializable reads go on without a quorum.
        assert!(dispatcher.is_current());
    }
}

#[tokio::test(start_paused = true)]
async fn no_local_answer_is_older_than_one_that_a_client_has_seen() {
    let (dispatcher, mut sick) = cut_off_behind_its_clients().await;
    let requests = [
        Request::Range(RangeRequest { serializable: true, ..RangeRequest::default() }),
        Request::LeaseLeases,
        Request::MemberList { linearizable: false },
        Request::V2(V2Request::Get {
            path: cairn_core::v2::Path::new(b"/a").unwrap(),
            recursive: false,
            quorum: false,
            now: 0,
        }),
    ];
    for request in requests.clone() {
        assert_eq!(dispatcher.request(request, None).await.err(), Some(Error::Timeout));
    }
    assert!(sick.calls.is_empty());
    sick.status.send_modify(|status| status.condition = Default::default());
    for request in requests {
        let response = dispatcher.request(request.clone(), None);
        let (received, reply) = sick.next_request().await;
        assert_eq!(received, request);
        reply.send(Ok(empty_reply()).into());
        response.await.unwrap();
        // One confirmation is enough.
        sick.status.send_modify(|status| status.condition.contact = Contact::CutOff);
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_and_a_member_that_began_empty_need_a_quorum() {
    let (node, handle) = Node::new(SICK);
    node.status.send_modify(|status| status.condition.contact = Contact::CutOff);
    let dispatcher = Dispatcher::from(handle);
    assert_eq!(dispatcher.request(Request::Snapshot, None).await.err(), Some(Error::MayBeOutdated));
    node.status.send_modify(|status| status.start = Start::Empty);
    assert_eq!(dispatcher.request(Request::LeaseLeases, None).await.err(), Some(Error::Timeout));
    assert!(node.calls.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_cannot_catch_up_answers_no_local_read() {
    let Pair { dispatcher, peer, .. } = pair().await;
    peer.status.send_modify(|status| status.condition.contact = Contact::CutOff);
    assert!(timeout(QUIET, dispatcher.request(Request::LeaseLeases, None)).await.is_ok_and(|it| it.is_err()));
    assert!(peer.calls.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_member_passes_nothing_on_before_its_return() {
    let Pair { sick, .. } = pair().await;
    for (log, place) in [(Log::Lost, Place::Here), (Log::Incomplete, Place::Peer(PEER))] {
        sick.status.send_modify(|status| status.condition.log = log);
        sleep(QUIET).await;
        assert_eq!(Place::of(&sick.status.borrow()), Some(place));
    }
}

#[tokio::test(start_paused = true)]
async fn the_serving_peer_learns_that_the_client_of_a_write_has_left() {
    let Pair { dispatcher, mut peer, .. } = pair().await;
    let response = dispatcher.request(Request::LeaseRevoke { id: 1 }, None);
    let (_, reply) = peer.next_request().await;
    assert!(reply.assign(7));
    drop(response);
    assert!(matches!(peer.calls.recv().await.unwrap(), Call::Abandoned(write) if write.get() == Some(7)));
}

#[tokio::test(start_paused = true)]
async fn a_queued_write_does_not_start_without_its_client() {
    let (mut node, handle) = Node::new(SICK);
    drop(handle.request(Request::LeaseRevoke { id: 1 }, None));
    assert!(!node.next_request().await.1.assign(7));
}

#[tokio::test(start_paused = true)]
async fn a_check_of_permissions_needs_no_current_state() {
    let (dispatcher, mut sick) = cut_off_behind_its_clients().await;
    let range = RangeRequest { serializable: true, revision: i64::MAX, ..RangeRequest::default() };
    let response = dispatcher.request(Request::Range(range.clone()), None);
    let (request, reply) = sick.next_request().await;
    assert_eq!(request, Request::Range(range));
    reply.send(Err(Error::FutureRevision).into());
    assert_eq!(response.await.err(), Some(Error::FutureRevision));
}

#[tokio::test(start_paused = true)]
async fn a_new_watch_stream_does_not_start_from_an_outdated_state() {
    let (dispatcher, mut sick) = cut_off_behind_its_clients().await;
    let mut stream = MovableStream::open(&dispatcher, None).unwrap();
    tokio::spawn(async move { stream.next().await });
    assert!(timeout(QUIET, sick.calls.recv()).await.is_err());
    sick.status.send_modify(|status| status.condition = Default::default());
    assert!(matches!(sick.calls.recv().await.unwrap(), Call::WatchOpen { .. }));
}
