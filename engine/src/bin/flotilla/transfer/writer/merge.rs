//! `import --merge`: adds absent elements to existing collections, and reports the collections that
//! cannot be merged.
//!
//! An existing collection keeps its expiry. A collection of several parts never replaces its key,
//! not even after an interrupted import, because clients may have added to it.

use flotilla::server::process::Failure;

use super::{Batch, INCOMPLETE, RejectedWrite, Writer, permanent};
use crate::client::resp::Reply;
use crate::transfer::collections::merge::{self, MergeOutcome, is_mergeable};
use crate::transfer::collections::part::Part;
use crate::transfer::collections::staging::beside;

/// The state of a merge between the parts of one collection.
pub(super) struct PartialMerge {
    /// True if the key was created by this import, or by an earlier one that was interrupted.
    is_new: bool,
    added: u64,
}

impl Batch<'_> {
    fn merge(&mut self, parts: &[&Part]) -> Result<Vec<MergeOutcome>, Failure> {
        let Some(pipeline) = &mut self.pipeline else { return Ok(Vec::new()) };
        let is_dry_run = self.is_dry_run;
        let request = if is_dry_run { merge::question } else { merge::request };
        let requests: Vec<_> = parts.iter().map(|part| request(part)).collect();
        let replies = pipeline.request(&requests)?;
        let judge = |(part, reply): (&&Part, Reply)| match reply {
            Reply::Error(error) => match permanent(&error) {
                Some(reason) => Ok(MergeOutcome::Refused(reason.to_owned())),
                None => Err(pipeline.refused(&error)),
            },
            Reply::List(replies) => {
                let replies = if is_dry_run { merge::as_if_merged(replies) } else { replies };
                merge::judge(part.kind, &replies).ok_or_else(|| pipeline.confused("a merge"))
            }
            _ => Err(pipeline.confused("a merge")),
        };
        parts.iter().zip(replies).map(judge).collect()
    }
}

impl Writer<'_> {
    /// Merges single-part collections whose keys were found to exist.
    pub(super) fn merge_whole(
        &mut self,
        db: u8,
        parts: Vec<(u64, Part)>,
    ) -> Result<Vec<RejectedWrite>, Failure> {
        let (parts, others): (Vec<_>, Vec<_>) =
            parts.into_iter().partition(|(_, part)| is_mergeable(part.kind));
        others.iter().for_each(|(_, part)| self.keep_existing(part));
        let results =
            self.batch(db)?.merge(&parts.iter().map(|(_, part)| part).collect::<Vec<_>>())?;
        let mut refused = Vec::new();
        for ((number, part), merged) in parts.into_iter().zip(results) {
            match merged {
                MergeOutcome::Added { count, is_new } => {
                    self.end_merge(&part, &PartialMerge { is_new, added: count })?;
                }
                MergeOutcome::OtherType => self.keep_existing(&part),
                MergeOutcome::Refused(reason) => {
                    refused.push(RejectedWrite { number, key: part.key, reason })
                }
            }
        }
        Ok(refused)
    }

    /// Merges the next part of a collection that has several.
    pub(super) fn merge_part(
        &mut self,
        number: u64,
        part: Part,
    ) -> Result<Vec<RejectedWrite>, Failure> {
        let (mut refused, mark) = (self.flush()?, beside(&part.key, "importing"));
        if part.number == 0 {
            let batch = self.batch(part.db)?;
            batch.remove_leftovers(&part.key)?;
            let is_new = !batch.ask(&[b"EXISTS", &part.key])? || batch.ask(&[b"EXISTS", &mark])?;
            if is_new {
                batch.ask(&[b"SET", &mark, INCOMPLETE])?;
            }
            self.merging = Some(PartialMerge { is_new, added: 0 });
        }
        let Some(mut merging) = self.merging.take() else { return Ok(refused) };
        match self.batch(part.db)?.merge(&[&part])?.pop() {
            Some(MergeOutcome::Added { count, is_new }) => {
                // The key may have expired between two parts.
                merging =
                    PartialMerge { is_new: merging.is_new || is_new, added: merging.added + count };
                if part.has_more {
                    self.merging = Some(merging);
                    return Ok(refused);
                }
                self.end_merge(&part, &merging)?;
            }
            Some(MergeOutcome::OtherType) | None => self.keep_existing(&part),
            Some(MergeOutcome::Refused(reason)) => {
                refused.push(RejectedWrite { number, key: part.key.clone(), reason });
            }
        }
        if merging.is_new {
            self.batch(part.db)?.ask(&[b"DEL", &mark])?;
        }
        self.progress.inc(1);
        Ok(refused)
    }

    /// Counts a merged collection after its `last` part, and sets its expiry if its key is new.
    fn end_merge(&mut self, last: &Part, merging: &PartialMerge) -> Result<(), Failure> {
        if merging.is_new {
            if let Some(time) = last.expires_at_ms.map(|time| time.to_string()) {
                self.batch(last.db)?.ask(&[b"PEXPIREAT", &last.key, time.as_bytes(), b"NX"])?;
            }
            *self.totals.written.entry(last.db).or_default() += 1;
        } else if merging.added > 0 {
            self.totals.merged_keys += 1;
            self.totals.merged_elements += merging.added;
        } else {
            self.leave_out("existing", 1);
        }
        Ok(())
    }

    /// Counts a collection that is skipped because its key exists. With `--merge` it is also
    /// reported, since its elements may be missing.
    pub(super) fn keep_existing(&mut self, part: &Part) {
        if !self.options.merges {
            return self.leave_out("existing", 1);
        }
        let reason = match is_mergeable(part.kind) {
            true => "the key has another type now".to_owned(),
            false => format!("the key exists, and a {} cannot be merged", part.kind.name()),
        };
        self.name_left_out(&part.key, &format!("{reason}; --under imports it beside that"));
        self.leave_out("not merged (named above)", 1);
    }
}
