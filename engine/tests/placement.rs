//! Clusters that place their shards by themselves.

use crate::kit::{
    TestCluster, builder_in, eventually_async, open_blocking, runs_with_short_waits, start_engine,
};
use flotilla::{Builder, ClusterNode, ClusterShard, Engine, MemberState, NodeId, WriteBatch};
use std::collections::BTreeSet;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// Makes a node react within seconds.
fn quick(node: Builder) -> Builder {
    node.load_period(SECOND).replace_after(2 * SECOND)
}

async fn nodes(engine: &Engine) -> Vec<ClusterNode> {
    engine.nodes().await.unwrap().nodes
}

#[tokio::test]
async fn a_dead_node_is_replaced_and_gets_work_again_when_it_returns() {
    let name = "placement::a_dead_node_is_replaced_and_gets_work_again_when_it_returns";
    if !runs_with_short_waits(name) {
        return;
    }
    let mut cluster = TestCluster::new(1);
    let mut engines = cluster.start_all(|node| quick(node).shards(8)).await;
    for id in 2..=4 {
        engines.push(start_engine(quick(cluster.builder(id))).await);
    }
    let first = engines[0].clone();
    let has_share = |node: &ClusterNode| {
        node.state == MemberState::Member && node.replicas >= 5 && node.learners == 0
    };
    eventually_async("all nodes have their share", async || {
        nodes(&first).await.iter().all(has_share)
    })
    .await;
    for key in (0..=255u8).step_by(8) {
        first.put([key], "before").await.unwrap();
    }

    first.pause_placement().await.unwrap();
    engines.pop().unwrap().shutdown().await.unwrap();
    let is_due = async || {
        let Ok(plan) = first.placement_plan().await else { return false };
        plan.dead == [NodeId(4)] && plan.steps.iter().any(|it| it.reason.contains("replace_after"))
    };
    eventually_async("the plan replaces the dead node", is_due).await;
    assert!(nodes(&first).await[3].replicas > 0, "placement is paused");
    engines[1].resume_placement().await.unwrap();
    let replicas = async || nodes(&first).await.iter().map(|it| it.replicas).collect::<Vec<_>>();
    eventually_async("the dead node is replaced", async || replicas().await == [8, 8, 8, 0]).await;
    for key in (0..=255u8).step_by(8) {
        first.put([key], "after").await.unwrap();
    }

    cluster.change_address(4);
    let returned = start_engine(quick(cluster.bare_builder(4))).await;
    eventually_async("the node has a share again", async || {
        nodes(&first).await.iter().all(has_share)
    })
    .await;
    eventually_async("the node leads a shard", async || nodes(&first).await[3].leaders > 0).await;
    for key in (0..=255u8).step_by(8) {
        assert_eq!(returned.get([key]).await.unwrap().as_deref(), Some(&b"after"[..]));
    }
    for engine in engines.iter().chain([&returned]) {
        engine.shutdown().await.unwrap();
    }
}

#[test]
fn a_new_cluster_is_automatic_and_a_pause_outlasts_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let open = || open_blocking(directory.path());
    // Shut down before the node has had time to store anything about placement.
    open().shutdown().unwrap();
    let engine = open();
    assert!(!engine.placement_plan().unwrap().is_paused);
    engine.pause_placement().unwrap();
    engine.shutdown().unwrap();
    let engine = open();
    assert!(engine.placement_plan().unwrap().is_paused);
    engine.resume_placement().unwrap();
    assert!(!engine.placement_plan().unwrap().is_paused);
    engine.shutdown().unwrap();
}

async fn shards(engine: &Engine) -> Vec<ClusterShard> {
    engine.shards().await.unwrap()
}

#[tokio::test]
async fn a_shard_splits_when_it_grows_and_merges_when_it_is_emptied() {
    let directory = tempfile::tempdir().unwrap();
    let builder = builder_in(directory.path()).replicas(3).split_bytes(64 << 10);
    let engine = builder.load_period(SECOND).merge_after(SECOND).start().await.unwrap();
    let mut rows = WriteBatch::new();
    for key in 0..200u8 {
        rows.put([key], vec![key; 1000]);
    }
    engine.write(rows).await.unwrap();
    let is_quarter = |shard: &ClusterShard| {
        shard.voters.len() == 3 && shard.keys_estimate.is_some_and(|keys| (40..=60).contains(&keys))
    };
    eventually_async("each shard has a quarter of the keys", async || {
        shards(&engine).await.iter().all(is_quarter)
    })
    .await;
    assert_eq!(shards(&engine).await.len(), 4);
    for key in 0..200u8 {
        assert_eq!(engine.get([key]).await.unwrap().unwrap(), vec![key; 1000]);
        if key != 99 {
            engine.delete([key]).await.unwrap();
        }
    }
    eventually_async("one shard is left", async || shards(&engine).await.len() == 1).await;
    assert_eq!(engine.get([99]).await.unwrap().unwrap(), vec![99; 1000]);
    engine.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_hot_range_is_split_where_its_load_is_and_led_by_several_nodes() {
    let directory = tempfile::tempdir().unwrap();
    let builder = builder_in(directory.path()).replicas(3).split_load(20);
    let engine = builder.split_idle_percent(0).load_period(SECOND).start().await.unwrap();
    let mut rows = WriteBatch::new();
    for key in 0..=255u8 {
        rows.put([key], "cold");
    }
    engine.write(rows).await.unwrap();
    let load = async {
        let mut pace = tokio::time::interval(SECOND / 50);
        loop {
            pace.tick().await;
            // Reads that meet a change of the leader may fail.
            let _ = engine.get_many((0..16).map(|key| [200, key])).await;
        }
    };
    let is_spread = async || {
        let leaders = shards(&engine).await.into_iter().filter(|it| !it.range.is_empty());
        leaders.filter_map(|shard| shard.leader).collect::<BTreeSet<_>>().len() == 3
    };
    tokio::select! {
        () = load => {}
        () = eventually_async("all nodes lead", is_spread) => {}
    }
    let shards = shards(&engine).await;
    // The border of a split that is still under way has not reached its place.
    let mut later = shards[1..].iter().filter(|it| !it.range.is_empty() && it.takes_from.is_none());
    assert!(later.clone().count() > 0, "{shards:?}");
    assert!(later.all(|shard| shard.range.start.starts_with(&[200])), "{shards:?}");
    engine.shutdown().await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn no_split_by_load_cuts_small_reads_that_are_all_of_the_load() {
    let directory = tempfile::tempdir().unwrap();
    let builder = builder_in(directory.path()).replicas(3).split_load(20);
    let engine = builder.split_idle_percent(0).load_period(SECOND).start().await.unwrap();
    let load = async {
        let mut pace = tokio::time::interval(SECOND / 100);
        loop {
            pace.tick().await;
            let _ = engine.get_many(["a", "b", "y", "z"]).await;
        }
    };
    let is_declined = async || {
        engine
            .placement_plan()
            .await
            .is_ok_and(|plan| plan.held.iter().any(|it| it.action == "split by load"))
    };
    tokio::select! {
        () = load => {}
        () = eventually_async("the split is declined", is_declined) => {}
    }
    assert_eq!(shards(&engine).await.len(), 1);
    engine.shutdown().await.unwrap();
}

#[cfg(feature = "server")]
#[test]
fn a_shard_of_one_large_key_says_why_it_does_not_split_until_it_can() {
    use crate::kit::{Node, Process, await_success, eventually, serve, such_that};
    let directory = tempfile::tempdir().unwrap();
    let mut command = serve(directory.path(), &[]);
    command.env("FLOTILLA_PLACEMENT__SPLIT_BYTES", "1MiB");
    let node = Node::of(Process::start(command.env("FLOTILLA_PLACEMENT__LOAD_PERIOD", "1s")));
    node.await_reply("SETRANGE large 2000000 x", ":2000001");
    let said =
        |words: &[&str]| await_success(&[words, &["--admin-addr", &node.admin]].concat()).stdout;
    eventually("the plan says why the shard does not split", || {
        such_that(said(&["placement", "plan"]), |plan| plan.contains("in a single key"))
    });
    assert!(said(&["events"]).contains("shard 1 cannot split"));

    node.await_reply("SET small 1", "+OK");
    eventually("the shard splits, and the new one does not", || {
        such_that(node.get("/placement").json(), |plan| {
            let held = plan["held"].as_array().unwrap();
            let is_done = said(&["events"]).contains("shard 2");
            is_done && held.len() == 1 && plan["steps"].as_array().unwrap().is_empty()
        })
    });
}
