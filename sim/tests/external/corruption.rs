//! Edits that make a correct history look like that of a faulty store. An edit need not make the history illegal: a write
//! without a response may be lost, for example. Only the checkers decide.

use cairn_checkers::history::Relation;
use cairn_checkers::{Action, Body, Change, History, Keys, Operation, Outcome, Replay};
use cairn_core::rng::Rng;
use serde_json::{Value, json};

/// An edit moves a revision or an operation by at most this many places, so that it often stays near the limit of what
/// is legal.
const DISTANCE_MAX: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Corruption {
    /// A request that changes nothing gets the response of an earlier revision.
    StaleRead,
    /// The changes of one revision vanish, also from the later responses.
    LostWrite,
    /// One change of a revision with several changes vanishes.
    TornWrite,
    /// A write is executed again at the end.
    DoubleApplication,
    /// A key vanishes at the end.
    SpontaneousDeletion,
    /// Two operations exchange their times.
    SwappedTimes,
    /// A write without a response begins later.
    LateCall,
    /// The response says that a write has no effect.
    FalseRefusal,
    /// A transaction takes its branch although it has the opposite comparison.
    WrongBranch,
    /// One number, string or flag in a response changes.
    WrongField,
}

impl Corruption {
    pub(crate) const ALL: [Self; 10] = [
        Self::StaleRead,
        Self::LostWrite,
        Self::TornWrite,
        Self::DoubleApplication,
        Self::SpontaneousDeletion,
        Self::SwappedTimes,
        Self::LateCall,
        Self::FalseRefusal,
        Self::WrongBranch,
        Self::WrongField,
    ];

    /// Returns `None` if the history has no place for this corruption.
    pub(crate) fn apply(self, history: &History, rng: &mut Rng) -> Option<History> {
        let changes = history.changes.clone().expect("each history has its changes");
        let mut editor = Editor { ops: history.operations.clone(), replay: replay(&changes), rng };
        match self {
            Self::StaleRead => editor.make_read_stale(),
            Self::LostWrite => editor.lose_write(),
            Self::TornWrite => editor.tear_write(),
            Self::DoubleApplication => editor.apply_again(),
            Self::SpontaneousDeletion => editor.delete_key(),
            Self::SwappedTimes => editor.swap_times(),
            Self::LateCall => editor.delay_call(),
            Self::FalseRefusal => editor.refuse(),
            Self::WrongBranch => editor.invert_comparison(),
            Self::WrongField => editor.change_field(),
        }?;
        let changes = Some(editor.replay.changes().to_vec());
        Some(History { operations: editor.ops, changes, ..History::default() })
    }
}

struct Editor<'a> {
    ops: Vec<Operation>,
    replay: Replay,
    rng: &'a mut Rng,
}

impl Editor<'_> {
    fn make_read_stale(&mut self) -> Option<()> {
        let at =
            self.choose(|op| is_for_keys(&op.action) && !op.action.writes() && op.revision() > Some(1))?;
        let op = &mut self.ops[at];
        let Outcome::Ok { revision, .. } = &mut op.outcome else { return None };
        *revision = (*revision - 1 - self.rng.below(DISTANCE_MAX) as i64).max(1);
        answer_again(op, &self.replay);
        Some(())
    }

    fn lose_write(&mut self) -> Option<()> {
        let lost = any(self.rng, self.replay.changes())?.revision;
        let mut changes = self.replay.changes().to_vec();
        changes.retain(|change| change.revision != lost);
        self.replace_changes(&changes);
        Some(())
    }

    fn tear_write(&mut self) -> Option<()> {
        let mut changes = self.replay.changes().to_vec();
        let later: Vec<usize> =
            (1..changes.len()).filter(|at| changes[at - 1].revision == changes[*at].revision).collect();
        changes.remove(any(self.rng, &later)? - self.rng.below(2) as usize);
        self.replace_changes(&changes);
        Some(())
    }

    fn apply_again(&mut self) -> Option<()> {
        let at = self.choose(|op| op.action.writes())?;
        self.apply_at_end(&self.ops[at].action.clone())
    }

    fn delete_key(&mut self) -> Option<()> {
        let keys = self.replay.range(&Keys::From(String::new()), self.replay.revision());
        let key = any(self.rng, &keys)?.key.clone();
        self.apply_at_end(&Action::Delete { keys: Keys::One(key), prev_kv: false })
    }

    fn swap_times(&mut self) -> Option<()> {
        let answered: Vec<usize> =
            (0..self.ops.len()).filter(|at| self.ops[*at].revision().is_some()).collect();
        let distance = 1 + self.rng.below(DISTANCE_MAX) as usize;
        let pairs: Vec<&[usize]> = answered.windows(distance + 1).collect();
        let pair = any(self.rng, &pairs)?;
        let [first, second] = self.ops.get_disjoint_mut([pair[0], pair[distance]]).ok()?;
        std::mem::swap(&mut first.call, &mut second.call);
        std::mem::swap(&mut first.ret, &mut second.ret);
        Some(())
    }

    fn delay_call(&mut self) -> Option<()> {
        let at = self.choose(|op| op.action.writes() && matches!(op.outcome, Outcome::Unknown { .. }))?;
        let later = (at + 1 + self.rng.below(4 * DISTANCE_MAX) as usize).min(self.ops.len() - 1);
        let call = self.ops[later].call;
        let op = &mut self.ops[at];
        op.call = call;
        op.ret = op.ret.max(call);
        Some(())
    }

    fn refuse(&mut self) -> Option<()> {
        let at = self.choose(|op| op.action.writes() && !matches!(op.outcome, Outcome::Refused { .. }))?;
        self.ops[at].outcome = Outcome::Refused { error: "corrupted".to_owned() };
        Some(())
    }

    fn invert_comparison(&mut self) -> Option<()> {
        let at =
            self.choose(|op| matches!(&op.action, Action::Txn { compare, .. } if !compare.is_empty()))?;
        let Action::Txn { compare, .. } = &mut self.ops[at].action else { return None };
        compare[0].relation = match compare[0].relation {
            Relation::Equal => Relation::NotEqual,
            Relation::NotEqual => Relation::Equal,
            Relation::Less => Relation::Greater,
            Relation::Greater => Relation::Less,
        };
        Some(())
    }

    fn change_field(&mut self) -> Option<()> {
        let at = self.choose(|op| is_for_keys(&op.action) && op.revision().is_some())?;
        let mut outcome = serde_json::to_value(&self.ops[at].outcome).expect("an outcome is JSON");
        let mut fields = Vec::new();
        add_fields(&mut outcome, &mut fields);
        let field = fields.swap_remove(self.rng.below(fields.len() as u64) as usize);
        *field = match field.take() {
            Value::Bool(flag) => json!(!flag),
            Value::String(text) => json!(text + "x"),
            number => json!(number.as_i64()?.wrapping_add(1)),
        };
        self.ops[at].outcome = serde_json::from_value(outcome).expect("the field keeps its type");
        Some(())
    }

    /// Makes the responses of the reads agree with other changes.
    fn replace_changes(&mut self, changes: &[Change]) {
        self.replay = replay(changes);
        for op in self.ops.iter_mut().filter(|op| is_for_keys(&op.action) && !op.action.writes()) {
            answer_again(op, &self.replay);
        }
    }

    /// Executes an action that no client has requested, and adds a read that sees its effect.
    fn apply_at_end(&mut self, action: &Action) -> Option<()> {
        let answered = self.ops.iter().filter_map(Operation::revision).max()?;
        let changes = self.replay.evaluate(action, answered.max(self.replay.revision())).1;
        let Change { revision, key, .. } = changes.first()?.clone();
        for change in changes {
            self.replay.push(change).expect("the revision is the newest");
        }
        let action = crate::generated::read(Keys::One(key));
        let body = self.replay.evaluate(&action, revision).0;
        let times = self.ops.iter().map(|op| if op.revision().is_some() { op.ret } else { op.call });
        let call = times.max()? + 1;
        let number = self.ops.iter().map(|op| op.number).max()? + 1;
        let outcome = Outcome::Ok { revision, body };
        self.ops.push(Operation { number, client: 0, member: 0, boot: 0, call, ret: call, action, outcome });
        Some(())
    }

    /// Returns the index of a random operation that matches.
    fn choose(&mut self, matches: impl Fn(&Operation) -> bool) -> Option<usize> {
        let found: Vec<usize> = (0..self.ops.len()).filter(|at| matches(&self.ops[*at])).collect();
        any(self.rng, &found).copied()
    }
}

/// Gives a read the response at the revision in its header. A read of a later revision keeps its response.
fn answer_again(op: &mut Operation, replay: &Replay) {
    if let Outcome::Ok { revision, body } = &mut op.outcome {
        let answer = replay.evaluate(&op.action, *revision).0;
        if answer != Body::Other {
            *body = answer;
        }
    }
}

fn is_for_keys(action: &Action) -> bool {
    matches!(action, Action::Range { .. } | Action::Txn { .. })
        || action.writes() && !matches!(action, Action::Revoke { .. })
}

fn replay(changes: &[Change]) -> Replay {
    Replay::new(changes).expect("the changes are in order")
}

fn any<'a, T>(rng: &mut Rng, all: &'a [T]) -> Option<&'a T> {
    all.get(rng.below(all.len().max(1) as u64) as usize)
}

/// Omits `succeeded`, which determines the kinds of the other fields. [`Corruption::WrongBranch`] covers it.
fn add_fields<'a>(value: &'a mut Value, fields: &mut Vec<&'a mut Value>) {
    match value {
        Value::Null => {}
        Value::Array(items) => items.iter_mut().for_each(|item| add_fields(item, fields)),
        Value::Object(members) => {
            let members = members.iter_mut().filter(|(name, _)| *name != "succeeded");
            members.for_each(|(_, member)| add_fields(member, fields));
        }
        _ => fields.push(value),
    }
}
