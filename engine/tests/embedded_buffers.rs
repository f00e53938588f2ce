//! What is kept for long does not keep the log entry or frame alive in which it has arrived.

use crate::kit::{eventually_async, shut_down, start_engine, start_together, temporary_builder};
use bytes::Bytes;
use flotilla::{Engine, WriteBatch};
use flotilla_shard::machine::sessions::SessionTable;
use flotilla_shard::{Entry, KeyRange, Kind, Origin, StepOutcome, WriteOutcome, codec};
use std::net::TcpListener;

#[test]
fn the_replies_of_sessions_own_their_bytes() {
    let (buffer, mut table) = (Bytes::from(vec![1; 100]), SessionTable::default());
    let part = || buffer.slice(..8);
    let (kind, version) = (Kind::String, 1);
    let entry = || Some(Entry { value: part(), version, expires_at_ms: None, left_ms: None, kind });
    let steps =
        vec![StepOutcome::Value(entry()), StepOutcome::Written(WriteOutcome::Float(part()))];
    let outcomes = [
        WriteOutcome::Called { reply: part() },
        WriteOutcome::Unmet { key: part() },
        WriteOutcome::Taken(entry()),
        WriteOutcome::Atomic { version, outcomes: Some(steps) },
    ];
    for (session, outcome) in (1..).zip(outcomes) {
        let origin = Origin { session, session_born_ms: 1, sequence: 1, lowest_unacknowledged: 1 };
        table.record(&origin, 1, &outcome);
    }
    assert!(buffer.is_unique());

    let mut record = bytes::BytesMut::new();
    table.encode(&mut codec::Writer::new(&mut record));
    let record = record.freeze();
    let decoded = SessionTable::decode(&mut codec::Reader::new(record.clone())).unwrap();
    assert!(record.is_unique() && decoded == table);
}

#[test]
fn a_decoded_range_owns_its_bounds() {
    let frame = codec::to_bytes(&KeyRange::prefix("a"));
    let range: KeyRange = codec::from_bytes(frame.clone()).unwrap();
    assert!(frame.is_unique() && range == KeyRange::prefix("a"));
}

#[tokio::test]
async fn rows_and_changes_from_another_node_own_their_bytes() {
    let node = start_engine(temporary_builder()).await;
    let address = node.listen(([127, 0, 0, 1], 0).into()).unwrap().to_string();
    let client = Engine::connect([address]).await.unwrap().with_timeout(node.request_timeout());
    let mut watch = client.watch(..).await.unwrap();
    let mut batch = WriteBatch::new();
    batch.put("a", "1").put("b", "2");
    node.write(batch).await.unwrap();
    let mut rows = client.scan(..);
    let row = rows.next().await.unwrap().unwrap();
    assert!(row.key.is_unique() && row.value.is_unique());
    let change = watch.next().await.unwrap().unwrap();
    let _other = watch.next().await;
    drop(watch);
    assert!(matches!(change, flotilla::Change::Put(row) if row.value.is_unique()));
    shut_down([client, node]).await;
}

#[tokio::test]
async fn followers_keep_no_applied_entries() {
    let listeners = [1, 2, 3].map(|id| (id, TcpListener::bind("127.0.0.1:0").unwrap()));
    let peers = listeners.each_ref().map(|(id, it)| (*id, it.local_addr().unwrap().to_string()));
    let node = |(id, it)| temporary_builder().node_id(id).peers(peers.clone()).peer_listener(it);
    let nodes = start_together(listeners.map(node)).await;
    let is_caching = |node: &&Engine| {
        let families = node.registry().gather();
        let family = families.iter().find(|it| it.name() == "flotilla_memory_bytes");
        let mut parts = family.iter().flat_map(|it| it.get_metric());
        parts
            .any(|it| it.get_label()[0].value() == "log_caches" && it.get_gauge().get_value() > 1e5)
    };
    let mut rounds = 0;
    eventually_async("only the leader caches the log", async || {
        nodes[0].put("key", [0; 20_000]).await.unwrap();
        rounds = if nodes.iter().filter(is_caching).count() == 1 { rounds + 1 } else { 0 };
        rounds == 20
    })
    .await;
    shut_down(nodes).await;
}
