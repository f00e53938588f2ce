//! Commands on members that the client names: `ZADD`, `ZREM`, `ZSCORE`, `ZRANK`.

use super::layout::SortedSet;
use super::listing::write_score;
use crate::call::{Run, RunResult};
use crate::commands::numbers::parse_double;
use crate::error::CommandError;

const NX_AND_XX: CommandError =
    CommandError::fixed("ERR XX and NX options at the same time are not compatible");
const GT_LT_NX: CommandError =
    CommandError::fixed("ERR GT, LT, and/or NX options at the same time are not compatible");
const SEVERAL_INCREMENTS: CommandError =
    CommandError::fixed("ERR INCR option supports a single increment-element pair");
const NOT_A_NUMBER: CommandError = CommandError::fixed("ERR resulting score is not a number (NaN)");

/// The options of `ZADD`.
#[derive(Clone, Copy, Default)]
pub struct AddOptions {
    pub only_new: bool,
    pub only_existing: bool,
    pub only_greater: bool,
    pub only_less: bool,
    pub counts_changed: bool,
    pub increments: bool,
}

impl AddOptions {
    /// A member's new score, from its current one (`before`) and the `given` one. `None` if an
    /// option excludes the update.
    fn score(self, before: Option<f64>, given: f64) -> Result<Option<f64>, CommandError> {
        let Some(before) = before else { return Ok((!self.only_existing).then_some(given)) };
        if self.only_new {
            return Ok(None);
        }
        let score = if self.increments { before + given } else { given };
        if score.is_nan() {
            return Err(NOT_A_NUMBER);
        }
        let excluded =
            (self.only_greater && score <= before) || (self.only_less && score >= before);
        Ok((!excluded).then_some(score))
    }

    /// Adds `members` to the set that the first argument names, and replies.
    pub fn add(self, run: &mut Run<'_>, members: &[(f64, &[u8])]) -> RunResult {
        let key = run.key(1)?;
        let mut set = SortedSet::open(run, &key)?;
        let (mut added, mut changed, mut last) = (0, 0, None);
        for (given, member) in members {
            run.check()?;
            let before = set.score(member)?;
            last = self.score(before, *given)?;
            if let Some(score) = last
                && before != last
            {
                set.put(member, score, before)?;
                added += i64::from(before.is_none());
                changed += 1;
            }
        }
        match self.increments {
            true => write_score(run, last),
            false => run.replies().integer(if self.counts_changed { changed } else { added }),
        }
        if changed == 0 {
            return Ok(());
        }
        run.notify(b'z', if self.increments { "zincr" } else { "zadd" }, &key);
        set.save(run)
    }
}

pub fn zadd(run: &mut Run<'_>) -> RunResult {
    read_and_add(run, AddOptions::default())
}

pub fn zincrby(run: &mut Run<'_>) -> RunResult {
    read_and_add(run, AddOptions { increments: true, ..AddOptions::default() })
}

fn read_and_add(run: &mut Run<'_>, mut adding: AddOptions) -> RunResult {
    let arguments = run.arguments;
    let mut first = 2;
    loop {
        match first {
            at if run.is(at, "nx") => adding.only_new = true,
            at if run.is(at, "xx") => adding.only_existing = true,
            at if run.is(at, "gt") => adding.only_greater = true,
            at if run.is(at, "lt") => adding.only_less = true,
            at if run.is(at, "ch") => adding.counts_changed = true,
            at if run.is(at, "incr") => adding.increments = true,
            _ => break,
        }
        first += 1;
    }
    let rest = arguments.len() - first;
    if rest == 0 || !rest.is_multiple_of(2) {
        return Err(CommandError::SYNTAX.into());
    }
    if adding.only_new && adding.only_existing {
        return Err(NX_AND_XX.into());
    }
    if u8::from(adding.only_new) + u8::from(adding.only_greater) + u8::from(adding.only_less) > 1 {
        return Err(GT_LT_NX.into());
    }
    if adding.increments && rest > 2 {
        return Err(SEVERAL_INCREMENTS.into());
    }
    let pair = |at| Some((parse_double(arguments.get(at))?, arguments.get(at + 1)));
    let members: Option<Vec<_>> = (first..arguments.len()).step_by(2).map(pair).collect();
    adding.add(run, &members.ok_or(CommandError::NOT_A_FLOAT)?)
}

pub fn zrem(run: &mut Run<'_>) -> RunResult {
    let key = run.key(1)?;
    let mut set = SortedSet::open(run, &key)?;
    let mut removed = 0;
    for member in run.arguments.iter_from(2) {
        run.check()?;
        removed += i64::from(set.remove(member)?);
    }
    run.replies().integer(removed);
    if removed == 0 {
        return Ok(());
    }
    run.notify(b'z', "zrem", &key);
    set.save(run)
}

pub fn zcard(run: &mut Run<'_>) -> RunResult {
    let length = SortedSet::at_argument(run, 1)?.len();
    run.replies().integer(length as i64);
    Ok(())
}

pub fn zscore(run: &mut Run<'_>) -> RunResult {
    let score = SortedSet::at_argument(run, 1)?.score(run.arguments.get(2))?;
    write_score(run, score);
    Ok(())
}

pub fn zmscore(run: &mut Run<'_>) -> RunResult {
    let (set, arguments) = (SortedSet::at_argument(run, 1)?, run.arguments);
    run.replies().array(arguments.len() - 2);
    for member in arguments.iter_from(2) {
        write_score(run, set.score(member)?);
        run.check()?;
    }
    Ok(())
}

pub fn zrank(run: &mut Run<'_>) -> RunResult {
    write_rank(run, false)
}

pub fn zrevrank(run: &mut Run<'_>) -> RunResult {
    write_rank(run, true)
}

fn write_rank(run: &mut Run<'_>, reverse: bool) -> RunResult {
    let (set, member) = (SortedSet::at_argument(run, 1)?, run.arguments.get(2));
    match set.score(member)? {
        Some(score) => {
            let rank = set.rank(score, member)? as i64;
            run.replies().integer(if reverse { set.len() as i64 - 1 - rank } else { rank });
        }
        None => run.replies().null(),
    }
    Ok(())
}
