//! One run on a new cluster: sends the requests, counts their outcomes, and compares the members.
//!
//! With one request in flight, the seed determines every request.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cairn_core::rng::Rng;
use cairn_e2e::comparison::Response;
use cairn_e2e::comparison::defects::{self, Release};
use cairn_e2e::comparison::generate::Facts;
use cairn_harness::figures::Figures;
use cairn_harness::{Binary, Error, Result, free_port};
use tokio::task::JoinSet;
use tonic::Code;

use super::flags::OddRequests;
use super::pair::Pair;
use super::phase::{Phase, ROUND, Tokens, log_keeper_in};
use super::request::{CAIRN, Caller, ETCD, Request};
use super::state::{self, Scope};

/// A simple token that no member has issued.
const INVALID_TOKEN: &str = "invalid.1";
/// A request that takes longer is printed, because it holds up the whole run.
const SLOW: Duration = Duration::from_secs(5);

pub(super) struct Run {
    flags: OddRequests,
    release: Release,
    has_cairn: bool,
    pair: Pair,
    facts: Facts,
    phase: Phase,
    tokens: Tokens,
    in_flight: JoinSet<(Request, Response)>,
    /// The number of requests that have been sent.
    pub(super) sent: u64,
    /// The number of requests before the last comparison of the whole state that has passed.
    pub(super) verified: u64,
    /// The requests since the last comparison of any scope that has passed, in the order of their responses.
    recent: Vec<(Request, Response)>,
    counts: Counts,
}

#[derive(Default)]
struct Counts {
    /// For each method, the numbers of requests that changed the state, changed nothing, and failed.
    methods: BTreeMap<&'static str, [u64; 3]>,
    errors: BTreeMap<String, u64>,
    excluded: BTreeMap<&'static str, u64>,
    to_cairn: u64,
    comparisons: u64,
}

impl Run {
    pub(super) async fn start(flags: OddRequests, release: Release, binary: &Binary) -> Result<Self> {
        let pair = Pair::start(&flags.etcd, release, binary).await?;
        let facts =
            Facts { voters: pair.voters.clone(), unused_port: free_port(), learner: 6, ..Facts::default() };
        Ok(Self {
            flags,
            release,
            has_cairn: binary.cairn,
            pair,
            facts,
            phase: Phase::default(),
            tokens: Tokens::new(),
            in_flight: JoinSet::new(),
            sent: 0,
            verified: 0,
            recent: Vec::new(),
            counts: Counts::default(),
        })
    }

    /// Sends all requests. An error lists the requests since the last comparison, up to `shown` of them.
    pub(super) async fn complete(&mut self, shown: usize) -> Result<Figures> {
        let begin = Instant::now();
        let Err(error) = self.send_all().await else { return self.figures(begin) };
        let error = self.pair.explain(error).await;
        self.recent.extend(std::mem::take(&mut self.in_flight).join_all().await);
        let heading = format!("after {} requests; the last ones since a comparison:", self.sent);
        let last = self.recent[self.recent.len().saturating_sub(shown)..].iter();
        Err(last.fold(error.with(heading), |error, (request, response)| {
            let response = match response.clone() {
                Ok(mut message) => {
                    message.remove("header");
                    message.to_string()
                }
                Err(status) => status.message().to_owned(),
            };
            error.with(format!("{:.3000}\n  -> {response:.300}", request.to_string()))
        }))
    }

    async fn send_all(&mut self) -> Result<()> {
        let OddRequests { requests, concurrency, check_every, check_from, no_auth, .. } = self.flags;
        for number in 0..requests {
            if number % ROUND == 0 {
                self.phase = Phase::of(number, no_auth);
                self.restore().await?;
            }
            let request = self.generate(number);
            let (method, disturbs) = (request.method, request.disturbs(self.phase.alarm.is_some()));
            let recreates = defects::may_recreate_key(&request.message);
            let is_alone = disturbs || recreates || request.changes_members();
            self.drain_to(if is_alone { 0 } else { usize::from(concurrency.get()) - 1 }).await?;
            self.send(request);
            if is_alone || concurrency.get() == 1 {
                self.drain_to(0).await?;
            }
            if recreates
                && let Some((request, Ok(response))) = self.recent.last()
                && request.has_changed(response)
            {
                self.facts.recreations.insert(response.revision());
            }
            let is_undone = disturbs && self.recent.last().is_some_and(|(_, response)| response.is_ok());
            if is_undone && method.starts_with("Auth") {
                log_keeper_in(&mut self.pair).await?;
            }
            let is_due = self.sent % check_every == 0 || check_from.is_some_and(|from| number >= from);
            if is_due || self.sent == requests {
                self.compare(Scope::Everything).await?;
            } else if is_undone && method == "LeaseGrant" {
                self.compare(Scope::Leases).await?;
            } else if is_undone || self.sent.is_multiple_of(ROUND) {
                self.compare(Scope::Summary).await?;
            }
            if is_undone {
                self.restore().await?;
            }
        }
        Ok(())
    }

    fn generate(&mut self, number: u64) -> Request {
        let mut rng = Rng::derive(self.flags.seed, &[number]);
        self.facts.number = number;
        loop {
            let request = Request::generate(&self.facts, self.phase.has_auth, &mut rng);
            let is_for_etcd = request.target == ETCD || !self.has_cairn;
            let harm = defects::harm(&request.message, self.release, is_for_etcd, &self.facts);
            match harm.or_else(|| request.harm(&self.facts, self.flags.no_auth)) {
                Some(reason) => *self.counts.excluded.entry(reason).or_default() += 1,
                None => return request,
            }
        }
    }

    fn send(&mut self, request: Request) {
        let client = self.pair.clients[request.target].with_token(match request.caller {
            Caller::User(name) => &self.tokens[name],
            Caller::InvalidToken => INVALID_TOKEN,
            Caller::Nobody => "",
        });
        self.sent += 1;
        self.in_flight.spawn(async move {
            let begin = Instant::now();
            let response = client.send(&request.message).await;
            if begin.elapsed() > SLOW {
                println!("took {:.1?}: {:.500}", begin.elapsed(), request.to_string());
            }
            (request, response)
        });
    }

    /// Records responses until at most `limit` requests are in flight.
    async fn drain_to(&mut self, limit: usize) -> Result<()> {
        while self.in_flight.len() > limit
            && let Some(result) = self.in_flight.join_next().await
        {
            let (request, response) = result?;
            self.record(&request, &response);
            let is_suspicious = response.as_ref().is_err_and(|status| {
                matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled)
                    || std::error::Error::source(status).is_some()
            });
            self.recent.push((request, response));
            if is_suspicious {
                self.pair.check_serving().await?;
            }
        }
        Ok(())
    }

    fn record(&mut self, request: &Request, response: &Response) {
        self.counts.to_cairn += u64::from(request.target == CAIRN);
        let counts = self.counts.methods.entry(request.method).or_default();
        match response {
            Ok(response) => {
                counts[usize::from(!request.has_changed(response))] += 1;
                let (facts, part) = (&mut self.facts, |name| response.messages(name).pop());
                facts.revision = facts.revision.max(response.revision());
                if request.method == "Compact" {
                    facts.compacted = facts.compacted.max(request.message.int("revision"));
                }
                facts.learner = part("member").map_or(facts.learner, |member| member.int("ID"));
                if let Some(leader) = part("leader") {
                    facts.leader = Some(leader.clone());
                }
            }
            Err(status) => {
                counts[2] += 1;
                // Numbers and quoted input would make most texts unique.
                let text = status.message().split(|it: char| it.is_ascii_digit() || it == '"').next();
                *self.counts.errors.entry(format!("{:.70}", text.unwrap_or_default())).or_default() += 1;
            }
        }
    }

    async fn restore(&mut self) -> Result<()> {
        self.tokens = self.phase.restore(&mut self.pair).await?;
        // Cairn must know the new tokens and alarms, or a replay could differ.
        self.pair.settle(ETCD).await?;
        self.facts.compared_revision = Some(self.facts.revision);
        Ok(())
    }

    async fn compare(&mut self, scope: Scope) -> Result<()> {
        self.drain_to(0).await?;
        state::compare(&mut self.pair, scope, self.release, &self.facts).await?;
        self.recent.clear();
        if scope == Scope::Everything {
            self.verified = self.sent;
            self.counts.comparisons += 1;
        }
        Ok(())
    }

    fn figures(&self, begin: Instant) -> Result<Figures> {
        let (Counts { methods, errors, excluded, to_cairn, comparisons }, sent) = (&self.counts, self.sent);
        let changes: u64 = methods.values().map(|[changed, ..]| changed).sum();
        let mut figures = Figures::default();
        figures.add("etcd", format!("3.{}.{}", self.release.0, self.release.1));
        figures.add("requests: all, to Cairn, with a change", format!("{sent}, {to_cairn}, {changes}"));
        figures.add("requests per second", format!("{:.0}", sent as f64 / begin.elapsed().as_secs_f64()));
        figures.add("comparisons of the whole state", comparisons);
        for (method, [changed, unchanged, failed]) in methods {
            figures
                .add(format!("{method}: change, none, error"), format!("{changed}, {unchanged}, {failed}"));
        }
        errors.iter().for_each(|(text, count)| figures.add(format!("error: {text}"), count));
        excluded.iter().for_each(|(reason, count)| figures.add(format!("not sent: {reason}"), count));
        if sent >= 10 * ROUND && changes < sent / 4 {
            return Err(Error::new("too few requests have changed the state").with(figures));
        }
        Ok(figures)
    }
}
