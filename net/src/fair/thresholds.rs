//! The thresholds that decide which thread runs a request, and when. `docs/internals/threads.md` describes the
//! mechanisms.
//!
//! Each group names the row of `cairn-bench table`, or the scenario, to run after a change.

use std::time::Duration;

// A connection's turn. Without turns, ordinary clients have a higher p99 in `overload`.

/// The maximum number of requests that a connection accepts in one turn.
pub(crate) const REQUESTS_MAX: usize = 32;
/// The maximum number of bytes read in one turn. The HTTP/2 library yields no request until it has read all
/// available input, and a client that sends continuously always has more.
pub(crate) const READ_BYTES_MAX: usize = 16 << 10;
/// The size of one read from a busy connection, which has more input than a turn consumes: a few small requests.
pub(crate) const BUSY_READ_BYTES: usize = 2 << 10;
/// The maximum number of calls that start in one turn. Nothing more is read until the remaining calls have started.
pub(crate) const STARTED_MAX: usize = 256;
/// The maximum number of calls that finish in one turn, before their responses are written and other connections run.
pub(crate) const FINISHED_MAX: usize = 64;

// The busy thread. Without it, or without its limit, ordinary clients lose throughput in `overload`.

/// How long a connection must be busy before it moves to the busy thread.
pub(crate) const BUSY_MIN: Duration = Duration::from_millis(20);
/// How long a connection must be not busy before it moves back.
pub(crate) const NOT_BUSY_MIN: Duration = Duration::from_secs(1);
/// Reading pauses at this many calls in flight, because other clients' writes queue behind them in the log.
pub(crate) const BUSY_IN_FLIGHT_MAX: usize = 96;
/// That pause is short, so that the connection still gets many writes into each sync of a slow disk.
pub(crate) const BUSY_PAUSE_MAX: Duration = Duration::from_millis(2);
/// How long after their last request other clients count as active.
pub(crate) const ACTIVE_FOR: Duration = Duration::from_millis(50);

// The backlog of any connection. These limits save memory, not time: `overload` does not depend on them.

/// Reading pauses at this many calls in flight, and resumes at half as many.
pub(crate) const IN_FLIGHT_MAX: usize = 1000;
/// The maximum length of that pause, after which the client's pings and renewals arrive.
pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(100);

// Round-robin in the node's inbox. It provides the documented fairness between users and the priority of leases.
// `overload` does not depend on it, because the busy thread already limits its one greedy connection.

/// How many calls are accepted before the outputs are dispatched, when more are pending. Their appends still
/// share a write, because the WAL thread batches appends while it waits for the disk.
pub const BATCH_MAX: usize = 256;
/// How many calls of a batch may be urgent while other calls are waiting.
pub const URGENT_MAX: usize = BATCH_MAX / 4 * 3;

// The exception for an even load. Without it, `put` needs more CPU time.

/// A connection with more calls in flight than this is *heavy*.
pub(crate) const HEAVY_MIN: usize = 64;
/// The batch limit while no connection is heavy.
pub const EVEN_BATCH_MAX: usize = 4096;

// Work on the calling thread, which saves thread switches in `put-1`.

/// How long a calling thread may keep running the node for other threads' events.
pub const CALLER_BUDGET: Duration = Duration::from_millis(1);

// Large reads. `big` and `lists` bound the p99 of puts beside them, and the lists of `steady` show the price.

/// A read starts pausing for other work only after this time.
pub const READ_PAUSE_AFTER: Duration = Duration::from_millis(2);
/// The number of sliced responses that may be runnable at once: enough for each core to continue with the next
/// response immediately.
pub(crate) const RUNNABLE_MAX: usize = 4;
