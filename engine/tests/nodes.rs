//! Clusters whose nodes come and go.

use crate::kit::{
    TestCluster, builder_in, eventually_async, open_engine, port_of, shut_down, start_engine,
    such_that,
};
use flotilla::{ClusterNode, Engine, MemberState, NodeId, NodeOrder};

/// True if every shard has voters on these nodes, as each of `engines` sees it.
fn are_on(engines: &[&Engine], nodes: &[u64]) -> bool {
    engines.iter().all(|engine| {
        let shards = engine.status().shards;
        !shards.is_empty()
            && shards
                .iter()
                .all(|shard| shard.nodes.iter().map(|node| node.0).eq(nodes.iter().copied()))
    })
}

#[tokio::test]
async fn a_single_node_grows_to_three() {
    let mut cluster = TestCluster::new(1);
    let first = cluster.builder(1).shards(4).start().await.unwrap();
    for key in 0..=255u8 {
        first.put([key], "before").await.unwrap();
    }
    let (second, third) = (cluster.start(2).await, cluster.start(3).await);
    assert_eq!(third.status().node_id.0, 3);
    assert_eq!(third.get([7]).await.unwrap().as_deref(), Some(&b"before"[..]));
    eventually_async("all shards are on three nodes", async || {
        are_on(&[&first, &second, &third], &[1, 2, 3])
    })
    .await;
    second.put([7], "after").await.unwrap();
    first.shutdown().await.unwrap();
    assert_eq!(third.get([7]).await.unwrap().as_deref(), Some(&b"after"[..]));
    assert_eq!(second.get([8]).await.unwrap().as_deref(), Some(&b"before"[..]));
    cluster.change_address(1);
    let first = cluster.start(1).await;
    assert_eq!(first.get([7]).await.unwrap().as_deref(), Some(&b"after"[..]));
    shut_down([first, second, third]).await;
}

/// A program that embeds a single replica opens its peer port only when it needs more nodes.
#[tokio::test]
async fn a_node_without_a_port_gets_one_while_it_runs() {
    let cluster = TestCluster::new(1);
    let first = builder_in(cluster.dir(1)).copies(1).start().await.unwrap();
    first.put("key", "value").await.unwrap();
    let address = first.listen("127.0.0.1:0".parse().unwrap()).unwrap();
    let again = first.listen("127.0.0.1:0".parse().unwrap()).unwrap_err().to_string();
    assert!(again.contains(&format!("already, on {address}")), "{again}");

    let join = |id| cluster.bare_builder(id).join([address.to_string()]).start();
    let second = join(2).await.unwrap();
    let third = join(3).await.unwrap();
    eventually_async("the new node is known", async || second.status().nodes.len() == 3).await;
    let states = |engine: &Engine| -> Vec<u64> {
        engine.status().nodes.iter().map(|(node, _)| node.0).collect()
    };
    assert_eq!(states(&second), [1, 2, 3]);
    assert_eq!(third.get("key").await.unwrap().as_deref(), Some(&b"value"[..]));
    assert_eq!(third.nodes().await.unwrap().copies, 1, "the number of the first start");

    second.order_node(NodeOrder::Copies(3)).await.unwrap();
    eventually_async("all shards are on three nodes", async || {
        are_on(&[&first, &second, &third], &[1, 2, 3])
    })
    .await;
    let holds = |node: &ClusterNode| node.is_connected && (node.replicas, node.learners) == (1, 0);
    let nodes = eventually_async("each node has a voter, and the first one leads", async || {
        such_that(third.nodes().await.unwrap(), |list| {
            list.nodes.iter().all(holds) && list.nodes[0].leaders == 1
        })
    })
    .await;
    assert_eq!((nodes.copies, &nodes.unchangeable), (3, &None));
    assert_eq!(nodes.nodes[0].address, address.to_string());
    for engine in [&first, &second, &third] {
        engine.shutdown().await.unwrap();
    }
    assert!(third.nodes().await.is_err());
}

/// The texts of the refusals say what to do instead.
#[tokio::test]
async fn orders_that_would_leave_too_few_nodes_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let alone = open_engine(directory.path()).await;
    let is_changeable = async || alone.nodes().await.unwrap().unchangeable.is_none();
    eventually_async("the nodes can be changed", is_changeable).await;
    let order = |order| alone.order_node(order);
    let refusal = order(NodeOrder::Drain(NodeId(1))).await.unwrap_err().to_string();
    assert!(refusal.contains("let another node join first"), "{refusal}");
    let refusal = order(NodeOrder::Remove(NodeId(1))).await.unwrap_err().to_string();
    assert!(refusal.contains("flotilla node drain 1"), "{refusal}");
    let refusal = order(NodeOrder::Undrain(NodeId(2))).await.unwrap_err().to_string();
    assert!(refusal.contains("there is no node 2; the nodes are 1"), "{refusal}");
    assert_eq!(alone.status().nodes, [(NodeId(1), MemberState::Member)]);
    alone.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_directory_keeps_its_node_and_its_cluster() {
    let mut cluster = TestCluster::new(1);
    let first = cluster.start(1).await;
    let chosen = cluster.builder(2).node_id(7).start().await.unwrap_err().to_string();
    assert!(chosen.contains("leave out node_id"), "{chosen}");
    let second = cluster.start(2).await;
    second.shutdown().await.unwrap();
    cluster.change_address(2);

    let other = cluster.bare_builder(2).node_id(1).start().await.unwrap_err().to_string();
    assert!(other.contains("it belongs to node 2, not to node 1"), "{other}");
    // Without a configured id, the node takes the id in its directory.
    let second = cluster.bare_builder(2).start().await.unwrap();
    assert_eq!(second.status().node_id, NodeId(2));
    for engine in [&first, &second] {
        engine.shutdown().await.unwrap();
    }

    open_engine(cluster.dir(3)).await.shutdown().await.unwrap();
    let own = cluster.builder(3).start().await.unwrap_err().to_string();
    assert!(own.contains("belongs to a cluster of its own"), "{own}");
}

/// Other nodes could connect to a node that listens on `0.0.0.0`, but could not learn its address.
#[tokio::test]
async fn a_node_that_does_not_know_its_address_admits_no_other() {
    let cluster = TestCluster::new(1);
    let member = cluster.address(1);
    let anywhere = || {
        builder_in(cluster.dir(1)).listen(format!("0.0.0.0:{}", port_of(member)).parse().unwrap())
    };
    let first = start_engine(anywhere()).await;
    let refused = cluster.builder(2).start().await.unwrap_err().to_string();
    assert!(refused.contains("--peers 1=HOST:PORT"), "{refused}");
    first.shutdown().await.unwrap();

    let first = start_engine(anywhere().node_id(1).peers([(1, member)])).await;
    let second = cluster.start(2).await;
    assert_eq!(second.nodes().await.unwrap().nodes[0].address, member);
    for engine in [&first, &second] {
        engine.shutdown().await.unwrap();
    }
}

#[cfg(feature = "server")]
#[test]
fn a_node_that_joins_while_most_members_restart_waits_for_them() {
    let cluster = TestCluster::new(3).short_waits();
    let mut nodes = cluster.serve_all();
    nodes[0].await_reply("SET key value", "+OK");
    nodes.truncate(1);
    let joining = cluster.spawn(4);
    joining.await_log("cannot join yet");
    nodes.extend([cluster.serve(2), cluster.serve(3)]);
    crate::kit::Node::of(joining).await_reply("GET key", "value");
}

/// This happens, for example, if a node gets a copy of another node's settings.
#[cfg(feature = "server")]
#[test]
fn a_node_that_only_claims_the_address_of_a_stopped_one_does_not_take_its_place() {
    use crate::kit::{Process, serve};
    let cluster = TestCluster::new(3);
    let mut nodes = cluster.serve_all();
    nodes[0].await_reply("HSET key field value", ":");
    nodes.pop();
    let founders = [1, 2, 3].map(|id| cluster.address(id)).join(",");
    let flags = ["--founders", &founders, "--peer-announce", cluster.address(3)];
    let impostor = Process::start(&mut serve(&cluster.dir(4), &flags));
    impostor.await_log("is the address of node 3");
    cluster.serve(3).await_reply("HGET key field", "value");
}
