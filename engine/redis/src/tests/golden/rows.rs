//! The golden bytes of the rows that the Redis server keeps in the meta group, of the keys of its databases, and of the
//! cursors that clients bring from other nodes.

use super::check;
use crate::cursor::{Cursors, issuer};
use crate::database::{Database, split_stored_key, stored_key};
use crate::lua::loaded;
use crate::notifications::classes::Classes;
use crate::notifications::setting::Setting;
use bytes::{Bytes, BytesMut};
use flotilla_router::{LocalShards, Router, RouterMetrics, RouterOptions, TransportSlot};
use flotilla_shard::{
    Answer, Budget, Descriptor, Epoch, GroupId, GroupMessage, KeyRange, LaneHeartbeat, META_GROUP,
    NodeId, Operation, ReplicaDescriptor, ReplicaId, Reply, Request, SnapshotMessage, Write,
    WriteOutcome, Writer,
};
use flotilla_testkit::DEADLINE;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Instant;
use tokio::runtime::Handle;

const NODE: NodeId = NodeId(1);

/// A meta group that stays empty, and records the writes that it acknowledges.
#[derive(Clone, Default)]
struct MetaGroup(Arc<Mutex<Vec<Write>>>);

impl LocalShards for MetaGroup {
    fn submit(&self, request: Request) {
        let version = 1;
        let answer = match request.operation {
            Operation::Write(write) => {
                let outcome = match write {
                    Write::Put { .. } => {
                        WriteOutcome::Put { version, written: true, previous: None }
                    }
                    Write::DeleteRange { .. } => WriteOutcome::RangeDeleted { version },
                    _ => WriteOutcome::Swap { version, swapped: true, current: None },
                };
                self.0.lock().push(write);
                Answer::Written(outcome)
            }
            Operation::Count { .. } => Answer::Count(0),
            _ => Answer::Value(None),
        };
        let Reply::Oneshot(reply) = request.reply else { panic!("there is no other node") };
        let _ = reply.send(Ok(answer));
    }

    fn submit_all(&self, requests: Vec<Request>) {
        requests.into_iter().for_each(|request| self.submit(request));
    }

    fn leader(&self, _: GroupId) -> Option<NodeId> {
        Some(NODE)
    }

    fn descriptors(&self) -> Vec<Descriptor> {
        let replicas = vec![ReplicaDescriptor { node: NODE, replica: ReplicaId(1) }];
        vec![Descriptor {
            group: META_GROUP,
            range: KeyRange::whole(),
            epoch: Epoch::FIRST,
            replicas,
        }]
    }

    fn handle(&self) -> Handle {
        Handle::current()
    }

    fn deliver(&self, _: NodeId, _: Vec<GroupMessage>) {}
    fn receive_heartbeats(&self, _: NodeId, _: Vec<LaneHeartbeat>) {}
    fn unreachable(&self, _: NodeId) {}
    fn receive_snapshots(&self, _: NodeId, _: Vec<SnapshotMessage>) {}
    fn snapshots_connected(&self, _: NodeId) {}
    fn halt(&self, _: &str) {}
    fn mark_old_copy(&self, _: &str) {}
}

/// Loads a script, forgets all scripts, changes the notifications, and adds a user.
async fn writes_to_the_meta_group() -> Vec<Write> {
    let (meta, deadline) = (MetaGroup::default(), Instant::now() + DEADLINE);
    let router = Router::new(
        RouterOptions::new(NODE),
        meta.clone(),
        Arc::new(TransportSlot::new()),
        Budget::new(1 << 20),
        RouterMetrics::register(&prometheus::Registry::new()).unwrap(),
    );
    loaded::keep(router.clone(), *b"0123456789abcdefghij", "return 1".into(), deadline)
        .await
        .unwrap();
    loaded::clear(router.clone(), deadline).await.unwrap();
    Setting::default().store(&router, Classes::parse(b"Kg").unwrap(), deadline).await.unwrap();
    let add = Box::new(|_: &_| Ok(Some([("reader".into(), "on +@read".into())].into())));
    router.change_users::<()>(add, deadline).await.unwrap().unwrap();
    std::mem::take(&mut *meta.0.lock())
}

#[tokio::test]
async fn rows_keys_and_cursors_keep_their_bytes() {
    let writes: [Write; 4] = writes_to_the_meta_group().await.try_into().unwrap();
    check("rows", |file| {
        for (name, write) in ["script", "no_scripts", "notifications", "users"].iter().zip(writes) {
            let mut buffer = BytesMut::new();
            write.encode(&mut Writer::new(&mut buffer));
            file.bytes(&format!("meta.{name}"), buffer);
        }
        // The meta group's row, the RPCs and the calls all encode the classes of notifications as
        // bits.
        for letter in (0..=u8::MAX).filter(|letter| Classes::parse(&[*letter]).is_some()) {
            let bits = Classes::parse(&[letter]).unwrap().0;
            file.bytes(&format!("notification_class.{}", char::from(letter)), bits.to_le_bytes());
        }
        for number in [0, 1, 15] {
            let key = Database::new(number.into()).unwrap().stored(Bytes::from_static(b"key"));
            let golden = file.bytes(&format!("key.database_{number}"), key);
            assert_eq!(split_stored_key(&golden), (number, &b"key"[..]));
            assert_eq!(stored_key(number, b"key"), golden);
        }
        let cursor = Cursors::new(NodeId(1027), 0x0102_0304_0506_0708, 1).issue(b"next");
        let golden = file.bytes("cursor", cursor.to_be_bytes());
        assert_eq!(issuer(u64::from_be_bytes(golden.try_into().unwrap())), Some(3));
    });
}
