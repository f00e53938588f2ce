//! Scripts with arguments that would crash Lua's own functions, or make them run for hours.
#![cfg(feature = "server")]

use crate::kit::Served;

/// A table of 30 items whose length is 2²⁹.
const SPARSE: &str = "local code = 'return {' for i = 0, 29 do code = code .. '[' .. 2^i .. ']=1,' end \
                      local t = loadstring(code .. '}')()";

/// Runs each script, and checks that its reply contains the text that is paired with it.
fn check(scripts: &[(&str, &str)]) {
    let served = Served::in_memory(&[]);
    let mut client = served.client();
    for (code, words) in scripts {
        client.send_words(&["EVAL", code, "0"]);
        let reply = client.text();
        assert!(reply.contains(words), "{code:.200}: {reply:.200}");
    }
    served.stop();
}

/// Runs the scripts concurrently, and checks that each is aborted at its time limit.
fn check_ended(scripts: &[&str]) {
    let served = Served::in_memory(&[]);
    let mut clients: Vec<_> = scripts.iter().map(|_| served.client()).collect();
    clients.iter_mut().zip(scripts).for_each(|(it, code)| it.send_words(&["EVAL", code, "0"]));
    let replies = clients.iter_mut().zip(scripts).map(|(it, code)| (code, it.text()));
    let wrong: Vec<String> = replies
        .filter(|(_, reply)| !reply.starts_with("-ERR the script was ended after"))
        .map(|(code, reply)| format!("{code:.100}: {reply:.100}"))
        .collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    served.stop();
}

#[test]
fn unpack_refuses_ranges_that_overflow() {
    check(&[
        ("return {unpack({1, 2, 3}, -2, 2147483647)}", "too many results to unpack"),
        ("return {unpack({1, 2, 3}, '0', '2147483647')}", "too many results to unpack"),
        ("return {unpack({1, 2, 3}, 2^31, -1)}", "too many results to unpack"),
        ("return {unpack({1, 2, 3}, -2^31)}", "too many results to unpack"),
        ("return select('#', unpack({}, 2^31 - 2, 2^31 - 1))", ":2\r\n"),
        ("return select('#', unpack({}, -2^31, -2^31))", ":1\r\n"),
        ("return {unpack({1, 2, 3}, '2')}", "*2\r\n:2\r\n:3\r\n"),
        ("return {unpack({1, 2, 3}, nil, 1.5)}", "*1\r\n:1\r\n"),
        ("local n = unpack(nil)", "user_script:1: bad argument #1 to 'unpack' (table expected"),
    ]);
}

#[test]
fn patterns_are_limited_for_numbers_too_and_under_each_name() {
    for name in ["find", "match", "gmatch", "gfind", "gsub"] {
        let third = if name == "gsub" { "''" } else { "1" };
        let call = format!("local f = string.{name}(1, ('x*'):rep(1000000), {third}) f()");
        check(&[(&call, "pattern")]);
    }
    check(&[("return ('ab'):rep(10000):find(('ab'):rep(6000))", ":1\r\n")]);
}

#[test]
fn searches_are_interrupted() {
    check_ended(&[
        "for _ in string.gfind(('a'):rep(100000), '.-.-.-x') do end",
        "return string.find(11111111111111, ('1*'):rep(40) .. 'x')",
        "return ('a'):rep(3000000):find(('.'):rep(9000) .. 'x')",
        "return ('[x' .. ('a'):rep(5000)):find('%b[x.-.-.-.-]')",
        "return ('a'):rep(300000):gsub('', ('%0'):rep(300000))",
    ]);
}

/// Lua formats the position anew for each `%1`.
#[test]
fn replacements_by_positions_are_interrupted() {
    check_ended(&["return #('12345678'):gsub('()', ('%1'):rep(3e6))"]);
}

#[test]
fn a_long_text_is_replaced_by_a_table_in_time() {
    check(&[("return #(('a'):rep(1100000):gsub('.', {a = 'b'}))", ":1100000\r\n")]);
}

#[test]
fn a_long_list_is_sorted() {
    let sort = |item: &str, count: u32| {
        format!(
            "local t = {{}} for i = 1, {count} do t[i] = {item} end table.sort(t) \
             for i = 2, #t do if t[i] < t[i - 1] then return 0 end end return #t"
        )
    };
    check(&[
        (&sort("i * 7919 % 100003 / 2 - 9", 6000), ":6000\r\n"),
        (&sort("i * 7919 % 13 .. '\\0\\200' .. i % 1000", 6000), ":6000\r\n"),
        (&sort("i == 9 and '1' or i", 6000), "attempt to compare"),
    ]);
}

#[test]
fn functions_of_tables_are_interrupted() {
    check_ended(&[
        "table.insert({}, 2^31, 1)",
        &format!("{SPARSE} table.insert(t, 1, 1)"),
        &format!("{SPARSE} table.remove(t, 1)"),
        "local s, t = ('\\0'):rep(1000000), {} for i = 1, 50000 do t[i] = s end table.sort(t)",
        "local s, t = ('1'):rep(1000000), {} for i = 1, 50000 do t[i] = s end table.sort(t, math.ldexp)",
    ]);
}

#[test]
fn coroutines_and_the_compiler_are_interrupted() {
    check_ended(&[
        "local function f(d) for i = 1, d > 0 and 5 or 0 do coroutine.wrap(f)(d - 1) end end f(50)",
        "loadstring('return ' .. ('a or '):rep(500000) .. 'a')",
        &format!("return {}a", "a or ".repeat(500_000)),
    ]);
}

#[test]
fn one_long_string_as_many_arguments_is_refused() {
    let many = "local s, t = ('1'):rep(1000000), {} for i = 1, 900 do t[i] = s end";
    for call in [
        "math.max(unpack(t))",
        "math.min(unpack(t))",
        "string.format(('%d'):rep(900), unpack(t))",
        "struct.pack(('s'):rep(900), unpack(t))",
        "redis.log(0, unpack(t))",
    ] {
        check(&[(&format!("{many} return {call}"), "too large together")]);
    }
}

#[test]
fn guarded_functions_do_what_those_of_lua_do() {
    let numbers = "local t = {} for i = 1, 300 do t[i] = i end";
    check(&[
        (
            &format!("{numbers} table.insert(t, 2, 0) return {{#t, t[1], t[2], t[3], t[301]}}"),
            ":301\r\n:1\r\n:0\r\n:2\r\n:300\r\n",
        ),
        (
            &format!("{numbers} return {{table.remove(t, '2'), #t, t[2], t[299]}}"),
            ":2\r\n:299\r\n:3\r\n:300\r\n",
        ),
        ("local t = {1} table.insert(t, -1, 5) return {t[-1], t[2]}", ":5\r\n:1\r\n"),
        ("return select('#', table.remove({}, 1))", ":0\r\n"),
        ("local t = {} for i = 1, 9000 do t[i] = -i end table.sort(t) return t[1]", ":-9000\r\n"),
        (
            "return loadstring(('local a = 1 do end '):rep(150) .. (' '):rep(9000) .. 'return 7')()",
            ":7\r\n",
        ),
        ("return select(2, loadstring('x x', '=name'))", "name:1: '=' expected near 'x'"),
        (
            &format!("{} x x", " ".repeat(9000)),
            "Error compiling script (new function): user_script:1: '='",
        ),
        (
            "return select(2, loadstring(string.dump(function() end)))",
            "compiled code is not accepted",
        ),
        ("return {pcall(coroutine.wrap(function() error({err = 'E x'}) end))}", "E x"),
        ("return {pcall(struct.unpack, 'i', 'abcd', 0/0)}", "offset must be 1 or greater"),
        ("return {pcall(struct.unpack, '!4bi', 'abcd', 1e300)}", "data string too short"),
    ]);
}
