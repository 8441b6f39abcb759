//! The backup schedule: a fixed interval or a time of day.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::syntax::parse_go_duration;

const DAY: u64 = 24 * 60 * 60;

/// The value of `--backup-schedule`, in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schedule {
    /// At every multiple of this interval since the Unix epoch.
    Every(u64),
    /// Every day, this long after midnight UTC.
    Daily(u64),
}

impl Schedule {
    /// Parses an interval such as `6h` or a time of day such as `02:30`.
    ///
    /// # Errors
    /// The string is neither, or the interval is shorter than a second.
    pub fn parse(text: &str) -> Result<Self, String> {
        let wrong = || format!("{text:?} is neither an interval such as 6h nor a time of day such as 02:30");
        if let Some((hour, minute)) = text.split_once(':') {
            let number = |text: &str, end: u64| text.parse::<u64>().ok().filter(|number| *number < end);
            let hour = number(hour, 24).ok_or_else(wrong)?;
            let minute = number(minute, 60).filter(|_| minute.len() == 2).ok_or_else(wrong)?;
            return Ok(Self::Daily(hour * 3600 + minute * 60));
        }
        match parse_go_duration(text).map_err(|_| wrong())?.as_secs() {
            0 => Err(format!("{text:?} is less than a second")),
            seconds => Ok(Self::Every(seconds)),
        }
    }

    /// Returns the latest scheduled time at or before `now`.
    pub(crate) fn last_due(self, now: SystemTime) -> SystemTime {
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let due = match self {
            Self::Every(seconds) => now - now % seconds,
            Self::Daily(time) if now % DAY >= time => now - now % DAY + time,
            Self::Daily(time) => (now - now % DAY + time).saturating_sub(DAY),
        };
        UNIX_EPOCH + Duration::from_secs(due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_and_times_of_day() {
        assert_eq!(Schedule::parse("6h"), Ok(Schedule::Every(21_600)));
        assert_eq!(Schedule::parse("02:30"), Ok(Schedule::Daily(9000)));
        for text in ["", "x", "24:00", "2:5", "12:60", "10ms", "-1h", "1:2:3"] {
            assert!(Schedule::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn backups_are_due_at_multiples_of_the_interval_or_daily() {
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        assert_eq!(Schedule::Every(100).last_due(at(1099)), at(1000));
        assert_eq!(Schedule::Every(100).last_due(at(1100)), at(1100));
        let daily = Schedule::Daily(9000);
        assert_eq!(daily.last_due(at(3 * DAY + 9000)), at(3 * DAY + 9000));
        assert_eq!(daily.last_due(at(3 * DAY + 8999)), at(2 * DAY + 9000));
    }
}
