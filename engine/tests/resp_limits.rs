//! A command that Redis would execute but a node refuses fails its whole transaction or script.
#![cfg(feature = "server")]

use crate::kit::{Client, Served, TestCluster, builder_in, serve_redis};
use std::path::Path;
use tokio::runtime::Runtime;

/// Lua expressions that catch an error of `f` and continue.
const CATCHES: [&str; 5] = [
    "pcall(f)",
    "xpcall(f, function() end)",
    "coroutine.resume(coroutine.create(f))",
    "pcall(coroutine.wrap(f))",
    "load(f)",
];

/// Keys that are deleted around a refused command: in its shard, and in another one.
const VICTIMS: [&str; 2] = ["b", "z"];

/// Sends `requests` as a transaction, and returns the reply to `EXEC`.
fn transaction(client: &mut Client, requests: &[&str]) -> String {
    client.check("MULTI", "+OK\r\n");
    requests.iter().for_each(|request| client.check(request, "+QUEUED\r\n"));
    client.ask("EXEC")
}

/// Runs `code` between two writes.
fn script(client: &mut Client, code: &str, victim: &str, arguments: &str) -> String {
    let code = format!("redis.call('del', KEYS[1]) {code} redis.call('set', KEYS[2], 1)");
    client.ask(&format!("EVAL \"{code}\" 2 {victim} after {arguments}"))
}

/// Checks that `ask` is refused with `error` and has no effect. Otherwise records in `wrong` what
/// happened.
fn expect_whole(
    client: &mut Client,
    (what, victim, error): (&str, &str, &str),
    wrong: &mut Vec<String>,
    ask: impl FnOnce(&mut Client) -> String,
) {
    client.check(&format!("SET {victim} kept"), "+OK\r\n");
    let reply = ask(client);
    let left = (client.ask(&format!("EXISTS {victim}")), client.ask("DEL after"));
    let is_refused = reply.starts_with("-ERR") && reply.contains(error);
    if !is_refused || left != (":1\r\n".to_owned(), ":0\r\n".to_owned()) {
        wrong.push(format!("{what:.70} with {victim}: {reply:.120?}, {left:?}"));
    }
}

#[test]
fn a_limit_of_a_command_fails_its_transaction_or_script() {
    let served = Served::in_memory(&["m"]);
    let (mut client, mut wrong) = (served.client(), Vec::new());
    client.ask(&format!("SADD a:set {}", "x".repeat(1 << 20)));
    client.ask(&format!("RPUSH a:ones{}", " 1".repeat(9)));
    client.ask("SETBIT a:full1 67108863 1");
    for (request, error) in [
        ("SRANDMEMBER a:set -100", "the reply exceeds"),
        ("SORT a:ones BY a:full* ALPHA", "the values to sort"),
        (&format!("SSCAN a:set 0 MATCH *{}y", "x".repeat(1000)), "the pattern is too long"),
        ("APPEND a:full1 x", "string exceeds"),
        ("SETRANGE a:new 8388608 x", "string exceeds"),
        ("SETBIT a:new 67108864 1", "string exceeds"),
        ("LCS a:full1 a:full1", "too long for LCS"),
        (&format!("SET {} 1", "a".repeat(5000)), "the key of 5000 bytes"),
        (&format!("RPUSH {} 1", "a".repeat(5000)), "the key of 5000 bytes"),
        ("SET \"\" 1", "the key is empty"),
        (&format!("PUBLISH {} 1", "a".repeat(5000)), "the name of a channel"),
    ] {
        for victim in VICTIMS {
            expect_whole(&mut client, (request, victim, error), &mut wrong, |client| {
                transaction(client, &[&format!("DEL {victim}"), request, "SET after 1"])
            });
            let code = "redis.pcall(unpack(ARGV))";
            expect_whole(
                &mut client,
                (&format!("pcall {request}"), victim, error),
                &mut wrong,
                |it| script(it, code, victim, request),
            );
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    served.stop();
}

#[test]
fn a_collection_that_is_too_large_to_copy_fails_its_transaction_or_script() {
    let served = Served::in_memory(&["m"]);
    let (mut client, mut wrong) = (served.client(), Vec::new());
    for length in 1..=9 {
        client.check(&format!("RPUSH a:list {}", "x".repeat(4_000_000)), format!(":{length}\r\n"));
    }
    let (request, victim) = ("COPY a:list a:copy", "b");
    let what = (request, victim, "above 32 MiB");
    expect_whole(&mut client, what, &mut wrong, |client| {
        transaction(client, &[&format!("DEL {victim}"), request, "SET after 1"])
    });
    let code = "redis.pcall(unpack(ARGV))";
    expect_whole(&mut client, what, &mut wrong, |it| script(it, code, victim, request));
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    client.check("LLEN a:list", ":9\r\n");
    // The limit does not hold for another shard.
    client.check("RENAME a:list z", "+OK\r\n");
    client.check("LLEN z", ":9\r\n");
    served.stop();
}

#[test]
fn no_script_catches_a_limit() {
    let served = Served::in_memory(&["m"]);
    let (mut client, mut wrong) = (served.client(), Vec::new());
    client.ask("SETBIT a:full 67108863 1");
    let large = "local s = redis.call('get', 'a:full')";
    let limits = [
        ("redis.call('append', 'a:full', 'x')", "string exceeds"),
        ("S redis.call('set', 'a', s .. 'x')", "the value of 8388609 bytes"),
        ("S redis.call('del', s, s, s, s, s)", "too large together"),
        ("S s = s .. s .. s .. s .. s .. s .. s .. s", "64 MiB of memory"),
        ("S cmsgpack.pack(s, s, s, s, s, s, s, s)", "64 MiB of memory"),
        ("S for i = 1, 10 do redis.call('publish', 'c', s) end", "too large together"),
        ("local k = 'a:full' redis.call('mget', k, k, k, k, k, k, k, k, k)", "the reply exceeds"),
        ("bit.bor(('1'):rep(1001):byte(1, -1))", "1000 values"),
        ("cmsgpack.unpack(('1'):rep(1001))", "1000 values"),
        ("struct.unpack(('b'):rep(1001), ('1'):rep(1001))", "1000 values"),
        ("cmsgpack.unpack(string.char(145):rep(200) .. '1')", "nested"),
        ("string.find('1', ('x*'):rep(6000))", "pattern"),
    ];
    for (at, (code, error)) in limits.iter().enumerate() {
        // Try all ways of catching errors only for two limits: one error of a command, and one of
        // Lua itself.
        let catches = if [0, 3].contains(&at) { &CATCHES[..] } else { &CATCHES[..1] };
        for (catch, victim) in catches.iter().zip(VICTIMS.iter().cycle()) {
            let body = code.strip_prefix('S').map_or(code.to_string(), |it| format!("{large}{it}"));
            let whole = format!("local function f() {body} end {catch}");
            expect_whole(
                &mut client,
                (&format!("{catch}: {code}"), victim, error),
                &mut wrong,
                |it| script(it, &whole, victim, "x"),
            );
        }
    }
    let deep = "local t = {} for i = 1, 70 do t = {t} end do return t end";
    let long = format!("{large} do return {{s, s, s, s, s, s, s, s, 1}} end");
    for (code, error) in [(deep, "nested"), (&long, "larger than 64 MiB")] {
        expect_whole(&mut client, (code, "b", error), &mut wrong, |it| script(it, code, "b", "x"));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    served.stop();
}

/// Lua reports a lack of memory for its stack as if there were too many values.
#[test]
fn a_stack_that_finds_no_memory_fails_its_script() {
    let fill = "local s, t, kept = ('x'):rep(1000000), {}, {} for i = 1, 7000 do t[i] = i end \
                local function left() return 2^26 - collectgarbage('count') * 1024 end \
                while left() > 60000 do kept[#kept + 1] = s:sub(1, math.min(left() - 50000, #s - #kept)) end";
    let mut wrong = Vec::new();
    for code in ["redis.call('rpush', 'a', unpack(t))", "pcall(unpack, t)", "s:byte(1, 7000)"] {
        let served = Served::in_memory(&[]);
        expect_whole(&mut served.client(), (code, "b", "64 MiB of memory"), &mut wrong, |it| {
            script(it, &format!("{fill} {code}"), "b", "x")
        });
        served.stop();
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_transaction_appends_to_more_than_a_log_entry_holds() {
    let served = Served::in_memory(&[]);
    let mut client = served.client();
    for key in 1..=5 {
        client.check(&format!("SETRANGE {key} 6999999 x"), ":7000000\r\n");
    }
    // Once this works, the new cluster has completed its upgrade to the newest format.
    client.check("RPUSH list 1", ":1\r\n");
    let appends = ["APPEND 1 x", "APPEND 2 x", "APPEND 3 x", "APPEND 4 x", "APPEND 5 x"];
    assert_eq!(transaction(&mut client, &appends), format!("*5\r\n{}", ":7000001\r\n".repeat(5)));
    served.stop();
}

#[test]
fn a_transaction_that_may_meet_a_limit_counts_the_subscribers_of_all_nodes() {
    let (_cluster, nodes) = TestCluster::serve_three();
    let mut subscribers: Vec<_> = nodes.iter().map(|node| node.client()).collect();
    subscribers.iter_mut().for_each(|it| _ = it.ask("SUBSCRIBE c"));
    let mut client = nodes[0].client();
    client.await_reply("PUBLISH c m", ":3");
    client.await_reply("RPUSH list 1", ":");
    for request in ["APPEND k x", "COPY k l", "LCS k l IDX"] {
        let reply = transaction(&mut client, &["PUBLISH d m", request, "PUBLISH c m", "GET k"]);
        assert!(reply.starts_with("*4\r\n:0\r\n"), "{request}: {reply:?}");
        assert!(reply.ends_with(":3\r\n$1\r\nx\r\n"), "{request}: {reply:?}");
    }
}

#[test]
fn an_error_that_redis_gives_too_fails_only_its_command() {
    let served = Served::in_memory(&["m"]);
    let mut client = served.client();
    client.ask("RPUSH a:list 1");
    for request in ["APPEND a:list x", "SETRANGE a 536870912 x", "RENAME a:none a", "SADD a:list 1"]
    {
        for victim in VICTIMS {
            let reply = transaction(&mut client, &[request, &format!("SET {victim} 1")]);
            assert!(reply.starts_with("*2\r\n-") && reply.ends_with("+OK\r\n"), "{reply}");
            assert_eq!(
                script(&mut client, "redis.pcall(unpack(ARGV))", victim, request),
                "$-1\r\n"
            );
            client.check(&format!("DEL {victim} after"), ":1\r\n");
        }
    }
    served.stop();
}

#[test]
fn a_refused_transaction_selects_no_database() {
    let served = Served::in_memory(&[]);
    let mut client = served.client();
    client.ask("SET a 0");
    assert!(transaction(&mut client, &["SELECT 1", "GET \"\""]).starts_with("-ERR the key is"));
    client.check("GET a", "$1\r\n0\r\n");
    served.stop();
}

#[test]
fn a_limit_in_a_pipeline_fails_only_its_request() {
    let served = Served::in_memory(&[]);
    let mut client = served.client();
    client.ask(&format!("SADD s {}", "x".repeat(1 << 20)));
    client.send_inline("SADD s a\r\nSADD s b\r\nSRANDMEMBER s -1000\r\nSADD s c\r\nSCARD s");
    let replies = [(); 5].map(|()| client.text());
    assert!(replies[2].starts_with("-ERR the reply exceeds"), "{:.100}", replies[2]);
    assert_eq!([0, 1, 3, 4].map(|at| &replies[at]), [":1\r\n", ":1\r\n", ":1\r\n", ":4\r\n"]);
    served.stop();
}

#[test]
fn a_full_disk_refuses_only_the_calls_that_store() {
    let (runtime, directory) = (Runtime::new().unwrap(), tempfile::tempdir().unwrap());
    let serve = |reserve, test: &dyn Fn(&mut Client)| {
        let builder = builder_in(&directory).split_at(["m"]).segment_bytes(12 << 20);
        let engine = runtime.block_on(builder.disk_reserve_bytes(reserve).start()).unwrap();
        let server = serve_redis(&engine, 10);
        test(&mut Client::connect(server.address()));
        drop(server);
        runtime.block_on(engine.shutdown()).unwrap();
    };
    serve(1 << 20, &|client| {
        for request in ["SADD a 1 2 3", "SADD z 3 4 5", "SADD b 1", "SADD y 1"] {
            assert!(client.ask(request).starts_with(':'));
        }
    });
    // A disk reserve larger than any disk, so that the disk counts as full.
    serve(1 << 60, &|client| {
        client.await_reply("SET c 1", "DISKFULL");
        client.check("SINTER a z", "*1\r\n$1\r\n3\r\n");
        client.check("EVAL \"return #redis.call('sunion', 'a', 'z')\" 2 a z", ":5\r\n");
        assert_eq!(transaction(client, &["SCARD a", "SCARD z"]), "*2\r\n:3\r\n:3\r\n");
        assert_eq!(transaction(client, &["SREM a 1", "SREM z 5"]), "*2\r\n:1\r\n:1\r\n");
        for stores in ["SADD z 9", "SET c 1", "SUNIONSTORE x a z"] {
            assert!(transaction(client, &["DEL b y", "SCARD a", stores]).starts_with("-DISKFULL"));
        }
        client.check("EVAL \"return redis.call('del', 'b', 'y')\" 2 b y", ":2\r\n");
    });
}

/// The text of a file, or of all files below a folder, without their unit tests.
fn text_below(path: &Path) -> String {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| text_below(&entry.unwrap().path())).collect(),
        Err(_) => {
            let text = std::fs::read_to_string(path).unwrap();
            text.split("#[cfg(test)]").next().unwrap().to_owned()
        }
    }
}

/// An error of a data command that Redis does not have must be a `Limit`. Otherwise the rest of its
/// transaction would run.
#[test]
fn errors_that_fail_alone_were_recorded_from_redis() {
    /// Exceptions: an error of Redis 7.0 for which no reply is recorded, and the error for an
    /// unsupported feature.
    const OTHERS: &str =
        "ERR The specified keys must contain string values ERR accesses to keys are not timed here";
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let recorded = text_below(&root.join("tests/resp")).replace("\\'", "'");
    let of_redis: String = recorded.lines().filter(|it| !it.starts_with("<differs")).collect();
    let places = "collections arguments.rs expiry.rs keys.rs lcs.rs numbers.rs object.rs reply.rs strings.rs \
                  times.rs ../call ../database.rs";
    for place in places.split(' ') {
        let source = text_below(&root.join("redis/src/commands").join(place));
        for (at, _) in source.match_indices("\"ERR ") {
            let text = source[at + 1..].split(['"', '{', '\\']).next().unwrap().trim_end();
            assert!(of_redis.contains(text) || OTHERS.contains(text), "{place}: {text}");
        }
    }
}
