//! The golden bytes of what the Redis server sends to other nodes and stores in rows. Each file has its lines in the text
//! file of the same name.
//!
//! The RPCs between the servers have a private decoder, so `node_questions/golden.rs` pins them.

mod calls;
mod collections;
mod rows;

use crate::call::{CallPart, CallRequest};
use crate::call_runner::CallRunner;
use crate::codec::Protocol;
use crate::notifications::classes::Classes;
use crate::options::RespOptions;
use bytes::Bytes;
use flotilla_shard::calls::{CallEnd, RunCalls};
use flotilla_shard::machine::{LockedRows, Overlay};
use flotilla_shard::{Call, Entry, NewRow};
use flotilla_testkit::DEADLINE;
use flotilla_testkit::golden::{self, Golden};
use std::sync::Arc;
use std::time::Instant;

fn check(name: &str, pin: impl FnOnce(&mut Golden)) {
    golden::check(env!("CARGO_MANIFEST_DIR"), &format!("src/tests/golden/{name}.txt"), pin);
}

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

/// Runs `parts` as a leader does, over `rows` and at a fixed time. Returns the answer and the rows that were written.
fn run(parts: Vec<CallPart>, rows: &[NewRow]) -> (Bytes, Vec<NewRow>) {
    let entry = |row: &NewRow| {
        let (value, kind) = (row.value.clone()?, row.kind);
        Some(Entry { value, version: 1, expires_at_ms: None, left_ms: None, kind })
    };
    let locked = LockedRows {
        rows: rows.iter().map(|row| (row.key.clone(), entry(row))).collect(),
        ranges: Vec::new(),
        version: 7,
        now_ms: 1_700_000_000_000,
        value_bytes_max: 1 << 20,
    };
    let (protocol, events) = (Protocol::Resp2, Classes::default());
    let body = CallRequest { protocol, transaction: None, rights: None, events, parts }.encode();
    let call = Call { keys: Vec::new(), guards: Vec::new(), body };
    let mut overlay = Overlay::over_locked(Arc::new(locked), 1 << 20);
    match CallRunner::new(RespOptions::default()).run(
        &call,
        &mut overlay,
        Some(Instant::now() + DEADLINE),
    ) {
        CallEnd::Done(answer) | CallEnd::Read(answer) => {
            overlay.keep();
            (answer, overlay.into_rows().0)
        }
        other => panic!("the call ended as {other:?}"),
    }
}
