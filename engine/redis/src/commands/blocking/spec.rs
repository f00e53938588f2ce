//! The positions of a blocking command's keys, and the wait queue in which it competes for them.
//!
//! What is absent: validating the arguments. The command's handler does that, and a request without
//! a `BlockingSpec` runs like any other.

use crate::codec::parse_integer;
use bytes::Bytes;
use flotilla_shard::collection::Kind;
use std::ops::Range;

/// Describes a blocking command: the positions of its keys, and the wait queue in which it competes
/// for them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockingSpec {
    pub layout: KeyLayout,
    /// The argument indexes of the keys that the command waits for.
    pub keys: Range<usize>,
    /// The name of the queue in which the command waits on each key; `None` if it consumes nothing
    /// that others wait for, like `XREAD`.
    pub queue: Option<Bytes>,
    /// The type of collection from which the command pops; `None` for streams.
    pub pops: Option<Kind>,
    /// The maximum number of elements that the command takes; 0 for streams.
    pub takes: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyLayout {
    /// Keys, then a timeout, as in `BLPOP`.
    Listed,
    /// A timeout, the number of keys, the keys, then options, as in `BLMPOP`.
    Counted,
    /// A source and a destination, as in `BLMOVE`.
    Moved,
    /// Options, keys, then an id for each key, as in `XREAD`.
    Streams,
}

impl BlockingSpec {
    /// The spec of a request; `None` if the request cannot block.
    pub fn of(arguments: &[Bytes]) -> Option<BlockingSpec> {
        let is = |name: &str| has_word(arguments, 0, name);
        if is("xread") || is("xreadgroup") {
            return BlockingSpec::of_streams(arguments);
        }
        let (layout, kind) = match () {
            () if is("blpop") || is("brpop") => (KeyLayout::Listed, Kind::List),
            () if is("bzpopmin") || is("bzpopmax") => (KeyLayout::Listed, Kind::SortedSet),
            () if is("blmove") || is("brpoplpush") => (KeyLayout::Moved, Kind::List),
            () if is("blmpop") => (KeyLayout::Counted, Kind::List),
            () if is("bzmpop") => (KeyLayout::Counted, Kind::SortedSet),
            () => return None,
        };
        let number = |at: usize| usize::try_from(parse_integer(arguments.get(at)?)?).ok();
        let keys = match layout {
            KeyLayout::Counted => 3..number(2)?.checked_add(3)?,
            KeyLayout::Moved => 1..2,
            _ => 1..arguments.len() - 1,
        };
        if keys.is_empty() || keys.end >= arguments.len() {
            return None;
        }
        // The keys are followed by the end to pop from, `COUNT` and its number.
        let count = number(keys.end + 2).filter(|_| layout == KeyLayout::Counted).unwrap_or(1);
        let takes = u32::try_from(count.max(1)).unwrap_or(u32::MAX);
        Some(BlockingSpec {
            layout,
            keys,
            queue: Some(Bytes::from_static(kind.name().as_bytes())),
            pops: Some(kind),
            takes,
        })
    }

    fn of_streams(arguments: &[Bytes]) -> Option<BlockingSpec> {
        let (mut at, mut waits, mut queue) = (1, false, None);
        while !has_word(arguments, at, "streams") {
            let is = |name: &str| has_word(arguments, at, name);
            waits |= is("block");
            if is("group") {
                queue = Some([&b"group "[..], arguments.get(at + 1)?].concat().into());
            }
            at += match () {
                () if is("block") || is("count") => 2,
                () if is("group") => 3,
                () if at < arguments.len() => 1,
                () => return None,
            };
        }
        let keys = at + 1..at + 1 + (arguments.len() - at - 1) / 2;
        // With an id other than `>`, a consumer reads its history and never waits.
        let reads_new = queue.is_none() || arguments[keys.end..].iter().all(|id| id == ">");
        let spec = BlockingSpec { layout: KeyLayout::Streams, keys, queue, pops: None, takes: 0 };
        (waits && reads_new && !spec.keys.is_empty()).then_some(spec)
    }

    /// The same request for the key at position `at` alone.
    pub fn narrowed(&self, arguments: &[Bytes], at: usize) -> Vec<Bytes> {
        let (before, key) = (&arguments[..self.keys.start], &arguments[at..=at]);
        let after = &arguments[self.keys.end..];
        match self.layout {
            KeyLayout::Listed | KeyLayout::Moved => [before, key, after].concat(),
            KeyLayout::Counted => [&before[..2], &[Bytes::from_static(b"1")], key, after].concat(),
            KeyLayout::Streams => [before, key, &after[at - self.keys.start..][..1]].concat(),
        }
    }
}

fn has_word(arguments: &[Bytes], at: usize, word: &str) -> bool {
    arguments.get(at).is_some_and(|it| it.eq_ignore_ascii_case(word.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &'static str) -> Vec<Bytes> {
        text.split(' ').map(Bytes::from).collect()
    }

    #[test]
    fn a_request_is_narrowed_to_its_last_key() {
        let table = [
            ("BLPOP a b 0", "BLPOP b 0", 1),
            ("blmove a b LEFT LEFT 9", "blmove a b LEFT LEFT 9", 1),
            ("BZMPOP 0 2 a b MIN COUNT 7", "BZMPOP 0 1 b MIN COUNT 7", 7),
            ("XREAD COUNT 2 BLOCK 0 STREAMS a b 1 2", "XREAD COUNT 2 BLOCK 0 STREAMS b 2", 0),
            (
                "XREADGROUP GROUP streams c BLOCK 0 STREAMS a b > >",
                "XREADGROUP GROUP streams c BLOCK 0 STREAMS b >",
                0,
            ),
        ];
        for (request, narrowed, takes) in table {
            let spec = BlockingSpec::of(&words(request)).expect(request);
            assert_eq!(spec.narrowed(&words(request), spec.keys.end - 1), words(narrowed));
            assert_eq!(spec.takes, takes);
        }
    }

    #[test]
    fn requests_that_never_wait_have_no_shape() {
        let requests = [
            "LPOP a",
            "BLPOP",
            "BLMPOP 0 9223372036854775807 a LEFT",
            "BLMPOP 0 0 a LEFT",
            "XREAD STREAMS a 0",
            "XREAD BLOCK 0",
            "XREAD BLOCK 0 STREAMS a",
            "XREADGROUP BLOCK 0 GROUP",
            "XREADGROUP GROUP g c BLOCK 0 STREAMS a b > 0",
        ];
        for request in requests {
            assert_eq!(BlockingSpec::of(&words(request)), None, "{request}");
        }
    }
}
