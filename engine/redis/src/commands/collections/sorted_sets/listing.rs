//! Replies that list members, with or without their scores.

use super::layout::ScoredMember;
use crate::call::{Run, RunError, RunResult};
use crate::codec::Protocol;
use crate::commands::collections::sizes::check_strings;
use crate::commands::numbers::double_text;

/// How each member appears in an array.
#[derive(Clone, Copy)]
pub enum Listing {
    Members,
    /// Each member is followed by its score.
    Flat,
    /// Each member is an array with its score.
    Pairs,
}

impl Listing {
    /// The standard listing for the client's protocol version.
    pub fn of(run: &Run<'_>, with_scores: bool) -> Listing {
        match (with_scores, run.protocol) {
            (false, _) => Listing::Members,
            (true, Protocol::Resp2) => Listing::Flat,
            (true, Protocol::Resp3) => Listing::Pairs,
        }
    }

    /// Writes an array of `members`, of which there are `count`.
    pub fn write(
        self,
        run: &mut Run<'_>,
        count: u64,
        members: impl Iterator<Item = Result<ScoredMember, RunError>>,
    ) -> RunResult {
        check_strings(run, count)?;
        let each = if matches!(self, Listing::Flat) { 2 } else { 1 };
        run.replies().array((count as usize).saturating_mul(each));
        for scored in members {
            self.write_one(run, &scored?);
            run.check()?;
        }
        Ok(())
    }

    /// Writes one member as an element of an array reply.
    pub fn write_one(self, run: &mut Run<'_>, scored: &ScoredMember) {
        let mut replies = run.replies();
        if matches!(self, Listing::Pairs) {
            replies.array(2);
        }
        replies.bulk(&scored.member);
        if !matches!(self, Listing::Members) {
            replies.double(&double_text(scored.score));
        }
    }
}

/// Writes a score, or null.
pub fn write_score(run: &mut Run<'_>, score: Option<f64>) {
    match score {
        Some(score) => run.replies().double(&double_text(score)),
        None => run.replies().null(),
    }
}
