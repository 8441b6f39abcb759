//! Decides whether a panic closes one connection or aborts the process.
//!
//! A panic in a connection's task unwinds that task. The connection is closed, and the panic is logged and
//! counted. Every other panic aborts, because a member that has lost a thread must not appear to be alive.
//!
//! A hook decides, instead of `panic = "abort"`. With that setting, tests would need a second build, in which a panic
//! has another effect than in a release.
//!
//! Invariant: no panic unwinds through the node or storage. A connection's task enters them only through
//! [`fatal`].

use std::cell::Cell;
use std::net::IpAddr;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

static CONTAINED: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// Whether this thread is within [`fatal`].
    static FATAL: Cell<bool> = const { Cell::new(false) };
    /// The message of the panic that is unwinding. The hook cannot log it, because the thread may hold the
    /// log's lock.
    static UNREPORTED: Cell<Option<String>> = const { Cell::new(None) };
}

/// Installs the panic hook of the process. `in_connection` returns whether the current thread is running a
/// connection's task.
pub fn install_hook(in_connection: fn() -> bool) {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let earlier = UNREPORTED.replace(Some(panic.to_string()));
        if FATAL.get() || !in_connection() || earlier.is_some() {
            earlier.inspect(|earlier| eprintln!("{earlier}"));
            print(panic);
            std::process::abort();
        }
    }));
}

/// Returns the number of panics that closed only a connection.
pub fn contained() -> u64 {
    CONTAINED.load(Ordering::Relaxed)
}

/// Runs `work`, in which a panic aborts the process even on a connection's task.
pub fn fatal<T>(work: impl FnOnce() -> T) -> T {
    let outer = FATAL.replace(true);
    let result = work();
    FATAL.set(outer);
    result
}

/// Runs `work`, and then runs `finish` under [`fatal`], even if `work` panics. For duties that other
/// connections depend on, such as running the node's event loop.
pub fn finally<T, U>(work: impl FnOnce() -> T, finish: impl FnOnce() -> U) -> (T, U) {
    let result = catch_unwind(AssertUnwindSafe(work));
    let finished = fatal(finish);
    (result.unwrap_or_else(|panic| resume_unwind(panic)), finished)
}

/// Locks shared state that would give other clients wrong results after a partial update. Aborts if the mutex
/// is poisoned.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(|_| fatal(|| panic!("an earlier panic has interrupted an update of shared state")))
}

/// Logs and counts the panic that is unwinding out of a connection's task. Returns false if it was already
/// reported.
pub(crate) fn report(address: Option<IpAddr>) -> bool {
    let Some(panic) = UNREPORTED.take() else { return false };
    CONTAINED.fetch_add(1, Ordering::Relaxed);
    let remote = address.map(tracing::field::display);
    tracing::error!(remote, panic, "closed a connection after a panic; please report this bug");
    true
}
