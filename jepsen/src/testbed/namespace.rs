//! Anonymous network and mount namespaces. The kernel removes them, with their devices, rules and mounts, when
//! their last thread ends, so nothing remains even after SIGKILL.
//!
//! **Invariant:** no thread of the caller changes its namespaces.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::thread::JoinHandle;

use cairn_harness::{Error, Result, programs};
use rustix::thread::UnshareFlags;
use tokio::sync::oneshot;

/// Runs `body` on a runtime whose threads, and therefore whose sockets and child processes, are in a new
/// network namespace and a new mount namespace. Dropping the future cancels `body` and waits until it is dropped.
pub(super) async fn isolate<T: Send + 'static>(
    body: impl AsyncFnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let (mut sender, receiver) = oneshot::channel();
    let thread = std::thread::spawn(move || {
        let outcome = enter().and_then(|runtime| {
            runtime.block_on(async {
                tokio::select! {
                    outcome = body() => outcome,
                    () = sender.closed() => Err(Error::new("cancelled")),
                }
            })
        });
        // The caller is gone after a cancellation.
        let _ = sender.send(outcome);
    });
    let mut running = Running { receiver, thread: Some(thread) };
    (&mut running.receiver).await.unwrap_or_else(|_| Err(Error::new("the scenario panicked")))
}

/// Checks that this process may create namespaces.
pub(super) fn check_privileges() -> Result<()> {
    NetworkNamespace::new().map(drop)
}

/// Moves the current thread into new namespaces, and creates a runtime there.
fn enter() -> Result<tokio::runtime::Runtime> {
    unshare(UnshareFlags::NEWNET | UnshareFlags::NEWNS)?;
    // Mounts must not propagate from the new namespace to the host's.
    programs::output(programs::command("mount").args(["--make-rslave", "/"]))?;
    // The worker keeps the clients running while the scenario waits for a command.
    Ok(tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?)
}

struct Running<T> {
    receiver: oneshot::Receiver<T>,
    thread: Option<JoinHandle<()>>,
}

impl<T> Drop for Running<T> {
    fn drop(&mut self) {
        self.receiver.close();
        // A panic has already been printed.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// A network namespace that a file descriptor keeps alive.
#[derive(Debug)]
pub(super) struct NetworkNamespace(File);

impl NetworkNamespace {
    pub(super) fn new() -> Result<Self> {
        let create = || {
            unshare(UnshareFlags::NEWNET)?;
            Ok(Self(File::open("/proc/thread-self/ns/net")?))
        };
        std::thread::spawn(create).join().expect("the thread cannot panic")
    }

    /// Returns the path by which other programs can open the namespace.
    pub(super) fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }
}

#[allow(deprecated, reason = "the function is unsound only with the flag that unshares file descriptors")]
fn unshare(flags: UnshareFlags) -> Result<()> {
    rustix::thread::unshare(flags)
        .map_err(|error| Error::new(format!("this scenario needs root, to create namespaces: {error}")))
}
