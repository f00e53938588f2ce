//! Gives up the keys of a bad block that no other replica has.
//!
//! Invariant: only the exact range of a block that fails its checksum now is deleted. A smaller one would make the whole
//! shard unreadable, and a larger one would lose sound keys.

use flotilla_shard::{GroupId, KeyRange, META_GROUP, pages};

use crate::engine::Engine;
use crate::error::Error;
use crate::splits::escape_range;

/// Why deleting the `lost` keys of `shard`, which owns `owned`, would not remove their block.
pub fn discard_obstacle(shard: GroupId, owned: &KeyRange, lost: &KeyRange) -> Option<&'static str> {
    if lost.clip(&pages::range()).is_some() {
        Some("the block may hold pages of large collections, which cannot be given up")
    } else if shard == META_GROUP || lost.end.is_none() || !owned.covers(lost) {
        Some("the block may hold other rows than the keys of its shard, which cannot be given up")
    } else {
        None
    }
}

/// Checks that `keys` are those of a bad block of `shard` on this node, and deletes them if `applies`.
///
/// # Errors
///
/// [`Error::InvalidArgument`] if they are not, or cannot be given up; otherwise as [`Engine::delete_range`].
pub async fn discard_bad_block(
    engine: &Engine,
    shard: GroupId,
    keys: KeyRange,
    applies: bool,
) -> Result<(), Error> {
    let refuse = |why: String| Err(Error::InvalidArgument(format!("{why}; nothing was deleted")));
    let led = engine
        .first_node()
        .and_then(|node| Some((node, node.store()?, node.lanes().report(shard)?)));
    let Some((node, store, report)) = led else {
        return refuse(format!("this node does not lead a shard {}", shard.0));
    };
    if report.members.voters.len() > 1 || report.members.is_joint() {
        return refuse(format!("shard {} has other replicas, which replace damaged rows", shard.0));
    }
    let start = keys.start.clone();
    let lost = tokio::task::spawn_blocking(move || store.lost_keys(shard, start)).await;
    let lost = lost.map_err(|error| Error::Storage(error.to_string()))?;
    let Some(lost) = lost.map_err(|error| Error::Storage(error.to_string()))? else {
        return refuse(format!("shard {} has no bad block at the first of these keys", shard.0));
    };
    if let Some(why) = discard_obstacle(shard, &report.descriptor.range, &lost) {
        return refuse(format!("{why} (docs/operate/repair.md#a-bad-block)"));
    }
    if lost != keys {
        return refuse(format!(
            "the bad block has the keys from {}: name exactly these",
            escape_range(&lost)
        ));
    }
    if applies {
        tracing::warn!(group = shard.0, "an operator gives up the keys of a bad block");
        engine.delete_range(keys).await?;
        // The block stays in its clip until a checkpoint.
        node.lanes().freeze_all();
    }
    Ok(())
}
