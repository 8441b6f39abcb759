//! Writes `tracing` events in the format of etcd's logger, zap: one JSON object or tab-separated line per
//! event.
//!
//! Code logs with the `tracing` macros, and writes field names that contain dashes as string literals. The
//! special field `zap_level` ("panic" or "fatal") raises an error event to a level that `tracing` lacks, and
//! is not printed. Times are in UTC. `observer` also counts the warnings for `cairnctl doctor`.
//!
//! Invariant: a failing output never stops the server. Its lines are dropped.

mod console;
mod json;
mod notice;
mod observer;
mod output;
mod sampler;
mod stream;

use std::fmt;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Instant, SystemTime};

use cairn_net::excerpt;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

pub(crate) use self::json::timestamp;
pub(crate) use self::notice::Notice;
pub(crate) use self::observer::{forget_warnings, observations};
pub(crate) use self::output::RotatedFile;
use self::output::Sink;
pub(crate) use self::sampler::Sampler;

/// zap's levels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// For developers.
    Debug,
    /// Normal events.
    Info,
    /// Something an operator should look at.
    Warn,
    /// Something failed.
    Error,
    /// A bug; the process exits.
    Panic,
    /// The process cannot continue.
    Fatal,
}

impl LogLevel {
    /// Parses a level name as zap does.
    pub fn parse(text: &str) -> Option<LogLevel> {
        Some(match text.to_ascii_lowercase().as_str() {
            "debug" => LogLevel::Debug,
            "info" | "" => LogLevel::Info,
            "warn" => LogLevel::Warn,
            "error" => LogLevel::Error,
            "panic" => LogLevel::Panic,
            "fatal" => LogLevel::Fatal,
            _ => return None,
        })
    }

    /// Returns the level's name.
    pub fn as_str(self) -> &'static str {
        match self {
            LogLevel::Debug => "debug",
            LogLevel::Info => "info",
            LogLevel::Warn => "warn",
            LogLevel::Error => "error",
            LogLevel::Panic => "panic",
            LogLevel::Fatal => "fatal",
        }
    }

    fn of(level: Level) -> LogLevel {
        match level {
            Level::TRACE | Level::DEBUG => LogLevel::Debug,
            Level::INFO => LogLevel::Info,
            Level::WARN => LogLevel::Warn,
            Level::ERROR => LogLevel::Error,
        }
    }
}

/// The format of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// One JSON object.
    Json,
    /// Human-readable columns.
    Console,
}

/// A destination for log lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error. This is also `default`, because systemd collects it.
    Stderr,
    /// Standard output.
    Stdout,
    /// The systemd journal.
    Journal,
    /// A file, appended to.
    File(String),
}

impl LogOutput {
    /// Parses an output name. An unknown name is a file path.
    pub fn parse(name: &str) -> LogOutput {
        match name {
            "default" | "stderr" => LogOutput::Stderr,
            "stdout" => LogOutput::Stdout,
            "systemd/journal" => LogOutput::Journal,
            path => LogOutput::File(path.to_owned()),
        }
    }
}

/// When a log file is rotated, and which old files are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rotation {
    /// The size at which the file is rotated.
    pub size_bytes_max: u64,
    /// Days to keep an old file; 0 is no limit.
    pub age_days_max: u64,
    /// The number of old files to keep; 0 keeps all.
    pub backups_max: u64,
    /// Whether old files are compressed with gzip.
    pub compress: bool,
}

/// The logger's configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogConfig {
    /// The lowest level that is written.
    pub level: LogLevel,
    /// The format of a line.
    pub format: LogFormat,
    /// The destinations.
    pub outputs: Vec<LogOutput>,
    /// How the single log file is rotated, if at all.
    pub rotation: Option<Rotation>,
}

/// One event, ready to be written.
#[derive(Debug)]
struct Record {
    level: LogLevel,
    time: SystemTime,
    caller: String,
    msg: String,
    fields: Vec<(String, serde_json::Value)>,
}

/// The target of events that the caller has already sampled, to avoid formatting their fields.
pub(crate) const SAMPLED: &str = "sampled";
/// The number of samplers. Call sites are hashed to them, so two call sites may share a sampler.
const SAMPLERS: usize = 1024;
/// The length at which a message or a field is cut, because either may quote a client.
const FIELD_BYTES_MAX: usize = 16 << 10;

/// The global logger's level, which can change at run time.
static THRESHOLD: OnceLock<Arc<AtomicU8>> = OnceLock::new();

/// A `tracing` layer that writes lines in zap's format.
#[derive(Debug)]
pub(crate) struct ZapLayer {
    /// The lowest [`LogLevel`] that is written.
    threshold: Arc<AtomicU8>,
    format: LogFormat,
    sinks: Mutex<Vec<Sink>>,
    samplers: Vec<Sampler>,
    started: Instant,
}

/// Opens the outputs and installs the global logger. An output that cannot be opened gets etcd's error
/// message.
pub(crate) fn init(config: &LogConfig) -> Result<(), String> {
    let layer = ZapLayer::open(config)?;
    // A second call fails below.
    let _ = THRESHOLD.set(layer.threshold.clone());
    let subscriber = tracing_subscriber::registry().with(layer);
    tracing::subscriber::set_global_default(subscriber).map_err(|error| error.to_string())
}

/// Changes the log level. Accepts the level names of zap and of etcd 3.4, and returns false for any other
/// name.
pub(crate) fn set_level(name: &str) -> bool {
    let level = match name.to_ascii_uppercase().as_str() {
        "" => None,
        "TRACE" => Some(LogLevel::Debug),
        "NOTICE" => Some(LogLevel::Info),
        "WARNING" => Some(LogLevel::Warn),
        "CRITICAL" => Some(LogLevel::Panic),
        name => LogLevel::parse(name),
    };
    if let (Some(level), Some(threshold)) = (level, THRESHOLD.get()) {
        let announce = || tracing::info!("changing the log level to {}", level.as_str());
        // Log the change while the more verbose of the two levels is in effect.
        let before = threshold.load(Ordering::Relaxed) <= level as u8;
        if before {
            announce();
        }
        threshold.store(level as u8, Ordering::Relaxed);
        // `tracing` caches for each call site whether it is enabled.
        tracing::callsite::rebuild_interest_cache();
        if !before {
            announce();
        }
    }
    level.is_some()
}

/// Logs the notices that `config::load` produced before the logger existed.
pub(crate) fn write_notices(notices: &[Notice]) {
    for notice in notices {
        // `tracing` needs static field names, so dynamic fields are passed as one JSON list of pairs, which
        // keeps their order.
        let zap_fields = serde_json::json!(notice.fields).to_string();
        match notice.level {
            LogLevel::Debug => tracing::debug!(zap_fields, "{}", notice.msg),
            LogLevel::Info => tracing::info!(zap_fields, "{}", notice.msg),
            LogLevel::Warn => tracing::warn!(zap_fields, "{}", notice.msg),
            _ => tracing::error!(zap_fields, "{}", notice.msg),
        }
    }
}

impl ZapLayer {
    /// Opens the outputs.
    fn open(config: &LogConfig) -> Result<ZapLayer, String> {
        let sinks = config
            .outputs
            .iter()
            .map(|output| Sink::open(output, config.rotation))
            .collect::<Result<_, _>>()?;
        let threshold = Arc::new(AtomicU8::new(config.level as u8));
        Ok(ZapLayer::new(threshold, config.format, sinks))
    }

    /// Creates a layer that writes to `writer`.
    #[cfg(test)]
    fn to_writer(level: LogLevel, format: LogFormat, writer: Box<dyn io::Write + Send>) -> ZapLayer {
        let threshold = Arc::new(AtomicU8::new(level as u8));
        ZapLayer::new(threshold, format, vec![Sink::Writer(writer)])
    }

    fn new(threshold: Arc<AtomicU8>, format: LogFormat, sinks: Vec<Sink>) -> ZapLayer {
        let samplers = (0..SAMPLERS).map(|_| Sampler::default()).collect();
        ZapLayer { threshold, format, sinks: Mutex::new(sinks), samplers, started: Instant::now() }
    }

    /// Returns whether the event passes sampling, which counts events per call site.
    fn passes_sampling(&self, metadata: &tracing::Metadata<'_>) -> bool {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(metadata.callsite());
        metadata.target() == SAMPLED || self.samplers[hash as usize % SAMPLERS].admits(self.started)
    }

    fn writes(&self, level: LogLevel) -> bool {
        level as u8 >= self.threshold.load(Ordering::Relaxed)
    }

    fn line(&self, record: &Record) -> String {
        match self.format {
            LogFormat::Json => json::line(record),
            LogFormat::Console => console::line(record),
        }
    }
}

impl<S: Subscriber> Layer<S> for ZapLayer {
    fn enabled(&self, metadata: &tracing::Metadata<'_>, _: Context<'_, S>) -> bool {
        // An error event may be raised to the panic or fatal level by its fields.
        self.writes(LogLevel::of(*metadata.level()))
            || *metadata.level() == Level::ERROR
            || observer::wants(metadata)
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let metadata = event.metadata();
        observer::observe(event);
        let may_write = self.writes(LogLevel::of(*metadata.level())) || *metadata.level() == Level::ERROR;
        if !may_write || !self.passes_sampling(metadata) {
            return;
        }
        let mut record = Record {
            level: LogLevel::of(*metadata.level()),
            time: SystemTime::now(),
            caller: caller(metadata.file(), metadata.line()),
            msg: String::new(),
            fields: Vec::new(),
        };
        event.record(&mut record);
        if !self.writes(record.level) {
            return;
        }
        let line = self.line(&record);
        let mut sinks = self.sinks.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        for sink in sinks.iter_mut() {
            if let Some(lines) = sink.recovered() {
                let fields = vec![("lines".to_owned(), lines.into())];
                let msg = "log lines were dropped because the output was blocked".to_owned();
                let (level, caller) = (LogLevel::Warn, caller(Some(file!()), Some(line!())));
                let note = Record { level, time: record.time, caller, msg, fields };
                sink.write(level, &self.line(&note));
            }
            sink.write(record.level, &line);
        }
    }
}

/// Formats a member or cluster ID in hexadecimal, as etcd does.
pub(crate) fn hex(id: impl std::fmt::LowerHex) -> String {
    format!("{id:x}")
}

/// Formats a failure to open a file as Go does.
pub(crate) fn open_error(path: &str, error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => format!("open {path}: no such file or directory"),
        io::ErrorKind::PermissionDenied => format!("open {path}: permission denied"),
        _ => format!("open {path}: {error}"),
    }
}

/// Formats the caller as `directory/file.rs:line`, like zap.
fn caller(file: Option<&str>, line: Option<u32>) -> String {
    let file = file.unwrap_or("unknown");
    let mut slashes = file.rmatch_indices('/').map(|(at, _)| at);
    let start = slashes.nth(1).map_or(0, |at| at + 1);
    format!("{}:{}", &file[start..], line.unwrap_or(0))
}

impl Record {
    fn push(&mut self, field: &Field, value: serde_json::Value) {
        match (field.name(), &value) {
            ("message", serde_json::Value::String(text)) => {
                self.msg = excerpt::text(text, FIELD_BYTES_MAX).into()
            }
            ("zap_level", serde_json::Value::String(text)) => {
                self.level = LogLevel::parse(text).map_or(self.level, |level| level.max(self.level));
            }
            ("zap_fields", serde_json::Value::String(text)) => {
                if let Ok(pairs) = serde_json::from_str::<Vec<(String, serde_json::Value)>>(text) {
                    self.fields.extend(pairs);
                }
            }
            (name, serde_json::Value::String(text)) => {
                self.fields.push((name.to_owned(), excerpt::text(text, FIELD_BYTES_MAX).into()));
            }
            (name, _) => self.fields.push((name.to_owned(), value)),
        }
    }
}

impl Visit for Record {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.push(field, value.into());
    }
    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push(field, value.into());
    }
    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push(field, value.into());
    }
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push(field, value.into());
    }
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.push(field, value.into());
    }
    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.push(field, value.to_string().into());
    }
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.push(field, format!("{value:?}").into());
    }
}

#[cfg(test)]
mod tests;
