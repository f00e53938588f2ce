//! Sends the same requests to a real Redis and to Flotilla: their replies must agree.
//!
//! Needs a `redis-server`, whose path is in the environment variable `REDIS_SERVER`; ignored by
//! default, so that `cargo test` works without it.
#![cfg(feature = "server")]

mod draw;
mod patterns;
mod random;
mod servers;
mod value;

use crate::kit::{Client, RealRedis, Served};
use crate::resp::script::{self, Server};

#[test]
#[ignore = "needs a redis-server, named by REDIS_SERVER"]
fn flotilla_replies_as_redis_does() {
    let redis = RealRedis::start();

    let served = Served::start(100);

    let both = [
        Server { address: redis.address.parse().unwrap(), is_flotilla: false },
        Server { address: served.address(), is_flotilla: true },
    ];
    let mut problems = Vec::new();
    let mut compared = 0;
    for (name, text) in script::SCRIPTS {
        for server in &both {
            let who = if server.is_flotilla { "flotilla" } else { "redis" };
            let (count, found) = script::run(name, text, server);
            compared += count;
            problems.extend(found.into_iter().map(|problem| format!("{who} {problem}")));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    println!("{compared} replies agree");

    served.stop();
}

/// Random requests of all types get the same replies from Redis, from one and eight shards, and from
/// a shard for each key, and leave the same content.
/// `RANDOM_SEED` and `RANDOM_REQUESTS` choose others, and more.
#[test]
#[ignore = "needs a redis-server, named by REDIS_SERVER"]
fn random_requests_have_the_effects_that_they_have_in_redis() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let seed = number("RANDOM_SEED").unwrap_or(1);
    let count = number("RANDOM_REQUESTS").unwrap_or(3000) as usize;
    let redis = RealRedis::start();
    let (one, eight) = (Served::in_memory(&[]), Served::in_memory(&draw::BORDERS));
    let apart = Served::divided_at(draw::all_keys());
    let servers = servers::Servers::connect(&[
        ("Redis", Server { address: redis.address.parse().unwrap(), is_flotilla: false }),
        ("one shard", Server { address: one.address(), is_flotilla: true }),
        ("eight shards", Server { address: eight.address(), is_flotilla: true }),
        ("a shard for each key", Server { address: apart.address(), is_flotilla: true }),
    ]);
    let random::Report { differences, succeeded, refused, elements_max } =
        random::run(servers, seed, count);
    assert!(differences.is_empty(), "seed {seed}:\n{}", differences.join("\n"));
    println!(
        "{count} requests agree; of those sent alone {succeeded} succeeded and {refused} were \
         refused; the largest collection had {elements_max} elements"
    );
    assert!(succeeded > 3 * refused && refused > 0, "the requests are too good or too bad");
    one.stop();
    eight.stop();
    apart.stop();
}

/// ACL rules, of which each user gets a random selection. The order of commands and categories
/// matters.
const RULES: [&str; 32] = [
    "allkeys",
    "~a:*",
    "%R~a:*",
    "%W~b:*",
    "%RW~b:1",
    "~?:2",
    "%R~*",
    "allchannels",
    "&a:*",
    "&b:1",
    "+@all",
    "-@all",
    "+@read",
    "-@write",
    "+@string",
    "-@string",
    "+@keyspace",
    "+@fast",
    "-@fast",
    "+@pubsub",
    "+get",
    "-get",
    "+set",
    "+mget",
    "-del",
    "+client|getname",
    "-client|id",
    "+config|get",
    "+select|1",
    "(+@read ~b:*)",
    "(+@write %W~a:*)",
    "(+copy +rename allkeys)",
];

/// Request templates, in which `%` stands for a key or a channel.
const REQUESTS: [&str; 40] = [
    "GET %",
    "SET % 1",
    "SET % 1 GET",
    "SET % 1 NX",
    "MGET % %",
    "MSET % 1 % 2",
    "DEL % %",
    "EXISTS %",
    "STRLEN %",
    "APPEND % x",
    "INCR %",
    "GETDEL %",
    "GETSET % 5",
    "GETRANGE % 0 1",
    "SETRANGE % 0 1",
    "EXPIRE % 100",
    "TTL %",
    "PERSIST %",
    "COPY % %",
    "RENAME % %",
    "TYPE %",
    "TOUCH %",
    "OBJECT FREQ %",
    "OBJECT HELP x",
    "LCS % %",
    "PUBLISH % m",
    "SELECT 0",
    "SELECT 1",
    "CLIENT ID x",
    "CLIENT GETNAME",
    "CONFIG GET databases",
    "CONFIG SET x",
    "WATCH %",
    "UNWATCH",
    "PING",
    "ECHO x",
    "ACL WHOAMI",
    "EVAL \"return redis.pcall('get', KEYS[1])\" 1 %",
    "EVAL \"return redis.pcall('incr', '%')\" 0",
    "EVAL_RO \"return 1\" 1 %",
];

const NAMES: [&str; 6] = ["a:1", "a:2", "b:1", "b:2", "c:1", "a"];

/// Users with random rights send random requests: both servers permit and refuse the same.
#[test]
#[ignore = "needs a redis-server, named by REDIS_SERVER"]
fn users_may_do_what_redis_permits() {
    let redis = RealRedis::start();
    let served = Served::in_memory(&[]);
    let both = [
        Server { address: redis.address.parse().unwrap(), is_flotilla: false },
        Server { address: served.address(), is_flotilla: true },
    ];
    // A fixed seed gives the same rights and requests in every run.
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut below = |limit: usize| {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % limit
    };
    let mut administrators = both.each_ref().map(|server| Client::connect(server.address));
    let (mut permitted, mut refused) = (0, 0);
    for _ in 0..80 {
        let mut rules = vec!["reset on nopass", ["+@all", "+@all allkeys", "-@all"][below(3)]];
        rules.extend((0..2 + below(7)).map(|_| RULES[below(RULES.len())]));
        for rule in &rules {
            // Some rules are refused after others.
            let created =
                administrators.each_mut().map(|it| it.ask(&format!("ACL SETUSER ann {rule}")));
            assert_eq!(created[0], created[1], "{rules:?}");
        }
        let mut users = both.each_ref().map(|server| Client::connect(server.address));
        assert_eq!(users.each_mut().map(|user| user.ask("AUTH ann x")), ["+OK\r\n", "+OK\r\n"]);
        for _ in 0..30 {
            let mut request = REQUESTS[below(REQUESTS.len())].to_owned();
            while let Some(place) = request.find('%') {
                request.replace_range(place..=place, NAMES[below(NAMES.len())]);
            }
            let replies = users.each_mut().map(|user| user.ask(&request));
            assert_eq!(replies[0], replies[1], "{request} of a user with {rules:?}");
            let is_refused =
                replies[0].contains("NOPERM") || replies[0].contains("The user executing");
            *if is_refused { &mut refused } else { &mut permitted } += 1;
        }
    }
    assert!(permitted > 500 && refused > 500, "{permitted} permitted, {refused} refused");
    println!("{permitted} requests permitted, {refused} refused");
    served.stop();
}
