//! The connections with etcd's members.
//!
//! In etcd's protocol, the *receiver* opens a stream: it sends a GET request, and reads messages from the endless response.
//! A member without such a stream gets each message in a POST request. Cairn also opens the second stream, for appends.
//! Otherwise etcd would keep that stream of a swapped member's predecessor, and take its failure for the loss of the member.
//!
//! No method blocks. A message may be dropped, but is never sent twice.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use cairn_client::dial::Dialer;
use cairn_client::http1::Reply;
use cairn_client::peers::CLUSTER_ID;
use cairn_core::api::{AlarmKind, Request};
use cairn_core::command::{Command, CommandId, Op};
use cairn_core::etcd_release::EtcdRelease;
use cairn_core::mvcc::StoreView;
use cairn_core::node::EtcdMessage;
use cairn_core::types::MemberId;
use cairn_core::wal::Metadata;
use cairn_net::admit::Admission;
use cairn_net::http::ETCD_VERSION;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use prost::Message as _;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::appends::Appends;
use crate::entry::{Entry, no_change};
use crate::frames::{self, Frames};
use crate::link::{Link, TIMEOUT, limited};
use crate::message::Message;
use crate::reversed::Reversed;
use crate::{Events, calls, upload};

pub(crate) const MESSAGE_PATH: &str = "/raft";
pub(crate) const SERVER_VERSION: HeaderName = HeaderName::from_static("x-server-version");
pub(crate) const SERVER_FROM: HeaderName = HeaderName::from_static("x-server-from");
pub(crate) const RAFT_TO: HeaderName = HeaderName::from_static("x-raft-to");
const MIN_CLUSTER_VERSION: HeaderName = HeaderName::from_static("x-min-cluster-version");
/// Lets a member of etcd respond to a leader that it does not know yet.
const PEER_URLS: HeaderName = HeaderName::from_static("x-peerurls");
/// Marks Cairn's requests. A Cairn member responds to them with [`RUNS_CAIRN`].
pub(crate) const FROM_CAIRN: HeaderName = HeaderName::from_static("x-cairn");
pub(crate) const RUNS_CAIRN: StatusCode = StatusCode::MISDIRECTED_REQUEST;

const REDIAL_DELAY: Duration = Duration::from_millis(200);
/// The maximum numbers of queued messages for a stream, and for POST requests.
const STREAM_MESSAGES_MAX: usize = 4096;
const POSTED_MESSAGES_MAX: usize = 64;

/// The streams that a member of etcd opens to each peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StreamKind {
    Messages,
    /// The stream for a leader's appends. Cairn sends its own appends on the other stream.
    Appends,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    #[default]
    Open,
    /// This member has disconnected from etcd.
    Stopped,
    /// All members run Cairn, for good.
    Finished,
}

/// The settings of a [`Transport`].
#[derive(Clone, Debug)]
pub struct Options {
    /// The IDs of this member and its cluster.
    pub ids: Metadata,
    /// This member's peer URLs.
    pub urls: Vec<String>,
    /// Connects to peer ports.
    pub dialer: Dialer,
    /// The cost for hashing the plain passwords in the log of etcd 3.4.
    pub bcrypt_cost: u32,
}

/// Exchanges messages with etcd's members. Clones share their state.
#[derive(Clone)]
pub struct Transport {
    pub(crate) options: Arc<Options>,
    pub(crate) events: Arc<dyn Events>,
    runtime: Handle,
    state: Arc<Mutex<State>>,
    /// Has the tokens for promotions. It is set with the routes, before any client is served.
    pub(crate) admission: Arc<OnceLock<Admission>>,
}

#[derive(Default)]
struct State {
    mode: Mode,
    /// The peers that are not known to run Cairn.
    peers: BTreeMap<MemberId, Peer>,
    /// The peers whose last connection was one of Cairn's.
    cairn: BTreeMap<MemberId, CairnPeer>,
    writers: BTreeMap<(MemberId, StreamKind), mpsc::Sender<Bytes>>,
    /// The calls in progress, which the node repeats while it waits.
    calls: BTreeSet<(MemberId, CommandId)>,
}

/// Returns the release of the member of etcd that has sent these headers.
pub(crate) fn release_in(headers: &HeaderMap) -> Option<EtcdRelease> {
    EtcdRelease::parse(headers.get(SERVER_VERSION)?.to_str().ok()?)
}

struct Peer {
    link: Arc<Link>,
    posted: mpsc::Sender<Message>,
    /// Whether the peer's stream is open.
    is_connected: bool,
    /// Dropping the tasks ends them.
    _tasks: JoinSet<()>,
}

#[derive(Default)]
struct CairnPeer {
    /// Empty until the node knows the member.
    urls: Vec<String>,
    /// At most one task, which asks whether etcd has taken the peer's place.
    probe: JoinSet<()>,
}

impl std::fmt::Debug for Transport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transport").field("ids", &self.options.ids).finish_non_exhaustive()
    }
}

pub(crate) fn hex(id: impl std::fmt::LowerHex) -> HeaderValue {
    HeaderValue::try_from(format!("{id:x}")).expect("digits are a valid value")
}

impl Transport {
    /// Creates a transport without peers, whose tasks run on `runtime`.
    pub fn new(options: Options, events: Arc<dyn Events>, runtime: Handle) -> Self {
        Self { options: Arc::new(options), events, runtime, state: Arc::default(), admission: Arc::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn mode(&self) -> Mode {
        self.state().mode
    }

    /// Returns whether a peer runs etcd, or has not shown otherwise yet.
    pub fn may_be_etcd(&self, peer: MemberId) -> bool {
        let state = self.state();
        state.mode != Mode::Finished && !state.cairn.contains_key(&peer)
    }

    /// Returns whether a member of etcd sends this member a stream.
    pub fn is_connected(&self, peer: MemberId) -> bool {
        self.state().peers.get(&peer).is_some_and(|peer| peer.is_connected)
    }

    /// Adds a peer or changes its URLs, which are tried in rotation.
    pub fn set_peer(&self, id: MemberId, urls: Vec<String>) {
        let mut state = self.state();
        if let Some(peer) = state.cairn.get_mut(&id) {
            peer.urls.clone_from(&urls);
            self.events.runs_cairn(id, urls);
        } else if state.mode == Mode::Finished {
            self.events.runs_cairn(id, urls);
        } else {
            self.connect(&mut state, id, urls);
        }
    }

    fn connect(&self, state: &mut State, id: MemberId, urls: Vec<String>) {
        if state.mode == Mode::Open && state.peers.get(&id).is_none_or(|peer| peer.link.urls != urls) {
            let link = Arc::new(Link::new(urls, self.options.dialer.clone(), self.headers(id)));
            let ((posted, queue), mut tasks) = (mpsc::channel(POSTED_MESSAGES_MAX), JoinSet::new());
            tasks.spawn_on(self.clone().keep_reading(id, link.clone()), &self.runtime);
            tasks.spawn_on(self.clone().keep_posting(id, link.clone(), queue), &self.runtime);
            state.peers.insert(id, Peer { link, posted, is_connected: false, _tasks: tasks });
        }
    }

    fn headers(&self, peer: MemberId) -> HeaderMap {
        let Options { ids, urls, .. } = &*self.options;
        let text = HeaderValue::from_static;
        let headers = [
            (SERVER_FROM, hex(ids.member_id)),
            (RAFT_TO, hex(peer)),
            (CLUSTER_ID, hex(ids.cluster_id)),
            (SERVER_VERSION, text(ETCD_VERSION)),
            (MIN_CLUSTER_VERSION, text("3.0.0")),
            (FROM_CAIRN, text("1")),
        ];
        headers.into_iter().chain(urls.join(",").try_into().ok().map(|urls| (PEER_URLS, urls))).collect()
    }

    /// Records that a peer runs Cairn.
    pub fn set_cairn(&self, id: MemberId) {
        let mut state = self.state();
        let State { peers, cairn, writers, .. } = &mut *state;
        let known = cairn.entry(id).or_default();
        writers.retain(|(peer, _), _| *peer != id);
        if let Some(peer) = peers.remove(&id) {
            known.urls.clone_from(&peer.link.urls);
            self.events.runs_cairn(id, peer.link.urls.clone());
        }
    }

    /// Takes back a peer that has returned to etcd.
    pub fn set_etcd(&self, id: MemberId) {
        let mut state = self.state();
        if let Some(CairnPeer { urls, .. }) = state.cairn.remove(&id).filter(|peer| !peer.urls.is_empty()) {
            tracing::info!(peer = format!("{id:x}"), "the peer has returned to etcd");
            self.connect(&mut state, id, urls);
        }
    }

    /// Asks whether etcd has taken the place of a peer that Cairn's transport cannot reach. etcd's own requests would
    /// show that too, but it dials only the members that it knows.
    pub fn probe(&self, id: MemberId) {
        let mut state = self.state();
        let is_open = state.mode == Mode::Open;
        let Some(peer) = state.cairn.get_mut(&id).filter(|_| is_open) else { return };
        peer.probe.try_join_next();
        if peer.probe.is_empty() {
            peer.probe.spawn_on(self.clone().find_etcd(id, peer.urls.clone()), &self.runtime);
        }
    }

    async fn find_etcd(self, peer: MemberId, urls: Vec<String>) {
        for url in urls {
            let link = Link::new(vec![url], self.options.dialer.clone(), self.headers(peer));
            let Ok(mut connection) = link.connect().await else { continue };
            let path = self.stream_path("message");
            let reply = limited(link.send(&mut connection, Method::GET, &path, Body::empty())).await;
            match reply.map(|reply| (reply.status(), release_in(reply.headers()))) {
                // etcd responds with 404 to a member that it does not know yet.
                Ok((200 | 404, Some(_))) => return self.events.runs_etcd(peer),
                Ok((410, Some(_))) => return self.events.removed(),
                _ => {}
            }
        }
    }

    fn stream_path(&self, kind: &str) -> String {
        format!("/raft/stream/{kind}/{:x}", self.options.ids.member_id)
    }

    /// Closes the connections with a peer.
    pub fn remove_peer(&self, id: MemberId) {
        let mut state = self.state();
        state.peers.remove(&id);
        state.cairn.remove(&id);
        state.writers.retain(|(peer, _), _| *peer != id);
    }

    /// Closes all streams, and rejects all further messages.
    pub fn stop(&self) {
        let mut state = self.state();
        if state.mode == Mode::Open {
            state.mode = Mode::Stopped;
            state.peers.clear();
            state.writers.clear();
        }
    }

    /// Ends the transition: hands all peers to Cairn's transport, and rejects members of etcd.
    pub fn finish(&self) {
        let mut state = self.state();
        state.mode = Mode::Finished;
        state.writers.clear();
        for (id, peer) in std::mem::take(&mut state.peers) {
            self.events.runs_cairn(id, peer.link.urls.clone());
        }
    }

    /// Sends a message of the node, unless etcd has no such message.
    pub fn send(&self, to: MemberId, message: &[u8]) {
        let message = match EtcdMessage::from_output(message) {
            Some(EtcdMessage::Call(id, request)) => return self.call(to, id, request),
            message => {
                message.and_then(|message| Message::from_output(self.options.ids.member_id, to, message))
            }
        };
        let Some(message) = message else { return };
        let state = self.state();
        let is_lost =
            match state.writers.get(&(to, StreamKind::Messages)).filter(|writer| !writer.is_closed()) {
                Some(writer) => writer.try_send(frames::encode(&message)).is_err(),
                None => state.peers.get(&to).is_some_and(|peer| peer.posted.try_send(message).is_err()),
            };
        if is_lost {
            // The node itself is the caller.
            let events = self.events.clone();
            self.runtime.spawn(async move { events.link(to, false) });
        }
    }

    /// Sends a view as a snapshot, and then calls `done`.
    pub fn send_snapshot(
        &self,
        to: MemberId,
        header: &[u8],
        view: StoreView,
        done: Box<dyn FnOnce(Result<(), String>) + Send>,
    ) {
        let own = self.options.ids.member_id;
        let message =
            EtcdMessage::from_output(header).and_then(|message| Message::from_output(own, to, message));
        let link = self.state().peers.get(&to).map(|peer| peer.link.clone());
        self.runtime.spawn(async move {
            done(match link.zip(message) {
                Some((link, message)) => upload::send(&link, message, view).await,
                None => Err("the peer is unknown".to_owned()),
            });
        });
    }

    fn call(&self, to: MemberId, id: CommandId, request: Request) {
        let mut state = self.state();
        let Some(link) = state.peers.get(&to).map(|peer| peer.link.clone()) else { return };
        if !state.calls.insert((to, id)) {
            return;
        }
        let token = match (&request, self.admission.get()) {
            (Request::MemberPromote { id }, Some(admission)) => admission.promoter_token(*id),
            _ => None,
        };
        let transport = self.clone();
        self.runtime.spawn(async move {
            // This limit includes the wait for a connection.
            let result = timeout(TIMEOUT, calls::call(&link, request, token)).await.ok().flatten();
            if let Some(reply) = result.and_then(|result| EtcdMessage::CallReply(id, result).into_input(to)) {
                transport.events.messages(to, vec![reply]);
            }
            transport.state().calls.remove(&(to, id));
        });
    }

    /// Returns the frames for a stream that a peer has opened. They end when the peer opens that stream again.
    pub(crate) fn open_writer(
        &self,
        peer: MemberId,
        kind: StreamKind,
    ) -> impl futures::Stream<Item = Result<Bytes, Infallible>> + use<> {
        let (writer, queue) = mpsc::channel(STREAM_MESSAGES_MAX);
        let mut state = self.state();
        if state.mode == Mode::Open {
            state.writers.retain(|_, writer| !writer.is_closed());
            state.writers.insert((peer, kind), writer);
        }
        futures::stream::unfold(queue, move |mut queue| async move {
            let heartbeat = |_| match kind {
                StreamKind::Messages => Some(frames::encode(&Message::link_heartbeat())),
                StreamKind::Appends => Some(Bytes::from_static(&[0])),
            };
            let frame = timeout(TIMEOUT / 4, queue.recv()).await.unwrap_or_else(heartbeat)?;
            Some((Ok(frame), queue))
        })
    }

    /// Translates messages, and passes them to the node. A follower of etcd also passes on the requests of others.
    pub(crate) fn receive(
        &self,
        received: Vec<Message>,
        release: Option<EtcdRelease>,
        reversed: &mut Reversed,
    ) {
        let mut messages = Vec::new();
        for message in received {
            // This also skips the heartbeats of the stream itself, which may interrupt a batch.
            if MemberId(message.to) != self.options.ids.member_id {
                continue;
            }
            // The node would hold several copies of the repeated appends if it got them as one batch.
            for repeated in reversed.before(&message) {
                self.deliver(messages.drain(..).chain([repeated]), release);
            }
            messages.push(message);
        }
        self.deliver(messages, release);
    }

    /// Passes messages to the node, in one batch for each sender.
    fn deliver(&self, messages: impl IntoIterator<Item = Message>, release: Option<EtcdRelease>) {
        let mut inputs = BTreeMap::<MemberId, Vec<Bytes>>::new();
        for message in messages {
            let batch = inputs.entry(MemberId(message.from)).or_default();
            batch.extend(message.into_inputs(&*self.events, release, self.options.bcrypt_cost));
        }
        inputs
            .into_iter()
            .filter(|(_, batch)| !batch.is_empty())
            .for_each(|(from, batch)| self.events.messages(from, batch));
    }

    /// Examines a message from a Cairn member. A stopped leader also passes on the entries that it could not translate, as
    /// commands that change nothing. This member must stop at such an entry, as if etcd had sent it.
    pub fn examine(&self, message: &[u8]) {
        if self.mode() == Mode::Finished {
            return;
        }
        let Some(EtcdMessage::Raft(message)) = EtcdMessage::from_output(message) else { return };
        for stored in message.entries.iter().filter(|entry| Command::decode(&entry.data) == Ok(no_change())) {
            // Release 0.2.0 may have stored an entry in this way that this release understands.
            let (reason, why) = match Entry::carried_by(&stored.data)
                .map(|entry| entry.command(None, self.options.bcrypt_cost))
            {
                Some(Err(unsupported)) => unsupported,
                // Release 0.2.0 understands the disarming of an alarm without a type, and rightly skips it.
                Some(Ok(Command { op: Op::Alarm { alarm: AlarmKind::Unnamed(0), .. }, .. })) => continue,
                Some(Ok(command)) if command.op != no_change().op => (
                    "the leader has not understood an entry of the log",
                    "it was stored as no change".to_owned(),
                ),
                _ => continue,
            };
            self.events.cannot_follow(reason, format!("entry {}: {why}", stored.index));
        }
    }

    async fn keep_posting(self, peer: MemberId, link: Arc<Link>, mut queue: mpsc::Receiver<Message>) {
        while let Some(message) = queue.recv().await {
            // etcd's status 403 may also mean that another member has taken over the URL, so only a stream reports a removal.
            if !link
                .post(MESSAGE_PATH, message.encode_to_vec().into())
                .await
                .is_ok_and(|(status, _)| status == 204)
            {
                while queue.try_recv().is_ok() {}
                self.events.link(peer, false);
            }
        }
    }

    async fn keep_reading(self, peer: MemberId, link: Arc<Link>) {
        let mut logged = BTreeSet::new();
        while let Err(error) = self.read(peer, &link).await {
            if self.set_connected(peer, false) {
                logged.clear();
                // The peer's streams may be dead too, which etcd notices only through TCP's keepalives. Messages are
                // posted until etcd opens another stream.
                self.state().writers.retain(|(id, _), _| *id != peer);
            }
            if logged.len() <= link.urls.len() && logged.insert(error.clone()) {
                tracing::warn!(peer = format!("{peer:x}"), error, "lost the connection to the peer");
            }
            sleep(REDIAL_DELAY).await;
        }
        self.set_cairn(peer);
    }

    /// Reports a change of a peer's stream, and returns whether there was one.
    fn set_connected(&self, id: MemberId, is_connected: bool) -> bool {
        let before = self
            .state()
            .peers
            .get_mut(&id)
            .map(|peer| std::mem::replace(&mut peer.is_connected, is_connected));
        let has_changed = before == Some(!is_connected);
        if has_changed {
            self.events.link(id, is_connected);
        }
        has_changed
    }

    /// Opens the streams from a peer, and reads them until one breaks. Succeeds only if the peer runs Cairn.
    async fn read(&self, peer: MemberId, link: &Link) -> Result<(), String> {
        let path = self.stream_path("message");
        let mut connection = link.connect().await?;
        let reply = limited(link.send(&mut connection, Method::GET, &path, Body::empty())).await?;
        match StatusCode::from_u16(reply.status()) {
            Ok(StatusCode::OK) => self.set_connected(peer, true),
            Ok(RUNS_CAIRN) => return Ok(()),
            Ok(StatusCode::GONE) => {
                self.events.removed();
                return Err(cairn_net::peer::REMOVED_TEXT.to_owned());
            }
            _ => return Err(format!("the peer responded with status {}", reply.status())),
        };
        tokio::try_join!(self.follow(reply, Frames::pop_message), self.read_appends(link)).map(drop)
    }

    async fn read_appends(&self, link: &Link) -> Result<Infallible, String> {
        let path = self.stream_path("msgapp");
        let mut connection = link.connect().await?;
        let reply = limited(link.send(&mut connection, Method::GET, &path, Body::empty())).await?;
        if reply.status() != 200 {
            return Err(format!("the peer responded with status {}", reply.status()));
        }
        let mut appends = Appends::default();
        self.follow(reply, |frames| appends.pop(frames)).await
    }

    /// Passes the messages of a stream to the node.
    async fn follow(
        &self,
        mut reply: Reply,
        mut pop: impl FnMut(&mut Frames) -> Result<Option<Message>, String>,
    ) -> Result<Infallible, String> {
        let (mut frames, release) = (Frames::default(), release_in(reply.headers()));
        let mut reversed = Reversed::default();
        loop {
            frames.push(&limited(reply.part()).await?.ok_or("the peer closed the stream")?);
            let messages = std::iter::from_fn(|| pop(&mut frames).transpose()).collect::<Result<_, _>>()?;
            self.receive(messages, release, &mut reversed);
        }
    }
}
