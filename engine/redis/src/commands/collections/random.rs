//! Shared code of `HRANDFIELD`, `SRANDMEMBER`, `SPOP` and `ZRANDMEMBER`: their counts, and the
//! random choice of ranks.
//!
//! The trees count their items, so every element is equally likely, and each choice costs O(log N).

use super::scan::{BY_NAME, BY_SCORE, ItemOrder, count_of, in_order, key_of_name, name_of};
use super::sizes::check_strings;
use super::sorted_sets::ScoredMember;
use crate::call::{Collection, Run, RunError, RunResult};
use crate::codec::{Protocol, Replies};
use crate::error::CommandError;
use bytes::Bytes;
use flotilla_shard::collection::{Item, Kind};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

/// Up to this many distinct ranks are drawn at once, and come in random order.
const DRAWN_MAX: usize = 4096;

/// The option that makes a command return a value after each field or member.
#[derive(Clone, Copy)]
pub struct WithValues {
    /// `withvalues` or `withscores`.
    pub word: &'static str,
    /// Writes the value of an item of [`BY_NAME`].
    pub write: fn(&mut Replies<'_>, &Item),
}

/// Executes `…RAND… key [count [WITH…]]`. `arrange` is used if the count asks for all elements.
pub fn random_elements(
    run: &mut Run<'_>,
    kind: Kind,
    arrange: ItemOrder,
    option: Option<WithValues>,
) -> RunResult {
    let asked = count_and_option(run, option)?;
    let collection = run.open(&run.key(1)?, kind)?;
    let length = count_of(&collection);
    let Some((count, values)) = asked else {
        if length == 0 {
            run.replies().null();
            return Ok(());
        }
        let rank = generator(run).random_range(0..length);
        return write(run, &item_at(&collection, rank)?, None);
    };
    let is_distinct = count >= 0 || length == 0;
    let count = if is_distinct { count.unsigned_abs().min(length) } else { count.unsigned_abs() };
    check_strings(run, count)?;
    let is_flat = values.is_some() && run.protocol == Protocol::Resp2;
    run.replies().array(count as usize * (1 + usize::from(is_flat)));
    if !is_distinct {
        let mut generator = generator(run);
        for _ in 0..count {
            write(run, &item_at(&collection, generator.random_range(0..length))?, values)?;
        }
    } else if count == collection.len(BY_NAME) {
        for item in in_order(&collection, arrange)? {
            write(run, &item?, values)?;
        }
    } else {
        for rank in distinct_ranks(run, length, count).flatten() {
            write(run, &item_at(&collection, rank)?, values)?;
        }
    }
    Ok(())
}

/// `count` different ranks below `length`, which is at least `count`, in batches. All ranks of a batch are below those of
/// the batches before it.
pub fn distinct_ranks(
    run: &Run<'_>,
    mut length: u64,
    mut count: u64,
) -> impl Iterator<Item = Vec<u64>> + use<> {
    let mut generator = generator(run);
    std::iter::from_fn(move || {
        let mut ranks = Vec::new();
        if count <= DRAWN_MAX as u64 {
            let drawn = rand::seq::index::sample(&mut generator, length as usize, count as usize);
            ranks.extend(drawn.into_iter().map(|rank| rank as u64));
            count = 0;
        }
        // Selection sampling needs no table of the ranks that were drawn.
        while count > 0 && ranks.len() < DRAWN_MAX {
            length -= 1;
            if generator.random_range(0..=length) < count {
                ranks.push(length);
                count -= 1;
            }
        }
        (!ranks.is_empty()).then_some(ranks)
    })
}

/// The element at a rank below their number, as an item of [`BY_NAME`].
pub fn item_at(collection: &Collection<'_>, rank: u64) -> Result<Item, RunError> {
    // The ranks of a sorted set's names count stale ones.
    let tree = if collection.kind() == Kind::SortedSet { BY_SCORE } else { BY_NAME };
    let item = collection.at(tree, rank)?.ok_or_else(CommandError::unexpected_answer)?;
    if tree == BY_NAME {
        return Ok(item);
    }
    let ScoredMember { member, score } = ScoredMember::of_order_item(&item);
    let key = Bytes::copy_from_slice(&key_of_name(&member));
    Ok(Item { key, value: Bytes::copy_from_slice(&score.to_be_bytes()) })
}

fn generator(run: &Run<'_>) -> SmallRng {
    SmallRng::seed_from_u64(run.seed())
}

/// Parses the optional count. Returns it with `option`, if the request has that option.
fn count_and_option(
    run: &Run<'_>,
    option: Option<WithValues>,
) -> Result<Option<(i64, Option<WithValues>)>, RunError> {
    const NO_MAGNITUDE: CommandError = CommandError::fixed(
        "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
    );
    let arguments = run.arguments.len();
    if arguments == 2 {
        return Ok(None);
    }
    if arguments > 3 && option.is_none() {
        return Err(CommandError::SYNTAX.into());
    }
    let count = run.integer(2)?;
    if count == i64::MIN {
        return Err(NO_MAGNITUDE.into());
    }
    let option = option.filter(|option| run.is(3, option.word));
    if arguments > 3 + usize::from(option.is_some()) {
        return Err(CommandError::SYNTAX.into());
    }
    if option.is_some() && count.abs() > i64::MAX / 2 {
        return Err(CommandError::fixed("ERR value is out of range").into());
    }
    Ok(Some((count, option)))
}

fn write(run: &mut Run<'_>, item: &Item, values: Option<WithValues>) -> RunResult {
    let is_pair = values.is_some() && run.protocol == Protocol::Resp3;
    let mut replies = run.replies();
    if is_pair {
        replies.array(2);
    }
    replies.bulk(name_of(item));
    if let Some(values) = values {
        (values.write)(&mut replies, item);
    }
    run.check()
}
