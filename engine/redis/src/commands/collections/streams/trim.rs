//! `XTRIM`, and the options for trimming that `XADD` shares with it.

use super::id::Id;
use super::stream::Stream;
use crate::call::{Run, RunError, RunResult};
use crate::error::CommandError;

/// With `~`, Redis removes only whole blocks, which by default have this many entries or bytes.
/// Trimming in steps of the same size lets most `XADD` commands leave the stream's oldest pages
/// alone.
pub const STEP_ENTRIES: u64 = 100;
const STEP_BYTES: u64 = 4096;

/// The maximum number of entries that approximate trimming (`~`) removes without a `LIMIT`.
const DEFAULT_LIMIT: u64 = 100 * STEP_ENTRIES;

/// Which entries remain after trimming.
#[derive(Clone, Copy)]
enum Threshold {
    MaxLength(u64),
    MinId(Id),
}

/// The options `MAXLEN`, `MINID` and `LIMIT` of a request.
#[derive(Default)]
pub struct Trim {
    threshold: Option<Threshold>,
    is_approximate: bool,
    /// `LIMIT`: the maximum number of entries to remove; 0 means no limit.
    limit: Option<u64>,
}

impl Trim {
    /// Parses the option at `index` and returns the index after it, or `None` if it is not a
    /// trimming option.
    pub fn read_option(&mut self, run: &Run<'_>, index: usize) -> Result<Option<usize>, RunError> {
        let following = run.arguments.len() - index - 1;
        if following == 0 {
            return Ok(None);
        }
        if run.is(index, "limit") {
            self.limit = Some(count(run, index + 1, "ERR The LIMIT argument must be >= 0.")?);
            return Ok(Some(index + 2));
        }
        let is_length = run.is(index, "maxlen");
        if !is_length && !run.is(index, "minid") {
            return Ok(None);
        }
        if self.threshold.is_some() {
            return Err(syntax("MAXLEN and MINID options at the same time are not compatible"));
        }
        let has_sign = following >= 2 && (run.is(index + 1, "~") || run.is(index + 1, "="));
        self.is_approximate = has_sign && run.is(index + 1, "~");
        let index = index + 1 + usize::from(has_sign);
        self.threshold = Some(if is_length {
            Threshold::MaxLength(count(run, index, "ERR The MAXLEN argument must be >= 0.")?)
        } else {
            Threshold::MinId(Id::parse(run.arguments.get(index))?)
        });
        Ok(Some(index + 1))
    }

    /// Checks that the options fit together.
    pub fn check(&self, needs_threshold: bool) -> RunResult {
        if self.threshold.is_none() && self.limit.is_some_and(|limit| limit > 0) {
            return Err(syntax("LIMIT cannot be used without specifying a trimming strategy"));
        }
        if self.threshold.is_none() && needs_threshold {
            return Err(syntax("XTRIM must be called with a trimming strategy"));
        }
        if self.limit.is_some() && !self.is_approximate {
            return Err(syntax("LIMIT cannot be used without the special ~ option"));
        }
        Ok(())
    }

    /// Trims `stream`, whose newest entry has `entry_bytes` bytes. Returns the number of entries
    /// removed.
    pub fn apply(
        &self,
        run: &mut Run<'_>,
        stream: &mut Stream<'_>,
        entry_bytes: usize,
    ) -> Result<u64, RunError> {
        let mut excess = match self.threshold {
            None => 0,
            Some(Threshold::MaxLength(length)) => stream.length().saturating_sub(length),
            Some(Threshold::MinId(id)) => stream.rank(id)?,
        };
        if self.is_approximate {
            let limit = self.limit.unwrap_or(DEFAULT_LIMIT);
            if limit > 0 {
                excess = excess.min(limit);
            }
            // Round down to whole steps, unless the stream is emptied.
            if excess < stream.length() {
                excess -= excess % (STEP_BYTES / entry_bytes.max(1) as u64).clamp(1, STEP_ENTRIES);
            }
        }
        if excess > 0 {
            stream.remove_oldest(excess)?;
            stream.notify(run, "xtrim");
        }
        Ok(excess)
    }
}

fn count(run: &Run<'_>, index: usize, if_negative: &'static str) -> Result<u64, RunError> {
    Ok(u64::try_from(run.integer(index)?).map_err(|_| CommandError::fixed(if_negative))?)
}

fn syntax(text: &str) -> RunError {
    CommandError::request(format!("ERR syntax error, {text}")).into()
}

pub fn xtrim(run: &mut Run<'_>) -> RunResult {
    let (mut trim, mut index) = (Trim::default(), 2);
    while index < run.arguments.len() {
        index = trim.read_option(run, index)?.ok_or(CommandError::SYNTAX)?;
    }
    trim.check(true)?;
    let mut stream = Stream::open(run, 1)?;
    let removed = match stream.newest()? {
        Some((_, fields)) => trim.apply(run, &mut stream, fields.len())?,
        None => 0,
    };
    run.replies().integer(removed as i64);
    if removed > 0 { stream.save(run) } else { Ok(()) }
}
