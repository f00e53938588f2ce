//! `import --dry-run`: predicts the outcome of a batch. It never writes, and reads only if existing
//! keys are to be kept.

use std::hash::BuildHasher;

use flotilla::server::process::Failure;

use super::{Batch, BatchOutcome, RejectedWrite, permanent};
use crate::client::resp::{Reply, encode};

impl Batch<'_> {
    /// Counts the batch as [`Batch::store`] would.
    pub(super) fn predict(&mut self, if_absent: bool) -> Result<BatchOutcome, Failure> {
        let (names, mut parts) = (std::mem::take(&mut self.names), std::mem::take(&mut self.parts));
        self.commands.clear();
        self.keys.clear();
        let mut stored = BatchOutcome::default();
        let Some(pipeline) = self.pipeline.as_mut().filter(|_| if_absent) else {
            return Ok(BatchOutcome { written: names.len() as u64, ..stored });
        };
        let questions: Vec<_> = names.iter().map(|(_, key, _)| encode(&[b"EXISTS", key])).collect();
        for ((number, key, _), reply) in names.into_iter().zip(pipeline.call(&questions)?) {
            match reply {
                Reply::Integer(0) => {
                    let hash = self.predicted.hasher().hash_one(&key);
                    match self.predicted.insert(hash) {
                        true => stored.written += 1,
                        false => stored.existing += 1,
                    }
                }
                Reply::Integer(_) => match parts.remove(&key) {
                    Some(part) => stored.to_merge.push((number, part)),
                    None => stored.existing += 1,
                },
                Reply::Error(error) => {
                    let reason = permanent(&error).ok_or_else(|| pipeline.refused(&error))?;
                    stored.refused.push(RejectedWrite { number, key, reason: reason.to_owned() });
                }
                _ => return Err(pipeline.confused("EXISTS")),
            }
        }
        Ok(stored)
    }
}
