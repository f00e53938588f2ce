//! Procedures: at their leaders, and under locks where a leader lacks their code.

use crate::kit::{
    REQUEST_TIMEOUT, TestCluster, await_three_copies, eventually_async, runs_with_short_waits,
    shut_down, start_engine, start_together, such_that, temporary_builder,
};
use flotilla::{
    Abort, Builder, Bytes, Engine, Error, FORMATS, KeyRange, Procedure, PutOptions, Rows,
    SessionName, Version, WriteName,
};
use flotilla_engine::host::Host;
use flotilla_shard::calls::procedure::{self, Reply};
use futures_util::future::join_all;
use std::sync::RwLock;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

const PASSED_BACK: &str = "flotilla_calls_passed_back_total";
const TRANSACTIONS: &str = "flotilla_router_transactions_total";

/// Defines a procedure whose input lists its keys, separated by spaces.
macro_rules! procedure {
    ($name:ident, $read_only:literal, |$rows:ident, $input:pat_param| -> $output:ty $body:block) => {
        pub(super) struct $name;

        impl Procedure for $name {
            const NAME: &'static str = stringify!($name);
            const READ_ONLY: bool = $read_only;
            type Input = String;
            type Output = $output;
            type Error = String;

            fn keys(input: &String) -> Vec<Bytes> {
                input.split_whitespace().map(|key| key.to_owned().into()).collect()
            }

            fn run($rows: &mut Rows<'_>, $input: String) -> Result<$output, Abort<String>> $body
        }
    };
}

procedure!(Count, false, |rows, key| -> i64 { Ok(rows.add(key, 1)?) });

// Moves one from its key to `z`, which it does not declare.
procedure!(Take, false, |rows, key| -> i64 {
    let taken = rows.add("z", 1)?;
    if rows.add(key, -1)? < 0 { Err(Abort::with("empty".to_owned())) } else { Ok(taken) }
});

async fn call<P: Procedure<Input = String>>(
    db: &Engine,
    input: &str,
) -> Result<Result<P::Output, P::Error>, Error> {
    db.call::<P>(&input.to_owned()).await
}

fn metric(db: &Engine, name: &str) -> u64 {
    let families = db.registry().gather();
    let metrics = families.iter().filter(|it| it.name() == name).flat_map(|it| it.get_metric());
    metrics.map(|it| it.get_counter().get_value()).sum::<f64>() as u64
}

async fn await_upgrade(db: &Engine) {
    eventually_async("the cluster has the newest format", async || {
        db.router().cluster().has_format(FORMATS[1])
            && db.upgrade_status().iter().all(|it| it.shards == FORMATS[1])
    })
    .await;
}

async fn connect(address: &str) -> Engine {
    Engine::client([address]).request_timeout(REQUEST_TIMEOUT).connect().await.unwrap()
}

/// A client and its node, in this order: a node learns a procedure by calling it.
pub(super) async fn client_and_node(options: impl Fn(Builder) -> Builder) -> [Engine; 2] {
    let node = start_engine(options(temporary_builder())).await;
    let address = node.listen("127.0.0.1:0".parse().unwrap()).unwrap();
    await_upgrade(&node).await;
    let client = connect(&address.to_string()).await;
    await_upgrade(&client).await;
    [client, node]
}

/// Makes `nodes[at]` the leader of all shards.
async fn lead(nodes: &[Engine], at: usize) {
    eventually_async("the node leads", async || {
        let status = nodes[at].status();
        for (node, shard) in nodes.iter().flat_map(|it| status.shards.iter().map(move |s| (it, s)))
        {
            node.lanes().unwrap().transfer_if_ready(shard.group, status.node_id);
        }
        status.shards_led() == status.shards.len()
    })
    .await;
}

/// Three nodes, of which only the first knows `Count` and `Take`.
async fn three(options: impl Fn(Builder) -> Builder) -> (TestCluster, Vec<Engine>) {
    let cluster = TestCluster::new(3);
    let first = cluster.builder(1).procedure::<Count>().procedure::<Take>();
    let nodes = start_together([first, cluster.builder(2), cluster.builder(3)].map(options)).await;
    await_three_copies(&nodes).await;
    join_all(nodes.iter().map(await_upgrade)).await;
    (cluster, nodes)
}

/// Counts from eight tasks while `disturb` runs, and checks that each number was given once.
async fn count_during(db: &Engine, disturb: impl AsyncFnOnce()) {
    let is_over = AtomicBool::new(false);
    let count = async |_| {
        let mut numbers = Vec::new();
        while !is_over.load(SeqCst) {
            numbers.push(call::<Count>(db, "n").await.unwrap().unwrap());
        }
        numbers
    };
    let disturbed = async {
        goes_on(db).await;
        disturb().await;
        goes_on(db).await;
        is_over.store(true, SeqCst);
    };
    let mut numbers = tokio::join!(join_all((0..8).map(count)), disturbed).0.concat();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(1..=db.add("n", 0).await.unwrap()));
}

async fn goes_on(db: &Engine) {
    let before = db.get("n").await.unwrap();
    eventually_async("the counter rises", async || db.get("n").await.unwrap() != before).await;
}

#[tokio::test]
async fn calls_of_a_client_run_at_a_leader_that_has_the_procedure() {
    let [client, node] = client_and_node(Builder::procedure::<Count>).await;
    count_during(&client, async || ()).await;
    assert_eq!([metric(&client, TRANSACTIONS), metric(&node, PASSED_BACK)], [0, 0]);
    shut_down([client, node]).await;
}

#[tokio::test]
async fn calls_take_effect_once_while_leaders_change_and_shards_split() {
    let (_cluster, nodes) = three(|it| it.balance_leaders(false)).await;
    count_during(&nodes[0], async || {
        for at in [1, 0, 2, 0] {
            lead(&nodes, at).await;
            goes_on(&nodes[0]).await;
        }
        eventually_async("the shard splits", async || nodes[0].split("m").await.is_ok()).await;
    })
    .await;
    shut_down(nodes).await;
}

#[tokio::test]
async fn a_repetition_gets_the_first_reply_whoever_leads() {
    for borders in [&[][..], &["m"]] {
        let (_cluster, nodes) =
            three(|it| it.balance_leaders(false).split_at(borders.to_vec())).await;
        let (db, key) = (&nodes[0], "a".to_owned());
        for (taken, first, second) in [(1, 0, 1), (2, 1, 0)] {
            let session = db.session(SessionName::new());
            let take = async |sequence| {
                let name = WriteName { sequence, lowest_unacknowledged: 1 };
                session.call::<Take>(name, &key).await.unwrap()
            };
            for (leader, stock) in [(first, "1"), (second, "9")] {
                lead(&nodes, leader).await;
                db.put("a", stock).await.unwrap();
                assert_eq!([take(1).await, take(2).await], [Ok(taken), Err("empty".to_owned())]);
            }
            assert_eq!([db.add("a", 0).await, db.add("z", 0).await], [Ok(9), Ok(taken)]);
        }
        shut_down(nodes).await;
    }
}

static HAS_SEEN_A_GAP: AtomicBool = AtomicBool::new(false);

procedure!(Tour, false, |rows, _| -> String {
    // An interruption counts even if the procedure ignores it.
    HAS_SEEN_A_GAP.fetch_or(rows.get("r/3") == Ok(None), SeqCst);
    rows.delete("r/1")?;
    let options = PutOptions::new().if_absent().expires_at(rows.now() + Duration::from_secs(9999));
    let written = [rows.put_with("r/0", "new", &options)?, rows.put_with("r/2", "no", &options)?];
    let is_pending = rows.get_entry("r/0")?.unwrap().version == Version::PENDING;
    let (found, none) = (rows.scan(KeyRange::prefix("r/"), 3)?, rows.scan("z".."a", 3)?);
    Ok(format!("{written:?} {is_pending} {found:?} {none:?} {:?}", rows.get_many(["r/4", "x"])?))
});

#[tokio::test]
async fn rows_are_the_same_at_a_leader_under_locks_and_across_shards() {
    for borders in [&[][..], &["b", "r/3"]] {
        let engines = client_and_node(|it| it.split_at(borders.to_vec())).await;
        for db in &engines {
            for number in 1..5 {
                db.put(format!("r/{number}"), number.to_string()).await.unwrap();
            }
            let seen = r#"[true, false] true [(b"r/0", b"new"), (b"r/2", b"2"), (b"r/3", b"3")] [] [Some(b"4"), None]"#;
            assert_eq!(call::<Tour>(db, "a").await, Ok(Ok(seen.to_owned())));
            assert!(db.view().get_entry("r/0").await.unwrap().unwrap().expires_at.is_some());
            assert_eq!([db.delete("r/0").await, db.delete("r/1").await], [Ok(true), Ok(false)]);
        }
        shut_down(engines).await;
    }
    assert!(!HAS_SEEN_A_GAP.load(SeqCst), "a key that was not locked yet looked absent");
}

procedure!(Replace, false, |rows, key| -> u64 {
    let version = rows.get_entry(&key)?.unwrap().version;
    rows.put(key, "")?;
    Ok(version.into())
});

#[tokio::test]
async fn calls_that_wait_together_see_only_committed_versions() {
    let db = start_engine(temporary_builder()).await;
    await_upgrade(&db).await;
    db.put("k", "").await.unwrap();
    let seen = join_all((0..20).map(|_| call::<Replace>(&db, "k"))).await;
    let mut seen: Vec<u64> = seen.into_iter().map(|it| it.unwrap().unwrap()).collect();
    seen.sort_unstable();
    seen.push(db.view().get_entry("k").await.unwrap().unwrap().version.into());
    assert!(seen.is_sorted_by(|one, next| one < next), "{seen:?}");
    shut_down([db]).await;
}

procedure!(Misbehave, false, |rows, how| -> Vec<u8> {
    rows.put("trace", "text")?;
    match how.as_str() {
        "panic" => panic!("on purpose"),
        "reply" => return Ok(vec![0; 1_000_001]),
        "key" => rows.put("", "")?,
        "reserved" => rows.put(b"\xff\xffredis\xff", "")?,
        "value" => rows.put("v", vec![0; 9 << 20])?,
        "sum" => _ = rows.add("trace", 1)?,
        "writes" => (1..99).try_for_each(|key: u8| rows.put([key], vec![0; 4 << 20]))?,
        _ => loop {
            rows.get("trace")?;
            crate::kit::pace(Duration::from_millis(50));
        },
    }
    Ok(Vec::new())
});

procedure!(Peek, true, |rows, key| -> Bytes {
    if key == "write" {
        rows.put("trace", "")?;
    }
    Ok(rows.get(key)?.unwrap_or_default())
});

#[track_caller]
fn assert_failed<T>(result: Result<T, Error>, words: &str) {
    let error = result.err().expect("the call fails");
    assert!(matches!(&error, Error::Procedure { why, .. } if why.contains(words)), "{error:?}");
}

#[tokio::test]
async fn a_procedure_that_breaks_a_rule_fails_without_effect() {
    let engines = client_and_node(|it| it).await;
    for db in &engines {
        for (how, words) in [
            ("", "at least one key"),
            ("panic", "panicked: on purpose"),
            ("reply", "at most 1000000"),
            ("key", "a key must have"),
            ("reserved", "reserved"),
            ("value", "9437184"),
            ("sum", "not a counter"),
            ("writes", "more than"),
            ("loop", "ran for more than"),
        ] {
            assert_failed(call::<Misbehave>(db, how).await, words);
        }
        assert_failed(call::<Peek>(db, "write").await, "READ_ONLY");
        assert_eq!(call::<Peek>(db, "trace").await, Ok(Ok(Bytes::new())));
        let long = call::<Count>(db, &"k".repeat(5000)).await;
        assert!(matches!(long, Err(Error::InvalidKey { .. })), "{long:?}");
    }
    shut_down(engines).await;
}

#[test]
fn names_of_procedures_and_of_writes_are_used_once() {
    mod other {
        use super::*;
        procedure!(Count, false, |rows, key| -> i64 { Ok(rows.add(key, 2)?) });
    }
    let builder = || temporary_builder().procedure::<Count>();
    let refused = builder().procedure::<other::Count>().start_blocking();
    assert!(matches!(refused, Err(Error::Options(why)) if why.contains("two types")));
    let (db, key) = (builder().procedure::<Count>().start_blocking().unwrap(), "k".to_owned());
    assert_failed(db.call::<other::Count>(&key), "two types");
    let name = WriteName { sequence: 1, lowest_unacknowledged: 1 };
    let session = db.session(SessionName::new());
    session.put(name, "k", "1").unwrap();
    assert_eq!(session.call::<Count>(name, &key), Err(Error::NameTaken));
    assert_eq!(db.call::<Count>(&key), Ok(Ok(2)));
    db.shutdown().unwrap();
}

static GATE: RwLock<()> = RwLock::new(());
static HANGING: AtomicU64 = AtomicU64::new(0);

procedure!(Hang, false, |rows, key| -> i64 {
    let sum = rows.add(key, 1)?;
    HANGING.fetch_add(1, SeqCst);
    drop(GATE.read());
    Ok(sum)
});

#[test]
fn a_procedure_that_hangs_takes_few_threads_and_stops_no_other() {
    let (runtime, gate) = (tokio::runtime::Runtime::new().unwrap(), GATE.write());
    let engines = runtime.block_on(client_and_node(|it| it));
    for (db, count) in engines.iter().zip([70, 3]) {
        runtime.block_on(async {
            let hasty = db.with_timeout(Duration::from_millis(1500));
            let hang = async |key| call::<Hang>(&hasty, &format!("h{key}")).await.unwrap_err();
            let before = HANGING.load(SeqCst);
            while HANGING.load(SeqCst) == before {
                join_all((0..count).map(hang)).await;
            }
            assert!(HANGING.load(SeqCst) - before <= 16);
            call::<Count>(db, "n").await.unwrap().unwrap();
        });
    }
    drop(gate);
    // The runs that were given up have no effect, and the procedure is served again.
    assert_eq!(runtime.block_on(call::<Hang>(&engines[1], "h0")), Ok(Ok(1)));
    assert_eq!(runtime.block_on(call::<Hang>(&engines[0], "h0")), Ok(Ok(2)));
    runtime.block_on(shut_down(engines));
}

#[tokio::test]
async fn leaderships_follow_frequent_calls_against_an_even_spread() {
    let test = "embedded_procedures::leaderships_follow_frequent_calls_against_an_even_spread";
    if !runs_with_short_waits(test) {
        return;
    }
    // An election on a busy machine would make the balancer back off.
    let (_cluster, nodes) =
        three(|it| it.split_at(["b", "c"]).election_timeout(Duration::from_secs(3))).await;
    let mut calm = 0;
    eventually_async("the node with the procedure keeps all shards", async || {
        let calls = ["a", "b", "c"].repeat(8).into_iter().map(|key| call::<Count>(&nodes[0], key));
        assert!(join_all(calls).await.iter().all(Result::is_ok));
        // No shard may leave meanwhile. The balancer would hand one back within a second.
        tokio::time::sleep(Duration::from_millis(300)).await;
        calm = if nodes[0].status().shards_led() == 3 { calm + 1 } else { 0 };
        such_that(calm, |calm| *calm == 8)
    })
    .await;
    shut_down(nodes).await;
}

#[test]
fn a_call_and_its_reply_keep_their_bytes() {
    assert_eq!(procedure::call("ab", Vec::new(), b"in").body, &b"\x80\x02abin"[..]);
    let replies = [Reply::Output("x".into()), Reply::Error("x".into()), Reply::Failure("x".into())];
    for (tag, reply) in (0u8..).zip(replies) {
        assert_eq!(Reply::decode(vec![tag, 1, 0, 0, 0, b'x'].into()), Some(reply));
    }
}

#[cfg(feature = "server")]
#[tokio::test]
async fn a_client_calls_once_against_stock_servers_whose_leader_is_killed() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.serve_all();
    for id in 1..=3 {
        let client = connect(cluster.address(id)).await;
        await_upgrade(&client).await;
        shut_down([client]).await;
    }
    let db = connect(cluster.address(1)).await;
    assert_eq!(nodes[0].redis("HSET hash f v"), ":1\r\n");
    assert_failed(call::<Peek>(&db, "hash").await, "it is a hash");
    count_during(&db, async || {
        let leader = eventually_async("the leader says what it lacks", async || {
            let leader = db.shards().await.unwrap()[0].leader?;
            let node = &nodes[leader.0 as usize - 1];
            node.get("/events").text().contains("lacks the procedure `Count`").then_some(node)
        });
        leader.await.process.signal(rustix::process::Signal::KILL);
    })
    .await;
    shut_down([db]).await;
}

#[cfg(feature = "server")]
#[test]
fn a_leader_without_a_redis_server_passes_its_calls_back() {
    let served = crate::kit::Served::start(9);
    served.runtime.block_on(await_upgrade(&served.engine));
    served.engine.scripts().unwrap().pass_back_redis_calls();
    served.client().check("HSET h f v", ":1\r\n");
    assert_eq!(metric(&served.engine, PASSED_BACK), 1);
    // Routers of the last release know only this reason to run a call themselves.
    let families = served.engine.registry().gather();
    let retries = families.iter().find(|it| it.name() == "flotilla_router_retries_total").unwrap();
    let locked = retries.get_metric().iter().find(|it| it.get_label()[0].value() == "locked");
    assert_eq!(locked.unwrap().get_counter().get_value(), 1.0);
    served.stop();
}

#[cfg(feature = "server")]
#[test]
fn redis_commands_have_the_same_results_when_they_are_passed_back() {
    let tests = [
        "resp_blocking::clients_of_all_nodes_are_served_in_the_order",
        "resp_blocking::every_write_that_fills_a_key_wakes",
        "resp_collections::a_change_in_a_page_fails_a_transaction",
        "resp_notifications::events_reach_subscribers_at_all_nodes_once",
        "resp_pubsub::a_transaction_without_effect_sends_nothing",
        "resp_scripts::a_script_finds_its_shards",
        "resp_scripts::a_watched_key_stops_a_transaction_with_scripts",
    ];
    crate::kit::rerun_with(crate::kit::PASS_BACK, "1", &tests);
}

/// The nodes are processes of this test program.
#[cfg(feature = "server")]
#[tokio::test]
async fn a_procedure_that_crashes_its_leaders_is_given_up_after_the_second() {
    use crate::kit::{DEADLINE, Process, builder_in, eventually};

    const TEST: &str =
        "embedded_procedures::a_procedure_that_crashes_its_leaders_is_given_up_after_the_second";
    /// Its lines are the node's id, its directory, and the three addresses.
    const NODE: &str = "FLOTILLA_TEST_CRASHING_NODE";
    procedure!(Crash, false, |_rows, _| -> i64 {
        assert!(std::env::var_os(NODE).is_some(), "the call was passed back");
        std::process::exit(1)
    });

    if let Ok(setting) = std::env::var(NODE) {
        let lines: Vec<&str> = setting.lines().collect();
        let (id, addresses) = (lines[0].parse::<u64>().unwrap(), &lines[2..]);
        let builder = builder_in(lines[1]).node_id(id).peers((1..).zip(addresses.iter().copied()));
        let builder = builder.listen(addresses[id as usize - 1].parse().unwrap());
        let node = start_engine(builder.procedure::<Crash>()).await;
        await_upgrade(&node).await;
        println!("\nready");
        panic!("{}", node.failed().await);
    }
    let cluster = TestCluster::new(3);
    let addresses = [1, 2, 3].map(|id| cluster.address(id)).join("\n");
    let mut nodes = [1, 2, 3].map(|id| {
        let setting = format!("{id}\n{}\n{addresses}", cluster.dir(id).display());
        let mut command = crate::kit::this_program();
        Process::start(
            command.args(["--include-ignored", "--exact", TEST, "--nocapture"]).env(NODE, setting),
        )
    });
    for node in &mut nodes {
        node.await_line(|line| line.starts_with("ready").then_some(()));
    }
    // A call that waited for a third leader would outlast the test.
    let db = connect(cluster.address(1)).await.with_timeout(DEADLINE * 2);
    await_upgrade(&db).await;
    eventually("all nodes are connected", || db.status().connected.len() == 3);
    let result = tokio::time::timeout(DEADLINE, call::<Crash>(&db, "a")).await.unwrap();
    assert_eq!(result, Err(Error::Timeout { maybe_committed: true }));
    eventually("two nodes have crashed", || {
        nodes.iter_mut().map(Process::has_ended).filter(|it| *it).count() == 2
    });
}

#[tokio::test]
async fn calls_share_commits_after_many_lock_waits_and_watches_of_other_keys() {
    let db = start_engine(temporary_builder().shards(1)).await;
    await_upgrade(&db).await;
    let wait_and_watch = async |order| {
        let (key, ttl) = (format!("shop/locks/{order}"), Duration::from_secs(3600));
        let held = db.lock(&key, ttl).await.unwrap();
        let (next, released) = tokio::join!(db.lock(&key, ttl), held.release());
        assert_eq!((released, next.unwrap().release().await), (Ok(true), Ok(true)));
        drop(db.watch_prefix(format!("shop/orders/{order}/")).await.unwrap());
    };
    join_all((0..300).map(wait_and_watch)).await;
    let before = u64::from(db.put("probe", "").await.unwrap());
    for counted in join_all((0..400).map(|_| call::<Count>(&db, "shop/n"))).await {
        counted.unwrap().unwrap();
    }
    let commits = u64::from(db.put("probe", "").await.unwrap()) - before;
    assert!(commits < 400, "{commits} commits");
}
