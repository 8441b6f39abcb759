//! Log messages that are produced before the logger exists.

use super::LogLevel;

/// A line to log once the logger exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    /// The log level.
    pub level: LogLevel,
    /// The message.
    pub msg: String,
    /// Names and values that follow the message.
    pub fields: Vec<(&'static str, String)>,
}

impl Notice {
    pub(crate) fn new(level: LogLevel, msg: impl Into<String>, fields: &[(&'static str, &str)]) -> Notice {
        let fields = fields.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        Notice { level, msg: msg.into(), fields }
    }

    pub(crate) fn warn(msg: impl Into<String>) -> Notice {
        Notice::new(LogLevel::Warn, msg, &[])
    }
}
