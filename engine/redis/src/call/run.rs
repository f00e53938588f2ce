//! The interface that the handler of a collection command uses while the leader executes it.

use super::events::Event;
use super::rows::{Collection, RowAccess, RunError, RunResult};
use crate::codec::{Arguments, Protocol, Replies, parse_integer};
use crate::database::Scope;
use crate::error::CommandError;
use crate::limit::Limit;
use bytes::{Bytes, BytesMut};
use flotilla_shard::calls::allowance;
use flotilla_shard::machine::OverlayError;
use flotilla_shard::{Condition, ExpireCondition, Expiry, Kind, Step, Write};
use std::time::Duration;

/// The value of a key.
#[expect(
    clippy::large_enum_variant,
    reason = "it is matched at once; a box would cost each command an allocation"
)]
pub enum StoredValue<'a> {
    Absent,
    String(Bytes),
    Collection(Collection<'a>),
}

/// The side effects of commands, besides rows and replies.
#[derive(Debug, Default)]
pub struct Effects {
    pub events: Vec<Event>,
    /// Set if the last command found no data and would block.
    pub blocking: Option<Blocking>,
    /// True if the commands are those of a transaction.
    pub is_in_transaction: bool,
}

/// One execution of a command.
pub struct Run<'a> {
    pub arguments: &'a Arguments,
    pub scope: Scope<'a>,
    pub protocol: Protocol,
    pub(crate) access: &'a RowAccess<'a>,
    pub(crate) out: &'a mut BytesMut,
    pub(crate) effects: &'a mut Effects,
    /// True if the command may need more disk space.
    pub(crate) stores: bool,
    pub(crate) is_in_script: bool,
}

impl<'a> Run<'a> {
    /// The stored form of the key that is the argument at `index`.
    pub fn key(&self, index: usize) -> Result<Bytes, RunError> {
        Ok(self.scope.key(self.arguments.share(index))?)
    }

    /// The argument at `index` as a number.
    pub fn integer(&self, index: usize) -> Result<i64, RunError> {
        Ok(parse_integer(self.arguments.get(index)).ok_or(CommandError::NOT_AN_INTEGER)?)
    }

    /// True if there is an argument at `index`, and it is `word` in any case.
    pub fn is(&self, index: usize, word: &str) -> bool {
        index < self.arguments.len()
            && self.arguments.get(index).eq_ignore_ascii_case(word.as_bytes())
    }

    /// The value of `key`, whatever its type.
    pub fn find(&self, key: &Bytes) -> Result<StoredValue<'a>, RunError> {
        self.access.step()?;
        let value = self.access.overlay.borrow().value(key)?;
        Ok(match value {
            None => StoredValue::Absent,
            Some((Kind::String, value)) => StoredValue::String(value),
            Some((kind, head)) => {
                StoredValue::Collection(Collection::open(self.access, key.clone(), kind, &head)?)
            }
        })
    }

    /// The collection at `key`; one without items if the key is absent.
    pub fn open(&self, key: &Bytes, kind: Kind) -> Result<Collection<'a>, RunError> {
        match self.find(key)? {
            StoredValue::Absent => Ok(Collection::new(self.access, key.clone(), kind)),
            StoredValue::Collection(found) if found.kind() == kind => Ok(found),
            StoredValue::Collection(_) | StoredValue::String(_) => {
                Err(CommandError::WRONG_TYPE.into())
            }
        }
    }

    /// A collection without items. Saving it replaces any value of `key`, and its expiry.
    pub fn create(&self, key: &Bytes, kind: Kind) -> Collection<'a> {
        let mut created = Collection::new(self.access, key.clone(), kind);
        created.touch();
        created
    }

    /// Writes the changes of a collection. If it has become empty, its key is deleted.
    pub fn save(&mut self, collection: Collection<'a>) -> RunResult {
        let Some(saved) = collection.save() else { return Ok(()) };
        let mut overlay = self.access.overlay.borrow_mut();
        if saved.head.is_none() {
            if overlay.value(&saved.key)?.is_none() {
                return Ok(());
            }
            self.effects.events.push(Event { class: b'g', name: "del", key: saved.key.clone() });
        } else if !overlay.has_collections() {
            return Err(Limit::FormatWithoutCollections.into());
        }
        Ok(overlay.save(saved, self.stores)?)
    }

    /// The string at `key`.
    pub fn string(&self, key: &Bytes) -> Result<Option<Bytes>, RunError> {
        match self.find(key)? {
            StoredValue::Absent => Ok(None),
            StoredValue::String(value) => Ok(Some(value)),
            StoredValue::Collection(_) => Err(CommandError::WRONG_TYPE.into()),
        }
    }

    /// Replaces any value of `key` by a string.
    pub fn put_string(&mut self, key: &Bytes, value: Bytes, expiry: Expiry) -> RunResult {
        if value.len() > self.scope.options.value_bytes_max {
            return Err(Limit::GrownValue.into());
        }
        let (key, condition) = (key.clone(), Condition::Always);
        self.write(Write::Put { key, value, condition, return_previous: false, expiry })
    }

    /// Sets the expiry of `key`. A time that has passed deletes it.
    pub fn expire(&mut self, key: &Bytes, expiry: Expiry) -> RunResult {
        let (key, condition) = (key.clone(), ExpireCondition::Always);
        self.write(Write::Expire { key, expiry, condition, return_value: false })
    }

    /// Removes `key`. True if it existed.
    pub fn delete(&mut self, key: &Bytes) -> Result<bool, RunError> {
        let existed = self.access.overlay.borrow().value(key)?.is_some();
        self.write(Write::Delete { keys: vec![key.clone()] })?;
        Ok(existed)
    }

    fn write(&mut self, write: Write) -> RunResult {
        self.access.overlay.borrow_mut().execute(Step::Write(write))?;
        Ok(())
    }

    /// Writes the reply.
    pub fn replies(&mut self) -> Replies<'_> {
        Replies::new(self.out, self.protocol)
    }

    /// Fails if the deadline has passed or the reply is too large. Call it in loops that may run
    /// long.
    pub fn check(&self) -> RunResult {
        let bytes_max = self.scope.options.reply_bytes_max;
        if self.out.len() > bytes_max {
            return Err(Limit::Reply { bytes_max }.into());
        }
        if !allowance::allows_reply(self.out.len()) {
            return Err(OverlayError::TooLong.into());
        }
        self.access.step()
    }

    /// The time by the wall clocks, in milliseconds since the Unix epoch. Times inside a value are never converted when
    /// the value leaves its shard, so they must not be those of the shard's clock.
    pub fn now_ms(&self) -> u64 {
        self.access.overlay.borrow().client_now_ms()
    }

    /// Fails if the deadline has passed. Reads the clock each time, for loops whose single
    /// iterations may be slow.
    pub fn check_time(&self) -> RunResult {
        self.access.check_time()
    }

    /// A new seed for random choices within the command's first key. The seed is the same if the
    /// command is rerun to get a missing row.
    pub fn seed(&self) -> u64 {
        self.access.overlay.borrow().seed(self.arguments.get(1))
    }

    /// Records a keyspace event for `key`. It is published once the command has taken effect.
    pub fn notify(&mut self, class: u8, event: &'static str, key: &Bytes) {
        self.effects.events.push(Event { class, name: event, key: key.clone() });
    }

    /// Reports that a blocking command found no data. Outside a transaction or script, its client
    /// then waits instead of getting the reply.
    pub fn block(&mut self, blocking: Blocking) {
        self.effects.blocking = Some(blocking);
    }

    /// True if a script has sent the command.
    pub fn is_in_script(&self) -> bool {
        self.is_in_script
    }
}

/// A blocking command has found nothing, and its client's node is to wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocking {
    /// How long the client waits; `None`: forever.
    pub timeout: Option<Duration>,
    /// The arguments for later attempts of the blocking command, if they differ from the original
    /// ones.
    pub arguments: Option<Vec<Bytes>>,
}
