//! Parses the method, path, query and form body of a `/v2/keys` request.
//!
//! The checks run in etcd's order, because a request with several mistakes gets the error for the first. The
//! form parser follows Go's, which is stricter about `%` and `;` than the usual crates.

use std::borrow::Cow;

use bytes::Bytes;
use cairn_core::v2::{Code, Command, DEPTH_MAX, Expected, Path, V2Error, Watch};
use http::Method;

/// A parsed request for keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeysRequest {
    Get {
        path: Path,
        recursive: bool,
        quorum: bool,
    },
    /// A long poll. An index of 0 waits for the next change.
    Wait {
        watch: Watch,
        stream: bool,
    },
    Change {
        command: Command,
        /// Whether the response to a successful write omits the nodes.
        quiet: bool,
    },
}

impl KeysRequest {
    /// Returns the key or directory that the request concerns.
    pub(super) fn path(&self) -> &Path {
        match self {
            Self::Get { path, .. } => path,
            Self::Wait { watch, .. } => &watch.path,
            Self::Change { command, .. } => command.path(),
        }
    }
}

/// The form fields of a request. Body fields precede query fields, and the first occurrence of a name wins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Form<'a>(Vec<Field<'a>>);

/// An unescaped name and value.
type Field<'a> = (Cow<'a, [u8]>, Cow<'a, [u8]>);

impl<'a> Form<'a> {
    /// Parses a body and a query.
    pub(super) fn parse(body: &'a [u8], query: &'a [u8]) -> Result<Self, V2Error> {
        let mut fields = Vec::new();
        let refuse = |cause: String| V2Error::refusal(Code::InvalidForm, cause);
        for pair in [body, query].into_iter().flat_map(|text| text.split(|&byte| byte == b'&')) {
            if pair.contains(&b';') {
                return Err(refuse("invalid semicolon separator in query".to_owned()));
            }
            let at = pair.iter().position(|&byte| byte == b'=').unwrap_or(pair.len());
            let (name, value) = (&pair[..at], pair.get(at + 1..).unwrap_or_default());
            if !pair.is_empty() {
                fields.push((unescape(name, true).map_err(refuse)?, unescape(value, true).map_err(refuse)?));
            }
        }
        Ok(Self(fields))
    }

    fn first(&self, name: &str) -> Option<&[u8]> {
        self.0.iter().find(|(other, _)| **other == *name.as_bytes()).map(|(_, value)| &**value)
    }

    fn text(&self, name: &str) -> Bytes {
        Bytes::copy_from_slice(self.first(name).unwrap_or_default())
    }

    fn number(&self, name: &str, code: Code) -> Result<u64, V2Error> {
        let Some(value) = self.first(name) else { return Ok(0) };
        let digits = std::str::from_utf8(value).ok().filter(|text| text.bytes().all(|b| b.is_ascii_digit()));
        digits
            .and_then(|digits| digits.parse().ok())
            .ok_or_else(|| V2Error::refusal(code, format!("invalid value for \"{name}\"")))
    }

    fn flag(&self, name: &str) -> Result<bool, V2Error> {
        let wrong = || V2Error::refusal(Code::InvalidField, format!("invalid value for \"{name}\""));
        self.first(name).map_or(Ok(false), |value| boolean(value).ok_or_else(wrong))
    }

    /// Parses an optional flag. etcd does not quote its name in the error.
    fn choice(&self, name: &str) -> Result<Option<bool>, V2Error> {
        let wrong = || V2Error::refusal(Code::InvalidField, format!("invalid value for {name}"));
        self.first(name).map(|value| boolean(value).ok_or_else(wrong)).transpose()
    }
}

/// Parses a boolean as Go's `strconv.ParseBool` does.
fn boolean(text: &[u8]) -> Option<bool> {
    match text {
        b"1" | b"t" | b"T" | b"true" | b"TRUE" | b"True" => Some(true),
        b"0" | b"f" | b"F" | b"false" | b"FALSE" | b"False" => Some(false),
        _ => None,
    }
}

/// Decodes `%xx`, and `+` in forms. The error is Go's message.
pub(super) fn unescape(text: &[u8], form: bool) -> Result<Cow<'_, [u8]>, String> {
    let escaped = |byte: &u8| *byte == b'%' || form && *byte == b'+';
    if !text.iter().any(escaped) {
        return Ok(Cow::Borrowed(text));
    }
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((&byte, tail)) = rest.split_first() {
        let digit = |at: usize| char::from(*tail.get(at)?).to_digit(16);
        rest = tail;
        match byte {
            b'%' => match (digit(0), digit(1)) {
                (Some(high), Some(low)) => {
                    out.push(u8::try_from(high * 16 + low).expect("two hexadecimal digits fit in a byte"));
                    rest = &tail[2..];
                }
                _ => {
                    let wrong = String::from_utf8_lossy(&tail[..tail.len().min(2)]);
                    return Err(format!("invalid URL escape \"%{wrong}\""));
                }
            },
            b'+' if form => out.push(b' '),
            byte => out.push(byte),
        }
    }
    Ok(Cow::Owned(out))
}

/// Parses a request. `path` is the unescaped part of the URL after `/v2/keys`.
pub(super) fn decode(method: &Method, path: &[u8], form: &Form<'_>) -> Result<KeysRequest, V2Error> {
    let deep = || format!("a key may have at most {DEPTH_MAX} levels");
    let levels = |path: &Path| path.as_bytes().iter().filter(|&&byte| byte == b'/').count();
    // An in-order key is created one level below the path.
    let path = Path::new(path).filter(|path| *method != Method::POST || levels(path) < DEPTH_MAX);
    let path = path.ok_or_else(|| V2Error::refusal(Code::InvalidField, deep()))?;
    let index = form.number("prevIndex", Code::IndexNotNumber)?;
    let since = form.number("waitIndex", Code::IndexNotNumber)?;
    let recursive = form.flag("recursive")?;
    form.flag("sorted")?;
    let wait = form.flag("wait")?;
    let dir = form.flag("dir")?;
    let quorum = form.flag("quorum")?;
    let stream = form.flag("stream")?;
    if wait && *method != Method::GET {
        let cause = "\"wait\" can only be used with GET requests";
        return Err(V2Error::refusal(Code::InvalidField, cause));
    }
    if form.first("prevValue").is_some_and(<[u8]>::is_empty) {
        return Err(V2Error::refusal(Code::PrevValueRequired, "\"prevValue\" cannot be empty"));
    }
    let expected = Expected { value: form.text("prevValue"), index };
    let quiet = form.flag("noValueOnSuccess")?;
    let ttl = match form.first("ttl") {
        None | Some(b"") => None,
        Some(_) => Some(form.number("ttl", Code::TtlNotNumber)?),
    };
    let exists = form.choice("prevExist")?;
    let refresh = form.choice("refresh")?.unwrap_or(false);
    let value = form.text("value");
    if refresh && !value.is_empty() {
        return Err(V2Error::refusal(Code::RefreshValue, "A value was provided on a refresh"));
    }
    if refresh && ttl.is_none() {
        return Err(V2Error::refusal(Code::RefreshTtlRequired, "No TTL value set"));
    }
    let compares = expected != Expected::default();
    let command = match *method {
        Method::PUT if exists == Some(false) => Command::Create { path, dir, value, ttl },
        Method::PUT if compares => Command::CompareAndSwap { path, expected, value, ttl, refresh },
        Method::PUT if exists == Some(true) => Command::Update { path, value, ttl, refresh },
        Method::PUT => Command::Set { path, dir, value, ttl, refresh },
        Method::POST => Command::CreateInOrder { path, dir, value, ttl },
        Method::DELETE if compares => Command::CompareAndDelete { path, expected },
        Method::DELETE => Command::Delete { path, dir, recursive },
        // As in etcd, a quorum read does not wait for changes.
        _ if wait && !quorum => {
            return Ok(KeysRequest::Wait { watch: Watch { path, recursive, since }, stream });
        }
        _ => return Ok(KeysRequest::Get { path, recursive, quorum: quorum && *method == Method::GET }),
    };
    Ok(KeysRequest::Change { command, quiet })
}
