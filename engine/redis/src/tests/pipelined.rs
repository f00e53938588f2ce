//! A pipeline at the leader, which may end before its last request.

use crate::call::{CallPart, CallRequest, PipelineEntry};
use crate::call_runner::CallRunner;
use crate::codec::Protocol;
use crate::options::RespOptions;
use bytes::Bytes;
use flotilla_shard::calls::{CallEnd, RunCalls};
use flotilla_shard::machine::{LockedRows, Overlay};
use flotilla_shard::{Call, Entry, Kind, Operation, Write};
use std::sync::Arc;

/// The client's node resends the write that the call did not reach. A delayed duplicate of the call
/// could reach it if the value has become small, so the first result must be logged to deduplicate
/// it.
#[test]
fn a_pipeline_that_ends_before_its_write_is_logged() {
    let (key, value) = (Bytes::from("k"), Bytes::from(vec![b'1'; 20_000]));
    let entry = Entry { value, version: 1, expires_at_ms: None, left_ms: None, kind: Kind::String };
    let get = Operation::Get { key: key.clone() };
    let add = Operation::Write(Write::Add { key: key.clone(), delta: 1 });
    for (second, is_logged) in [(add, true), (get.clone(), false)] {
        let rows = [(key.clone(), Some(entry.clone()))].into();
        let locked = LockedRows {
            rows,
            ranges: Vec::new(),
            version: 7,
            now_ms: 1,
            value_bytes_max: 1 << 20,
        };
        let requests = [get.clone(), second].map(PipelineEntry::Operation).into();
        let request = CallRequest {
            protocol: Protocol::Resp2,
            transaction: None,
            rights: None,
            events: Default::default(),
            parts: vec![CallPart::Pipeline(requests)],
        };
        let call = Call { keys: vec![key.clone()], guards: Vec::new(), body: request.encode() };
        let mut overlay = Overlay::over_locked(Arc::new(locked), 1 << 20);
        let end = CallRunner::new(RespOptions::default()).run(&call, &mut overlay, None);
        assert_eq!([matches!(end, CallEnd::Done(_)), overlay.meets_unlogged()], [is_logged; 2]);
        overlay.keep();
        assert_eq!(overlay.into_rows().0, []);
    }
}
