//! `SORT` and `SORT_RO`: sort the elements of a list, set or sorted set, and return them or the
//! values of keys derived from them.
//!
//! The keys that `BY` and `GET` derive are not known before the command runs, so permissions cannot
//! be checked key by key. As in Redis, only users who may read all keys can use these options.
//!
//! What is absent: locales. `ALPHA` compares bytes, as Redis does with `STORE` or in the locale `C`.

use super::hashes;
use super::lists::ELEMENTS;
use super::scan::{BY_NAME, BY_SCORE, count_of, in_order, name_of};
use super::sets::ascending;
use super::sizes::reserve;
use super::sorter::{Element, Sorter};
use crate::acl::AclRequest;
use crate::call::{Collection, Run, RunError, RunResult, StoredValue};
use crate::commands::command::{Command, ONE_KEY, commands};
use crate::commands::numbers::parse_double;
use crate::error::CommandError;
use crate::limit::Limit;
use bytes::Bytes;
use flotilla_shard::collection::{Item, Kind, Tree};
use std::cmp::Ordering;
use std::collections::HashSet;
use std::hash::BuildHasher as _;
use std::ops::Range;

/// The length of the score with which the keys of [`BY_SCORE`] begin.
const SCORE_BYTES: usize = 8;

/// The memory that a call keeps for each key that it has read, besides the key.
const GUARD_BYTES: usize = 64;

type Elements<'c> = Box<dyn Iterator<Item = Result<Bytes, RunError>> + 'c>;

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
    fn value(
        self,
        run: &Run<'_>,
        element: &Bytes,
        budget: &mut MemoryBudget,
    ) -> Result<Option<Bytes>, RunError> {
        run.check()?;
        let (key, field) = match self {
            Pattern::Element => return Ok(Some(element.clone())),
            Pattern::Nothing => return Ok(None),
            Pattern::Key { before, after, field } => ([before, element, after].concat(), field),
        };
        if budget.keys.insert(budget.keys.hasher().hash_one(&key)) {
            budget.take(key.len() + GUARD_BYTES)?;
        }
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

/// Limits the memory for the keys that `BY` and `GET` read, and for the values that `STORE` writes.
struct MemoryBudget {
    /// The hashes of the keys that are counted already.
    keys: HashSet<u64>,
    bytes: usize,
    bytes_max: usize,
}

impl MemoryBudget {
    fn new(run: &Run<'_>) -> MemoryBudget {
        MemoryBudget {
            keys: HashSet::new(),
            bytes: 0,
            bytes_max: run.scope.options.reply_bytes_max,
        }
    }

    fn take(&mut self, bytes: usize) -> RunResult {
        self.bytes += bytes;
        if self.bytes > self.bytes_max { Err(Limit::Sort.into()) } else { reserve(self.bytes) }
    }
}

/// An element with what it is sorted by.
struct Weighted {
    element: Box<[u8]>,
    score: f64,
    /// The value that `BY` names, under `ALPHA`.
    text: Option<Box<[u8]>>,
}

impl Element for Weighted {
    fn heap_bytes(&self) -> usize {
        self.element.len() + self.text.as_ref().map_or(0, |text| text.len())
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
fn elements<'c>(
    source: &'c Collection<'_>,
    places: Range<u64>,
    reverse: bool,
) -> Result<Elements<'c>, RunError> {
    let (tree, element): (Tree, fn(Item) -> Bytes) = match source.kind() {
        Kind::List => (ELEMENTS, |item| item.value),
        Kind::Set => (BY_NAME, |item| item.key.slice_ref(name_of(&item))),
        _ => (BY_SCORE, |item| item.key.slice(SCORE_BYTES.min(item.key.len())..)),
    };
    let is_set = source.kind() == Kind::Set;
    if is_set && source.encoding() == 0 {
        let members = in_order(source, ascending)?.take(places.end as usize);
        return Ok(Box::new(
            members.skip(places.start as usize).map(move |item| item.map(element)),
        ));
    }
    let (length, reverse) = (source.len(tree), reverse && !is_set);
    let ranks = if reverse { length - places.end..length - places.start } else { places };
    Ok(Box::new(source.items(tree, ranks, reverse).map(move |item| item.map(element))))
}

/// The elements that `SORT` returns, in result order.
fn select<'c>(
    run: &Run<'_>,
    source: &'c Collection<'_>,
    options: &Options<'_>,
    budget: &mut MemoryBudget,
) -> Result<Elements<'c>, RunError> {
    let length = count_of(source);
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
    let reads_keys = matches!(by, Pattern::Key { .. });
    let are_distinct = source.kind() != Kind::List;
    if reads_keys && are_distinct && length > (budget.bytes_max / GUARD_BYTES) as u64 {
        return Err(Limit::Sort.into());
    }
    let is_by_text = is_alpha && reads_keys;
    let wanted = if window.is_empty() { 0 } else { window.end as usize };
    let mut sorter = Sorter::new(run, wanted, |left: &Weighted, right: &Weighted| {
        // Ties between numeric weights are broken by the elements; ties under `ALPHA` are not.
        let order = match left.score.partial_cmp(&right.score).unwrap_or(Ordering::Equal) {
            _ if is_by_text => left.text.cmp(&right.text),
            order => order.then_with(|| left.element.cmp(&right.element)),
        };
        if options.is_descending { order.reverse() } else { order }
    });
    sorter.check_count(length)?;
    for element in elements(source, 0..length, false)? {
        let element = element?;
        let weight = by.value(run, &element, budget)?;
        let score = if is_alpha { 0.0 } else { score(weight.as_deref().unwrap_or_default())? };
        let text = weight.as_deref().filter(|_| is_by_text).map(Box::from);
        sorter.add(Weighted { element: Box::from(&element[..]), score, text })?;
    }
    let selected = sorter.finish()?.into_iter().skip(window.start as usize);
    Ok(Box::new(selected.map(|it| Ok(Bytes::from(it.element)))))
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
    let (mut budget, window) = (MemoryBudget::new(run), options.window(count_of(&source)));
    let selected = select(run, &source, &options, &mut budget)?;
    let count = (window.end - window.start) as usize * options.gets.len();
    let Some(destination) = options.destination else {
        run.replies().array(count);
        for element in selected {
            let element = element?;
            for get in &options.gets {
                match get.value(run, &element, &mut budget)? {
                    Some(value) => run.replies().bulk(&value),
                    None => run.replies().null(),
                }
            }
        }
        return Ok(());
    };
    let key = run.key(destination)?;
    let mut list = run.create(&key, Kind::List);
    for element in selected {
        let element = element?;
        for get in &options.gets {
            let value = get.value(run, &element, &mut budget)?.unwrap_or_default();
            budget.take(value.len())?;
            list.insert_at(ELEMENTS, u64::MAX, &value)?;
        }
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
