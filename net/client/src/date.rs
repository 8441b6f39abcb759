//! Formats times by RFC 3339, always in UTC.

use std::time::{SystemTime, UNIX_EPOCH};

use time::UtcDateTime;

/// How much of a second's fraction is shown. Further digits are cut off.
#[derive(Clone, Copy, Debug)]
pub enum Precision {
    /// `2006-01-02T15:04:05Z`
    Seconds,
    /// `2006-01-02T15:04:05.120000Z`
    Micros,
    /// `2006-01-02T15:04:05.12Z`: up to nine digits without trailing zeros, like Go's `RFC3339Nano`.
    Nanos,
}

/// Formats a time. A time before 1970 counts as the start of that year.
pub fn rfc3339(time: SystemTime, precision: Precision) -> String {
    format(UtcDateTime::UNIX_EPOCH + time.duration_since(UNIX_EPOCH).unwrap_or_default(), precision)
}

/// Formats Unix seconds, which may be negative. Outside the calendar's range, it returns the number.
pub(crate) fn from_seconds(seconds: i64) -> String {
    UtcDateTime::from_unix_timestamp(seconds)
        .map_or_else(|_| seconds.to_string(), |time| format(time, Precision::Seconds))
}

fn format(time: UtcDateTime, precision: Precision) -> String {
    let (year, month, day) = (time.year(), u8::from(time.month()), time.day());
    let (hour, minute, second) = time.as_hms();
    let fraction = match precision {
        Precision::Seconds => String::new(),
        Precision::Micros => format!(".{:06}", time.microsecond()),
        Precision::Nanos => {
            format!(".{:09}", time.nanosecond()).trim_end_matches('0').trim_end_matches('.').to_owned()
        }
    };
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}{fraction}Z")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_precision_has_its_digits() {
        for (nanos, fractions) in [
            (0, ["", ".000000", ""]),
            (120_000_000, ["", ".120000", ".12"]),
            (1_999, ["", ".000001", ".000001999"]),
        ] {
            let time = UNIX_EPOCH + Duration::new(951_782_410, nanos);
            assert_eq!(
                [Precision::Seconds, Precision::Micros, Precision::Nanos]
                    .map(|precision| rfc3339(time, precision)),
                fractions.map(|fraction| format!("2000-02-29T00:00:10{fraction}Z"))
            );
        }
    }

    #[test]
    fn only_a_number_of_seconds_can_precede_1970() {
        assert_eq!(rfc3339(UNIX_EPOCH - Duration::from_secs(1), Precision::Seconds), "1970-01-01T00:00:00Z");
        assert_eq!([-1, i64::MAX].map(from_seconds), ["1969-12-31T23:59:59Z", "9223372036854775807"]);
    }
}
