//! The options of a load.
//!
//! The defaults are defined once, in [`LoadOptions::default`]. The command line and `table` both use them.

use std::time::Duration;

use clap::{Args, Command, ValueEnum};

use crate::access::AccessOptions;
use crate::size::Size;

/// The options that all loads share.
#[derive(Args, Clone, Debug, PartialEq)]
pub struct LoadOptions {
    /// Client addresses, with or without `http://`; connections are assigned round-robin.
    #[arg(long, value_delimiter = ',', default_values_t = LoadOptions::default().endpoints)]
    pub endpoints: Vec<String>,
    /// Number of HTTP/2 connections.
    #[arg(long, default_value_t = LoadOptions::default().conns)]
    pub conns: usize,
    /// Number of clients, spread over the connections. Each client has at most one operation in flight.
    #[arg(long, default_value_t = LoadOptions::default().clients)]
    pub clients: usize,
    /// Stop after this many operations [default: 10000, unless --duration is given].
    #[arg(long)]
    pub total: Option<u64>,
    /// Stop after this many seconds.
    #[arg(long, value_parser = seconds)]
    pub duration: Option<Duration>,
    /// Open loop: start this many operations per second even if earlier ones have not finished, and measure
    /// latency from each operation's due time. By default, a client starts an operation when its previous one
    /// has finished.
    #[arg(long)]
    pub rate: Option<f64>,
    /// Key size in bytes, including the prefix; same syntax as --val-size. A given key always has the same
    /// size.
    #[arg(long, default_value_t = LoadOptions::default().key_size)]
    pub key_size: Size,
    /// Value size in bytes: a number, MIN-MAX for uniformly distributed sizes, or MIN-MAX:EXPONENT for a Zipf
    /// distribution that prefers small sizes.
    #[arg(long, default_value_t = LoadOptions::default().val_size)]
    pub val_size: Size,
    /// Number of distinct keys.
    #[arg(long, default_value_t = LoadOptions::default().keys)]
    pub keys: u64,
    /// Prefix of all keys.
    #[arg(long, default_value_t = LoadOptions::default().prefix)]
    pub prefix: String,
    /// Use the keys in order instead of at random.
    #[arg(long)]
    pub sequential: bool,
    /// Choose keys from a Zipf distribution with this exponent, which must be below 1 (YCSB uses 0.99). By
    /// default, keys are chosen uniformly.
    #[arg(long, conflicts_with = "sequential")]
    pub zipf: Option<f64>,
    /// Assume that the keys exist, and do not write them before a read load.
    #[arg(long)]
    pub filled: bool,
    /// Seed of the random choices.
    #[arg(long, default_value_t = LoadOptions::default().seed)]
    pub seed: u64,
    /// Also report the summed CPU time, memory and dirtied pages of these server processes.
    #[arg(long = "server-pid", value_delimiter = ',')]
    pub server_pids: Vec<u32>,
    /// Print the report as JSON.
    #[arg(long)]
    pub json: bool,
    /// The clients' credentials.
    #[command(flatten)]
    pub access: AccessOptions,
}

impl Default for LoadOptions {
    fn default() -> Self {
        Self {
            endpoints: vec!["127.0.0.1:2379".to_owned()],
            conns: 1,
            clients: 1,
            total: None,
            duration: None,
            rate: None,
            key_size: Size::fixed(16),
            val_size: Size::fixed(256),
            keys: 10_000,
            prefix: "bench/".to_owned(),
            sequential: false,
            zipf: None,
            filled: false,
            seed: 1,
            server_pids: Vec::new(),
            json: false,
            access: AccessOptions::default(),
        }
    }
}

/// Parses flags that are known to be valid.
///
/// # Panics
/// A flag is invalid or missing.
pub fn parse<T: Args>(flags: &[&str]) -> T {
    let command = T::augment_args(Command::new("flags").no_binary_name(true));
    T::from_arg_matches(&command.get_matches_from(flags)).expect("the flags are valid")
}

/// The consistency of reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Consistency {
    /// Linearizable: the response reflects all writes that finished before the request.
    #[default]
    L,
    /// Serializable: the response reflects the member's local state.
    S,
}

/// A request to one of the HTTP APIs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum HttpCall {
    /// Reads a key of the v2 API.
    V2Get,
    /// Writes a key of the v2 API.
    V2Set,
    /// Reads one key through the JSON gateway.
    JsonRange,
    /// Writes one key through the JSON gateway.
    JsonPut,
}

/// The kind of operation that a load performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Writes one key.
    Put,
    /// Reads `rows` keys, one by default.
    Range {
        /// The consistency of the reads.
        consistency: Consistency,
        /// The number of keys in each range.
        rows: u64,
    },
    /// Runs a transaction with one compare, followed by reads and writes.
    Txn {
        /// Single-key ranges per transaction.
        reads: u32,
        /// Puts per transaction.
        writes: u32,
    },
    /// Reads or writes a single key.
    Mixed {
        /// The consistency of the reads.
        consistency: Consistency,
        /// The percentage of operations that are reads.
        read_percent: u64,
    },
    /// Writes one key while watchers wait for the event.
    Watch {
        /// The number of watch streams.
        streams: usize,
        /// Watchers per stream. Each watcher covers all keys.
        watchers: usize,
    },
    /// Reads two keys and writes them back if neither has changed, retrying on conflict.
    Stm,
    /// Acquires and releases a lock of the lock service. The keys are the lock names.
    Lock,
    /// Opens a connection, reads one key and closes the connection.
    Connect,
    /// Sends a request over HTTP/1.1.
    Http(HttpCall),
    /// Renews the client's lease.
    Lease {
        /// The TTL of the leases in seconds.
        ttl: i64,
    },
}

impl Kind {
    /// Returns the load's name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Range { consistency: Consistency::L, .. } => "range (linearizable)",
            Self::Range { consistency: Consistency::S, .. } => "range (serializable)",
            Self::Txn { .. } => "txn",
            Self::Mixed { .. } => "mixed",
            Self::Watch { .. } => "watch",
            Self::Stm => "stm",
            Self::Lock => "lock",
            Self::Connect => "connect",
            Self::Http(HttpCall::V2Get) => "v2 get",
            Self::Http(HttpCall::V2Set) => "v2 set",
            Self::Http(HttpCall::JsonRange) => "range as JSON",
            Self::Http(HttpCall::JsonPut) => "put as JSON",
            Self::Lease { .. } => "lease keepalive",
        }
    }

    /// Returns whether the operations change keys and therefore write to the disk.
    pub fn writes_keys(self) -> bool {
        let reads = matches!(
            self,
            Self::Range { .. }
                | Self::Mixed { read_percent: 100, .. }
                | Self::Http(HttpCall::V2Get | HttpCall::JsonRange)
        );
        !reads && !matches!(self, Self::Lease { .. } | Self::Connect)
    }

    /// Returns whether the keys must exist before the load starts.
    pub fn reads_keys(self) -> bool {
        let reads = matches!(self, Self::Range { .. } | Self::Txn { .. } | Self::Mixed { .. } | Self::Stm);
        reads || matches!(self, Self::Http(HttpCall::V2Get | HttpCall::JsonRange))
    }
}

/// Parses a number of minutes with an optional fraction.
pub(crate) fn minutes(text: &str) -> Result<Duration, String> {
    let minutes: f64 = text.parse().map_err(|_| format!("{text} is not a number of minutes"))?;
    Duration::try_from_secs_f64(minutes * 60.0).map_err(|error| error.to_string())
}

/// Parses a number of seconds with an optional fraction and an optional `s` suffix.
///
/// # Errors
/// The string is not a valid duration.
pub fn seconds(text: &str) -> Result<Duration, String> {
    let number = text.strip_suffix('s').unwrap_or(text);
    let seconds: f64 = number.parse().map_err(|_| format!("{text} is not a number of seconds"))?;
    Duration::try_from_secs_f64(seconds).map_err(|error| error.to_string())
}
