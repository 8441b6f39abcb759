//! The timeout that a gRPC client sends with a call.

use std::time::Duration;

use http::{HeaderMap, HeaderName};

static TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// Returns the client's timeout, if it sent one. The listener has refused a malformed timeout.
pub fn of(headers: &HeaderMap) -> Option<Duration> {
    parse(headers).ok().flatten()
}

/// Parses the timeout, which has at most eight digits and a unit. The errors have grpc-go's wording.
pub(crate) fn parse(headers: &HeaderMap) -> Result<Option<Duration>, String> {
    let Some(value) = headers.get(&TIMEOUT) else { return Ok(None) };
    let (digits, unit) = match value.as_bytes() {
        [] | [_] => return Err(format!("transport: timeout string is too short: {value:?}")),
        [digits @ .., unit] if digits.len() <= 8 => (digits, unit),
        long => {
            let start = String::from_utf8_lossy(&long[..long.len().min(64)]);
            return Err(format!("transport: timeout string is too long: {start:?}"));
        }
    };
    let unit = match unit {
        b'H' => Duration::from_secs(3600),
        b'M' => Duration::from_secs(60),
        b'S' => Duration::from_secs(1),
        b'm' => Duration::from_millis(1),
        b'u' => Duration::from_micros(1),
        b'n' => Duration::from_nanos(1),
        _ => return Err(format!("transport: timeout unit is not recognized: {value:?}")),
    };
    match digits.iter().try_fold(0, |number, digit| Some(number * 10 + char::from(*digit).to_digit(10)?)) {
        Some(number) => Ok(Some(unit * number)),
        None => {
            Err(format!("strconv.ParseUint: parsing {:?}: invalid syntax", String::from_utf8_lossy(digits)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_follow_the_grpc_grammar() {
        let parse = |text: &str| {
            parse(&HeaderMap::from_iter([(TIMEOUT.clone(), text.as_bytes().try_into().unwrap())]))
        };
        assert_eq!(parse("5S"), Ok(Some(Duration::from_secs(5))));
        assert_eq!(parse("250m"), Ok(Some(Duration::from_millis(250))));
        assert_eq!(parse("1H"), Ok(Some(Duration::from_secs(3600))));
        assert_eq!(parse("99999999n"), Ok(Some(Duration::from_nanos(99_999_999))));
        for bad in ["", "S", "5", "5x", "123456789S", "-1S", "1\u{e9}"] {
            assert!(parse(bad).is_err(), "{bad:?}");
        }
    }
}
