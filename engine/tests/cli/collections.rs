//! Hashes, sets, sorted sets, lists and streams through backups, exports and imports.

use crate::cli::transfer::{call, start};
use crate::kit::{Client, Ended, Node, RealRedis, path_text, run_with};

/// The keys that [`fill`] writes. The second key sorts between the first key and the names of its
/// pages, and the last sorts after all stored pages.
const KEYS: [&str; 10] =
    ["k", "k\\x00", "list", "set", "small", "stream", "unread", "void", "zset", "\\xff\\xffz"];

/// Sends an inline command, and returns all lines of its reply.
fn ask(client: &mut Client, command: &str) -> Vec<String> {
    client.send_inline(command);
    let (mut lines, mut left) = (Vec::new(), 1);
    while left > 0 {
        let line = client.line();
        assert!(!line.starts_with('-'), "{command:.60}: {line}");
        let count = line[1..].parse::<usize>().ok();
        left += count.filter(|_| line.starts_with('*')).unwrap_or(0);
        left -= 1;
        lines.push(match count.filter(|_| line.starts_with('$')) {
            Some(length) => client.bytes(length).escape_ascii().to_string(),
            None => line,
        });
    }
    lines
}

/// Writes small collections, and large ones that have many pages and several lines in an export.
fn fill(address: &str) {
    let client = &mut Client::connect(address);
    let words = |each: fn(u32) -> String| (0..1100).map(each).collect::<Vec<_>>().join(" ");
    let entries = "for n = 1, 1100 do redis.call('XADD', KEYS[1], n .. '-1', 'n', n, '', 'x') end";
    for command in [
        &format!("HSET k {}", words(|n| format!("f{n} v{n}"))),
        "PEXPIREAT k 9000000000000",
        "SET \"k\\x00\" string",
        &format!("RPUSH list {}", words(|n| format!("element-{}", n % 7))),
        &format!("SADD set \"\" \"\\xff\" {}", words(|n| format!("m{n}"))),
        "HSET small z 1 a \"\\xfe\" m \"\"",
        "PEXPIREAT small 9000000000001",
        &format!("EVAL \"{entries}\" 1 stream"),
        "XGROUP CREATE stream workers 0",
        "XGROUP CREATE stream late $",
        "XGROUP CREATECONSUMER stream late idle",
        "XREADGROUP GROUP workers ann COUNT 1050 STREAMS stream >",
        "XCLAIM stream workers bob 0 7-1 RETRYCOUNT 5 JUSTID",
        "XACK stream workers 2-1",
        "XDEL stream 1100-1",
        "XADD unread 5-5 f v",
        "XGROUP CREATE void group $ MKSTREAM",
        &format!("ZADD zset -inf low 1e300 high {}", words(|n| format!("{n}.1 m{n}"))),
        &format!("RPUSH \"\\xff\\xffz\" {}", words(|n| n.to_string())),
    ] {
        ask(client, command);
    }
}

/// What clients see of the keys of [`fill`] under `prefix`, apart from idle times.
fn contents(address: &str, prefix: &str) -> Vec<Vec<String>> {
    let (client, mut found) = (&mut Client::connect(address), Vec::new());
    for key in KEYS {
        let mut ask =
            |command: &str| ask(client, &command.replace('@', &format!("\"{prefix}{key}\"")));
        let sorted = |lines: Vec<String>, width| {
            let mut items: Vec<String> = lines[1..].chunks(width).map(|it| it.join("=")).collect();
            items.sort();
            items
        };
        found.push(ask("PEXPIRETIME @"));
        found.push(match &ask("TYPE @")[0][..] {
            "+hash" if key == "k" => sorted(ask("HGETALL @"), 2),
            "+hash" => ask("HGETALL @"),
            "+set" => sorted(ask("SMEMBERS @"), 1),
            "+zset" => ask("ZRANGE @ 0 -1 WITHSCORES"),
            "+list" => ask("LRANGE @ 0 -1"),
            "+stream" => {
                let mut facts = ask("XINFO STREAM @");
                facts.drain(3..7);
                [facts, ask("XRANGE @ - +"), ask("XINFO GROUPS @")].concat()
            }
            _ => ask("GET @"),
        });
        if key == "stream" {
            let pending = ask("XPENDING @ workers - + 2000");
            found.push(
                pending[1..].chunks(5).map(|it| [&it[1][..], &it[2], &it[4]].join(" ")).collect(),
            );
        }
    }
    found
}

#[track_caller]
fn assert_same(found: &[Vec<String>], expected: &[Vec<String>]) {
    for (found, expected) in found.iter().zip(expected) {
        let differs = found.iter().zip(expected).find(|(one, other)| one != other);
        assert_eq!((differs, found.len()), (None, expected.len()), "{:?}", expected.first());
    }
}

#[track_caller]
fn succeeded(ended: Ended) -> Ended {
    assert_eq!(ended.code, Some(0), "{ended:?}");
    ended
}

#[test]
fn collections_return_from_backups() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir.path().join("node"), "2");
    fill(&node.resp);
    let folder = format!("{}/backups/", path_text(dir.path()));
    let admin = ["--admin-addr", &node.admin];
    let backup = |words: &[&str]| succeeded(run_with(&[&["backup"], words].concat()));
    let create = || backup(&[&["create", &folder, "--same-disk"], &admin[..]].concat()).stdout;
    assert!(create().contains(": 10 keys in "));
    // The list is larger than what an offline restore keeps in memory.
    let large = "for n = 1, 40 do redis.call('RPUSH', KEYS[1], string.rep('x', 30000)) end";
    for command in ["HDEL k f7", "LTRIM list 500 -1", &format!("EVAL \"{large}\" 1 list")] {
        ask(&mut node.client(), command);
    }
    let changes = create();
    assert!(
        changes.contains(": 10 keys in ") && changes.contains("only what changed"),
        "{changes}"
    );
    backup(&["verify", &folder]);
    let expected = contents(&node.resp, "");

    let data = dir.path().join("restored");
    let made =
        backup(&["restore", &folder, "--data-dir", path_text(&data), "--split-at", "k\\x00,t"]);
    assert!(made.stdout.contains("restored 10 keys"), "{made:?}");
    let store = succeeded(run_with(&["inspect", "store", path_text(&data), "-o", "json"]));
    let store: serde_json::Value = serde_json::from_str(&store.stdout).unwrap();
    let shards = store["shards"].as_array().unwrap();
    assert!(shards.len() >= 3 && shards.iter().all(|it| it["rows"] == it["rows_read"]), "{store}");
    let restored = Node::serve(&data, &[]);
    restored.await_ready();
    assert_same(&contents(&restored.resp, ""), &expected);
    assert_eq!(restored.redis("DBSIZE"), ":10\r\n");

    // Restore beside the original collections, which have the same internal numbers. Changing the
    // originals must not change the copies.
    let copied = backup(&[&["restore", &folder, "--prefix", "l/"], &admin[..]].concat());
    assert!(copied.stdout.contains("restored 10 keys"), "{copied:?}");
    for command in ["HSET k f8 other", "LSET list 300 other", "DEL set stream zset"] {
        ask(&mut node.client(), command);
    }
    assert_same(&contents(&node.resp, "l/"), &expected);

    let file = dir.path().join("all.jsonl");
    let exported = backup(&["export", &folder]);
    assert_eq!(exported.stderr, "exported 10 keys\n");
    std::fs::write(&file, exported.stdout).unwrap();
    succeeded(call(&restored, &["import", path_text(&file), "--under", "copy/"]));
    assert_same(&contents(&restored.resp, "copy/"), &expected);
}

#[test]
fn collections_are_exported_and_imported_again_and_again() {
    let dir = tempfile::tempdir().unwrap();
    let [from, to] = [("from", "2"), ("to", "3")].map(|(name, n)| start(&dir.path().join(name), n));
    fill(&from.resp);
    let (file, expected) = (dir.path().join("all.jsonl"), contents(&from.resp, ""));
    assert_eq!(succeeded(call(&from, &["export", path_text(&file)])).stderr, "exported 10 keys\n");
    let lines = std::fs::read_to_string(&file).unwrap();
    let import = |lines: &str, more: &[&str]| {
        std::fs::write(&file, lines).unwrap();
        call(&to, &[&["import", path_text(&file)], more].concat())
    };

    let cut = import(
        &lines[..lines.find("{\"key\":\"list\",\"type\":\"list\",\"part\":1").unwrap()],
        &[],
    );
    assert!(cut.code == Some(1) && cut.stderr.contains("part 1 of `list` is missing"), "{cut:?}");
    assert_eq!(to.redis("KEYS list*"), "*0\r\n");
    let rest = import(&lines, &["--if-absent"]);
    assert_eq!(rest.stdout, "imported 8 keys\nleft out: 2 existing\n", "{rest:?}");
    assert_same(&contents(&to.resp, ""), &expected);
    let none = import(&lines, &["--if-absent"]);
    assert_eq!(none.stdout, "imported 0 keys\nleft out: 10 existing\n", "{none:?}");
    assert_eq!(succeeded(import(&lines, &[])).stdout, "imported 10 keys\n");
    assert_same(&contents(&to.resp, ""), &expected);
    assert_eq!(to.redis("DBSIZE"), ":10\r\n");

    let stream = |items| format!("{{\"key\":\"s\",\"type\":\"stream\",\"items\":[{items}]}}");
    let deleted = import(&stream(r#"["group","g","2-0"],["pending","g","1-0","ann",1,1]"#), &[]);
    assert_eq!(deleted.stdout, "imported 1 key\n");
    let disorder = import(&stream(r#"["entry","2-0","f","v"],["entry","1-0","f","v"]"#), &[]);
    assert!(disorder.code == Some(1) && disorder.stderr.contains("not ascending"), "{disorder:?}");
    assert_eq!(to.redis("XACK s g 1-0"), ":1\r\n");

    let got = call(&to, &["get", "list"]);
    assert!(
        got.code == Some(1) && got.stderr.contains("`list` is a list, not a string"),
        "{got:?}"
    );
    assert_eq!(call(&to, &["scan", "--prefix", "k"]).stdout, "k\t\t(hash)\nk\\x00\tstring\n");
    let json = call(&to, &["scan", "--prefix", "z", "-o", "json"]).stdout;
    assert_eq!(json, "[\n{\"key\":\"zset\",\"type\":\"zset\"}\n]\n");
    assert_eq!(call(&to, &["delete", "--prefix", "s"]).stdout, "4\n");
}

#[test]
fn a_merge_adds_absent_elements_once_and_names_what_it_leaves_out() {
    let dir = tempfile::tempdir().unwrap();
    let (node, file) = (start(&dir.path().join("node"), "2"), dir.path().join("all.jsonl"));
    fill(&node.resp);
    succeeded(call(&node, &["export", path_text(&file)]));
    let client = &mut node.client();
    for command in [
        "HDEL k f1 f1099",
        "HSET k f2 newer",
        "PERSIST k",
        "HDEL small z",
        "HSET small m newer",
        "ZREM zset m1",
        "ZADD zset 7 m2",
        "SET set string",
        "RPOP list",
    ] {
        ask(client, command);
    }
    let merge = || succeeded(call(&node, &["import", path_text(&file), "--merge"]));
    let first = merge();
    let left_out = "existing, 6 not merged (named above)\n";
    let merged = "imported 0 keys\nmerged 4 elements into 3 keys";
    assert_eq!(first.stdout, format!("{merged}\nleft out: 1 {left_out}"));
    for words in
        ["`list`: the key exists", "`unread`: the key exists", "`set`: the key has another"]
    {
        assert!(first.stderr.contains(words), "{first:?}");
    }
    assert_eq!(merge().stdout, format!("imported 0 keys\nleft out: 4 {left_out}"));
    for (command, reply) in [
        ("HMGET k f1 f2 f1099", "*3 v1 newer v1099"),
        ("PTTL k", ":-1"),
        ("HMGET small z m", "*2 1 newer"),
        ("ZMSCORE zset m1 m2", "*2 1.1000000000000001 7"),
        ("GET set", "string"),
        ("LLEN list", ":1099"),
    ] {
        assert_eq!(ask(client, command).join(" "), reply);
    }

    // An absent collection gets its expiry, also if the import was interrupted and a client has added to it.
    ask(client, "FLUSHALL");
    let lines = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, lines.lines().next().unwrap()).unwrap();
    assert_eq!(call(&node, &["import", path_text(&file), "--merge"]).code, Some(1));
    ask(client, "HSET k own 1");
    std::fs::write(&file, lines).unwrap();
    assert_eq!(merge().stdout, "imported 10 keys\n");
    let replies =
        ["HLEN k", "PEXPIRETIME k", "DBSIZE"].map(|command| ask(client, command).join(" "));
    assert_eq!(replies, [":1101", ":9000000000000", ":10"]);
}

#[test]
#[ignore = "needs a redis-server, named by REDIS_SERVER"]
fn collections_of_a_real_redis_are_copied() {
    let (dir, server) = (tempfile::tempdir().unwrap(), RealRedis::start());
    let redis = &server.address;
    fill(redis);
    let node = start(&dir.path().join("node"), "3");
    for _ in 0..2 {
        assert_eq!(
            succeeded(call(&node, &["import", "--redis", redis])).stdout,
            "imported 10 keys\n"
        );
        assert_same(&contents(&node.resp, ""), &contents(redis, ""));
    }
}
