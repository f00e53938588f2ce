//! The letters of `notify-keyspace-events`, and the messages that they ask for.

use crate::database::split_stored_key;
use crate::pubsub::{Message, event_channel};
use bytes::Bytes;

/// The letters of `notify-keyspace-events`, in the order in which Redis lists them. A letter's
/// index is its bit, which is stored and sent between nodes.
const LETTERS: &[u8] = b"g$lshzxetdnKEm";

/// The classes that `A` stands for.
const ALL: u32 = (1 << 10) - 1;

/// The index of the first letter that is still listed when `A` is.
const BESIDE_ALL: usize = 11;

/// The key that a keyspace notification on `channel` is about; `None` for other channels. On
/// `__keyevent` channels the key is the `payload`, so the result is `None` without it.
pub fn notified_key<'a>(channel: &'a [u8], payload: Option<&'a [u8]>) -> Option<&'a [u8]> {
    let rest = channel.strip_prefix(b"__key")?;
    if rest.starts_with(b"event@") {
        return payload;
    }
    let rest = rest.strip_prefix(b"space@")?;
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    rest[digits..].strip_prefix(b"__:")
}

/// The classes of events that are published, and on which channels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Classes(pub u32);

impl Classes {
    /// Parses the letters of `notify-keyspace-events`; `None` if one is unknown.
    pub fn parse(letters: &[u8]) -> Option<Classes> {
        let bits = |letter: &u8| match letter {
            b'A' => Some(ALL),
            _ => LETTERS.iter().position(|known| known == letter).map(|at| 1 << at),
        };
        letters.iter().try_fold(0, |all, letter| Some(all | bits(letter)?)).map(Classes)
    }

    /// The letters, as Redis shows them.
    pub fn letters(self) -> String {
        let (all, first) = if self.0 & ALL == ALL { ("A", BESIDE_ALL) } else { ("", 0) };
        let others = LETTERS[first..].iter().filter(|letter| self.has(**letter));
        all.chars().chain(others.map(|letter| char::from(*letter))).collect()
    }

    fn has(self, letter: u8) -> bool {
        LETTERS.iter().position(|known| *known == letter).is_some_and(|at| self.0 & 1 << at != 0)
    }

    /// True if notifications are on: `K` or `E` selects a channel to publish on.
    pub fn is_on(self) -> bool {
        self.0 != 0 && (self.has(b'K') || self.has(b'E'))
    }

    /// True if events of this class are published.
    pub fn wants(self, class: u8) -> bool {
        self.is_on() && self.has(class)
    }

    /// The messages for an event on a stored key.
    pub fn messages<'a>(
        self,
        class: u8,
        event: &'a str,
        key: &'a [u8],
    ) -> impl Iterator<Item = Message> {
        let (database, key) = split_stored_key(flotilla_shard::pages::unaliased(key));
        let forms =
            [(b'K', "space", key, event.as_bytes()), (b'E', "event", event.as_bytes(), key)];
        let wanted = forms.into_iter().filter(move |form| self.has(class) && self.has(form.0));
        wanted.map(move |(_, kind, name, payload)| Message {
            channel: event_channel(kind, database, name).into(),
            payload: Bytes::copy_from_slice(payload),
        })
    }
}
