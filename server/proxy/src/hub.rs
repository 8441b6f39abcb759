//! Multiplexes all watchers with the same credentials over one stream to a member.
//!
//! Watchers with identical requests share a [`Feed`], whatever their start revisions. A watcher that needs
//! older events gets its own feed, which is merged once it has caught up. If the stream breaks, each feed
//! resumes from its position on another member. The watchers of a client that stops reading are detached from
//! their feeds, and rejoin from their positions when the client reads again.
//!
//! If a token is no longer valid when its watchers move to another member, their stream ends with `UNAVAILABLE`, so
//! that etcd's Go client logs in again and resumes.
//!
//! Invariant: a watcher receives every event from its start revision, exactly once and in order.

mod client;
mod paused;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use cairn_client::convert;
use cairn_client::error::{self, is_refusal, needs_login};
use cairn_client::proto::etcdserverpb::watch_request::RequestUnion;
use cairn_client::proto::etcdserverpb::{
    ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use cairn_core::error::Error;
use prost::Message as _;
use tokio::sync::mpsc::{self, UnboundedSender};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tonic::Status;

use self::client::Client;
use super::WatchCounts;
use super::feed::{Feed, Watcher, revision, start_for};
use super::namespace::Namespace;
use super::outbox::Outbox;

/// The interval between progress requests, which keep idle feeds from falling behind a compaction.
const PROGRESS_PERIOD: Duration = Duration::from_secs(60);
/// A progress request is repeated after this time, because etcd ignores it while a watcher is behind.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long clients that require a leader wait for a member that has a leader.
const LEADERLESS_MAX: Duration = Duration::from_secs(5);
/// How long a hub without clients keeps running.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The watch ID of responses that apply to no particular watcher.
const NO_WATCHER: i64 = -1;

/// A message from a client's stream to the hub.
#[derive(Debug)]
pub(crate) enum Command {
    Open {
        client: u64,
        out: Outbox,
        needs_leader: bool,
    },
    /// Creates a watcher that has passed its checks. Its range already has the namespace prefix.
    Create {
        client: u64,
        request: WatchCreateRequest,
    },
    /// Rejects a watcher that has failed its checks.
    Refuse {
        client: u64,
        reason: String,
    },
    Cancel {
        client: u64,
        id: i64,
    },
    Progress {
        client: u64,
    },
    /// A blocked client is reading again.
    Unblocked {
        client: u64,
    },
    Close {
        client: u64,
    },
}

/// An event of the stream to the member.
#[derive(Debug)]
pub(crate) enum Upstream {
    /// A stream is being opened; requests go to this sender.
    Up(UnboundedSender<WatchRequest>),
    Message(WatchResponse),
    Down(Status),
}

/// An action that waits for the member's next progress notification.
#[derive(Debug)]
enum Waiter {
    Join(WatchCreateRequest, Watcher),
    Progress(u64),
}

/// The watchers of one set of credentials.
#[derive(Debug)]
pub(crate) struct Hub {
    namespace: Namespace,
    counts: Arc<WatchCounts>,
    commands: UnboundedSender<Command>,
    clients: BTreeMap<u64, Client>,
    feeds: BTreeMap<i64, Feed>,
    /// Feed IDs, by their encoded request.
    feeds_by_request: HashMap<Vec<u8>, Vec<i64>>,
    next_feed: i64,
    member: Option<UnboundedSender<WatchRequest>>,
    /// Feeds whose create requests await a response, in request order.
    creating: VecDeque<i64>,
    header: ResponseHeader,
    waiting: Vec<Waiter>,
    /// The waiters for the outstanding progress request, and the time when it was sent.
    pending: Option<(Vec<Waiter>, Instant)>,
    leaderless_since: Option<Instant>,
    attached_watchers: i64,
    reported_coalesced: i64,
}

impl Hub {
    pub(crate) fn new(
        namespace: Namespace,
        counts: Arc<WatchCounts>,
        commands: UnboundedSender<Command>,
    ) -> Self {
        Self {
            namespace,
            counts,
            commands,
            clients: BTreeMap::new(),
            feeds: BTreeMap::new(),
            feeds_by_request: HashMap::new(),
            next_feed: 1,
            member: None,
            creating: VecDeque::new(),
            header: ResponseHeader::default(),
            waiting: Vec::new(),
            pending: None,
            leaderless_since: None,
            attached_watchers: 0,
            reported_coalesced: 0,
        }
    }

    /// Runs until the hub has been idle for [`IDLE_MAX`], or a member has refused its credentials.
    pub(crate) async fn run(
        mut self,
        mut command_rx: mpsc::UnboundedReceiver<Command>,
        mut events: mpsc::Receiver<Upstream>,
    ) {
        let (mut clock, mut progress_at) = (interval(PROGRESS_TIMEOUT), Instant::now());
        clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut used = Instant::now();
        loop {
            tokio::select! {
                Some(command) = command_rx.recv() => self.handle_command(command),
                event = events.recv() => match event {
                    Some(event) => self.handle_upstream(event),
                    None => break,
                },
                _ = clock.tick() => {
                    self.rewind_paused();
                    if self.pending.as_ref().is_some_and(|(_, since)| since.elapsed() >= PROGRESS_TIMEOUT) {
                        self.repeat_progress_request();
                    } else if progress_at.elapsed() >= PROGRESS_PERIOD {
                        progress_at = Instant::now();
                        self.request_progress();
                    }
                }
            }
            let coalesced = self.attached_watchers - self.feeds.len() as i64;
            self.counts
                .coalesced
                .fetch_add(coalesced - mem::replace(&mut self.reported_coalesced, coalesced), Relaxed);
            if !self.clients.is_empty() {
                used = Instant::now();
            } else if used.elapsed() > IDLE_MAX {
                break;
            }
        }
        self.counts.coalesced.fetch_sub(self.reported_coalesced, Relaxed);
        // A client that opens a stream at this moment is told to retry.
        command_rx.close();
        while let Some(command) = command_rx.recv().await {
            self.handle_command(command);
        }
        for client in self.clients.keys().copied().collect::<Vec<_>>() {
            self.fail(client, Status::unavailable("the proxy is busy, try again"));
        }
    }

    /// Handles a message from a client.
    pub(crate) fn handle_command(&mut self, command: Command) {
        match command {
            Command::Open { client, out, needs_leader } => {
                let new = Client::new(out, needs_leader);
                self.clients.insert(client, new);
            }
            Command::Create { client, request } => self.create(client, request),
            Command::Refuse { client, reason } => self.refuse(client, reason),
            Command::Cancel { client, id } => {
                if self.remove(client, id) {
                    let header = Some(self.header);
                    let response =
                        WatchResponse { header, watch_id: id, canceled: true, ..Default::default() };
                    self.send(client, response);
                }
            }
            Command::Progress { client } => {
                self.waiting.push(Waiter::Progress(client));
                self.request_progress();
            }
            Command::Unblocked { client } => self.resume(client),
            Command::Close { client } => {
                let ids: Option<Vec<i64>> =
                    self.clients.get(&client).map(|client| client.watchers.keys().copied().collect());
                for id in ids.unwrap_or_default() {
                    self.remove(client, id);
                }
                self.clients.remove(&client);
            }
        }
    }

    fn create(&mut self, client: u64, request: WatchCreateRequest) {
        let Some(state) = self.clients.get_mut(&client) else { return };
        let (start, requested_id) = (request.start_revision, request.watch_id);
        if requested_id != 0 && state.watchers.contains_key(&requested_id) {
            return self.refuse(client, "mvcc: duplicate watch ID provided on the WatchStream".to_owned());
        }
        let id = if requested_id != 0 { requested_id } else { state.allocate_id() };
        state.watchers.insert(id, 0);
        let watcher = Watcher {
            client,
            id,
            start,
            next: start,
            announced: false,
            progress_notify: request.progress_notify,
            in_fragments: false,
        };
        let watch_spec =
            WatchCreateRequest { start_revision: 0, watch_id: 0, progress_notify: true, ..request };
        if start == 0 && self.feeds_by_request.contains_key(&watch_spec.encode_to_vec()) {
            // The watcher must start at the member's current revision, which the feed may not have reached
            // yet.
            self.waiting.push(Waiter::Join(watch_spec, watcher));
            self.request_progress();
        } else {
            self.join(watch_spec, watcher);
        }
    }

    /// Rejects a watcher. The header is empty, as with etcd's proxy, so that the check of advertised URLs
    /// does not mistake a proxy for a member.
    fn refuse(&mut self, client: u64, cancel_reason: String) {
        let (header, watch_id) = (Some(ResponseHeader::default()), NO_WATCHER);
        let response = WatchResponse { header, watch_id, cancel_reason, ..Default::default() };
        self.send(client, WatchResponse { created: true, canceled: true, ..response });
    }

    /// Attaches a watcher to a feed on which it misses no events, and creates such a feed if necessary.
    fn join(&mut self, watch_spec: WatchCreateRequest, watcher: Watcher) {
        let encoded_request = watch_spec.encode_to_vec();
        let feeds = self.feeds_by_request.get(&encoded_request).into_iter().flatten();
        let candidates = feeds.filter(|id| watcher.next > 0 && self.feeds[id].can_serve(&watcher));
        let id = match candidates.max_by_key(|id| self.feeds[id].done) {
            Some(id) => *id,
            None => {
                let id = self.next_feed;
                self.next_feed += 1;
                let done = (watcher.next > 0).then_some(watcher.next - 1);
                let feed = Feed {
                    watch_spec,
                    done,
                    origin: watcher.start,
                    created: false,
                    live: false,
                    watchers: Vec::new(),
                };
                self.feeds_by_request.entry(encoded_request).or_default().push(id);
                self.feeds.insert(id, feed);
                self.create_upstream(id);
                id
            }
        };
        self.attach(id, watcher);
    }

    fn attach(&mut self, id: i64, mut watcher: Watcher) {
        let Some(client) = self.clients.get_mut(&watcher.client) else { return };
        client.watchers.insert(watcher.id, id);
        let Some(feed) = self.feeds.get_mut(&id) else { return };
        let announce = feed.created && !watcher.announced;
        watcher.announced |= announce;
        let (client, watch_id) = (watcher.client, watcher.id);
        feed.watchers.push(watcher);
        self.attached_watchers += 1;
        if announce {
            self.announce(client, watch_id);
        }
    }

    fn announce(&mut self, client: u64, watch_id: i64) {
        let header = Some(self.header);
        self.send(client, WatchResponse { header, watch_id, created: true, ..Default::default() });
    }

    /// Creates a feed's watcher on the member.
    fn create_upstream(&mut self, id: i64) {
        let Some(member) = &self.member else { return };
        let feed = &self.feeds[&id];
        let create =
            WatchCreateRequest { watch_id: id, start_revision: feed.start(), ..feed.watch_spec.clone() };
        // A closed stream is reported separately, by `Upstream::Down`.
        let _ = member.send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
        self.creating.push_back(id);
    }

    fn request_progress(&mut self) {
        if self.member.is_none() || self.pending.is_some() {
            return;
        }
        let waiters = mem::take(&mut self.waiting);
        if self.feeds.is_empty() {
            // Members do not respond to a progress request on a stream without watchers. A watcher that was
            // waiting to join a feed creates a new feed.
            for waiter in waiters {
                if let Waiter::Join(watch_spec, watcher) = waiter {
                    self.join(watch_spec, watcher);
                }
            }
        } else if let Some(member) = &self.member {
            let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
            let _ = member.send(WatchRequest { request_union: Some(request) });
            self.pending = Some((waiters, Instant::now()));
        }
    }

    /// Repeats the progress request for all remaining waiters.
    fn repeat_progress_request(&mut self) {
        let (waiters, _) = self.pending.take().unwrap_or_else(|| (Vec::new(), Instant::now()));
        self.waiting.splice(0..0, waiters);
        if !self.waiting.is_empty() {
            self.request_progress();
        }
    }

    /// Removes a client's watcher. Returns false if it does not exist.
    fn remove(&mut self, client: u64, id: i64) -> bool {
        let Some(state) = self.clients.get_mut(&client) else { return false };
        let Some(feed) = state.watchers.remove(&id) else { return false };
        let is_it = |watcher: &Watcher| watcher.client == client && watcher.id == id;
        state.parked.retain(|(_, watcher)| !is_it(watcher));
        let requested = self.pending.as_mut().map(|(waiters, _)| waiters);
        for waiters in [Some(&mut self.waiting), requested].into_iter().flatten() {
            waiters.retain(|waiter| !matches!(waiter, Waiter::Join(_, watcher) if is_it(watcher)));
        }
        if let Some(feed) = self.feeds.get_mut(&feed) {
            feed.watchers.retain(|watcher| !is_it(watcher));
            self.attached_watchers -= 1;
        }
        self.drop_if_empty(feed);
        true
    }

    fn drop_if_empty(&mut self, id: i64) {
        if self.feeds.get(&id).is_some_and(|feed| feed.watchers.is_empty()) {
            self.drop_feed(id);
            if let Some(member) = &self.member {
                let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: id });
                let _ = member.send(WatchRequest { request_union: Some(cancel) });
            }
        }
    }

    /// Removes a feed and returns its watchers.
    fn drop_feed(&mut self, id: i64) -> Vec<Watcher> {
        let Some(feed) = self.feeds.remove(&id) else { return Vec::new() };
        self.attached_watchers -= feed.watchers.len() as i64;
        let name = feed.watch_spec.encode_to_vec();
        if let Some(feeds) = self.feeds_by_request.get_mut(&name) {
            feeds.retain(|other| *other != id);
            if feeds.is_empty() {
                self.feeds_by_request.remove(&name);
            }
        }
        feed.watchers
    }

    /// Sends a response, or queues it if the client is not reading.
    fn send(&mut self, client: u64, response: WatchResponse) {
        let Some(state) = self.clients.get_mut(&client) else { return };
        if state.send(response) {
            self.await_capacity(client);
        }
    }

    /// Resumes a client once its backlog can move, or without a backlog, once its queue is empty.
    fn await_capacity(&self, client: u64) {
        let Some(state) = self.clients.get(&client) else { return };
        let (out, commands) = (state.out.clone(), self.commands.clone());
        let bytes = state.backlog.front().map_or(usize::MAX, WatchResponse::encoded_len);
        tokio::spawn(async move {
            out.room_for(bytes).await;
            let _ = commands.send(Command::Unblocked { client });
        });
    }

    /// Resumes delivery to a client that is reading again.
    fn resume(&mut self, client: u64) {
        let Some(state) = self.clients.get_mut(&client) else { return };
        if !state.catch_up() {
            return self.await_capacity(client);
        }
        for (watch_spec, watcher) in mem::take(&mut state.parked) {
            self.join(watch_spec, watcher);
        }
    }

    /// Handles an event of the stream to the member.
    pub(crate) fn handle_upstream(&mut self, event: Upstream) {
        match event {
            Upstream::Up(member) => {
                self.member = Some(member);
                self.creating.clear();
                for id in self.feeds.keys().copied().collect::<Vec<_>>() {
                    self.create_upstream(id);
                }
                self.repeat_progress_request();
            }
            Upstream::Down(status) => self.handle_disconnect(&status),
            Upstream::Message(response) => {
                self.leaderless_since = None;
                if let Some(header) = &response.header {
                    self.header = *header;
                }
                if response.created {
                    if let Some(id) = self.creating.pop_front() {
                        self.handle_created(id, response);
                    }
                } else if response.canceled {
                    self.handle_canceled(response.watch_id, &response);
                } else if response.watch_id == NO_WATCHER {
                    self.handle_progress();
                } else {
                    self.deliver(response);
                }
            }
        }
    }

    fn handle_disconnect(&mut self, status: &Status) {
        self.member = None;
        let since = *self.leaderless_since.get_or_insert_with(Instant::now);
        let refused = is_refusal(status);
        let no_leader = convert::status(Error::NoLeader);
        let status = if refused { status } else { &no_leader };
        let has_timed_out = |client: &Client| client.needs_leader && since.elapsed() > LEADERLESS_MAX;
        let failed = self.clients.iter().filter(|(_, client)| refused || has_timed_out(client));
        for client in failed.map(|(id, _)| *id).collect::<Vec<_>>() {
            let resumes = needs_login(&error::of(status)) && !self.clients[&client].watchers.is_empty();
            self.fail(client, if resumes { resume_with_new_token() } else { status.clone() });
        }
        // The next member starts the response again, and only the client can discard the fragments that it has.
        let watchers = self.feeds.values().flat_map(|feed| &feed.watchers);
        let interrupted = watchers.filter(|watcher| watcher.in_fragments).map(|watcher| watcher.client);
        for client in interrupted.collect::<Vec<_>>() {
            self.fail(client, Status::unavailable("the member ended the stream within a response"));
        }
    }

    /// Ends a client's stream with an error, after the responses that are already in its channel.
    fn fail(&mut self, client: u64, status: Status) {
        let Some(state) = self.clients.get(&client) else { return };
        state.out.fail(status);
        self.handle_command(Command::Close { client });
    }

    /// Handles the member's response to a feed's create request.
    fn handle_created(&mut self, id: i64, response: WatchResponse) {
        if response.canceled {
            return self.handle_canceled(id, &response);
        }
        let Some(feed) = self.feeds.get_mut(&id) else { return };
        feed.created = true;
        if feed.done.is_none() {
            feed.done = Some(self.header.revision);
            feed.live = true;
        }
        let mut new = Vec::new();
        for watcher in &mut feed.watchers {
            watcher.next = if watcher.next == 0 { self.header.revision + 1 } else { watcher.next };
            if !mem::replace(&mut watcher.announced, true) {
                new.push((watcher.client, watcher.id));
            }
        }
        for (client, id) in new {
            self.announce(client, id);
        }
    }

    /// Handles the member's cancellation or rejection of a feed.
    fn handle_canceled(&mut self, id: i64, response: &WatchResponse) {
        let Some(feed) = self.feeds.get(&id) else { return };
        let (watch_spec, is_behind) = (feed.watch_spec.clone(), feed.start() < response.compact_revision);
        for watcher in self.drop_feed(id) {
            // A watcher may be ahead of its feed, and need none of the compacted events.
            if is_behind && start_for(&watch_spec, watcher.next, watcher.start) >= response.compact_revision {
                self.join(watch_spec.clone(), watcher);
                continue;
            }
            if let Some(client) = self.clients.get_mut(&watcher.client) {
                client.watchers.remove(&watcher.id);
            }
            if watcher.announced && response.created && needs_login(&error::parse(&response.cancel_reason)) {
                self.fail(watcher.client, resume_with_new_token());
                continue;
            }
            if !watcher.announced && !response.created {
                self.announce(watcher.client, watcher.id);
            }
            let refused = response.created && !watcher.announced;
            let watch_id = if refused { NO_WATCHER } else { watcher.id };
            self.send(watcher.client, WatchResponse { watch_id, created: refused, ..response.clone() });
        }
    }

    /// Handles a progress notification: the member has sent all events up to the header's revision.
    fn handle_progress(&mut self) {
        let revision = self.header.revision;
        self.feeds.values_mut().filter(|feed| feed.live).for_each(|feed| feed.advance(revision));
        for waiter in self.pending.take().map(|(waiters, _)| waiters).unwrap_or_default() {
            match waiter {
                Waiter::Join(watch_spec, watcher) => {
                    // The header tells the client where its events start, so it cannot wait for a new feed.
                    self.announce(watcher.client, watcher.id);
                    self.join(watch_spec, Watcher { next: revision + 1, announced: true, ..watcher });
                }
                Waiter::Progress(client) => {
                    let header = Some(self.header);
                    // The notification does not cover a feed that the member has not created yet.
                    let caught_up = self.clients.get(&client).is_some_and(|client| {
                        client.parked.is_empty()
                            && !client.watchers.values().any(|feed| self.creating.contains(feed))
                    });
                    if caught_up {
                        let response = WatchResponse { header, watch_id: NO_WATCHER, ..Default::default() };
                        self.send(client, response);
                    }
                }
            }
        }
        if !self.waiting.is_empty() {
            self.request_progress();
        }
    }

    /// Delivers a feed's response to all its watchers.
    fn deliver(&mut self, mut response: WatchResponse) {
        let id = response.watch_id;
        let Some(feed) = self.feeds.get_mut(&id) else { return };
        let watchers = mem::take(&mut feed.watchers);
        let watch_spec = feed.watch_spec.clone();
        let Some(last) = response.events.last().map(revision) else {
            feed.live = true;
            feed.advance(self.header.revision);
            feed.watchers = watchers;
            let wanted = feed.watchers.iter().filter(|watcher| watcher.progress_notify);
            for (client, watch_id) in wanted.map(|watcher| (watcher.client, watcher.id)).collect::<Vec<_>>() {
                self.send(client, WatchResponse { watch_id, ..response.clone() });
            }
            return;
        };
        self.namespace.strip_events(&mut response.events);
        self.counts.events.fetch_add(watchers.len().saturating_sub(1) as u64, Relaxed);
        let mut stay = Vec::with_capacity(watchers.len());
        for mut watcher in watchers {
            let Some(client) = self.clients.get_mut(&watcher.client) else { continue };
            if !client.backlog.is_empty() && !watcher.in_fragments {
                client.watchers.insert(watcher.id, 0);
                client.parked.push((watch_spec.clone(), watcher));
                self.attached_watchers -= 1;
                continue;
            }
            let events = watcher.new_events(&response.events);
            if !events.is_empty() || watcher.in_fragments {
                let header = response.header;
                let (watch_id, fragment) = (watcher.id, response.fragment);
                let update = WatchResponse { header, watch_id, events, fragment, ..Default::default() };
                self.send(watcher.client, update);
                watcher.in_fragments = fragment;
            }
            if !response.fragment {
                watcher.next = watcher.next.max(last + 1);
            }
            stay.push(watcher);
        }
        let Some(feed) = self.feeds.get_mut(&id) else { return };
        feed.watchers = stay;
        if !response.fragment {
            feed.advance(last);
            self.merge(&watch_spec);
        }
        self.drop_if_empty(id);
    }

    /// Merges feeds that have the same request and have reached the same revision.
    fn merge(&mut self, watch_spec: &WatchCreateRequest) {
        let Some(ids) = self.feeds_by_request.get(&watch_spec.encode_to_vec()).filter(|ids| ids.len() > 1)
        else {
            return;
        };
        let created = ids.iter().filter(|id| self.feeds[id].created);
        let Some(main) = created.copied().max_by_key(|id| (self.feeds[id].done, self.feeds[id].live)) else {
            return;
        };
        let (done, start) = (self.feeds[&main].done, self.feeds[&main].start());
        let is_served = |feed: &Feed| feed.created && feed.done == done && feed.start() >= start;
        let same = |id: &i64| *id != main && is_served(&self.feeds[id]);
        for id in ids.iter().copied().filter(same).collect::<Vec<_>>() {
            for watcher in
                mem::take(&mut self.feeds.get_mut(&id).expect("the entry was found above").watchers)
            {
                self.attached_watchers -= 1;
                self.attach(main, watcher);
            }
            self.drop_if_empty(id);
        }
    }
}

/// Returns the status for a stream whose token expired before its watchers could be resumed. `Unavailable`
/// makes clients log in again and resume.
fn resume_with_new_token() -> Status {
    Status::unavailable("the watch must be resumed with a new token")
}

#[cfg(test)]
mod tests;
