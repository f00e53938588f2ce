//! `SORT` and `SORT_RO`: sort the elements of a list, set or sorted set, and return them or the
//! values of keys derived from them.
//!
//! The keys that `BY` and `GET` derive are not known before the command runs, so permissions cannot
//! be checked key by key. As in Redis, only users who may read all keys can use these options.
//!
//! What is absent: locales. `ALPHA` compares bytes, as Redis does with `STORE` or in the locale `C`.

use super::hashes;
use super::lists::ELEMENTS;
use super::scan::{in_order, name_of};
use super::sets::ascending;
use crate::acl::AclRequest;
use crate::call::{Collection, Run, RunError, RunResult, StoredValue};
use crate::commands::command::{Command, ONE_KEY, commands};
use crate::commands::numbers::parse_double;
use crate::error::CommandError;
use crate::limit::Limit;
use bytes::Bytes;
use flotilla_shard::collection::{Item, Kind, Tree};
use std::cmp::Ordering;
use std::ops::Range;

/// The tree of a sorted set whose keys are a score and then a member.
const BY_SCORE: Tree = Tree(1);
const SCORE_BYTES: usize = 8;

/// The rows of the command table for this family. [`commands!`] explains the columns.
pub const COMMANDS: &[Command] = commands! {
    "generic" {
        "sort"    -2 [write denyoom movablekeys] ONE_KEY+Stored Call(sort)    "1.0.0" "O(N log N)" "Sorts a list, set or sorted set.";
        "sort_ro" -2 [readonly movablekeys]      ONE_KEY        Call(sort_ro) "7.0.0" "O(N log N)" "As SORT, without STORE.";
    }
};

#[derive(Default)]
struct Options<'a> {
    is_descending: bool,
    is_alpha: bool,
    /// A `BY` without `*` was given: the elements keep the order that they have.
    keeps_order: bool,
    by: Option<Pattern<'a>>,
    gets: Vec<Pattern<'a>>,
    /// The offset and the count of `LIMIT`.
    limit: Option<(i64, i64)>,
    /// The index of the argument behind `STORE`.
    destination: Option<usize>,
}

impl<'a> Options<'a> {
    fn parse(run: &Run<'a>, may_store: bool) -> Result<Options<'a>, RunError> {
        let (arguments, mut options) = (run.arguments, Options::default());
        let may_read_all = may_read_all_keys(run);
        let mut index = 2;
        while index < arguments.len() {
            let is = |word, values: usize| run.is(index, word) && index + values < arguments.len();
            index += if is("asc", 0) || is("desc", 0) {
                options.is_descending = is("desc", 0);
                1
            } else if is("alpha", 0) {
                options.is_alpha = true;
                1
            } else if is("limit", 2) {
                options.limit = Some((run.integer(index + 1)?, run.integer(index + 2)?));
                3
            } else if is("store", 1) && may_store {
                options.destination = Some(index + 1);
                2
            } else if is("by", 1) {
                match Pattern::parse(arguments.get(index + 1)) {
                    Pattern::Element | Pattern::Nothing => options.keeps_order = true,
                    pattern if may_read_all => options.by = Some(pattern),
                    _ => return Err(denied("BY")),
                }
                2
            } else if is("get", 1) {
                if !may_read_all {
                    return Err(denied("GET"));
                }
                options.gets.push(Pattern::parse(arguments.get(index + 1)));
                2
            } else {
                return Err(CommandError::SYNTAX.into());
            };
        }
        if options.gets.is_empty() {
            options.gets.push(Pattern::Element);
        }
        Ok(options)
    }

    /// The range of positions that `LIMIT` selects in a result of `length` elements.
    fn window(&self, length: u64) -> Range<u64> {
        let (offset, count) = self.limit.unwrap_or((0, -1));
        let start = u64::try_from(offset).unwrap_or(0).min(length);
        start..start + u64::try_from(count).unwrap_or(length).min(length - start)
    }
}

fn may_read_all_keys(run: &Run<'_>) -> bool {
    let command = COMMANDS.iter().find(|command| run.is(0, command.name));
    let request = command.map(|command| AclRequest::new(command.shape(), 0, run.arguments));
    run.scope.viewer.is_none_or(|user| request.is_some_and(|it| user.may_read_all_with(&it)))
}

fn denied(option: &str) -> RunError {
    let text = format!("ERR {option} option of SORT denied due to insufficient ACL permissions.");
    CommandError::request(text).into()
}

/// The argument of `BY` or `GET`.
#[derive(Clone, Copy)]
enum Pattern<'a> {
    /// `#`: the element itself.
    Element,
    /// A pattern without `*`, which names no key.
    Nothing,
    /// `before*after` names a string, `before*after->field` a field of a hash.
    Key { before: &'a [u8], after: &'a [u8], field: Option<&'a [u8]> },
}

impl<'a> Pattern<'a> {
    fn parse(text: &'a [u8]) -> Pattern<'a> {
        let searched = up_to_zero(text);
        let Some(star) = memchr::memchr(b'*', searched) else {
            return if searched == b"#" { Pattern::Element } else { Pattern::Nothing };
        };
        let arrow = memchr::memmem::find(&searched[star..], b"->").map(|at| star + at);
        let arrow = arrow.filter(|arrow| arrow + 2 < searched.len());
        Pattern::Key {
            before: &text[..star],
            after: &text[star + 1..arrow.unwrap_or(text.len())],
            field: arrow.map(|arrow| &text[arrow + 2..]),
        }
    }

    /// The value that the pattern names for `element`. Keys of another type count as absent.
    fn value(self, run: &Run<'_>, element: &Bytes) -> Result<Option<Bytes>, RunError> {
        run.check()?;
        let (key, field) = match self {
            Pattern::Element => return Ok(Some(element.clone())),
            Pattern::Nothing => return Ok(None),
            Pattern::Key { before, after, field } => ([before, element, after].concat(), field),
        };
        // An invalid key, such as an empty one, cannot exist.
        let Ok(key) = run.scope.key(key.into()) else { return Ok(None) };
        match (run.find(&key)?, field) {
            (StoredValue::String(value), None) => Ok(Some(value)),
            (StoredValue::Collection(hash), Some(field)) if hash.kind() == Kind::Hash => {
                hashes::get(&hash, field)
            }
            _ => Ok(None),
        }
    }
}

/// Limits the bytes of values that `SORT` keeps in memory. Many elements may refer to the same
/// large value.
struct MemoryBudget {
    bytes_left: usize,
}

impl MemoryBudget {
    fn new(run: &Run<'_>) -> MemoryBudget {
        MemoryBudget { bytes_left: run.scope.options.reply_bytes_max }
    }

    fn add(&mut self, value: Option<Bytes>) -> Result<Option<Bytes>, CommandError> {
        let bytes = value.as_ref().map_or(0, Bytes::len);
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or(Limit::Sort)?;
        Ok(value)
    }
}

/// Truncates `text` at its first zero byte: Redis reads patterns and weights as C strings.
fn up_to_zero(text: &[u8]) -> &[u8] {
    &text[..memchr::memchr(0, text).unwrap_or(text.len())]
}

/// A weight as a number. Unlike elsewhere, Redis accepts leading spaces, and the empty string as 0.
fn score(weight: &[u8]) -> Result<f64, CommandError> {
    let text = up_to_zero(weight);
    let score = if text.is_empty() { Some(0.0) } else { parse_double(text.trim_ascii_start()) };
    let score = score.filter(|score| !score.is_subnormal());
    score.ok_or(CommandError::fixed("ERR One or more scores can't be converted into double"))
}

/// The elements at positions `places` in the collection's own order, or in reverse. Sets ignore
/// `reverse`.
fn elements(
    source: &Collection<'_>,
    places: Range<u64>,
    reverse: bool,
) -> Result<Vec<Bytes>, RunError> {
    if source.kind() == Kind::Set {
        let members = in_order(source, ascending)?.take(places.end as usize);
        let member = |item: Item| item.key.slice_ref(name_of(&item));
        let mut members = members.map(|item| item.map(member)).collect::<Result<Vec<_>, _>>()?;
        return Ok(members.split_off(members.len().min(places.start as usize)));
    }
    let (tree, element): (Tree, fn(Item) -> Bytes) = match source.kind() {
        Kind::List => (ELEMENTS, |item| item.value),
        _ => (BY_SCORE, |item| item.key.slice(SCORE_BYTES.min(item.key.len())..)),
    };
    let length = source.len(tree);
    let ranks = if reverse { length - places.end..length - places.start } else { places };
    source.items(tree, ranks, reverse).map(|item| item.map(element)).collect()
}

/// The elements that `SORT` returns, in result order.
fn select(
    run: &Run<'_>,
    source: &Collection<'_>,
    options: &Options<'_>,
) -> Result<Vec<Bytes>, RunError> {
    let length = source.len(Tree(0));
    let window = options.window(length);
    let (mut by, mut is_alpha) = (options.by.unwrap_or(Pattern::Element), options.is_alpha);
    if options.keeps_order {
        if source.kind() != Kind::Set || (options.destination.is_none() && !run.is_in_script()) {
            return elements(source, window, options.is_descending);
        }
        // As in Redis, sort anyway, so that stored data and scripts do not depend on a set's
        // internal order.
        (by, is_alpha) = (Pattern::Element, true);
    }
    let (mut weighted, mut kept) = (Vec::new(), MemoryBudget::new(run));
    for element in elements(source, 0..length, false)? {
        // Ties between numeric weights are broken by the elements; ties under `ALPHA` are not.
        let weight = match by.value(run, &element)? {
            text if is_alpha => (0.0, kept.add(text)?),
            text => (score(&text.unwrap_or_default())?, Some(element.clone())),
        };
        weighted.push((weight, element));
    }
    weighted.sort_by(|(left, _), (right, _)| {
        let order = left.partial_cmp(right).unwrap_or(Ordering::Equal);
        if options.is_descending { order.reverse() } else { order }
    });
    let selected = weighted.into_iter().take(window.end as usize).skip(window.start as usize);
    Ok(selected.map(|(_, element)| element).collect())
}

fn execute(run: &mut Run<'_>, may_store: bool) -> RunResult {
    let options = Options::parse(run, may_store)?;
    let key = run.key(1)?;
    let source = match run.find(&key)? {
        StoredValue::Collection(found) if matches!(found.kind(), Kind::Set | Kind::SortedSet) => {
            found
        }
        _ => run.open(&key, Kind::List)?,
    };
    let selected = select(run, &source, &options)?;
    let count = selected.len() * options.gets.len();
    let wanted = selected.iter().flat_map(|it| options.gets.iter().map(move |get| (it, get)));
    let Some(destination) = options.destination else {
        run.replies().array(count);
        for (element, get) in wanted {
            match get.value(run, element)? {
                Some(value) => run.replies().bulk(&value),
                None => run.replies().null(),
            }
        }
        return Ok(());
    };
    let key = run.key(destination)?;
    let (mut list, mut kept) = (run.create(&key, Kind::List), MemoryBudget::new(run));
    for (rank, (element, get)) in (0..).zip(wanted) {
        list.insert_at(ELEMENTS, rank, &kept.add(get.value(run, element)?)?.unwrap_or_default())?;
    }
    if count > 0 {
        run.notify(b'l', "sortstore", &key);
    }
    run.replies().integer(count as i64);
    run.save(list)
}

fn sort(run: &mut Run<'_>) -> RunResult {
    execute(run, true)
}

fn sort_ro(run: &mut Run<'_>) -> RunResult {
    execute(run, false)
}
