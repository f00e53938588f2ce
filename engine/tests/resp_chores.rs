//! Large removals leave litter and stale items. No command sees them, they move with their key, and their space returns.
//!
//! No chore runs within a `MULTI`, none filters on a full disk, and a few stale names stay. The tests use this to meet such states for certain.
#![cfg(feature = "server")]

use crate::kit::{
    Client, DEADLINE, Served, ServedCluster, builder_in, eventually, runs_with_short_waits,
    serve_redis, such_that, temporary_builder,
};
use flotilla::Engine;
use flotilla::backup::BackupOptions;
use flotilla_engine::host::Host;
use flotilla_shard::collection::has_chores;
use flotilla_shard::effects::Event;
use flotilla_shard::{FORMAT_20, Row, pages};
use flotilla_storage::store::PinnedRows;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// No collection of these tests allocates more pages.
const PAGES_MAX: u64 = 2500;

/// The strings and numbers of a reply, without its structure.
fn ask(client: &mut Client, request: &str) -> Vec<String> {
    let reply = client.ask(request);
    assert!(!reply.starts_with('-') && !reply.contains("\n-E"), "{request:.60}: {reply:.300}");
    let values = reply.lines().filter(|line| !line.starts_with(['*', '$']) || line.ends_with("-1"));
    values.map(|line| line.trim_start_matches([':', '+']).to_owned()).collect()
}

fn execute(client: &mut Client, requests: &[impl AsRef<str>]) -> Vec<String> {
    ask(client, "MULTI");
    requests.iter().for_each(|request| drop(ask(client, request.as_ref())));
    ask(client, "EXEC")
}

fn words(numbers: impl Iterator<Item = usize>, word: impl Fn(usize) -> String) -> String {
    numbers.map(word).collect::<Vec<_>>().join(" ")
}

/// Adds members of `width` digits, each with its number as its score.
fn add(client: &mut Client, key: &str, numbers: Range<usize>, width: usize) {
    ask(client, &format!("ZADD {key} {}", words(numbers, |n| format!("{n} {n:0width$}"))));
}

/// Pushes elements of which each fills a page.
fn push(client: &mut Client, key: &str, numbers: Range<usize>) {
    ask(client, &format!("RPUSH {key} {}", words(numbers, |n| format!("{n:0600}"))));
}

fn numbers(values: &[String]) -> Vec<usize> {
    values.iter().map(|value| value.parse().unwrap()).collect()
}

/// The scores by member, on which both trees of the sorted set must agree.
fn scores(client: &mut Client, key: &str) -> BTreeMap<usize, usize> {
    let pairs =
        |values: &[String]| Vec::from_iter(numbers(values).chunks(2).map(|it| (it[0], it[1])));
    let (mut scanned, mut cursor) = (Vec::new(), "0".to_owned());
    loop {
        let mut page = ask(client, &format!("ZSCAN {key} {cursor} COUNT 500"));
        cursor = page.remove(0);
        scanned.extend(pairs(&page));
        if cursor == "0" {
            break;
        }
    }
    let mut ranged = pairs(&ask(client, &format!("ZRANGE {key} 0 -1 WITHSCORES")));
    scanned.sort_unstable();
    ranged.sort_unstable();
    assert!(scanned == ranged, "{key} has {} names and {} scores", scanned.len(), ranged.len());
    ranged.into_iter().collect()
}

fn await_format(engine: &Engine) {
    eventually("all shards have format 20", || {
        let formats = engine.lanes().unwrap().formats();
        engine.router().cluster().has_format(FORMAT_20)
            && formats.is_some_and(|it| it.0 >= FORMAT_20)
    });
}

/// The rows of the local replica that has `key`.
fn rows(engine: &Engine, key: &str) -> PinnedRows {
    eventually("a replica has the key", || {
        let map = engine.router().map();
        let (shard, (sender, pinned)) =
            (&map.lookup(key.as_bytes())?.descriptor, std::sync::mpsc::channel());
        let tell = Box::new(move |copy| drop(sender.send(copy)));
        engine.lanes()?.tell(shard.group, Event::PinRows(vec![shard.range.clone()], tell));
        Some(pinned.recv_timeout(DEADLINE).ok()?.parts.pop()?.1)
    })
}

fn head(engine: &Engine, key: &str) -> Row {
    eventually(&format!("{key} is stored"), || rows(engine, key).get(key.as_bytes()).unwrap())
}

/// The stored pages of the collection that has or had this `head`.
fn stored_pages(engine: &Engine, key: &str, head: &Row) -> Vec<Row> {
    let (rows, number) = (rows(engine, key), pages::number_in(head).unwrap());
    let page = |page| rows.get(&pages::name(key.as_bytes(), number, page)).unwrap();
    (0..PAGES_MAX).filter_map(page).collect()
}

fn page_bytes(engine: &Engine, key: &str, head: &Row) -> usize {
    stored_pages(engine, key, head).iter().map(|page| page.value.len()).sum()
}

/// Waits until `key` has no chores, and its pages have less than `bytes_max`.
fn await_chores(engine: &Engine, key: &str, bytes_max: usize) {
    eventually(&format!("the space of {key} has returned"), || {
        let head = head(engine, key);
        let bytes = (!has_chores(&head)).then(|| page_bytes(engine, key, &head));
        such_that(bytes, |bytes| bytes.is_some_and(|bytes| bytes < bytes_max))
    });
}

/// Requests for the sorted set `@`, which has lost its members from 100 to 1129. The set `few` lies in its shard, and `x` in
/// another.
const ON_SORTED_SETS: &[&str] = &[
    "ZCARD @",
    "ZSCORE @ 100",
    "ZMSCORE @ 99 100 1129 1130",
    "ZRANK @ 500",
    "ZREVRANK @ 500",
    "ZRANK @ 1130",
    "ZCOUNT @ 50 2000",
    "ZLEXCOUNT @ - +",
    "ZRANGE @ 95 105 WITHSCORES",
    "ZREVRANGE @ -105 -95",
    "ZRANGEBYSCORE @ 95 1135",
    "ZREVRANGEBYSCORE @ 1135 95",
    "ZRANGEBYLEX @ - + LIMIT 98 4",
    "ZRANGESTORE out @ 95 1135 BYSCORE",
    "ZINTER 2 @ few WITHSCORES",
    "ZINTER 2 x @ WITHSCORES",
    "ZINTERCARD 1 @",
    "ZINTERSTORE out 2 few @",
    "ZDIFF 2 few @",
    "ZDIFF 2 @ few",
    "ZDIFFSTORE out 2 x @",
    "ZUNION 2 @ few WITHSCORES",
    "SORT @ LIMIT 95 10",
    "SORT @ BY nosort DESC LIMIT 0 3",
    "ZREM @ 101 99",
    "ZADD @ XX CH 7 102",
    "ZADD @ NX 103 103 7 104",
    "ZADD @ GT CH 1 105",
    "ZINCRBY @ 2 106",
    "ZMSCORE @ 101 102 103 104 105 106",
    "ZPOPMIN @ 110",
    "ZPOPMAX @",
    "ZMSCORE @ 103 104 105 106",
    "ZREMRANGEBYRANK @ 3 -1",
    "ZSCAN @ 0",
];

#[test]
fn no_command_sees_the_stale_names_of_a_sorted_set() {
    let served = Served::in_memory(&["t"]);
    let client = &mut served.client();
    await_format(&served.engine);
    // An eighth of these names is more than the cut.
    add(client, "cut", 0..8800, 0);
    for request in [
        "COPY cut plain",
        "ZREMRANGEBYSCORE cut 100 1129",
        "ZREMRANGEBYSCORE plain 100 599",
        "ZREMRANGEBYSCORE plain 600 1129",
        "SADD few 99 100 500 1130",
        "COPY few x",
    ] {
        ask(client, request);
    }
    let expected = scores(client, "plain");
    assert!(scores(client, "cut") == expected);
    for (count, length) in [(-300, 300), (300, 300), (9000, expected.len())] {
        let drawn = numbers(&ask(client, &format!("ZRANDMEMBER cut {count}")));
        assert!(drawn.len() == length && drawn.iter().all(|it| expected.contains_key(it)));
        assert!(count < 0 || BTreeSet::from_iter(drawn).len() == length);
    }
    let dumps = ["cut", "plain"].map(|key| {
        client.send(&format!("DUMP {key}"));
        client.reply()
    });
    assert!(dumps[0].starts_with(b"$") && dumps[0] == dumps[1]);
    assert_eq!(["cut", "plain"].map(|key| has_chores(&head(&served.engine, key))), [true, false]);
    for request in ON_SORTED_SETS {
        let [cut, plain] = ["cut", "plain"].map(|key| ask(client, &request.replace('@', key)));
        assert!(cut == plain, "{request}: {:.200} is not {:.200}", cut.join(" "), plain.join(" "));
    }
    served.stop();
}

#[test]
fn members_return_and_are_cut_again_amid_chores_and_no_page_outlasts_them() {
    let name =
        "resp_chores::members_return_and_are_cut_again_amid_chores_and_no_page_outlasts_them";
    if !runs_with_short_waits(name) {
        return;
    }
    let served = Served::in_memory(&[]);
    let client = &mut served.client();
    await_format(&served.engine);
    add(client, "z", 0..5000, 60);
    let mut model = BTreeMap::from_iter((0..5000).map(|n| (n, n)));
    for cut in [0..1200, 3800..5000, 0..2400] {
        let before = model.len();
        model.retain(|_, score| !cut.contains(&*score));
        let removed = before - model.len();
        // Some return with their score, and some with one that a later cut takes.
        let back = Vec::from_iter(cut.clone().step_by(25).map(|n| (n, n + n % 2 * 1300)));
        let added = back.iter().filter(|(n, score)| model.insert(*n, *score).is_none()).count();
        let requests = back.iter().map(|(n, score)| format!("ZADD z {score} {n:060}"));
        let mut requests = Vec::from_iter(requests);
        requests.insert(0, format!("ZREMRANGEBYSCORE z {} ({}", cut.start, cut.end));
        // Of these the first return before the filter begins, and the others while it runs.
        let mut replies = execute(client, &requests[..10]);
        replies.extend(requests[10..].iter().flat_map(|request| ask(client, request)));
        let replies = numbers(&replies);
        assert_eq!((replies[0], replies[1..].iter().sum::<usize>()), (removed, added));
        assert!(scores(client, "z") == model, "after the cut of {cut:?}");
    }
    add(client, "z", 5000..6200, 60);
    let last = head(&served.engine, "z");
    let gone = format!("ZREM z {}", words(5000..6200, |n| format!("{n:060}")));
    let replies =
        execute(client, &["ZREMRANGEBYSCORE z 0 4999", &gone, "ZPOPMIN z 100", "EXISTS z"]);
    assert_eq!(replies.last().unwrap(), "0");
    eventually("no page is left", || {
        such_that(page_bytes(&served.engine, "z", &last), |it| *it == 0)
    });
    served.stop();
}

/// Requests for the stream `@`, whose entries from 4 to 1103 were pending for `gone`, as were the last three.
const ON_STREAMS: &[&str] = &[
    "XPENDING @ g",
    "XINFO GROUPS @",
    "XACK @ g 1 2 3 4 500 1110",
    "XPENDING @ g",
    "XGROUP CREATECONSUMER @ g gone",
    "XPENDING @ g - + 10 gone",
    "XPENDING @ g 4 1103 10",
    "XCLAIM @ g gone 0 5 1104 JUSTID",
    "XCLAIM @ g gone 0 6 FORCE JUSTID",
    "XDEL @ 7 1105",
    "XAUTOCLAIM @ g heir 0 0 COUNT 1 JUSTID",
    "XAUTOCLAIM @ g heir 0 7 JUSTID",
    "XGROUP SETID @ g 600",
    "XREADGROUP GROUP g gone COUNT 2 STREAMS @ >",
    "XREADGROUP GROUP g gone STREAMS @ 0",
    "XPENDING @ g",
    "XPENDING @ other",
    "XPENDING @ g - + 100",
    "XINFO STREAM @ FULL COUNT 20",
];

#[test]
fn no_command_sees_the_pending_entries_of_a_deleted_consumer() {
    let served = Served::in_memory(&[]);
    let client = &mut served.client();
    await_format(&served.engine);
    execute(client, &Vec::from_iter((1..=1110).map(|id| format!("XADD s {id} f v"))));
    execute(client, &["XGROUP CREATE s g 0", "XGROUP CREATE s other 0"]);
    for (reader, count) in
        [("g a", 3), ("g gone", 1100), ("g b", 4), ("g gone", 3), ("other gone", 9)]
    {
        ask(client, &format!("XREADGROUP GROUP {reader} COUNT {count} STREAMS s >"));
    }
    // The copy has nothing pending for the consumer. One transaction gives both streams the same times.
    ask(client, "COPY s plain");
    let ids = words((4..=1103).chain(1108..=1110), |id| id.to_string());
    assert_eq!(ask(client, &format!("XACK plain g {ids}")), ["1103"]);
    let mut requests = Vec::new();
    for key in ["s", "plain"] {
        requests.push(format!("XGROUP DELCONSUMER {key} g gone"));
        requests.extend(ON_STREAMS.iter().map(|request| request.replace('@', key)));
    }
    let mut replies = execute(client, &requests);
    replies.retain(|it| it != "s" && it != "plain");
    let (cut, plain) = replies.split_at(replies.len() / 2);
    assert_eq!([&cut[0], &plain[0]], ["1103", "0"]);
    assert_eq!(cut[1..], plain[1..]);
    let bytes = page_bytes(&served.engine, "plain", &head(&served.engine, "plain"));
    await_chores(&served.engine, "s", bytes + 2000);
    assert_eq!(ask(client, "XPENDING s g"), ask(client, "XPENDING plain g"));
    served.stop();
}

/// Fills the sorted set and the list of which [`CUTS`] remove a half and nearly all.
fn fill(client: &mut Client) {
    add(client, "a-set", 0..2200, 250);
    push(client, "a-list", 0..1200);
}

const CUTS: [&str; 2] = ["ZREMRANGEBYRANK a-set 0 1099", "LTRIM a-list -10 -1"];

/// Checks what [`CUTS`] have left, at the keys with this `prefix`.
fn assert_rest(client: &mut Client, prefix: &str) {
    assert!(scores(client, &format!("{prefix}-set")).into_keys().eq(1100..2200), "{prefix}");
    let list = numbers(&ask(client, &format!("LRANGE {prefix}-list 0 -1")));
    assert_eq!(list, Vec::from_iter(1190..1200), "{prefix}");
}

/// Waits until only what [`CUTS`] have left is stored.
fn await_rest(engine: &Engine, prefix: &str) {
    await_chores(engine, &format!("{prefix}-set"), 620_000);
    await_chores(engine, &format!("{prefix}-list"), 7000);
}

#[test]
fn chores_follow_copies_renames_handovers_and_leaders() {
    let mut cluster = ServedCluster::start(&["m"]);
    let client = &mut cluster.client(0);
    cluster.nodes.iter().for_each(await_format);
    fill(client);
    let mut requests = CUTS.map(str::to_owned).to_vec();
    for kind in ["set", "list"] {
        requests.extend([format!("COPY a-{kind} x-{kind}"), format!("RENAME a-{kind} c-{kind}")]);
    }
    execute(client, &requests);
    let db = cluster.nodes[0].clone();
    cluster.runtime.block_on(async {
        db.split("b").await.unwrap();
        let shards = db.shards().await.unwrap();
        db.merge(shards[1].id, shards[2].id).await.unwrap();
        let report = db.verify().await.unwrap();
        assert!(report.is_clean(), "{report:?}");
    });
    cluster.stop_last();
    for prefix in ["c", "x"] {
        assert_rest(client, prefix);
        cluster.nodes.iter().for_each(|node| await_rest(node, prefix));
    }
    cluster.stop();
}

#[test]
fn a_full_disk_loses_its_litter_and_the_rest_goes_after_a_restart_or_a_restore() {
    let (runtime, directory) =
        (tokio::runtime::Runtime::new().unwrap(), tempfile::tempdir().unwrap());
    let start = || {
        let db = runtime.block_on(builder_in(directory.path().join("node")).start()).unwrap();
        let server = serve_redis(&db, 10);
        (Client::connect(server.address()), server, db)
    };
    let (mut client, server, db) = start();
    await_format(&db);
    fill(&mut client);
    ask(&mut client, "PEXPIREAT a-set 9000000000000");
    db.lanes().unwrap().set_disk_full(true);
    client.await_reply("SET probe 1", "full");
    execute(&mut client, &CUTS);
    await_chores(&db, "a-list", 7000);
    let folder = directory.path().join("backups/");
    runtime.block_on(db.backup_to(&folder, BackupOptions::default())).unwrap();
    assert!(has_chores(&head(&db, "a-set")));
    drop(server);
    runtime.block_on(db.shutdown()).unwrap();

    // No request tells the new leader about the key.
    let (mut client, server, db) = start();
    await_rest(&db, "a");
    runtime.block_on(db.restore_backup(&folder, "r/")).unwrap();
    await_rest(&db, "r/a");
    ["a", "r/a"].into_iter().for_each(|prefix| assert_rest(&mut client, prefix));
    assert_eq!(ask(&mut client, "PEXPIRETIME a-set"), ["9000000000000"]);
    drop(server);
    runtime.block_on(db.shutdown()).unwrap();
}

#[test]
fn a_few_huge_members_count_by_their_size() {
    let served = Served::in_memory(&[]);
    let client = &mut served.client();
    await_format(&served.engine);
    add(client, "small", 0..1100, 0);
    let [one, other] = ["x", "y"].map(|it| it.repeat(600_000));
    client.send_words(&["ZADD", "small", "2000", &one, "2001", &other]);
    client.expect(":2\r\n", "the huge members");
    ask(client, "COPY small huge");
    let before = head(&served.engine, "huge");
    assert_eq!(ask(client, "ZREMRANGEBYRANK small -2 -1"), ["2"]);
    await_chores(&served.engine, "small", 100_000);

    // If the cut wrote the remaining members again, a few dozen of them would not fit into its entry.
    assert_eq!(ask(client, "ZREMRANGEBYRANK huge 0 -3"), ["1100"]);
    let pages = stored_pages(&served.engine, "huge", &before);
    let is_kept = |page: &&Row| page.value.len() > one.len() && page.version <= before.version;
    let is_new = |page: &Row| page.value.len() > one.len() && page.version > before.version;
    assert!(pages.iter().filter(is_kept).count() == 4 && !pages.iter().any(is_new));
    served.stop();
}

/// In a log entry the name of each page repeats the key, so 700 of them would not fit.
#[test]
fn a_collection_with_the_longest_key_can_be_cut() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let db = runtime.block_on(temporary_builder().key_bytes_max(64 << 10).start()).unwrap();
    let (server, key) = (serve_redis(&db, 10), "k".repeat(64 << 10));
    let client = &mut Client::connect(server.address());
    await_format(&db);
    push(client, "list", 0..710);
    add(client, "set", 0..710, 600);
    let requests =
        ["RENAME list @", "LTRIM @ 700 -1", "LLEN @", "RENAME set @", "ZREMRANGEBYRANK @ 0 349"];
    let replies = requests.map(|request| ask(client, &request.replace('@', &key)));
    assert_eq!(replies.concat(), ["OK", "OK", "10", "OK", "350"]);
    drop(server);
    runtime.block_on(db.shutdown()).unwrap();
}
