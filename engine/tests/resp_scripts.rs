//! Lua scripts over several shards, nodes and clients. Their replies are compared with those of a Redis in
//! `resp/scripts/lua.txt`.
#![cfg(feature = "server")]

use crate::kit::{Client, Served, ServedCluster};

/// A read-modify-write script, which loses increments unless it runs atomically.
const ADD: &str = "EVAL \"local n = tonumber(redis.call('get', KEYS[1]) or 0) + 1 \
                   redis.call('set', KEYS[1], n) return n\" 1";

#[test]
fn scripts_and_other_writes_on_one_key_lose_nothing() {
    const CLIENTS: usize = 12;
    const ROUNDS: usize = 25;
    let cluster = ServedCluster::start(&["k"]);
    let clients: Vec<Client> = (0..CLIENTS / 3).flat_map(|_| cluster.clients()).collect();
    std::thread::scope(|scope| {
        for (number, mut client) in clients.into_iter().enumerate() {
            scope.spawn(move || {
                for _ in 0..ROUNDS {
                    let request = if number % 4 == 0 {
                        "INCR count".to_owned()
                    } else {
                        format!("{ADD} count")
                    };
                    let reply = client.ask(&request);
                    assert!(reply.starts_with(':'), "{request}: {reply}");
                }
            });
        }
    });
    let total = (CLIENTS * ROUNDS).to_string();
    let expected = format!("${}\r\n{total}\r\n", total.len());
    assert_eq!(cluster.clients()[0].ask("GET count"), expected);
    cluster.stop();
}

#[test]
fn a_loaded_script_is_known_at_every_node() {
    let cluster = ServedCluster::start(&[]);
    let mut clients = cluster.clients();
    let loaded = clients[0].ask("SCRIPT LOAD \"return 42\"");
    let digest = loaded.lines().nth(1).expect("a digest").to_owned();
    for client in &mut clients {
        assert_eq!(client.ask(&format!("EVALSHA {digest} 0")), ":42\r\n");
    }
    // Within a transaction too.
    let loaded = clients[0].ask("SCRIPT LOAD \"return 43\"");
    let digest = loaded.lines().nth(1).expect("a digest").to_owned();
    assert_eq!(clients[2].ask("MULTI"), "+OK\r\n");
    assert_eq!(clients[2].ask(&format!("EVALSHA {digest} 1 k")), "+QUEUED\r\n");
    assert_eq!(clients[2].ask("EXEC"), "*1\r\n:43\r\n");
    drop(clients);
    cluster.stop();
}

#[test]
fn a_script_finds_its_shards() {
    // Shards begin at "", c, k and n.
    let served = Served::start(10);
    let mut client = served.client();
    for request in ["SET a 1", "SET d 2", "SET z 3"] {
        assert_eq!(client.ask(request), "+OK\r\n");
    }
    // A key that is not declared, or not the right one.
    assert_eq!(client.ask("EVAL \"return redis.call('get', 'd')\" 0"), "$1\r\n2\r\n");
    assert_eq!(client.ask("EVAL \"return redis.call('get', ARGV[1])\" 1 a z"), "$1\r\n3\r\n");
    assert_eq!(client.ask("EVAL \"return redis.call('keys', 'z*')\" 0"), "*1\r\n$1\r\nz\r\n");
    // Keys of several shards: declared, found on the way, named by the value of another one, or listed.
    for (script, keys, reply) in [
        ("return redis.call('incr', KEYS[1]) + redis.call('incr', KEYS[2])", "2 a z", ":6"),
        ("redis.call('set', 'a', 'z') return redis.call('incr', 'z')", "1 a", ":5"),
        ("return redis.call('incr', redis.call('get', 'a'))", "0", ":6"),
        (
            "redis.call('set', 'n' .. redis.call('incr', 'd'), 1) return redis.call('dbsize')",
            "1 a",
            ":4",
        ),
        ("return redis.call('del', unpack(redis.call('keys', '*')))", "0", ":4"),
    ] {
        assert_eq!(
            client.ask(&format!("EVAL \"{script}\" {keys}")),
            format!("{reply}\r\n"),
            "{script}"
        );
    }
    assert_eq!(client.ask("DBSIZE"), ":0\r\n");
    drop(client);
    served.stop();
}

/// The script runs longer than its locks last. If it failed with `TRYAGAIN`, a client would retry
/// it forever.
#[test]
fn an_endless_script_over_shards_is_ended_with_its_error() {
    let served = Served::start(10);
    let mut client = served.client();
    let reply = client.ask("EVAL \"redis.call('mset', 'a', 1, 'z', 1) while true do end\" 2 a z");
    assert!(reply.starts_with("-ERR the script was ended after"), "{reply}");
    assert_eq!(client.ask("EXISTS a z"), ":0\r\n");
    drop(client);
    served.stop();
}

/// Each request of a connection sees the effects of those before it, whichever keys scripts use.
#[test]
fn scripts_keep_their_place_in_a_pipeline() {
    let served = Served::start(10);
    let mut client = served.client();
    let read = "return redis.call('get', ARGV[1])";
    let write = "return redis.call('set', ARGV[1], 'new')";
    client.ask(&format!("EVAL \"{read}\" 1 a a"));
    client.ask(&format!("EVAL \"{write}\" 1 a a"));
    for round in 0..100 {
        client.send(&format!("SET b {round}"));
        client.send(&format!("EVAL \"{read}\" 1 a b"));
        client.send(&format!("EVAL \"{write}\" 1 a b"));
        client.send("GET b");
        let replies: Vec<String> = (0..4).map(|_| client.text()).collect();
        let text = round.to_string();
        assert_eq!(replies[1], format!("${}\r\n{text}\r\n", text.len()));
        assert_eq!(replies[3], "$3\r\nnew\r\n");
    }
    drop(client);
    served.stop();
}

/// State that a script leaves in its Lua interpreter is not visible to later scripts.
#[test]
fn scripts_with_many_values_end_and_leave_nothing() {
    let served = Served::start(10);
    let mut client = served.client();
    let many: String = (0..9000).map(|n| format!(" {n}")).collect();
    assert_eq!(client.ask(&format!("EVAL \"return #ARGV\" 0{many}")), ":9000\r\n");
    assert!(client.ask(&format!("EVAL \"return ARGV\" 0{many}")).starts_with("*9000\r\n"));
    assert!(client.ask("EVAL \"return table.insert(math, 'left')\" 0").contains("readonly table"));
    assert!(client.ask("EVAL \"return error(string)\" 0").starts_with("-ERR"));
    let left = client.ask("EVAL \"return {#math, type(string.line)}\" 0");
    assert_eq!(left, "*2\r\n:0\r\n$3\r\nnil\r\n");
    for _ in 0..10 {
        // `rep` is slow in unoptimized builds: called 30 times, it can exceed a script's time limit.
        let code =
            "local t, s = {}, ('x'):rep(1000000) for i = 1, 30 do t[i] = i .. s end return #t";
        assert_eq!(client.ask(&format!("EVAL \"{code}\" 0")), ":30\r\n");
    }
    // Searches that need much stack.
    client.ask("EVAL \"return string.find(('a'):rep(30000), ('a?'):rep(30000))\" 0");
    client.ask("EVAL \"return string.find(('a'):rep(5000), ('a?'):rep(5000))\" 0");
    let nested = "local t = {} for i = 1, 998 do t = {t} end local d = 0 \
                  local function g() d = d + 1 if d > 185 then return tostring(#cjson.encode(t)) end \
                  return (string.gsub('a', 'a', g)) end return g()";
    assert!(!client.ask(&format!("EVAL \"{nested}\" 0")).is_empty());
    let code = "local s = ('x'):rep(1000000) for i = 1, 40 do redis.call('set', 'a' .. i, s) end";
    let reply = client.ask(&format!("EVAL \"{code}\" 1 a"));
    assert!(reply.contains("nothing was written"), "{reply}");
    assert_eq!(client.ask("GET a1"), "$-1\r\n");
    drop(client);
    served.stop();
}

#[test]
fn a_watched_key_stops_a_transaction_with_scripts() {
    let served = Served::start(10);
    let (mut client, mut other) = (served.client(), served.client());
    for (meanwhile, expected) in [("PING", "*1\r\n+OK\r\n"), ("SET a 2", "*-1\r\n")] {
        client.ask("SET a 1");
        assert_eq!(client.ask("WATCH a"), "+OK\r\n");
        other.ask(meanwhile);
        client.ask("MULTI");
        client.ask("EVAL \"return redis.call('set', KEYS[1], 'new')\" 1 b");
        assert_eq!(client.ask("EXEC"), expected, "{meanwhile}");
    }
    drop((client, other));
    served.stop();
}

#[test]
#[ignore = "slow"]
fn a_script_beyond_its_limits_ends_without_effect_and_disturbs_nobody() {
    let served = Served::start(20);
    let endless = [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local f f = function() return pcall(f) end while true do f() end",
        "local c = coroutine.wrap(function() while true do end end) c()",
        "xpcall(function() while true do end end, function() while true do end end)",
        "local t = {} t[1], t[2] = t, t return t",
        "local t = {} for i = 1, 25 do t = {t, t} end cjson.encode(t)",
        "while true do pcall(redis.call, 'get', KEYS[1]) end",
        "return ('a'):rep(100000):find('.-.-.-x')",
        "return ('('):rep(100000):gsub('%b()', '')",
        "return ('['):rep(100000):find('%[.-.-.-]x')",
        "local f = ('a'):rep(20000000):find(('a'):rep(9000000) .. 'b', 1, true) while true do end",
        "local s = ('x'):rep(9000000) while true do local t = s .. 'a' end",
    ];
    let mut client = served.client();
    for some in endless.chunks(3) {
        std::thread::scope(|scope| {
            let begin = |code: &'static str| {
                let mut client = served.client();
                let request = format!("EVAL \"redis.call('set', KEYS[1], 1) {code}\" 1 a");
                scope.spawn(move || client.ask(&request))
            };
            let ended: Vec<_> = some.iter().map(|code| begin(code)).collect();
            // Other scripts use the same key meanwhile.
            for key in ["n", "a"].repeat(10) {
                let reply = client.ask(&format!("{ADD} {key}"));
                assert!(reply.starts_with(':'), "{reply}");
            }
            for ended in ended {
                let reply = ended.join().expect("a reply");
                assert!(reply.contains("and has written nothing"), "{reply}");
            }
        });
    }
    client.ask("SET a 5");
    let reply = client.ask(
        "EVAL \"redis.call('set', KEYS[1], 1) local t = {} \
         while true do t[#t + 1] = ('x'):rep(20000000) .. #t end\" 1 a",
    );
    assert!(reply.contains("64 MiB of memory"), "{reply}");
    assert_eq!(client.ask("GET a"), "$1\r\n5\r\n");
    drop(client);
    served.stop();
}
