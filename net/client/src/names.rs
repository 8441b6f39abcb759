//! Name look-ups that the whole process shares.
//!
//! Concurrent callers share one look-up, which continues when they stop waiting. While the name servers are slow, callers
//! get the previous answer, so a sequence of connections or retries waits only once.
//!
//! Invariant: no answer is older than [`AGE_MAX`], and none is used after a later look-up has ended.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::Shared;
use tokio::time::timeout;

/// The longest wait for a look-up. The system's resolver usually gives up sooner.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
/// A look-up that takes longer is slow. An answer also counts as current for this long.
const WAIT_MAX: Duration = Duration::from_millis(100);
/// How long an answer can stand in for a slow look-up.
const AGE_MAX: Duration = Duration::from_secs(30);

/// Returns the addresses of a host, in the order that the system prefers.
///
/// # Errors
/// The name is unknown, or no name server responded.
pub(crate) async fn addresses(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    static ADDRESSES: Lookups<Vec<SocketAddr>> = Lookups::new();
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![(ip, port).into()]);
    }
    let found = ADDRESSES.find(host, |reply| {
        let name = (host.to_owned(), 0);
        let look_up =
            move || reply.send(name.to_socket_addrs().map(Vec::from_iter).map_err(|error| error.to_string()));
        // A task of the blocking pool would delay the exit of the process. A failure drops `reply`.
        drop(std::thread::Builder::new().name("look-up".to_owned()).spawn(look_up));
    });
    let mut found = found.await.map_err(io::Error::other)?;
    found.iter_mut().for_each(|address| address.set_port(port));
    Ok(found)
}

/// The running and the recent look-ups of one kind.
pub(crate) struct Lookups<T>(Mutex<BTreeMap<String, Lookup<T>>>);

/// Takes the result of a look-up.
pub(crate) struct Reply<T>(oneshot::Sender<Answer<T>>);

type Answer<T> = (Instant, Result<T, String>);

#[derive(Clone)]
struct Lookup<T> {
    started: Instant,
    answer: Shared<oneshot::Receiver<Answer<T>>>,
    previous: Option<Answer<T>>,
}

impl<T> Reply<T> {
    pub(crate) fn send(self, result: Result<T, String>) {
        let _ = self.0.send((Instant::now(), result));
    }
}

impl<T: Clone> Lookups<T> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Returns the answer for `name`. `start` begins a look-up in the background, and must not block.
    pub(crate) async fn find(&self, name: &str, start: impl FnOnce(Reply<T>)) -> Result<T, String> {
        let Lookup { started, answer, previous } = self.join(name, start);
        let (limit, fallback) = match previous {
            Some((_, Ok(found))) => (WAIT_MAX, Ok(found)),
            _ => (TIMEOUT, Err(format!("the look-up of {name} timed out"))),
        };
        match timeout(limit.saturating_sub(started.elapsed()), answer).await {
            Ok(Ok((_, result))) => result,
            Ok(Err(_)) => Err(format!("cannot start the look-up of {name}")),
            Err(_) => fallback,
        }
    }

    fn join(&self, name: &str, start: impl FnOnce(Reply<T>)) -> Lookup<T> {
        let mut lookups = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        lookups.retain(|_, lookup| {
            lookup.previous.take_if(|(ended, _)| ended.elapsed() >= AGE_MAX);
            lookup.is_newer_than(AGE_MAX)
        });
        let previous = match lookups.get(name) {
            Some(lookup) if lookup.is_newer_than(WAIT_MAX) => return lookup.clone(),
            Some(lookup) => lookup.answer.clone().now_or_never().and_then(Result::ok),
            None => None,
        };
        let (sender, receiver) = oneshot::channel();
        let lookup = Lookup { started: Instant::now(), answer: receiver.shared(), previous };
        lookups.insert(name.to_owned(), lookup.clone());
        drop(lookups);
        start(Reply(sender));
        lookup
    }
}

impl<T: Clone> Lookup<T> {
    /// Returns whether the look-up is running, or ended less than `age` ago.
    fn is_newer_than(&self, age: Duration) -> bool {
        let answer = self.answer.clone().now_or_never();
        answer.is_none_or(|answer| answer.is_ok_and(|(ended, _)| ended.elapsed() < age))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn aged(age: Duration, result: Result<u8, String>) -> impl FnOnce(Reply<u8>) {
        move |reply| reply.0.send((Instant::now() - age, result)).unwrap()
    }

    #[tokio::test]
    async fn the_previous_answer_stands_in_only_while_a_look_up_is_slow() {
        let (lookups, mut slow) = (Lookups::new(), None);
        assert_eq!(lookups.find("a", aged(WAIT_MAX, Ok(1))).await, Ok(1));
        assert_eq!(lookups.find("a", aged(WAIT_MAX, Ok(2))).await, Ok(2));
        assert_eq!(lookups.find("a", |reply| slow = Some(reply)).await, Ok(2));
        assert_eq!(lookups.find("a", |_| panic!("a look-up is running")).await, Ok(2));
        aged(WAIT_MAX, Ok(3))(slow.take().unwrap());
        assert_eq!(lookups.find("a", |reply| slow = Some(reply)).await, Ok(3));
    }

    #[tokio::test]
    async fn an_old_or_withdrawn_answer_does_not_stand_in() {
        for (age, result) in [(AGE_MAX, Ok(2)), (WAIT_MAX, Err("unknown".to_owned()))] {
            let (lookups, mut slow) = (Lookups::new(), None);
            assert_eq!(lookups.find("a", aged(WAIT_MAX, Ok(1))).await, Ok(1));
            assert_eq!(lookups.find("a", aged(age, result.clone())).await, result);
            assert!(timeout(2 * WAIT_MAX, lookups.find("a", |reply| slow = Some(reply))).await.is_err());
        }
    }
}
