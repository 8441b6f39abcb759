//! The operations of a run, and the shrinking of a list that fails.
//!
//! Shrinking changes the servers' revisions. An operation is therefore only a seed, from which its request is generated
//! just before it is sent.

use std::time::{Duration, Instant};

use cairn_core::rng::Rng;
use cairn_e2e::comparison::generate::{self, Facts, Style};
use cairn_e2e::comparison::{Message, Value, methods};
use cairn_harness::{Error, Result};

/// How long a failure is shrunk. The smallest failing list so far is reported after that time.
const SHRINK_TIMEOUT: Duration = Duration::from_secs(300);
/// Methods, and in lower case the other steps, with their weights.
const KINDS: [(&str, u64); 14] = [
    ("Put", 330),
    ("Range", 230),
    ("DeleteRange", 80),
    ("Txn", 180),
    ("Compact", 10),
    ("LeaseGrant", 30),
    ("LeaseRevoke", 12),
    ("LeaseTimeToLive", 20),
    ("LeaseLeases", 5),
    ("HashKV", 30),
    ("Watch", 45),
    ("cancel", 12),
    ("barrier", 12),
    ("progress", 6),
];

/// One step of a run.
#[derive(Clone, Debug)]
pub(super) struct Op {
    pub(super) kind: &'static str,
    pub(super) seed: u64,
    /// The positions of the fields that shrinking has removed, one after the other.
    omitted: Vec<usize>,
}

impl Op {
    /// Returns nothing if the operation is no method, or omits a field that does not exist.
    pub(super) fn request(&self, facts: &Facts) -> Option<Message> {
        let method = Some(self.kind).filter(|kind| kind.starts_with(char::is_uppercase))?;
        let mut request = generate::request(method, Style::Unusual, facts, &mut Rng::new(self.seed));
        self.omitted.iter().copied().all(|mut at| omit(&mut request, &mut at)).then_some(request)
    }
}

pub(super) fn generate(seed: u64, count: u64) -> Vec<Op> {
    let mut rng = Rng::new(seed);
    let op = |_| Op { kind: methods::choose(&KINDS, &mut rng), seed: rng.next_u64(), omitted: Vec::new() };
    (0..count).map(op).collect()
}

/// Plays the operations. After a failure, removes ever smaller chunks of them and then their fields, and returns the
/// smallest list that fails, with its error.
pub(super) fn minimal_failure(
    mut ops: Vec<Op>,
    play: impl Fn(&[Op]) -> Result<()>,
) -> Option<(Vec<Op>, Error)> {
    let (mut error, begin) = (play(&ops).err()?, Instant::now());
    let has_time = || begin.elapsed() < SHRINK_TIMEOUT;
    let mut keep_if_failing = |ops: &mut Vec<Op>, candidate: Vec<Op>| {
        play(&candidate).map_err(|failure| (*ops, error) = (candidate, failure)).is_err()
    };
    let mut size = ops.len();
    while size > 0 {
        for start in (0..ops.len()).step_by(size).rev().take_while(|_| has_time()) {
            let candidate = [&ops[..start], &ops[ops.len().min(start + size)..]].concat();
            keep_if_failing(&mut ops, candidate);
        }
        size = if size == 1 { 0 } else { size.min(ops.len()).div_ceil(2) };
    }
    for index in 0..ops.len() {
        let mut position = 0;
        // Without one of its fields, a grant would get a random ID or expire.
        while has_time() && ops[index].kind != "LeaseGrant" {
            let mut candidate = ops.clone();
            candidate[index].omitted.push(position);
            if candidate[index].request(&Facts::default()).is_none() {
                break;
            }
            position += usize::from(!keep_if_failing(&mut ops, candidate));
        }
    }
    Some((ops, error))
}

/// Removes the field at a position, which counts nested fields too. Returns whether that field exists.
fn omit(message: &mut Message, position: &mut usize) -> bool {
    for index in 0..message.fields.len() {
        if *position == 0 {
            message.fields.remove(index);
            return true;
        }
        *position -= 1;
        if let Value::Message(inner) = &mut message.fields[index].1
            && omit(inner, position)
        {
            return true;
        }
    }
    false
}

#[test]
fn a_failure_shrinks_to_the_fields_that_cause_it() {
    let requests = |ops: &[Op]| ops.iter().filter_map(|op| op.request(&Facts::default())).collect::<Vec<_>>();
    let is_cause = |it: &Message| it.method() == "Txn" && it.contains(&|it| it.int("ignore_lease") != 0);
    let play =
        |ops: &[Op]| if requests(ops).iter().any(is_cause) { Err(Error::new("found")) } else { Ok(()) };
    let (ops, _) = minimal_failure(generate(1, 500), play).unwrap();
    let [request] = &requests(&ops)[..] else { panic!("{ops:?}") };
    assert!(ops.len() == 1 && !request.contains(&|it| it.fields.len() != 1), "{request}");
}
