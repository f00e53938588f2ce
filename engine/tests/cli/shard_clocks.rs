//! Times that leave a shard whose clock differs from the wall clock.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use flotilla::backup::{BackupError, BackupOptions, PinnedChunk, Source, SourceShard, create};
use flotilla_shard::machine::ShardMeta;
use flotilla_shard::{Descriptor, Epoch, FORMAT_20, GroupId, KeyRange, Row};
use flotilla_storage::store::{push_row, stored_form};

use super::transfer::{call, start};
use crate::kit::{Node, path_text, run_with};

const HOUR_MS: i64 = 3_600_000;

fn now_ms() -> i64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis() as i64
}

/// For each shard: its only key, the hours that its clock is ahead, the hours that its record says so, and the hours
/// that the key has left. A shard logs no offset once all its keys have expired.
const SHARDS: [(&str, i64, i64, i64); 3] = [("a", -8, -8, 1), ("b", 8, 8, 1), ("c", 8, 0, -1)];

/// The rows and records of [`SHARDS`], as release 0.2.2 backs them up.
struct SkewedShards {
    now_ms: i64,
    shards: [SourceShard; 3],
}

impl SkewedShards {
    fn in_hours(&self, hours: i64) -> u64 {
        (self.now_ms + hours * HOUR_MS) as u64
    }
}

impl Source for SkewedShards {
    fn cluster_name(&self) -> &str {
        "flotilla"
    }

    fn cluster_id(&self) -> u64 {
        1
    }

    fn created(&self) -> SystemTime {
        SystemTime::now()
    }

    fn shards(&self) -> &[SourceShard] {
        &self.shards
    }

    fn record(&mut self, at: usize) -> Result<Bytes, BackupError> {
        let ((_, ahead, logged, left), range) = (SHARDS[at], self.shards[at].range.clone());
        let (group, epoch) = (GroupId(at as u64 + 1), Epoch::FIRST);
        let mut meta = ShardMeta::new(Descriptor { group, range, epoch, replicas: Vec::new() });
        (meta.format, meta.ahead_ms) = (FORMAT_20, logged * HOUR_MS);
        meta.stamp_ms = self.in_hours(ahead);
        meta.expiring_until_ms = self.in_hours(ahead + left);
        Ok(meta.encode())
    }

    fn chunk(&mut self, at: usize, _: Option<Bytes>, _: u64) -> Result<PinnedChunk, BackupError> {
        let ((key, ahead, _, left), mut rows) = (SHARDS[at], Vec::new());
        let expires_at_ms = Some(self.in_hours(ahead + left));
        let row = Row { version: 1, flags: 0, expires_at_ms, value: "v".into() };
        push_row(&mut rows, key.as_bytes(), &stored_form(key.as_bytes(), &row));
        Ok(PinnedChunk { rows: rows.into(), ..PinnedChunk::default() })
    }
}

/// Writes a backup of [`SHARDS`], and returns its path.
fn back_up(dir: &Path, now_ms: i64) -> String {
    let shards = [("", Some("b")), ("b", Some("c")), ("c", None)].map(|(start, end)| {
        let range = KeyRange::new(start, end.map(Bytes::from));
        SourceShard { range, version: 1, keys_estimate: 1 }
    });
    let (mut source, file) = (SkewedShards { now_ms, shards }, dir.join("backup"));
    create(&mut source, &file, BackupOptions::default(), &mut |_| {}).unwrap();
    path_text(&file).to_owned()
}

#[track_caller]
fn assert_near(found: &str, expected_ms: i64, what: &str) {
    let found_ms: i64 = found.trim_start_matches(':').trim().parse().unwrap();
    assert!(found_ms.abs_diff(expected_ms) < 120_000, "{what}: {found_ms}, not {expected_ms}");
}

#[test]
fn each_way_to_restore_keeps_expiry_times_and_revives_no_key() {
    let (dir, now_ms) = (tempfile::tempdir().unwrap(), now_ms());
    let file = back_up(dir.path(), now_ms);
    let check = |node: &Node, way: &str| {
        for key in ["a", "b"] {
            assert_near(&node.redis(&format!("PEXPIRETIME {key}")), now_ms + HOUR_MS, way);
        }
        assert_eq!(node.redis("EXISTS c"), ":0\r\n", "{way}");
        assert_eq!(node.redis("DEL a b"), ":2\r\n", "{way}");
    };
    for (way, more) in [("same", &[][..]), ("other", &["--shards", "1"])] {
        check(&super::backup::restored(&file, &dir.path().join(way), more), way);
    }
    let node = start(&dir.path().join("running"), "1");
    assert_eq!(run_with(&["backup", "restore", &file, "--admin-addr", &node.admin]).code, Some(0));
    check(&node, "running");
    let lines = dir.path().join("lines");
    std::fs::write(&lines, run_with(&["backup", "export", &file]).stdout).unwrap();
    assert_eq!(call(&node, &["import", path_text(&lines)]).code, Some(0));
    check(&node, "import");
}

#[test]
fn scripts_and_streams_tell_the_time_of_wall_clocks() {
    let dir = tempfile::tempdir().unwrap();
    let file = back_up(dir.path(), now_ms());
    // The first shard keeps its clock, which is eight hours behind.
    let node = super::backup::restored(&file, &dir.path().join("node"), &[]);
    let time = node.redis("EVAL \"return redis.call('TIME')[1] * 1000\" 1 a");
    assert_near(&time, now_ms(), "TIME");
    let id = node.redis("XADD a-stream * field value");
    assert_near(id.split(['\n', '-']).nth(1).unwrap(), now_ms(), "the id");

    let mut client = node.client();
    client.ask("XGROUP CREATE a-stream group 0");
    client.ask("XREADGROUP GROUP group reader STREAMS a-stream >");
    let create = ["backup", "create", &file, "--force", "--same-disk", "--admin-addr", &node.admin];
    assert_eq!(run_with(&create).code, Some(0));
    let line = run_with(&["backup", "export", &file, "--prefix", "a-stream"]).stdout;
    let line: serde_json::Value = serde_json::from_str(&line).unwrap();
    let pending = line["items"].as_array().unwrap().last().unwrap();
    assert_near(pending[4].to_string().trim_matches('"'), now_ms(), "the delivery");
}
