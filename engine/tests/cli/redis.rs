//! `flotilla import --redis`, against small mock Redis servers.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

use crate::cli::transfer::{call, start};
use crate::kit::{flotilla, free_addresses, run};

/// Serves on a free port until the test ends, and returns the address. `connect` creates the
/// command handler for each connection.
fn serve<R: FnMut(&[&str]) -> String + 'static>(
    connect: impl Fn() -> R + Send + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    serve_on(listener, connect);
    address
}

fn serve_on<R: FnMut(&[&str]) -> String + 'static>(
    listener: TcpListener,
    connect: impl Fn() -> R + Send + 'static,
) {
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // An error means that the client has gone.
            let _ = reply_to(stream, connect());
        }
    });
}

fn reply_to(
    mut stream: TcpStream,
    mut reply: impl FnMut(&[&str]) -> String,
) -> std::io::Result<()> {
    let mut from = BufReader::new(stream.try_clone()?);
    let mut line = String::new();
    while from.read_line(&mut line)? > 0 {
        let count: usize = line.trim_end().trim_start_matches('*').parse().unwrap();
        let mut words = Vec::new();
        for _ in 0..count {
            line.clear();
            from.read_line(&mut line)?;
            let bytes: usize = line.trim_end().trim_start_matches('$').parse().unwrap();
            let mut word = vec![0; bytes + 2];
            from.read_exact(&mut word)?;
            words.push(String::from_utf8(word).unwrap().trim_end().to_owned());
        }
        line.clear();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        stream.write_all(reply(&words).as_bytes())?;
    }
    Ok(())
}

/// A connection of a small Redis 6.2 with a password. It has a string that expires, one that does not, one
/// with a key too long for a node, a hash that expires, and a key of a module.
#[derive(Default)]
struct MockRedis {
    is_logged_in: bool,
    /// Replies for `EXEC`.
    queue: Option<Vec<String>>,
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

impl MockRedis {
    fn reply(&mut self, words: &[&str]) -> String {
        let fixed = match words {
            ["AUTH", "open sesame"] => {
                self.is_logged_in = true;
                "+OK\r\n"
            }
            ["AUTH", ..] => "-WRONGPASS invalid username-password pair\r\n",
            _ if !self.is_logged_in => "-NOAUTH Authentication required.\r\n",
            ["MULTI"] => {
                self.queue = Some(Vec::new());
                "+OK\r\n"
            }
            ["EXEC"] => {
                let replies = self.queue.take().unwrap();
                return format!("*{}\r\n{}", replies.len(), replies.concat());
            }
            _ => match &mut self.queue {
                Some(queue) => {
                    queue.push(answer(words));
                    "+QUEUED\r\n"
                }
                None => return answer(words),
            },
        };
        fixed.to_owned()
    }
}

fn answer(words: &[&str]) -> String {
    let long = "k".repeat(5000);
    let page = |next: &str, keys: &[&str]| {
        let keys: Vec<String> = keys.iter().copied().map(bulk).collect();
        format!("*2\r\n{}*{}\r\n{}", bulk(next), keys.len(), keys.concat())
    };
    match words {
        ["INFO", ..] => bulk("redis_version:6.2.0\r\nredis_mode:standalone\r\n"),
        ["SCAN", "0", ..] => page("17", &["short", "hash", "json"]),
        ["SCAN", "17", ..] => page("0", &["plain", "vanished", &long]),
        ["TYPE", "hash"] => "+hash\r\n".to_owned(),
        ["TYPE", "json"] => "+ReJSON-RL\r\n".to_owned(),
        ["HSCAN", "hash", "0", ..] => page("5", &["a", "1"]),
        ["HSCAN", "hash", "5", ..] => page("0", &["b", "2", "a", "1"]),
        ["STRLEN", "hash" | "json"] => "-WRONGTYPE Operation against a key\r\n".to_owned(),
        ["TYPE", _] => "+string\r\n".to_owned(),
        ["STRLEN", _] => ":5\r\n".to_owned(),
        ["GET", "vanished"] => "$-1\r\n".to_owned(),
        ["GET", _] => bulk("value"),
        ["PTTL", "vanished"] => ":-2\r\n".to_owned(),
        ["PTTL", "short" | "hash"] => ":3600000\r\n".to_owned(),
        ["PTTL", _] => ":-1\r\n".to_owned(),
        _ => format!("-ERR unknown command `{}`\r\n", words[0]),
    }
}

#[test]
fn keys_of_a_redis_are_copied_and_the_rest_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir.path().join("node"), "1");
    let redis = serve(|| {
        let mut redis = MockRedis::default();
        move |words: &[&str]| redis.reply(words)
    });
    let import = |password: &str, source: &str| {
        let file = dir.path().join("password");
        std::fs::write(&file, password).unwrap();
        let password = ["--redis-password-file", file.to_str().unwrap()];
        call(&node, &[&["import", "--redis", source], &password[..]].concat())
    };
    let copied = import("open sesame\n", &redis);
    let totals = "imported 3 keys\nleft out: 1 ReJSON-RL, 1 refused (named above)\n";
    assert_eq!((copied.code, &copied.stdout[..]), (Some(3), totals), "{copied:?}");
    assert!(copied.stderr.contains("left out `kkk"), "{copied:?}");
    assert_eq!(call(&node, &["scan"]).stdout, "hash\t\t(hash)\nplain\tvalue\nshort\tvalue\n");
    assert_eq!([node.redis("HLEN hash"), node.redis("PERSIST hash")], [":2\r\n", ":1\r\n"]);
    let ttl = node.redis("PTTL short");
    let left: u64 = ttl.trim().trim_start_matches(':').parse().unwrap_or_else(|_| panic!("{ttl}"));
    assert!((3_000_000..=3_600_100).contains(&left), "{left}");
    assert_eq!(node.redis("PTTL plain"), ":-1\r\n");

    let wrong = import("guess", &redis);
    assert_eq!(wrong.code, Some(1), "{wrong:?}");
    assert!(wrong.stderr.contains("WRONGPASS") && !wrong.stderr.contains("guess"), "{wrong:?}");
    let words = ["import", "--addr", &node.resp, "--redis", &redis];
    let none = run(flotilla(&words).env_remove("REDISCLI_AUTH"));
    assert_eq!(none.code, Some(2), "{none:?}");
    assert!(none.stderr.contains("--redis-password-file"), "{none:?}");
    let by_variable = run(flotilla(&words).env("REDISCLI_AUTH", "open sesame"));
    assert_eq!(by_variable.code, Some(3), "{by_variable:?}");
    let itself = import("open sesame", &node.resp);
    assert_eq!(itself.code, Some(2), "{itself:?}");
    assert!(itself.stderr.contains("is a Flotilla node"), "{itself:?}");
}

/// The string keys of a mock Redis 7, with the numbers of their databases. Its user may use neither
/// `MULTI` nor scripts.
type Strings = &'static [(&'static str, &'static str)];

/// The command handler for a connection to a mock Redis with `rows`. `first` can override any
/// reply.
fn strings(
    rows: Strings,
    mut first: impl FnMut(&[&str]) -> Option<String>,
) -> impl FnMut(&[&str]) -> String {
    let mut selected = "0".to_owned();
    move |words| {
        let of =
            |db: &str| rows.iter().filter(|row| row.0 == db).map(|row| row.1).collect::<Vec<_>>();
        let has = |key: &str| of(&selected).contains(&key);
        match (first(words), words) {
            (Some(reply), _) => reply,
            (_, ["SELECT", db]) => {
                selected = (*db).to_owned();
                "+OK\r\n".to_owned()
            }
            (_, ["INFO", "keyspace"]) => {
                let line = |row: &(&str, &str)| format!("db{}:keys=1,expires=0\r\n", row.0);
                bulk(&rows.iter().map(line).collect::<String>())
            }
            (_, ["INFO", ..]) => bulk("redis_version:7.2.0\r\n"),
            (_, ["SCAN", "0", ..]) => {
                let keys: Vec<String> = of(&selected).into_iter().map(bulk).collect();
                format!("*2\r\n{}*{}\r\n{}", bulk("0"), keys.len(), keys.concat())
            }
            (_, ["PEXPIRETIME", key]) => format!(":{}\r\n", if has(key) { -1 } else { -2 }),
            (_, ["TYPE", _]) => "+string\r\n".to_owned(),
            (_, ["STRLEN", _]) => ":1\r\n".to_owned(),
            (_, ["GET", key]) if has(key) => bulk(&selected),
            (_, [name, ..]) => format!("-NOPERM this user has no permissions to run '{name}'\r\n"),
            (_, []) => unreachable!("a command has a name"),
        }
    }
}

#[test]
fn all_databases_of_a_redis_are_copied_into_the_same_ones() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir.path().join("node"), "1");
    let redis = serve(|| strings(&[("0", "a"), ("1", "a"), ("15", "z")], |_| None));
    let scan = |db: &str| call(&node, &["scan", "--db", db]).stdout;
    let one = call(&node, &["import", "--redis", &redis, "--redis-db", "1"]);
    assert_eq!(one.stdout, "imported 1 key into database 1\n", "{one:?}");
    assert_eq!((scan("0"), scan("1")), (String::new(), "a\t1\n".to_owned()));
    let all = call(&node, &["import", "--redis", &redis]);
    assert_eq!(all.stdout, "imported 3 keys into databases 0, 1, 15\n", "{all:?}");
    assert_eq!([scan("0"), scan("1"), scan("15")], ["a\t0\n", "a\t1\n", "z\t15\n"]);
    let moved = call(&node, &["import", "--redis", &redis, "--redis-db", "15", "--db", "0"]);
    assert_eq!(moved.stdout, "imported 1 key\n", "{moved:?}");
    assert_eq!(scan("0"), "a\t0\nz\t15\n");

    let many = serve(|| strings(&[("0", "b"), ("20", "b")], |_| None));
    let refused = call(&node, &["import", "--redis", &many]);
    assert_eq!(refused.code, Some(2), "{refused:?}");
    assert!(refused.stderr.contains("there is no database 20"), "{refused:?}");
    assert_eq!(scan("0"), "a\t0\nz\t15\n", "nothing was stored");
    let moved = call(&node, &["import", "--redis", &many, "--redis-db", "20", "--db", "3"]);
    assert_eq!((moved.code, scan("3")), (Some(0), "b\t20\n".to_owned()), "{moved:?}");
}

#[test]
fn one_address_stands_for_a_whole_redis_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir.path().join("node"), "1");
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [one, two] = listeners.each_ref().map(|it| it.local_addr().unwrap().to_string());
    let [gone] = free_addresses();
    let keys: [Strings; 2] = [&[("0", "a")], &[("0", "b")]];
    for (at, listener) in listeners.into_iter().enumerate() {
        let addresses = [one.clone(), two.clone()];
        serve_on(listener, move || {
            let line = |other: usize| {
                let flags = if other == at { "myself,master" } else { "master" };
                format!("id{other} {}@1 {flags} - 0 0 1 connected {other}\n", addresses[other])
            };
            let list = bulk(&format!("{}{}", line(0), line(1)));
            strings(keys[at], move |words| (words == ["CLUSTER", "NODES"]).then(|| list.clone()))
        });
    }
    let copied = call(&node, &["import", "--redis", &two]);
    assert_eq!(copied.stdout, "imported 2 keys\n", "{copied:?}");
    assert_eq!(call(&node, &["scan"]).stdout, "a\t0\nb\t0\n");
    let alone = call(&node, &["import", "--redis", &two, "--redis-only"]);
    assert_eq!(alone.stdout, "imported 1 key\n", "{alone:?}");

    // A member of the Redis cluster is listed with an unreachable address, so its keys would be
    // missing from the import.
    let list = format!(
        "a 127.0.0.1:1@1 myself,master - 0 0 1 connected 0\nb {gone}@1 master - 0 0 1 connected 1\n"
    );
    let hidden = serve(move || {
        let list = bulk(&list);
        strings(&[("0", "c")], move |words| (words == ["CLUSTER", "NODES"]).then(|| list.clone()))
    });
    let refused = call(&node, &["import", "--redis", &hidden]);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(
        refused.stderr.contains(&gone) && refused.stderr.contains("--redis-only"),
        "{refused:?}"
    );
    assert_eq!(call(&node, &["scan", "--prefix", "c"]).stdout, "");
}

#[test]
fn a_redis_that_loads_its_data_is_waited_for() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir.path().join("node"), "1");
    let redis = serve(|| {
        let mut asked = 0;
        strings(&[("0", "a")], move |words| match words {
            ["INFO", "persistence"] => {
                asked += 1;
                let loads = "loading:1\r\nloading_loaded_bytes:7\r\n";
                Some(bulk(if asked == 1 { loads } else { "loading:0\r\n" }))
            }
            _ if asked == 1 => Some("-LOADING Redis is loading\r\n".to_owned()),
            _ => None,
        })
    });
    let copied = call(&node, &["import", "--redis", &redis]);
    assert_eq!(copied.stdout, "imported 1 key\n", "{copied:?}");
    assert!(copied.stderr.contains("waiting"), "{copied:?}");
}

#[test]
fn what_a_redis_refuses_is_explained() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir.path().join("node"), "1");
    for (command, error, advice) in [
        ("INFO", "DENIED Redis is running in protected mode", "from its own machine only"),
        ("GET", "NOPERM this user has no permissions", "+@read"),
        ("SCAN", "NOPERM this user has no permissions", "+@read"),
        ("TYPE", "MOVED 7 127.0.0.1:7", "moves keys"),
    ] {
        let redis = serve(move || {
            strings(&[("0", "a")], move |words| {
                (words[0] == command).then(|| format!("-{error}\r\n"))
            })
        });
        let refused = call(&node, &["import", "--redis", &redis]);
        assert_eq!(refused.code, Some(1), "{refused:?}");
        assert!(refused.stderr.contains(advice), "{refused:?}");
    }
}

/// Canned replies of a mock server, by the first words of the command. They override the replies of
/// [`strings`].
type Replies = Vec<(&'static str, String)>;

fn serve_with(replies: Replies) -> String {
    serve(move || {
        let replies = replies.clone();
        strings(&[("0", "a")], move |words| {
            let found = replies.iter().find(|(start, _)| words.join(" ").starts_with(start));
            found.map(|(_, reply)| reply.clone())
        })
    })
}

#[test]
fn one_member_is_not_taken_for_a_whole_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir.path().join("node"), "1");
    let error = |text: &str| format!("-{text}\r\n");
    let table: [(Replies, i32, &str); 4] = [
        (vec![("INFO server", bulk("server_mode:cluster\r\n"))], 1, "--redis-only"),
        (
            vec![
                ("INFO server", bulk("redis_mode:cluster\r\n")),
                ("CLUSTER", error("ERR unknown command")),
            ],
            1,
            "--redis-only",
        ),
        (vec![("INFO", error("NOPERM no")), ("EXISTS", error("CROSSSLOT no"))], 1, "--redis-only"),
        (vec![("INFO server", bulk("server_mode:sentinel\r\n"))], 2, "Sentinel"),
    ];
    for (replies, code, words) in table {
        let ended = call(&node, &["import", "--redis", &serve_with(replies)]);
        assert!(ended.code == Some(code) && ended.stderr.contains(words), "{ended:?}");
    }
    assert_eq!(node.redis("DBSIZE"), ":0\r\n");
}

#[test]
fn an_import_that_is_not_whole_says_so() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir.path().join("node"), "1");
    let text = |reply: &str| format!("{reply}\r\n");
    let hash = |times: &str| {
        let page = format!("*2\r\n{}*2\r\n{}{}", bulk("0"), bulk("f"), bulk("v"));
        vec![("TYPE", text("+hash")), ("HSCAN", page), ("HPTTL", text(times))]
    };
    let moving = "a 127.0.0.1:1@1 myself,master - 0 0 1 connected 0-9 [5->-b]\n";
    let table: [(Replies, &str); 10] = [
        (hash("*1\r\n:5000"), "`a` has fields that expire"),
        (hash("-NOPERM no"), "whether fields of hashes expire"),
        (vec![("TYPE", text("+vectorset"))], "vectorset"),
        (vec![("STRLEN", text(":100000000"))], "too large"),
        (vec![("INFO memory", bulk("number_of_functions:2\r\n"))], "2 functions"),
        (vec![("FT._LIST", text("*1\r\n+books"))], "search index"),
        (vec![("INFO replication", bulk("master_link_status:down\r\n"))], "replica"),
        (vec![("CLUSTER NODES", bulk(moving))], "slots"),
        (vec![("INFO keyspace", text("-NOPERM no")), ("SELECT", text("-NOPERM no"))], "database 0"),
        (vec![("INFO server", text("-NOPERM no"))], "member of a Redis cluster"),
    ];
    let whole = call(&node, &["import", "--redis", &serve_with(hash("*1\r\n:-1"))]);
    assert_eq!((whole.code, &whole.stderr[..]), (Some(0), ""), "{whole:?}");
    let mut silent = Vec::new();
    for (replies, words) in table {
        let ended = call(&node, &["import", "--redis", &serve_with(replies)]);
        if ended.code != Some(3) || !format!("{}{}", ended.stdout, ended.stderr).contains(words) {
            silent.push((words, ended));
        }
    }
    assert!(silent.is_empty(), "{silent:?}");
}
