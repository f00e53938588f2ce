//! Tests of everything that a script can reach: each C function was reviewed, and all functions
//! survive extreme arguments.

use super::digest::digest_of;
use super::interpreter::Interpreter;
use crate::call::{CallPart, CallRequest, Script};
use crate::call_runner::CallRunner;
use crate::options::RespOptions;
use bytes::Bytes;
use flotilla_shard::Call;
use flotilla_shard::calls::{CallEnd, RunCalls};
use flotilla_shard::machine::{LockedRows, Overlay};
use mlua::{Table, Value};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The functions of Lua 5.1.5 that scripts get without a guard, by the reason why they need none. Before adding one, read
/// its source: for overflows of `int`, for numbers as strings and strings as numbers, and for loops and recursion.
const REVIEWED: [(&str, &str); 6] = [
    (
        "constant time, after reading at most two strings as numbers",
        "math.abs math.acos math.asin math.atan math.atan2 math.ceil math.cos math.cosh math.deg math.exp math.floor \
         math.fmod math.frexp math.ldexp math.log math.log10 math.mod math.modf math.pow math.rad math.sin math.sinh \
         math.sqrt math.tan math.tanh coroutine.create coroutine.running coroutine.status coroutine.yield gcinfo \
         ipairs made.ipairs pairs rawequal rawget select table.setn type",
    ),
    (
        "linear in one string or table, or in a result that needs memory; positions are clamped",
        "assert error next made.pairs string.byte string.len string.lower string.reverse string.sub string.upper \
         table.concat table.getn table.maxn tonumber tostring",
    ),
    (
        "each step calls a function, before which the time is checked",
        "table.foreach table.foreachi",
    ),
    (
        "only tables get metatables, so there is no `__gc`; those that scripts share are protected",
        "getmetatable setmetatable",
    ),
    ("compiled code cannot be loaded", "string.dump"),
    ("made only for searches that are quick", "made.gmatch"),
];

/// Lua code that returns the starting points for finding reachable functions: the globals, and
/// values that functions return.
const ROOTS: &str = "return { _G, { made = {
    ipairs = ipairs({}), pairs = pairs({}), gmatch = ('a'):gmatch('a'), wrap = coroutine.wrap(function() end),
    metatable_of_strings = getmetatable(''), metatable_of_null = getmetatable(cjson.null) } } }";

/// Adds the functions below `table` by their names, and whether they are in C. Metatables are followed, also protected ones.
fn walk(table: &Table, path: &str, found: &mut BTreeMap<String, bool>) {
    for pair in table.pairs::<String, Value>() {
        let (name, value) = pair.unwrap();
        match value {
            Value::Function(it) => _ = found.insert(format!("{path}{name}"), it.info().what == "C"),
            Value::Table(_) if name == "_G" => {}
            Value::Table(it) if name == "__index" => walk(&it, path, found),
            Value::Table(it) => walk(&it, &format!("{path}{name}."), found),
            Value::UserData(_) | Value::Thread(_) | Value::Error(_) => panic!("{path}{name}"),
            _ => {}
        }
    }
    table.metatable().iter().for_each(|metatable| walk(metatable, path, found));
}

fn reachable() -> BTreeMap<String, bool> {
    let (interpreter, mut found) = (Interpreter::new(Arc::default()), BTreeMap::new());
    let Ok((true, Value::Table(roots))) = interpreter.value_of(ROOTS) else { panic!("no roots") };
    for place in [1, 2] {
        walk(&roots.raw_get(place).unwrap(), "", &mut found);
    }
    for name in found.keys().filter_map(|name| name.strip_prefix("string.")) {
        let is_same = interpreter.value_of(&format!("return ('').{name} == string.{name}"));
        assert!(name.starts_with("__") || matches!(is_same, Ok((true, Value::Boolean(true)))));
    }
    found
}

#[test]
fn every_function_in_c_that_scripts_reach_was_reviewed() {
    let reachable = reachable();
    let found: BTreeSet<&str> =
        reachable.iter().filter(|(_, is_in_c)| **is_in_c).map(|(name, _)| &name[..]).collect();
    let reviewed = REVIEWED.iter().flat_map(|(_, names)| names.split_whitespace()).collect();
    let differing: Vec<_> = found.symmetric_difference(&reviewed).collect();
    assert!(differing.is_empty(), "not reviewed, or no longer there: {differing:?}");
}

#[rustfmt::skip]
const EXTREMES: &[&str] = &[
    "nil", "true", "0", "1", "-1", "-2", "0.5", "7999", "2^31 - 1", "2^31", "-2^31", "-2^31 - 1", "2^32", "2^53", "2^63",
    "-2^63", "1e308", "1/0", "-1/0", "0/0", "''", "'1'", "'-2'", "'2147483647'", "'0x80000000'", "'#'", "'%'", "'%b'",
    "'%99.99f%c%q%s'", "'!8i32c2147483647c0s'", "'\\27Lua'", "'\\221\\255\\255\\255\\255'", "('\\0'):rep(20000)",
    "('x*'):rep(4000)", "('.-'):rep(6000)", "('('):rep(300)", "('[='):rep(5000)", "('9'):rep(20000)", "{}", "{1, 2, 3}",
    "{[2^31 - 1] = 1, [-2^31] = 1}", "{1, [2] = 1, [4] = 1, [8] = 1, [2^30] = 1}", "cycle", "string", "_G", "cjson.null",
    "error", "unpack", "string.rep", "function() return true end", "function(...) return ... end",
    "coroutine.create(function(...) return ... end)", "setmetatable({}, {__index = rawget, __lt = error})",
    "unpack({}, 1, 7900)", "('1'):rep(900):byte(1, -1)",
];

/// Runs a script as a leader does, on keys that are all absent.
fn run(scripts: &CallRunner, code: String, time: Duration) -> CallEnd {
    let (source, database) = (Bytes::from(code), Default::default());
    let (digest, keys, arguments) = (digest_of(&source), Vec::new(), Vec::new());
    let script = Script { database, digest, source, keys, arguments, is_read_only: false };
    let request = CallRequest {
        protocol: Default::default(),
        transaction: None,
        rights: None,
        events: Default::default(),
        parts: vec![CallPart::Script(script)],
    };
    let call = Call { keys: Vec::new(), guards: Vec::new(), body: request.encode() };
    let rows = LockedRows { value_bytes_max: 1 << 20, version: 1, ..LockedRows::default() };
    scripts.run(
        &call,
        &mut Overlay::over_locked(Arc::new(rows), 1 << 20),
        Some(Instant::now() + time),
    )
}

/// The environment variable `RANDOM_SEED` selects other arguments, and `RANDOM_REQUESTS` sets the
/// number of invocations per function.
#[test]
fn every_function_survives_extreme_arguments() {
    let setting = |name, usual| std::env::var(name).map_or(usual, |it| it.parse().unwrap());
    let (seed, calls) = (setting("RANDOM_SEED", 1), setting("RANDOM_REQUESTS", 25));
    let test = move || {
        let (scripts, mut random) =
            (CallRunner::new(RespOptions::default()), StdRng::seed_from_u64(seed));
        let names =
            reachable().into_keys().filter(|it| !it.contains("__") && !it.starts_with("made"));
        for name in names.flat_map(|name| std::iter::repeat_n(name, calls as usize)) {
            let count = random.random_range(1..=4);
            let arguments = (0..count).map(|_| EXTREMES[random.random_range(0..EXTREMES.len())]);
            let call = format!("{name}({})", arguments.collect::<Vec<_>>().join(", "));
            let code = format!(
                "local cycle = {{}} cycle[1] = cycle local result = {call} \
                 return type(result) == 'function' and result() or result"
            );
            // Let the deadline fall at a random point of the script.
            let (begun, time) =
                (Instant::now(), Duration::from_micros(random.random_range(0..5000)));
            let end = run(&scripts, code, time);
            let has_panicked = ["too many values at once", "has panicked"]
                .iter()
                .any(|text| format!("{end:?}").contains(text));
            assert!(!has_panicked && begun.elapsed() < flotilla_testkit::DEADLINE, "{call}");
        }
        let end = run(&scripts, "return #string".to_owned(), flotilla_testkit::DEADLINE);
        assert_eq!(end, CallEnd::Done(":0\r\n".into()));
    };
    let (sender, ended) = std::sync::mpsc::channel();
    // Run on the thread pool for calls, which has a larger stack.
    flotilla_shard::calls::Threads::default().spawn(Box::new(move || {
        test();
        sender.send(()).unwrap();
    }));
    ended.recv().unwrap_or_else(|_| panic!("with seed {seed}"));
}

#[test]
fn a_thread_ends_with_its_interpreter() {
    let scripts = CallRunner::new(RespOptions::default());
    let thread =
        std::thread::spawn(move || run(&scripts, "return 1".into(), flotilla_testkit::DEADLINE));
    assert_eq!(thread.join().unwrap(), CallEnd::Done(":1\r\n".into()));
}
