//! The golden bytes of the requests and responses of a comparison, and of its row in the meta group.

use super::dispute::Evidence;
use super::record::{self, Difference, Repair, VerifyRecord, VerifyRow};
use super::wire::VerifyRequest;
use crate::transport::golden::shard_report;
use flotilla_shard::command::Slice;
use flotilla_shard::comparison::{Proposal, RowsSum, SumId, SumState};
use flotilla_shard::raft::Index;
use flotilla_shard::{
    Codec, GroupId, KeyRange, NodeId, Reader, ReplicaDescriptor, ReplicaId, codec,
};
use flotilla_testkit::golden::{self, Golden, Samples};

fn pin<T: Codec + std::fmt::Debug + PartialEq>(file: &mut Golden, name: &str, all: Samples<T>) {
    file.codec(name, all, |it| codec::to_bytes(it), codec::from_bytes::<T>);
}

#[test]
fn a_comparison_keeps_its_bytes() {
    let (group, sum) = (GroupId(1), SumId { replica: ReplicaId(2), id: 3, index: Index(4) });
    let slice = Slice { id: 3, after: Some("key".into()), bytes_max: 5 };
    let range = KeyRange::new("a", Some("b".into()));
    let findings = vec![Difference::new(group, range, vec![NodeId(6)], Repair::NoMajority)];
    let row = VerifyRecord { begun_ms: 7, next: Some(group), ended_ms: 8, uncompared: 9, findings };
    let rows = RowsSum { digest: 10, rows: 11, bytes: 12, last: Some("key".into()), is_end: true };
    let requests = Samples::of([
        ("propose", VerifyRequest::Propose { group, slice }),
        ("report", VerifyRequest::Report { group, sum }),
        (
            "rebuild",
            VerifyRequest::Rebuild { group, sum, conf_version: 13, majority: vec![NodeId(6)] },
        ),
        ("learn", VerifyRequest::Learn { record: row.clone() }),
    ]);
    let (index, shard) = (Some(Index(4)), shard_report());
    let proposals = Samples::of([
        ("refused", Proposal::Refused { leader: Some(NodeId(6)) }),
        ("accepted", Proposal::Accepted { index, shard, rows_estimate: 14 }),
    ]);
    let states = Samples::of([
        ("pending", SumState::Pending),
        ("missed", SumState::Missed),
        ("summed", SumState::Summed(rows)),
        ("rebuilding", SumState::Rebuilding),
    ]);
    let repairs = Samples::of([
        ("rebuilt", Repair::Rebuilt { file: Some("file".to_owned()) }),
        ("not_rebuilt", Repair::NotRebuilt { reason: "reason".to_owned() }),
        ("no_majority", Repair::NoMajority),
    ]);
    let originals = vec![ReplicaDescriptor { node: NodeId(6), replica: ReplicaId(2) }];
    let evidence = [(group, Evidence { originals, trusted: Some(NodeId(15)) })].into();
    let stored = Samples::of([
        ("verify", VerifyRow { record: row.clone(), ..VerifyRow::default() }),
        ("evidence", VerifyRow { record: row, evidence }),
    ]);
    golden::check(flotilla_testkit::REPOSITORY, "router/src/cluster/verify/golden.txt", |file| {
        pin(file, "request", requests);
        pin(file, "proposal", proposals);
        pin(file, "sum", states);
        pin(file, "repair", repairs);
        file.codec("row", stored, VerifyRow::encode, |bytes: bytes::Bytes| {
            VerifyRow::decode(&mut Reader::new(bytes))
        });
        file.bytes("row.verify.key", record::KEY);
        file.bytes("question.tag", [crate::transport::VERIFY_TAG]);
    });
}
