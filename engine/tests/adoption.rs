//! A large shard splits without copying rows.

use crate::kit::{
    Client, TestCluster, await_three_copies, eventually_async, serve_redis, shut_down,
};
use flotilla::{Engine, GroupId};
use std::net::SocketAddr;

/// Together more than the size from which a split adopts tables.
const VALUES: usize = 34;
const VALUE_BYTES: usize = 1 << 20;

const ELEMENTS: usize = 2000;

async fn ask(address: SocketAddr, command: String) -> String {
    tokio::task::spawn_blocking(move || Client::connect(address).ask(&command)).await.unwrap()
}

pub fn total(nodes: &[Engine], name: &str) -> f64 {
    let families = nodes.iter().flat_map(|node| node.registry().gather());
    let named: Vec<_> = families.filter(|family| family.name() == name).collect();
    assert!(!named.is_empty(), "{name}");
    named.iter().flat_map(|it| it.get_metric()).map(|it| it.get_counter().get_value()).sum()
}

async fn assert_whole(engine: &Engine, address: SocketAddr) {
    for list in ["b", "y"] {
        let elements = ask(address, format!("LRANGE {list} 0 -1")).await;
        assert_eq!(elements.matches("element").count(), ELEMENTS, "{list}");
    }
    for number in [0, VALUES - 1] {
        let value = engine.get(format!("k{number:02}")).await.unwrap();
        assert_eq!(value.map(|it| it.len()), Some(VALUE_BYTES));
    }
    assert_eq!(engine.get("k01").await.unwrap(), None);
}

#[tokio::test]
async fn both_halves_keep_their_own_rows_and_sweep_the_pages_of_the_other() {
    let cluster = TestCluster::new(3);
    let nodes = cluster.start_all(|it| it).await;
    await_three_copies(&nodes).await;
    let server = serve_redis(&nodes[0], 10);
    for number in 0..VALUES {
        nodes[0].put(format!("k{number:02}"), vec![7; VALUE_BYTES]).await.unwrap();
    }
    for list in ["a", "z"] {
        ask(server.address(), format!("RPUSH {list}{}", " element".repeat(ELEMENTS))).await;
    }
    let upper = nodes[1].split("k32").await.unwrap();
    assert_eq!(total(&nodes, "flotilla_router_handed_bytes_total"), 0.0);

    // The lists change sides, each to a shard that has inherited its old pages.
    ask(server.address(), "RENAME a y".to_owned()).await;
    ask(server.address(), "RENAME z b".to_owned()).await;
    nodes[0].delete("k01").await.unwrap();
    let has_swept = async || total(&nodes, "flotilla_shard_swept_pages_total") > 0.0;
    eventually_async("pages are swept", has_swept).await;
    assert_whole(&nodes[2], server.address()).await;
    let report = nodes[0].verify().await.unwrap();
    assert!(report.is_clean() && report.equal.contains(&upper), "{report:?}");

    server.shutdown().await;
    shut_down(nodes).await;
    let nodes = cluster.start_all(|it| it).await;
    let server = serve_redis(&nodes[0], 10);
    assert_whole(&nodes[0], server.address()).await;
    nodes[0].merge(upper, GroupId(1)).await.unwrap();
    assert_whole(&nodes[1], server.address()).await;
    server.shutdown().await;
    shut_down(nodes).await;
}
