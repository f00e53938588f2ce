//! Clients without data, connected to nodes over sockets.

use crate::kit::{
    REQUEST_TIMEOUT, TestCluster, builder_in, eventually, eventually_async, free_addresses,
    shut_down, start_engine,
};
use flotilla::backup::{BackupError, BackupOptions};
use flotilla::{
    BlockingEngine, Bytes, Cas, Change, ConnectFailure, Consistency, Engine, Error, Expect, NodeId,
    NodeOrder, NodeState, ReadOptions, Registry, SessionName, StepResult, UpgradeOrder, WriteBatch,
    WriteName,
};
use futures_util::TryStreamExt;
use futures_util::future::{join, join_all, try_join_all};
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

#[cfg(feature = "server")]
mod processes;
#[cfg(feature = "server")]
mod wire;

/// Three nodes, and three shards that begin at the first key, at `h` and at `q`.
async fn three_nodes() -> (TestCluster, Vec<Engine>) {
    let cluster = TestCluster::new(3);
    let nodes = cluster.start_all(|node| node.split_at(["h", "q"])).await;
    (cluster, nodes)
}

async fn connect(address: &str) -> Engine {
    Engine::client([address]).request_timeout(REQUEST_TIMEOUT).connect().await.unwrap()
}

/// The sum of a counter or gauge over all its labels.
fn metric(engine: &Engine, name: &str) -> u64 {
    let families = engine.registry().gather();
    let metrics = families.iter().filter(|it| it.name() == name).flat_map(|it| it.get_metric());
    metrics.map(|it| it.get_counter().get_value() + it.get_gauge().get_value()).sum::<f64>() as u64
}

#[track_caller]
fn assert_refused(result: Result<Engine, Error>, expected: ConnectFailure, words: &str) {
    let error = result.unwrap_err();
    assert!(matches!(&error, Error::Connect { cause, .. } if *cause == expected), "{error:?}");
    assert!(error.to_string().contains(words), "{error}");
    assert_eq!(error.is_retryable(), expected == ConnectFailure::Unreachable);
}

fn number(value: Option<&Bytes>) -> u64 {
    value.map_or(0, |text| String::from_utf8_lossy(text).parse().unwrap())
}

/// Increments counters through a client. No call may fail, and each must count once.
struct Load<'a> {
    db: &'a Engine,
    rounds: AtomicU64,
    is_over: AtomicBool,
}

impl Load<'_> {
    async fn during(db: &Engine, events: impl AsyncFnOnce(&Load<'_>)) {
        let load = Load { db, rounds: AtomicU64::new(0), is_over: AtomicBool::new(false) };
        let events = async {
            load.goes_on().await;
            events(&load).await;
            load.goes_on().await;
            load.is_over.store(true, Relaxed);
        };
        join(join_all(["a", "d", "k", "t"].map(|key| load.count(key))), events).await;
        let shared = db.get_many(["b/all", "x/all"]).await.unwrap();
        assert!(shared.iter().all(|it| number(it.as_ref()) == load.rounds.load(Relaxed)));
    }

    /// Increments `key`, and in a transaction two counters that all tasks share.
    async fn count(&self, key: &str) {
        let mut rounds = 0;
        while !self.is_over.load(Relaxed) {
            let increment = self.db.read_modify_write(key, |entry| {
                Some((number(entry.map(|it| &it.value)) + 1).to_string().into())
            });
            increment.await.unwrap();
            let both = self.db.transaction(async |tx| {
                for key in ["b/all", "x/all"] {
                    tx.put(key, (number(tx.get(key).await?.as_ref()) + 1).to_string());
                }
                Ok(())
            });
            both.await.unwrap();
            rounds += 1;
            self.rounds.fetch_add(1, Relaxed);
            assert_eq!(number(self.db.get(key).await.unwrap().as_ref()), rounds);
        }
    }

    async fn goes_on(&self) {
        let goal = self.rounds.load(Relaxed) + 20;
        eventually_async("the load makes progress", async || self.rounds.load(Relaxed) >= goal)
            .await;
    }
}

#[tokio::test]
async fn all_kinds_of_calls_work_through_a_client() {
    let (cluster, nodes) = three_nodes().await;
    let db = connect(cluster.address(2)).await;
    let version = db.put("apple", "red").await.unwrap();
    assert_eq!(nodes[2].get("apple").await.unwrap().unwrap(), "red");
    let swap = || db.compare_and_swap("apple", Expect::Version(version), Some("green".into()));
    assert!(matches!(swap().await, Ok(Cas::Swapped { .. })));
    assert!(matches!(swap().await, Ok(Cas::Mismatch { .. })));
    assert_eq!(db.expire("apple", REQUEST_TIMEOUT * 60).await, Ok(true));
    assert_eq!(db.persist("apple").await, Ok(true));

    let mut batch = WriteBatch::new();
    batch.put("kiwi", "brown").put("tomato", "red").require("plum", Expect::Absent);
    db.write(batch).await.unwrap();
    let values = db.get_many(["tomato", "plum", "apple"]).await.unwrap();
    assert_eq!(values, [Some("red".into()), None, Some("green".into())]);
    let local = ReadOptions::new().consistency(Consistency::Local);
    eventually_async("a local read finds the key", async || {
        db.get_with("kiwi", &local).await.unwrap().is_some()
    })
    .await;

    let snapshot = db.snapshot(..).await.unwrap();
    assert_eq!(db.delete("kiwi").await, Ok(true));
    assert_eq!(snapshot.get("kiwi").await.unwrap().unwrap(), "brown");
    let rows: Vec<_> = db.scan(..).try_collect().await.unwrap();
    assert_eq!(rows.iter().map(|row| &row.key).collect::<Vec<_>>(), ["apple", "tomato"]);

    // Another client retries a write with the same request id.
    let (session, name) = (SessionName::new(), WriteName { sequence: 1, lowest_unacknowledged: 1 });
    let first = db.session(session).put(name, "once", "1").await.unwrap();
    let other = connect(cluster.address(1)).await;
    assert_eq!(other.session(session).put(name, "once", "1").await, Ok(first));

    let large = vec![7; 8 << 20];
    db.put("large", &large).await.unwrap();
    let reads = try_join_all((0..6).map(|_| db.get("large"))).await.unwrap();
    assert!(reads.iter().all(|value| value.as_deref() == Some(&large[..])));
    db.delete_range(..).await.unwrap();
    assert_eq!(other.scan(..).try_collect::<Vec<_>>().await, Ok(Vec::new()));

    assert_eq!(db.shards().await.unwrap().len(), 3);
    eventually_async("the client is connected to all nodes", async || {
        db.status().connected.len() == 3
    })
    .await;
    let listed = db.nodes().await.unwrap().nodes;
    assert!(
        listed.iter().map(|node| &node.address).eq([1, 2, 3].map(|id| cluster.address(id))),
        "{listed:?}"
    );
    assert!(listed.iter().all(|node| node.is_connected && node.replicas == 3), "{listed:?}");
    drop(snapshot);
    shut_down([db, other]).await;
    eventually_async("the connection has ended", async || {
        metric(&nodes[0], "flotilla_peer_clients") == 0
    })
    .await;
    shut_down(nodes).await;
}

#[tokio::test]
async fn calls_that_need_a_node_say_so_and_all_others_work() {
    let (cluster, backups) = (TestCluster::new(1), tempfile::tempdir().unwrap());
    let node = cluster.builder(1).cluster_name("shop").key_bytes_max(20).value_bytes_max(999);
    let node = node.start().await.unwrap();
    let db = connect(cluster.address(1)).await;
    assert_eq!(db.limits(), node.limits());
    assert_eq!(db.put("k", [0; 1000]).await, Err(Error::TooLarge { bytes: 1000, bytes_max: 999 }));

    let shard = db.shards().await.unwrap()[0].id;
    for result in [
        db.listen("127.0.0.1:0".parse().unwrap()).map(drop),
        db.upgrade(UpgradeOrder::Finish).map(drop),
        db.order_node(NodeOrder::Copies(3)).await.map(drop),
        db.placement_plan().await.map(drop),
        db.pause_placement().await,
        db.resume_placement().await,
        db.split("m").await.map(drop),
        db.split_in_halves(shard).await.map(drop),
        db.merge(shard, shard).await.map(drop),
        db.verify().await.map(drop),
    ] {
        assert!(matches!(result, Err(Error::NeedsNode { .. })), "{result:?}");
    }
    let file = backups.path().join("keys.backup");
    node.backup_to(&file, BackupOptions::default()).await.unwrap();
    for result in [
        db.backup().await.map(drop),
        db.backup_to(backups.path(), BackupOptions::default()).await.map(drop),
        db.restore_backup(&file, "old/").await.map(drop),
        db.cancel_restore().await.map(drop),
    ] {
        let says_so = |text: &str| text.contains("`flotilla backup`");
        assert!(matches!(&result, Err(BackupError::Refused(text)) if says_so(text)), "{result:?}");
    }
    #[cfg(feature = "server")]
    {
        use flotilla::server::resp::{RespServer, StartError};
        let started = RespServer::start(db.clone(), TcpListener::bind("127.0.0.1:0").unwrap(), 9);
        assert!(matches!(started, Err(StartError::NeedsNode)));
    }

    let (status, mut changes) = (db.status(), db.subscribe());
    assert!(status.is_ready() && status.shards.is_empty() && status.cluster_name == "shop");
    assert_eq!((status.node_id, status.connected), (NodeId(0), vec![NodeId(1)]));
    assert_eq!((db.statuses().len(), db.registries().len(), db.failure()), (1, 1, None));
    assert!(db.upgrade_status().is_empty() && format!("{db:?}").contains("shop"));
    assert!(futures_util::poll!(Box::pin(db.failed())).is_pending());
    let registry = Registry::new();
    registry.register(Box::new(db.collector("client"))).unwrap();
    assert!(!registry.gather().is_empty());

    db.shutdown().await.unwrap();
    changes.wait_for(|status| status.state == NodeState::Stopped).await.unwrap();
    assert_eq!((db.get("k").await, db.shutdown().await), (Err(Error::Shutdown), Ok(())));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_client_watches_the_steps_of_its_batches() {
    let (cluster, nodes) = three_nodes().await;
    let db = connect(cluster.address(1)).await;
    let mut watch = db.watch(..).await.unwrap();
    let mut batch = WriteBatch::new();
    batch.add("a", 2).add("z", 3);
    let sums = db.apply(batch).await.unwrap().steps;
    assert_eq!(sums, [StepResult::Sum(2), StepResult::Sum(3)]);
    let mut seen = Vec::new();
    while seen.len() < 2 {
        let Some(Ok(Change::Put(row))) = watch.next().await else { panic!("no put came") };
        seen.push((row.key, row.value));
    }
    seen.sort();
    assert_eq!(seen, [("a".into(), "2".into()), ("z".into(), "3".into())]);

    // A watch position from a client is valid on a node too.
    assert_eq!(db.update("a", |_| None).await.unwrap(), None);
    let mut resumed = nodes[1].watch_from(&watch.position()).await.unwrap();
    assert_eq!(resumed.next().await, Some(Ok(Change::Delete("a".into()))));
    shut_down([db].into_iter().chain(nodes)).await;
}

#[test]
fn a_client_needs_no_runtime_and_ends_with_its_last_handle() {
    let cluster = TestCluster::new(1);
    let node = cluster.builder(1).start_blocking().unwrap();
    node.put("key", "value").unwrap();
    let db = BlockingEngine::connect([cluster.address(1)]).unwrap().with_timeout(REQUEST_TIMEOUT);
    assert_eq!(db.get("key").unwrap().unwrap(), "value");
    drop(db);
    eventually("the client has left", || metric(node.engine(), "flotilla_peer_clients") == 0);
    node.shutdown().unwrap();
}

#[tokio::test]
async fn requests_go_to_their_leaders_in_one_hop() {
    let (cluster, nodes) = three_nodes().await;
    let db = connect(cluster.address(1)).await;
    let sent = || metric(&db, "flotilla_router_forwarded_total");
    let passed_on =
        || nodes.iter().map(|node| metric(node, "flotilla_router_forwarded_total")).sum::<u64>();
    let served = || nodes.iter().map(|node| metric(node, "flotilla_router_served_forwards_total"));
    // A round during which leaders change may need more attempts. The few requests that nodes
    // forward on their own concern the meta group.
    eventually_async("a round needs one attempt for each request", async || {
        let (before, passed_before) = (sent(), passed_on());
        let served_before: Vec<u64> = served().collect();
        for key in ["a", "k", "t"].repeat(20) {
            db.put(key, "value").await.unwrap();
        }
        sent() - before == 60
            && passed_on() - passed_before < 20
            && served().zip(served_before).all(|(now, before)| now - before >= 20)
            && nodes.iter().all(|node| node.status().shards_led() == 1)
    })
    .await;
    shut_down(nodes.into_iter().chain([db])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn counters_stay_exact_while_leaders_stop_and_return_elsewhere() {
    let (mut cluster, mut nodes) = three_nodes().await;
    // First stop the only node whose address the client was given.
    let db = connect(cluster.address(1)).await;
    Load::during(&db, async |load| {
        for (at, id) in [(0, 1), (1, 2)] {
            eventually_async("the node leads a shard", async || {
                nodes[at].status().shards_led() > 0
            })
            .await;
            nodes[at].shutdown().await.unwrap();
            load.goes_on().await;
            cluster.change_address(id);
            nodes[at] = start_engine(cluster.bare_builder(id)).await;
            eventually_async("the client is connected again", async || {
                db.status().connected.len() == 3
            })
            .await;
        }
    })
    .await;
    shut_down(nodes.into_iter().chain([db])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counters_stay_exact_while_shards_split_merge_and_move_to_a_new_node() {
    let cluster = TestCluster::new(1);
    let first = cluster.builder(1).copies(1).start().await.unwrap();
    let db = connect(cluster.address(1)).await;
    let shards = async || db.shards().await.unwrap();
    let mut second = None;
    Load::during(&db, async |load| {
        // A handover is withdrawn if the transactions keep its keys locked.
        for key in ["c", "m"] {
            eventually_async("the shard splits", async || first.split(key).await.is_ok()).await;
        }
        load.goes_on().await;
        eventually_async("the client sees the split", async || shards().await.len() == 3).await;
        let (middle, upper) = (first.split("c").await.unwrap(), first.split("m").await.unwrap());
        eventually_async("the shards merge", async || first.merge(middle, upper).await.is_ok())
            .await;
        load.goes_on().await;
        eventually_async("the client sees the merge", async || shards().await.len() == 2).await;

        let second = second.insert(cluster.start(2).await);
        // The new node admits clients once the first node has reported the cluster's format to it.
        eventually_async("the new node is known", async || db.status().connected.len() == 2).await;
        second.order_node(NodeOrder::Drain(NodeId(1))).await.unwrap();
        eventually_async("the first node can be removed", async || {
            second.order_node(NodeOrder::Remove(NodeId(1))).await.is_ok()
        })
        .await;
        eventually_async("the connection has ended", async || db.status().connected == [NodeId(2)])
            .await;
        first.shutdown().await.unwrap();
    })
    .await;
    assert!(shards().await.iter().all(|shard| shard.leader == Some(NodeId(2))));
    shut_down(second.into_iter().chain([db])).await;
}

#[tokio::test]
async fn wrong_addresses_and_other_clusters_are_refused() {
    for addresses in [vec![], vec!["127.0.0.1"], vec!["redis://127.0.0.1:1"]] {
        let error = Engine::connect(addresses).await.unwrap_err();
        assert!(matches!(error, Error::Options(_)), "{error}");
    }
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = silent.local_addr().unwrap().to_string();
    assert_refused(Engine::connect([&silent]).await, ConnectFailure::Unreachable, "timed out");

    let [one, two] = [1, 1].map(TestCluster::new);
    let (first, second) = join(one.start(1), two.start(1)).await;
    let (here, there) = (one.address(1), two.address(1));
    // Both clusters are ready. One responding address is enough to connect.
    let ready = Engine::client([&silent, here]).request_timeout(REQUEST_TIMEOUT).connect().await;
    shut_down([ready.unwrap(), connect(there).await]).await;
    let other = ConnectFailure::OtherCluster;
    assert_refused(Engine::connect([here, there]).await, other, "different clusters");
    assert_refused(Engine::client([here]).cluster_name("shop").connect().await, other, "\"shop\"");
    shut_down([first, second]).await;
}

#[tokio::test]
async fn a_new_cluster_at_the_same_address_gets_no_request() {
    let ([one, two], [address]) =
        ([(); 2].map(|()| tempfile::tempdir().unwrap()), free_addresses());
    let start = |directory| start_engine(builder_in(directory).listen(address.parse().unwrap()));
    let old = start(&one).await;
    let db = connect(&address).await;
    db.put("key", "old").await.unwrap();
    old.shutdown().await.unwrap();

    let new = start(&two).await;
    let soon = ReadOptions::new().timeout(Duration::from_millis(100));
    eventually_async("the request is refused", async || {
        let error = db.get_with("key", &soon).await.unwrap_err();
        matches!(error, Error::Cluster(text) if text.contains("belongs to cluster"))
    })
    .await;
    new.shutdown().await.unwrap();

    let old = start(&one).await;
    eventually_async("the client is connected again", async || {
        db.get("key").await == Ok(Some("old".into()))
    })
    .await;
    shut_down([db, old]).await;
}
