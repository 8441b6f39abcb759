//! The grammar of `--auth-token`: `simple`, or `jwt` with its options.

use std::path::PathBuf;
use std::time::Duration;

use cairn_core::go::parse_duration;
use cairn_net::admit::auth::JwtOptions;

const JWT_TTL: Duration = Duration::from_secs(300);
const INVALID: &str = "auth: invalid auth options";

/// Parses the flag; `None` means simple tokens. Key files are not opened.
///
/// # Errors
/// etcd's message, and a note that names the problem.
pub(super) fn parse(spec: &str) -> Result<Option<JwtOptions>, (&'static str, String)> {
    let mut parts = spec.split(',');
    let kind = parts.next().unwrap_or_default();
    let mut options: Vec<(&str, &str)> = Vec::new();
    for part in parts {
        let pair = part.split_once('=').filter(|(_, value)| !value.contains('='));
        let (name, value) = pair.ok_or_else(|| (INVALID, format!("malformed option: {part}")))?;
        if options.iter().any(|(other, _)| *other == name) {
            return Err((INVALID, format!("given twice: {name}")));
        }
        options.push((name, value));
    }
    match kind {
        "" | "simple" => return Ok(None),
        "jwt" => {}
        other => return Err((INVALID, format!("unknown token type: {other}"))),
    }
    let option = |name: &str| {
        options.iter().find(|(other, value)| *other == name && !value.is_empty()).map(|(_, value)| *value)
    };
    let method = option("sign-method").ok_or_else(|| (INVALID, "sign-method is missing".to_owned()))?;
    let ttl = match option("ttl") {
        None => JWT_TTL,
        Some(text) => {
            let nanos = parse_duration(text).map_err(|why| (INVALID, format!("ttl: {why}")))?;
            Duration::from_nanos(u64::try_from(nanos).map_err(|_| (INVALID, "ttl is negative".to_owned()))?)
        }
    };
    let file = |name| option(name).map(PathBuf::from);
    let (public_key, private_key) = (file("pub-key"), file("priv-key"));
    Ok(Some(JwtOptions { method: method.to_owned(), public_key, private_key, ttl }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jwt_options_are_read_as_etcd_reads_them() {
        assert!(parse("simple").unwrap().is_none() && parse("").unwrap().is_none());
        let jwt = parse("jwt,pub-key=a.pub,priv-key=a.key,sign-method=RS256,ttl=10m").unwrap().unwrap();
        assert_eq!((jwt.method.as_str(), jwt.ttl), ("RS256", Duration::from_secs(600)));
        assert_eq!((jwt.public_key, jwt.private_key), (Some("a.pub".into()), Some("a.key".into())));
        for (spec, note) in [
            ("token", "unknown token type: token"),
            ("jwt", "sign-method is missing"),
            ("jwt,sign-method", "malformed option: sign-method"),
            ("jwt,sign-method=a=b", "malformed option: sign-method=a=b"),
            ("jwt,ttl=1m,ttl=2m", "given twice: ttl"),
            ("jwt,sign-method=RS256,ttl=-1m", "ttl is negative"),
        ] {
            assert_eq!(parse(spec).unwrap_err(), (INVALID, note.to_owned()), "{spec}");
        }
    }
}
