//! Validates the flags of distributed tracing.
//!
//! As in etcd, they are checked only if tracing is enabled. The collector is not contacted here, and an
//! unreachable collector does not prevent the start.

use cairn_net::respond::trace::TraceOptions;

use super::super::ConfigError;
use super::super::values::Values;

/// The sampling rate that traces every call.
const RATE_MAX: i64 = 1_000_000;

pub(super) fn options(values: &Values) -> Result<Option<TraceOptions>, ConfigError> {
    if !values.bool("enable-distributed-tracing") {
        return Ok(None);
    }
    let rate = values.int("distributed-tracing-sampling-rate");
    let refuse = |why: &str| {
        // The message is etcd's, including its typo.
        let text = format!("distributed tracing configurition is not valid: ({why})");
        Err(values.error("distributed-tracing-sampling-rate", text))
    };
    if rate < 0 {
        return refuse("tracing sampling rate must be positive");
    }
    if rate > RATE_MAX {
        return refuse("tracing sampling rate must be less than 1000000");
    }
    let text = |name: &str| values.str(name).to_owned();
    Ok(Some(TraceOptions {
        address: text("distributed-tracing-address"),
        service_name: text("distributed-tracing-service-name"),
        instance_id: text("distributed-tracing-instance-id"),
        sampling_rate: rate.unsigned_abs(),
    }))
}
