//! Mutates valid requests in a few places, with values and tokens that are significant to the decoders.

use cairn_core::rng::Rng;
use serde_json::Value;

/// Returns a random element.
pub(crate) fn pick<'a, T>(rng: &mut Rng, list: &'a [T]) -> &'a T {
    &list[rng.below(list.len() as u64) as usize]
}

/// Boundary values in JSON.
const SCALARS: [&str; 26] = [
    "null",
    "true",
    "0",
    "-1",
    "1",
    "1.5",
    "1e400",
    "9223372036854775807",
    "9223372036854775808",
    "-9223372036854775808",
    "4294967296",
    "\"\"",
    "\"0\"",
    "\"-1\"",
    "\"9223372036854775807\"",
    "\"18446744073709551615\"",
    "\"YQ==\"",
    "\"AA==\"",
    "\"YQ\"",
    "\"-_-_\"",
    "\"%%%\"",
    "\"\\ud800\"",
    "\"\\u0000\"",
    "\"NONE\"",
    "[]",
    "{}",
];

/// Tokens that are significant in JSON, URLs or forms.
const PIECES: [&str; 30] = [
    "{",
    "}",
    "[",
    "]",
    ",",
    ":",
    "\"",
    "\\",
    "\\u",
    "null",
    "%",
    "%2F",
    "%ff",
    "%zz",
    "+",
    "&",
    "=",
    ";",
    "?",
    "#",
    "/",
    "//",
    "..",
    " ",
    "\n",
    "\0",
    "\u{feff}",
    "é",
    "0",
    "99999999999999999999",
];

/// Changes a JSON document in up to three places. It may insert field names from `names` and documents from
/// `others`.
pub(crate) fn document(rng: &mut Rng, text: &str, names: &[&str], others: &[&str]) -> Vec<u8> {
    let Ok(mut value) = serde_json::from_str::<Value>(text) else { return bytes(rng, text.as_bytes()) };
    for _ in 0..rng.below(4) {
        let size = count(&value);
        let at = rng.below(size);
        change(rng, &mut value, at, names, others);
    }
    let text = value.to_string().into_bytes();
    if rng.chance(1, 4) { bytes(rng, &text) } else { text }
}

fn count(value: &Value) -> u64 {
    1 + match value {
        Value::Array(values) => values.iter().map(count).sum(),
        Value::Object(members) => members.values().map(count).sum(),
        _ => 0,
    }
}

/// Changes the node at position `at` in a pre-order traversal.
fn change(rng: &mut Rng, value: &mut Value, at: u64, names: &[&str], others: &[&str]) {
    if at > 0 {
        let mut before = 1;
        let children: Vec<&mut Value> = match value {
            Value::Array(values) => values.iter_mut().collect(),
            Value::Object(members) => members.values_mut().collect(),
            _ => return,
        };
        for child in children {
            let size = count(child);
            if at < before + size {
                return change(rng, child, at - before, names, others);
            }
            before += size;
        }
        return;
    }
    let parsed = |text: &str| serde_json::from_str(text).unwrap_or(Value::Null);
    let scalar = |rng: &mut Rng| parsed(pick::<&str>(rng, &SCALARS));
    match rng.below(8) {
        0 | 1 => *value = scalar(rng),
        2 => *value = Value::String("x".repeat(1 << rng.below(16))),
        3 => *value = Value::Array(vec![value.clone(); rng.below(200) as usize]),
        4 => {
            for _ in 0..=rng.below(60) {
                let inner = std::mem::take(value);
                *value = match rng.chance(1, 2) {
                    true => Value::Array(vec![inner]),
                    false => Value::Object([(pick(rng, names).to_string(), inner)].into_iter().collect()),
                };
            }
        }
        5 => *value = parsed(pick::<&str>(rng, others)),
        _ => {
            let name = pick(rng, names).to_string();
            let new = if rng.chance(1, 2) { scalar(rng) } else { value.clone() };
            match value {
                Value::Object(members) if rng.chance(1, 3) => drop(members.remove(&name)),
                Value::Object(members) => drop(members.insert(name, new)),
                Value::Array(values) => values.push(new),
                other => *other = new,
            }
        }
    }
}

/// Changes bytes without regard to their structure.
pub(crate) fn bytes(rng: &mut Rng, text: &[u8]) -> Vec<u8> {
    let mut text = text.to_vec();
    for _ in 0..=rng.below(4) {
        let at = rng.below(text.len() as u64 + 1) as usize;
        let end = (at + rng.below(16) as usize).min(text.len());
        match rng.below(6) {
            0 => text.truncate(at),
            1 => drop(text.drain(at..end)),
            2 => {
                let part = text[at..end].to_vec();
                let times = 1 << rng.below(10);
                text.splice(at..at, part.repeat(times));
            }
            3 if at < text.len() => text[at] = rng.next_u64() as u8,
            _ => drop(text.splice(at..at, pick(rng, &PIECES).bytes())),
        }
    }
    text
}
