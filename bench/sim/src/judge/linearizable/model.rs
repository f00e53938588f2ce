//! The model of one key: a register with transitions.
//!
//! Values are numbered: counters use the numbers themselves, other values an index. A key is a
//! register that is absent or has a value; [`Transition::step`] defines which content an operation
//! requires and which one it produces.
//!
//! Invariants:
//!
//! * Operations are in the order of their calls.
//! * Operations without result and effect are omitted.
//! * The expiry of a value is an operation that may happen at any time from some moment on, or
//!   never.

use std::collections::HashMap;

use super::expiry;
use super::recorded::RecordedCall;
use crate::judge::history;

/// The content of a key: [`NOTHING`], an index into [`KeyHistory::names`], or a number.
pub type Content = i64;

/// The key is absent.
pub const NOTHING: Content = i64::MIN;

/// A value that does not occur in the history.
pub const UNNAMED: Content = i64::MIN + 1;

/// The return time of an operation of unknown outcome.
pub const NEVER: u64 = u64::MAX;

/// The effect of one operation on the key's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transition {
    /// Requires the key to have the given content, and leaves the key unchanged.
    Find(Content),
    /// Requires the key to have any content except the given one, and leaves the key unchanged.
    Miss(Content),
    /// Sets this content.
    Leave(Content),
    /// Requires the key to have a value, and removes the value.
    Remove,
    /// Requires the first content and sets the second.
    Replace(Content, Content),
    /// Adds a number; with the sum if it is known.
    Add(i64, Option<i64>),
}

impl Transition {
    /// The key's content after this operation, given the previous `content`; `None` if the
    /// operation is impossible with that content.
    pub fn step(self, content: Content) -> Option<Content> {
        match self {
            Transition::Find(found) => (found == content).then_some(content),
            Transition::Miss(missed) => (missed != content).then_some(content),
            Transition::Leave(left) => Some(left),
            Transition::Remove => (content != NOTHING).then_some(NOTHING),
            Transition::Replace(found, left) => (found == content).then_some(left),
            Transition::Add(by, sum) => {
                let before = if content == NOTHING { 0 } else { content };
                let after = before.checked_add(by)?;
                sum.is_none_or(|sum| sum == after).then_some(after)
            }
        }
    }

    /// The content that the operation requires; `None` if it does not require a particular one.
    pub fn needs(self) -> Option<Content> {
        match self {
            Transition::Find(found) | Transition::Replace(found, _) => Some(found),
            Transition::Miss(_)
            | Transition::Leave(_)
            | Transition::Remove
            | Transition::Add(..) => None,
        }
    }

    /// The content that the operation sets; `None` if it sets none or the result depends on the old
    /// content.
    pub fn leaves(self) -> Option<Content> {
        match self {
            Transition::Leave(left) | Transition::Replace(_, left) => Some(left),
            Transition::Remove => Some(NOTHING),
            Transition::Find(_) | Transition::Miss(_) | Transition::Add(..) => None,
        }
    }

    /// True if the operation leaves the content unchanged.
    pub fn changes_nothing(self) -> bool {
        matches!(self, Transition::Find(_) | Transition::Miss(_))
    }

    /// True if the operation depends on the previous content without requiring one particular
    /// value: a failed swap, a removal or an addition.
    pub fn is_sensitive(self) -> bool {
        matches!(self, Transition::Miss(_) | Transition::Remove | Transition::Add(..))
    }
}

/// One operation on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    /// Time of the call.
    pub call: u64,
    /// Time of the return. [`NEVER`] if the operation may take effect at any time after its call,
    /// or not at all.
    pub ret: u64,
    /// The operation's effect, if it took effect.
    pub transition: Transition,
    /// The client.
    pub client: u64,
    /// The line in the file.
    pub line: usize,
}

impl Call {
    /// True if the operation must have taken effect.
    pub fn is_certain(&self) -> bool {
        self.ret != NEVER
    }

    /// True if this operation returned before `other` was called.
    pub fn precedes(&self, other: &Call) -> bool {
        self.ret < other.call
    }
}

/// Content of a key before its history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Initially {
    /// The key is absent.
    Absent,
    /// Unknown, but none of the values that the history writes.
    Any,
}

/// All operations on one key.
#[derive(Clone, Debug)]
pub struct KeyHistory {
    /// The key.
    pub key: String,
    /// The operations in the order of their calls.
    pub calls: Vec<Call>,
    /// The initial content.
    pub initial: Content,
    /// The values by their index; empty for counters.
    pub names: Vec<String>,
    /// True if some operation adds to the key.
    pub is_counter: bool,
}

/// A counter has a value that is not a number.
#[derive(Debug)]
pub struct NotANumber {
    /// The line in the file.
    pub line: usize,
    /// The value.
    pub value: String,
}

impl KeyHistory {
    /// Builds the history of `key` from its recorded operations.
    ///
    /// # Errors
    ///
    /// [`NotANumber`] if a counter has a non-numeric value.
    pub fn new(
        key: String,
        recorded: &[RecordedCall],
        initially: Initially,
    ) -> Result<KeyHistory, NotANumber> {
        let is_counter =
            recorded.iter().any(|recorded| matches!(recorded.action, history::Action::Add { .. }));
        let mut values = ValueNumbers { is_counter, numbers: HashMap::new(), names: Vec::new() };
        let mut calls = Vec::with_capacity(recorded.len());
        for recorded in recorded {
            let transition = match values.transition_of(&recorded.action) {
                Ok(Some(transition)) => transition,
                Ok(None) => continue,
                Err(value) => return Err(NotANumber { line: recorded.line, value }),
            };
            let ret = if recorded.unknown { NEVER } else { recorded.ret };
            let RecordedCall { call, client, line, .. } = *recorded;
            calls.push(Call { call, ret, transition, client, line });
        }
        for expiry in expiry::expiries(recorded) {
            let content = values.content(Some(expiry.value)).map_err(|value| {
                let line = expiry.line;
                NotANumber { line, value }
            })?;
            let transition = Transition::Replace(content, NOTHING);
            calls.push(Call {
                call: expiry.from,
                ret: NEVER,
                transition,
                client: expiry.client,
                line: expiry.line,
            });
        }
        calls.sort_by_key(|call| (call.call, call.ret, call.line));
        let names = values.names;
        let mut history = KeyHistory { key, calls, initial: NOTHING, names, is_counter };
        if initially == Initially::Any {
            history.initial = history.guess_initial();
        }
        Ok(history)
    }

    /// Infers the initial content: a content that is required but never set must be the initial
    /// one.
    fn guess_initial(&self) -> Content {
        let left =
            |content| self.calls.iter().any(|call| call.transition.leaves() == Some(content));
        let needed = self.calls.iter().filter_map(|call| call.transition.needs());
        let mut unexplained = needed.filter(|content| !left(*content));
        unexplained.next().unwrap_or(UNNAMED)
    }

    /// The printed form of `content`.
    pub fn name(&self, content: Content) -> String {
        match content {
            NOTHING => "nothing".to_owned(),
            UNNAMED => "something else".to_owned(),
            number if self.is_counter => number.to_string(),
            index => format!("{:?}", self.names[index as usize]),
        }
    }

    /// A copy of this key's history with its operations replaced by `calls`.
    pub fn with(&self, calls: Vec<Call>) -> KeyHistory {
        KeyHistory { calls, ..self.clone() }
    }
}

/// Assigns numbers to the values of one key.
struct ValueNumbers {
    is_counter: bool,
    numbers: HashMap<String, Content>,
    names: Vec<String>,
}

impl ValueNumbers {
    /// Converts a recorded action to a transition; `Ok(None)` for an operation without result and
    /// effect.
    fn transition_of(&mut self, action: &history::Action) -> Result<Option<Transition>, String> {
        use history::Action;
        Ok(Some(match action {
            Action::Get(read) => Transition::Find(self.content(read.as_ref())?),
            Action::Put(value) => Transition::Leave(self.content(Some(value))?),
            Action::Delete(None) => Transition::Leave(NOTHING),
            Action::Delete(Some(true)) => Transition::Remove,
            Action::Delete(Some(false)) => Transition::Find(NOTHING),
            Action::CompareAndSwap { old, new, swapped } => {
                let (old, new) = (self.content(old.as_ref())?, self.content(Some(new))?);
                match swapped {
                    // Unknown outcome: a swap that did not match has no effect.
                    Some(true) | None => Transition::Replace(old, new),
                    Some(false) => Transition::Miss(old),
                }
            }
            Action::ReadModifyWrite { read: Some(read), new } => {
                Transition::Replace(self.content(read.as_ref())?, self.content(Some(new))?)
            }
            Action::ReadModifyWrite { read: None, new } => {
                Transition::Leave(self.content(Some(new))?)
            }
            Action::Add { by, sum } => Transition::Add(*by, *sum),
            Action::Renew(Some(found)) => Transition::Find(self.content(found.as_ref())?),
            Action::Renew(None) | Action::Other => return Ok(None),
        }))
    }

    fn content(&mut self, value: Option<&String>) -> Result<Content, String> {
        let Some(value) = value else { return Ok(NOTHING) };
        if self.is_counter {
            // The two smallest numbers are reserved; no counter reaches them.
            let number = value.parse().ok().filter(|number: &i64| *number > UNNAMED);
            return number.ok_or_else(|| value.clone());
        }
        if let Some(number) = self.numbers.get(value) {
            return Ok(*number);
        }
        let number = self.names.len() as Content;
        self.names.push(value.clone());
        self.numbers.insert(value.clone(), number);
        Ok(number)
    }
}
