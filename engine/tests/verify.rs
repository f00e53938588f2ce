//! Comparing replicas: rows that were changed behind a replica's back are found, and healthy replicas are left alone.

use crate::kit::{
    TestCluster, await_three_copies, builder_in, eventually_async, run_with, serve_redis,
    shut_down, such_that,
};
use flotilla::{Bytes, Engine, GroupId, KeyRange, NodeId, NodeOrder, Repair, Role, VerifyReport};
use flotilla_engine::host::Host;
use flotilla_shard::command::Slice;
use flotilla_shard::comparison::{ComparisonOrder, Proposal, SumId, Tell};
use flotilla_shard::effects::Event;
use flotilla_shard::pages::{self, PageId};
use flotilla_storage::store::{RowChange, Shard, Store, StoreMetrics, StoreOptions};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

const SHARD: GroupId = GroupId(1);

/// Changes the stored rows of the stopped node `id`, with right checksums. That takes a version, so the other nodes skip
/// one too.
fn tamper(cluster: &TestCluster, id: u64, change: impl Fn(&Shard) -> RowChange) {
    for node in (1..=5).filter(|node| cluster.dir(*node).exists()) {
        let options = StoreOptions { must_exist: true, ..StoreOptions::default() };
        let directory = cluster.dir(node).join("store");
        let (store, states) = Store::open(&directory, options, StoreMetrics::new()).unwrap();
        let state = states.into_iter().find(|state| state.group == SHARD).unwrap();
        let mut shard = store.open_shard(&state, KeyRange::whole());
        shard.apply((node == id).then(|| change(&shard)).into_iter().collect());
        store.checkpoint(&[shard.freeze(state.applied, state.meta.clone(), 0)]).unwrap();
        store.close();
    }
}

fn put(key: impl Into<Bytes>) -> RowChange {
    RowChange::Put { key: key.into(), value: "forged".into(), flags: 0, expires_at_ms: None }
}

/// A stopped cluster whose stores have 100 strings, and a list with pages.
async fn filled(nodes: u64) -> TestCluster {
    let cluster = TestCluster::new(nodes);
    let nodes = cluster.start_all(|it| it).await;
    await_three_copies(if nodes.len() == 3 { &nodes } else { &[] }).await;
    if nodes.len() == 5 {
        await_connections(&nodes).await;
    }
    let mut batch = flotilla::WriteBatch::new();
    for number in 0..100 {
        batch.put(format!("k{number:02}"), "value");
    }
    nodes[0].write(batch).await.unwrap();
    let server = serve_redis(&nodes[0], 10);
    let (address, push) = (server.address(), format!("RPUSH list{}", " element".repeat(500)));
    let pushed = move || crate::kit::Client::connect(address).ask(&push);
    tokio::task::spawn_blocking(pushed).await.unwrap();
    server.shutdown().await;
    // Every replica has applied the writes once it has been compared.
    assert_clean(&nodes[0].verify().await.unwrap());
    // A stop makes no checkpoint of a replica that has applied entries which its own journal still lacks.
    for node in &nodes {
        eventually_async("the journal has all entries", async || {
            node.status().shards.iter().all(|it| it.persisted_index == it.last_index)
        })
        .await;
        node.lanes().unwrap().freeze_all();
    }
    shut_down(nodes).await;
    cluster
}

/// Waits until all nodes are connected. A start needs only a majority of them.
async fn await_connections(nodes: &[Engine]) {
    for node in nodes {
        eventually_async("the node is connected to all others", async || {
            node.nodes().await.is_ok_and(|all| all.nodes.iter().all(|it| it.is_connected))
        })
        .await;
    }
}

#[track_caller]
fn assert_clean(report: &VerifyReport) {
    assert!(report.is_clean() && report.equal.contains(&GroupId(0)), "{report:?}");
}

/// Makes node `id` the leader of the shard.
async fn lead(nodes: &[Engine], id: u64) {
    eventually_async("the node leads", async || {
        nodes.iter().for_each(|it| it.lanes().unwrap().transfer(SHARD, Some(NodeId(id))));
        nodes[id as usize - 1].status().shards[0].role == Role::Leader
    })
    .await;
}

#[tokio::test]
async fn a_changed_added_or_removed_row_or_page_is_found_set_aside_and_repaired() {
    type Forgery = fn(&Shard) -> RowChange;
    let page: Forgery = |shard| {
        let head = shard.view().get(b"list").unwrap().unwrap();
        let id = PageId { collection: pages::number_in(&head).unwrap(), page: 1 };
        put(pages::name(b"list", id.collection, id.page))
    };
    let cases: [(&str, u64, Forgery); 4] = [
        ("k17", 1, |_| put("k17")),
        ("k50+", 3, |_| put("k50+")),
        ("k99", 3, |_| RowChange::Delete { key: "k99".into() }),
        ("list", 2, page),
    ];
    let (cluster, mut files) = (filled(3).await, Vec::new());
    let unfinished = cluster.dir(3).join("set-aside/shard-1-0.backup.partial");
    std::fs::create_dir_all(unfinished.parent().unwrap()).unwrap();
    std::fs::write(&unfinished, "rows").unwrap();
    for (key, leader, forgery) in cases {
        tamper(&cluster, 3, forgery);
        let nodes = cluster.start_all(|it| it.balance_leaders(false)).await;
        lead(&nodes, leader).await;
        let report = nodes[0].verify().await.unwrap();
        let [found] = &report.differences[..] else { panic!("{key}: {report:?}") };
        assert_eq!((found.shard, &found.nodes[..]), (SHARD, &[NodeId(3)][..]));
        assert_eq!(found.range, KeyRange::only(&Bytes::from(key)));
        let Repair::Rebuilt { file: Some(file) } = &found.repair else { panic!("{found:?}") };
        assert!(Path::new(file).starts_with(cluster.dir(3)) && !files.contains(file), "{file}");
        let exported = run_with(&["backup", "verify", file]);
        assert!(matches!(exported.code, Some(0 | 3)), "{exported:?}");
        files.push(file.clone());
        assert!(!unfinished.exists());
        assert!(report.uncompared.is_empty(), "{report:?}");
        assert_eq!(nodes[1].status().health.differences, report.differences);

        assert_clean(&nodes[1].verify().await.unwrap());
        assert_eq!(nodes[2].status().health.differences, []);
        assert_eq!(nodes[2].get("k17").await.unwrap().unwrap(), "value");
        shut_down(nodes).await;
    }
}

/// A wrong replica leads, so it is rebuilt first.
#[tokio::test]
#[ignore = "slow"]
async fn one_or_two_of_five_replicas_are_rebuilt() {
    let cluster = filled(5).await;
    for wrong in [&[4_u64][..], &[5, 2][..]] {
        wrong.iter().for_each(|id| tamper(&cluster, *id, |_| put("k17")));
        let nodes = cluster.start_all(|it| it.balance_leaders(false)).await;
        await_connections(&nodes).await;
        lead(&nodes, wrong[0]).await;
        let report = nodes[0].verify().await.unwrap();
        assert!(report.differences.iter().all(|it| it.is_repaired()), "{report:?}");
        let rebuilt = report.differences.iter().flat_map(|it| &it.nodes);
        assert_eq!(rebuilt.map(|node| node.0).collect::<Vec<u64>>(), wrong, "{report:?}");
        assert_clean(&nodes[0].verify().await.unwrap());
        assert_eq!(nodes[1].get("k17").await.unwrap().unwrap(), "value");
        shut_down(nodes).await;
    }
}

#[tokio::test]
async fn a_replica_keeps_its_rows_while_its_disk_is_nearly_full() {
    let cluster = filled(3).await;
    tamper(&cluster, 3, |_| put("k17"));
    let nodes = cluster.start_all(|it| it).await;
    await_connections(&nodes).await;
    nodes[2].lanes().unwrap().set_disk_scarce(true);
    let report = nodes[0].verify().await.unwrap();
    let [found] = &report.differences[..] else { panic!("{report:?}") };
    let Repair::NotRebuilt { reason } = &found.repair else { panic!("{found:?}") };
    assert!(reason.contains("its disk is nearly full"), "{reason}");
    assert!(!nodes[2].status().shards[0].needs_snapshot);
    assert!(!cluster.dir(3).join("set-aside").exists());

    nodes[2].lanes().unwrap().set_disk_scarce(false);
    let report = nodes[0].verify().await.unwrap();
    assert!(matches!(&report.differences[..], [it] if it.is_repaired()), "{report:?}");
    assert_clean(&nodes[0].verify().await.unwrap());
    shut_down(nodes).await;
}

/// With three copies, each key has a majority, but no two replicas agree on the whole shard.
#[tokio::test]
async fn without_a_majority_nothing_is_rebuilt_and_new_writes_repair() {
    for copies in [2, 3] {
        let cluster = filled(copies).await;
        tamper(&cluster, 1, |_| put("k10"));
        tamper(&cluster, 2, |_| put("k80"));
        let nodes = cluster.start_all(|it| it).await;
        let report = nodes[0].verify().await.unwrap();
        let [found] = &report.differences[..] else { panic!("{report:?}") };
        assert_eq!(found.repair, Repair::NoMajority);
        assert_eq!(found.range, KeyRange::new("k10", Some("k80\0".into())));
        assert!((1..=copies).all(|id| !cluster.dir(id).join("set-aside").exists()));
        for key in ["k10", "k80"] {
            nodes[0].put(key, "value").await.unwrap();
        }
        assert_clean(&nodes[0].verify().await.unwrap());
        shut_down(nodes).await;
    }
}

/// Only a voter that the finding has missed can decide it.
#[tokio::test]
async fn a_majority_that_arises_after_a_finding_without_one_rebuilds_nothing() {
    let cluster = filled(3).await;
    tamper(&cluster, 1, |_| put("k10"));
    tamper(&cluster, 3, |_| put("k80"));
    let nodes = cluster.start_all(|it| it).await;
    assert_eq!(nodes[0].verify().await.unwrap().differences[0].repair, Repair::NoMajority);
    nodes[0].put("k10", "value").await.unwrap();
    for _ in 0..2 {
        let report = nodes[0].verify().await.unwrap();
        assert!(format!("{report:?}").contains("since an earlier finding"), "{report:?}");
    }
    assert!(!cluster.dir(3).join("set-aside").exists());
    nodes[0].put("k80", "value").await.unwrap();
    assert_clean(&nodes[0].verify().await.unwrap());
    assert_eq!(nodes[0].status().health.differences, []);
    shut_down(nodes).await;
}

/// Nodes 1 and 2 of three, after a comparison without node 3. Node 2 leads, and has a wrong value for `k17`.
async fn disputed() -> (TestCluster, Vec<Engine>) {
    let cluster = filled(3).await;
    tamper(&cluster, 2, |_| put("k17"));
    let mut nodes = cluster.start_all(|it| it.balance_leaders(false)).await;
    assert_eq!(nodes[0].split("z").await.unwrap(), GroupId(2));
    shut_down(nodes.pop()).await;
    lead(&nodes, 2).await;
    assert_eq!(nodes[0].verify().await.unwrap().differences[0].repair, Repair::NoMajority);
    (cluster, nodes)
}

#[track_caller]
fn assert_held<T: std::fmt::Debug>(result: Result<T, flotilla::Error>) {
    let refusal = result.unwrap_err().to_string();
    assert!(refusal.contains("flotilla verify --shard 1 --trust"), "{refusal}");
}

#[tokio::test]
async fn an_open_finding_holds_splits_and_merges_until_the_returning_voter_decides_it() {
    let (cluster, mut nodes) = disputed().await;
    assert_held(nodes[0].merge(SHARD, GroupId(2)).await);
    assert_held(nodes[1].split("k10").await);
    nodes.push(cluster.builder(3).balance_leaders(false).start().await.unwrap());
    eventually_async("the replica is rebuilt without an order", async || {
        such_that(
            nodes[0].status().health.differences,
            |found| matches!(&found[..], [it] if it.is_repaired() && it.nodes == [NodeId(2)]),
        )
    })
    .await;
    lead(&nodes, 2).await;
    eventually_async("the shards merge", async || nodes[0].merge(SHARD, GroupId(2)).await).await;
    assert_eq!(nodes[0].get("k17").await.unwrap().unwrap(), "value");
    shut_down(nodes).await;
}

#[tokio::test]
async fn a_distrusted_replica_gives_up_its_leadership() {
    let (_cluster, nodes) = disputed().await;
    nodes[0].trust_replica(SHARD, NodeId(1)).await.unwrap();
    eventually_async("node 1 leads", async || nodes[0].status().shards[0].role == Role::Leader)
        .await;
    assert_eq!(nodes[0].status().health.differences[0].repair, Repair::NoMajority);
    shut_down(nodes).await;
}

#[tokio::test]
async fn new_writes_end_a_finding_although_the_third_voter_stays_away() {
    let (_cluster, nodes) = disputed().await;
    nodes[0].put("k17", "value").await.unwrap();
    nodes[0].verify().await.unwrap();
    assert_eq!(nodes[0].status().health.differences, []);
    shut_down(nodes).await;
}

#[tokio::test]
async fn a_lost_voter_of_a_disputed_shard_is_replaced_and_the_operator_decides() {
    let (cluster, mut nodes) = disputed().await;
    let replace = NodeOrder::Replace { node: NodeId(3), accept_data_loss: false };
    eventually_async("node 3 is given up", async || nodes[0].order_node(replace).await).await;
    nodes.push(cluster.builder(4).balance_leaders(false).start().await.unwrap());
    let remove = NodeOrder::Remove(NodeId(3));
    eventually_async("node 3 is empty", async || nodes[0].order_node(remove).await).await;
    let report = nodes[0].verify().await.unwrap();
    assert!(matches!(&report.differences[..], [it] if !it.is_repaired()), "{report:?}");
    assert_held(nodes[0].order_node(NodeOrder::Drain(NodeId(1))).await);
    assert!(nodes[0].trust_replica(SHARD, NodeId(3)).await.is_err());
    assert!(nodes[0].trust_replica(GroupId(2), NodeId(1)).await.is_err());
    nodes[0].trust_replica(SHARD, NodeId(1)).await.unwrap();
    eventually_async("the shard is equal", async || {
        such_that(nodes[0].verify().await.unwrap(), VerifyReport::is_clean)
    })
    .await;
    assert_eq!(nodes[0].get("k17").await.unwrap().unwrap(), "value");
    shut_down(nodes).await;
}

#[tokio::test]
async fn the_periodic_run_reports_a_replica_whose_rows_cannot_be_set_aside_and_repairs_it_later() {
    let cluster = filled(3).await;
    tamper(&cluster, 2, |_| put("k17"));
    let obstacle = cluster.dir(2).join("set-aside");
    std::fs::write(&obstacle, "not a folder").unwrap();
    let often = |id: u64| cluster.builder(id).verify_interval(Duration::from_millis(100));
    // Node 2 starts last: a comparison of it with only one other node would find no majority.
    let mut nodes = crate::kit::start_together([1, 3].into_iter().map(often)).await;
    nodes.insert(1, often(2).start().await.unwrap());
    eventually_async("the finding says why", async || {
        such_that(nodes[0].status().health.differences, |found| {
            format!("{found:?}").contains("cannot be set aside")
        })
    })
    .await;
    assert!(!nodes[1].status().shards[0].needs_snapshot);
    std::fs::remove_file(&obstacle).unwrap();
    eventually_async("the replica is rebuilt, and found equal", async || {
        obstacle.is_dir() && nodes[0].status().health.differences.is_empty()
    })
    .await;
    shut_down(nodes).await;
}

#[tokio::test]
async fn healthy_replicas_never_differ_under_writes_expiry_splits_and_restarts() {
    let cluster = filled(3).await;
    // Each node drops expired rows at other times.
    let start = |id: u64| cluster.builder(id).checkpoint_age(Duration::from_millis(40 * id * id));
    let mut nodes = crate::kit::start_together((1..=3).map(start)).await;
    let (db, has_ended) = (nodes[0].clone(), AtomicBool::new(false));
    let writing = async {
        for number in (0_u64..).take_while(|_| !has_ended.load(Relaxed)) {
            let options =
                flotilla::PutOptions::new().expires_in(Duration::from_millis(1 + number % 50));
            db.put_with(format!("k{:02}+", number % 97), "brief", &options).await.unwrap();
        }
    };
    let comparing = async {
        while !has_ended.load(Relaxed) {
            assert_eq!(db.verify().await.unwrap().differences, []);
        }
    };
    let changing = async {
        let upper = db.split("k50").await.unwrap();
        nodes[2].shutdown().await.unwrap();
        nodes[2] = start(3).start().await.unwrap();
        await_three_copies(&nodes).await;
        db.merge(SHARD, upper).await.unwrap();
        has_ended.store(true, Relaxed);
    };
    tokio::join!(writing, comparing, changing);
    assert_clean(&db.verify().await.unwrap());
    assert!((1..=3).all(|id| !cluster.dir(id).join("set-aside").exists()));

    nodes[2].shutdown().await.unwrap();
    let report = db.verify().await.unwrap();
    assert!(report.equal.is_empty() && report.differences.is_empty(), "{report:?}");
    assert!(report.uncompared.len() == 2 && !report.is_clean(), "{report:?}");
    assert!(report.uncompared.iter().all(|shard| shard.nodes == [NodeId(3)]), "{report:?}");
    let events = db.lanes().unwrap().diagnosis().events.all();
    assert!(events.iter().any(|it| it.text.contains("shards left out: 2")), "{events:?}");
    shut_down(nodes).await;
}

async fn order<T: Send + 'static>(
    node: &Engine,
    order: impl FnOnce(Tell<T>) -> ComparisonOrder,
) -> T {
    let (sender, answer) = tokio::sync::oneshot::channel();
    let order = order(Box::new(move |answer| drop(sender.send(answer))));
    node.lanes().unwrap().tell(SHARD, Event::Compare(Box::new(order)));
    answer.await.unwrap()
}

#[tokio::test]
async fn a_repeated_order_does_not_discard_the_rebuilt_rows() {
    let cluster = filled(3).await;
    let nodes = cluster.start_all(|it| it.balance_leaders(false)).await;
    assert_clean(&nodes[0].verify().await.unwrap());
    // An election may come between the transfer and the proposal.
    let (index, shard) = eventually_async("the leader proposes", async || {
        lead(&nodes, 1).await;
        let slice = Slice { id: 7, after: None, bytes_max: 1 };
        match order(&nodes[0], |tell| ComparisonOrder::Propose(slice, tell)).await {
            Proposal::Accepted { index: Some(index), shard, .. } => Ok((index, shard)),
            proposal => Err(proposal),
        }
    })
    .await;
    let sum = SumId { replica: shard.members.on(NodeId(3)).unwrap(), id: 7, index };
    let conf_version = shard.descriptor.epoch.conf_version;
    let pin = |tell| ComparisonOrder::Pin { sum, conf_version, tell };
    let pinned = async || order(&nodes[2], pin).await.map(|(generation, _)| generation).ok_or(());
    let generation = eventually_async("the replica has its sum", pinned).await;
    let rebuild = |tell| ComparisonOrder::Rebuild { generation, conf_version, tell };
    assert!(order(&nodes[2], rebuild).await);
    assert_clean(&nodes[0].verify().await.unwrap());
    assert!(order(&nodes[2], pin).await.is_none() && !order(&nodes[2], rebuild).await);
    shut_down(nodes).await;
}

#[tokio::test]
async fn a_single_copy_has_nothing_to_compare_with() {
    let directory = tempfile::tempdir().unwrap();
    let db = builder_in(directory.path()).start().await.unwrap();
    let report = db.verify().await.unwrap();
    assert!(report.is_clean() && report.equal.is_empty(), "{report:?}");
    assert_eq!(report.single, [GroupId(0), SHARD]);
    db.shutdown().await.unwrap();
}

#[test]
fn the_command_and_the_status_name_the_difference() {
    let cluster = tokio::runtime::Runtime::new().unwrap().block_on(filled(3));
    tamper(&cluster, 3, |_| put("k17"));
    let nodes = cluster.serve_all();
    let run = |words: &[&str]| run_with(&[words, &["--admin-addr", &nodes[0].admin]].concat());
    let finding = "shard 1 on node 3 differed from the majority in the keys from `k17` to";
    let ended = run(&["verify"]);
    assert!(ended.code == Some(1) && ended.stdout.contains(finding), "{ended:?}");
    for command in ["status", "explain"] {
        let ended = run(&[command]);
        let words = ended.stdout.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(words.matches(finding).count(), 1, "{ended:?}");
    }
    assert!(nodes[1].get("/metrics").text().contains("flotilla_verify_rebuilt_replicas 1"));
    let ended = run(&["verify", "-o", "json"]);
    let view: serde_json::Value = serde_json::from_str(&ended.stdout).unwrap();
    assert_eq!((ended.code, &view["equal"]), (Some(0), &serde_json::json!([0, 1])), "{ended:?}");
}

#[test]
fn the_command_decides_a_finding_while_a_voter_is_away() {
    let cluster = tokio::runtime::Runtime::new().unwrap().block_on(filled(3));
    tamper(&cluster, 2, |_| put("k17"));
    let mut nodes = cluster.serve_all();
    drop(nodes.pop());
    let run = |words: &[&str]| run_with(&[words, &["--admin-addr", &nodes[0].admin]].concat());
    let ended = run(&["verify", "--shard", "99", "--trust", "1"]);
    assert!(ended.stderr.contains("there is no shard 99"), "{ended:?}");
    let trust = ["verify", "--shard", "1", "--trust", "1"];
    let ended = run(&trust);
    assert!(ended.stderr.contains("shard 1 has no open finding"), "{ended:?}");
    let ended = run(&["verify"]);
    assert!(ended.stdout.contains("--trust"), "{ended:?}");
    let ended = run(&trust);
    assert!(ended.stdout.contains("shard 1 on node 2 differed"), "{ended:?}");
    assert!(nodes[1].get("/metrics").text().contains("flotilla_verify_differences 0"));
}
