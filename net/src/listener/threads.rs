//! The threads that serve connections, each with its own single-threaded runtime.
//!
//! A multi-threaded runtime is unfair under load. The worker that polls the sockets keeps the ready tasks,
//! other workers steal only when they are idle, and tasks woken from outside wait until a queue is empty. A
//! few connections are then served repeatedly while the others wait. Here each connection is assigned to one
//! thread, whose tasks run round-robin, and all threads have about the same number of connections.
//!
//! A connection that always has work makes its thread compete for a core, and the other connections of that
//! thread wait whenever it is preempted. A busy connection therefore moves to a dedicated thread until it
//! becomes idle again. Its socket stays registered with the runtime that opened it.
//!
//! Invariant: a connection's task and the tasks that it spawns run on one thread, so none of them may compute
//! or block for more than about a millisecond.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::thread;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

thread_local! {
    /// The kind of thread that the current connection has requested, if any.
    static REQUESTED_KIND: Cell<Option<Kind>> = const { Cell::new(None) };
}

/// The kind of connections that a thread serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Connections that are idle most of the time.
    Ordinary,
    /// Connections that always have work, or whose reads often wait for the disk.
    Busy,
}

/// Requests that the current connection move to a thread of this kind. It moves when its task next returns
/// `Pending`.
pub(crate) fn move_to(kind: Kind) {
    REQUESTED_KIND.set(Some(kind));
}

type Connection = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A pool of connection threads. Dropping the last clone stops the threads and drops their tasks.
#[derive(Clone, Debug)]
pub struct ConnectionThreads(Arc<Threads>);

#[derive(Debug)]
struct Threads {
    ordinary: Vec<Worker>,
    busy: Worker,
}

#[derive(Debug)]
struct Worker {
    runtime: Handle,
    connections: Arc<AtomicUsize>,
    /// Dropping this sender stops the thread.
    _running: oneshot::Sender<()>,
}

/// Counts a connection towards its thread until it is dropped.
struct ConnectionCount(Arc<AtomicUsize>);

impl Drop for ConnectionCount {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ConnectionThreads {
    /// Starts `count` ordinary threads (at least one) named `name-0` and so on, and the thread `name-busy`.
    ///
    /// # Errors
    /// A thread or its runtime cannot be created.
    pub fn start(name: &str, count: usize) -> io::Result<Self> {
        let start = |name: String| {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let (running, ended) = oneshot::channel();
            let worker =
                Worker { runtime: runtime.handle().clone(), connections: Arc::default(), _running: running };
            thread::Builder::new().name(name).spawn(move || {
                // This returns an error when the sender is dropped.
                let _: Result<(), _> = runtime.block_on(ended);
            })?;
            Ok(worker)
        };
        let ordinary = (0..count.max(1)).map(|number| start(format!("{name}-{number}")));
        let (ordinary, busy) = (ordinary.collect::<io::Result<_>>()?, start(format!("{name}-busy"))?);
        Ok(Self(Arc::new(Threads { ordinary, busy })))
    }

    /// Serves a connection on the thread that has the fewest connections.
    pub fn serve(&self, connection: impl Future<Output = ()> + Send + 'static) {
        self.0.serve(Box::pin(connection), Kind::Ordinary);
    }

    /// Returns the runtimes of all threads.
    pub fn runtimes(&self) -> impl Iterator<Item = &Handle> {
        self.0.ordinary.iter().chain([&self.0.busy]).map(|worker| &worker.runtime)
    }

    /// Returns the runtime of ordinary thread `n`, modulo the number of threads. For callers that distribute
    /// connections themselves.
    pub fn runtime(&self, n: usize) -> &Handle {
        &self.0.ordinary[n % self.0.ordinary.len()].runtime
    }
}

impl Threads {
    fn serve(self: &Arc<Self>, connection: Connection, kind: Kind) {
        let worker = match kind {
            Kind::Busy => Some(&self.busy),
            Kind::Ordinary => {
                self.ordinary.iter().min_by_key(|worker| worker.connections.load(Ordering::Relaxed))
            }
        };
        let Some(worker) = worker else { return };
        worker.connections.fetch_add(1, Ordering::Relaxed);
        // A weak reference, so that open connections do not keep the threads alive.
        let (count, threads) = (ConnectionCount(worker.connections.clone()), Arc::downgrade(self));
        let mut connection = Some(connection);
        worker.runtime.spawn(async move {
            let _count = count;
            poll_fn(|cx| {
                let Some(running) = &mut connection else { return Poll::Ready(()) };
                REQUESTED_KIND.set(None);
                if running.as_mut().poll(cx).is_ready() {
                    return Poll::Ready(());
                }
                if let Some(other) = REQUESTED_KIND.take().filter(|move_to| *move_to != kind)
                    && let (Some(threads), Some(connection)) = (threads.upgrade(), connection.take())
                {
                    // The new task polls the connection immediately, so a wake-up of the old task is not
                    // lost.
                    threads.serve(connection, other);
                    return Poll::Ready(());
                }
                Poll::Pending
            })
            .await;
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn connections_go_to_the_least_loaded_thread() {
        let threads = ConnectionThreads::start("divided", 3).unwrap();
        let (seen, connections) = mpsc::channel();
        let serve = || {
            let (close, closed) = oneshot::channel::<()>();
            let seen = seen.clone();
            threads.serve(async move {
                let name = thread::current().name().map(str::to_owned);
                seen.send(name.clone()).unwrap();
                let _ = closed.await;
                seen.send(name).unwrap();
            });
            (connections.recv().unwrap().unwrap(), close)
        };
        let mut open = BTreeMap::<_, Vec<_>>::new();
        for _ in 0..9 {
            let (name, close) = serve();
            open.entry(name).or_default().push(close);
        }
        assert_eq!(open.keys().collect::<Vec<_>>(), ["divided-0", "divided-1", "divided-2"]);
        assert!(open.values().all(|connections| connections.len() == 3));
        drop(open.remove("divided-1"));
        // All three connections have finished. Their thread's count drops when their tasks are dropped.
        assert!((0..3).all(|_| connections.recv().unwrap().as_deref() == Some("divided-1")));
        while threads.0.ordinary[1].connections.load(Ordering::Relaxed) > 0 {
            thread::yield_now();
        }
        assert!((0..3).all(|_| serve().0 == "divided-1"));
    }

    #[test]
    fn a_connection_moves_to_the_busy_thread_and_back() {
        let threads = ConnectionThreads::start("moving", 1).unwrap();
        let (seen, names) = mpsc::channel();
        threads.serve(async move {
            for kind in [Kind::Busy, Kind::Busy, Kind::Ordinary] {
                move_to(kind);
                tokio::task::yield_now().await;
                seen.send(thread::current().name().map(str::to_owned)).unwrap();
            }
        });
        let names: Vec<_> = names.iter().flatten().collect();
        assert_eq!(names, ["moving-busy", "moving-busy", "moving-0"]);
    }

    #[test]
    fn dropping_the_last_clone_drops_all_tasks() {
        let threads = ConnectionThreads::start("ending", 1).unwrap();
        let (alive, dropped) = mpsc::channel::<()>();
        threads.serve(async move {
            let _alive = alive;
            std::future::pending().await
        });
        drop(threads.clone());
        assert!(dropped.try_recv() == Err(mpsc::TryRecvError::Empty));
        drop(threads);
        assert!(dropped.recv().is_err());
    }
}
