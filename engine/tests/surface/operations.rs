//! [`api`](super::api), continued: comparing replicas, health, upgrades, and the tools for backups.
#![allow(dead_code, reason = "what compiles is the test")]

use super::api::{future, is, plain};
use flotilla::backup::{
    self, BackupError, BackupFile, BackupInfo, BackupOptions, Encrypted, FileKind, Recovered,
};
use flotilla::{
    BlockingEngine, BlockingSnapshot, BlockingSnapshotScan, Builder, ClusterNode, ClusterShard,
    Difference, Engine, Error, Expect, FORMATS, FollowersBehind, GroupId, Health, KeyRange, Lag,
    LeaderPreference, Link, NodeId, PlacementPlan, PlacementStep, Repair, Snapshot, SnapshotScan,
    Status, Uncompared, UpgradeOrder, UpgradeStatus, VerifyProgress, VerifyReport, WriteBatch,
};
use std::io;
use std::num::NonZeroUsize;
use std::path::Path;
use std::time::{Duration, SystemTime};

type Outcome<T> = Result<T, Error>;

fn options(builder: Builder, time: Duration) -> Builder {
    let builder = builder.founders(["host:1"]).announce("host:1").permit_plain(true);
    let builder = builder.verify_interval(time).verify_bytes_per_second(1_u64);
    builder.balance_leaders(true).accept_old_copies(true).upgrade_after(time)
}

fn rows(snapshot: &Snapshot, blocking: &BlockingSnapshot, batch: &mut WriteBatch) {
    is::<SnapshotScan>(snapshot.scan(..).skip_collections());
    is::<BlockingSnapshotScan>(blocking.scan(..).skip_collections());
    is::<&mut WriteBatch>(batch.require("k", Expect::Absent));
}

fn comparisons(db: &Engine, report: VerifyReport, found: Difference, left: Uncompared) {
    plain::<(VerifyReport, VerifyProgress, Difference, Repair, Uncompared)>();
    let on_progress = |it: VerifyProgress| {
        is::<[u64; 4]>([it.shards, it.shards_done, it.shard_permille, it.bytes]);
    };
    future::<Outcome<VerifyReport>>(db.verify());
    future::<Outcome<VerifyReport>>(db.verify_with(on_progress));
    is::<Outcome<VerifyReport>>(db.blocking().verify());
    is::<Outcome<VerifyReport>>(db.blocking().verify_with(on_progress));
    is::<(bool, Vec<KeyRange>)>((report.is_clean(), report.unowned));
    is::<[Vec<GroupId>; 2]>([report.equal, report.single]);
    is::<(Vec<Difference>, Vec<Uncompared>)>((report.differences, report.uncompared));
    is::<[(GroupId, Vec<NodeId>); 2]>([(found.shard, found.nodes), (left.shard, left.nodes)]);
    is::<KeyRange>(found.range);
    match found.repair {
        Repair::Rebuilt { file } => is::<Option<String>>(file),
        Repair::NotRebuilt { reason } => is::<String>(reason),
        _ => is::<Repair>(Repair::NoMajority),
    }
}

fn health(status: Status, lag: Lag, followers: FollowersBehind, link: Link) {
    is::<Vec<(GroupId, Vec<NodeId>)>>(status.unreached);
    is::<Vec<KeyRange>>(status.unowned);
    let it: Health = status.health;
    is::<[bool; 3]>([it.has_stuck_lock(), it.is_disk_full, it.is_disk_slow]);
    is::<(Vec<Lag>, Vec<FollowersBehind>, Vec<Link>)>((it.behind, it.followers_behind, it.links));
    is::<Vec<(GroupId, Duration)>>(it.leaderless);
    is::<Option<(GroupId, Duration)>>(it.oldest_lock);
    is::<[Vec<GroupId>; 3]>([it.never_led, it.restoring, it.stalled]);
    is::<[Vec<String>; 2]>([it.leads_nothing, it.rather_follows]);
    is::<(Option<String>, Vec<Difference>)>((it.claimed, it.differences));
    is::<(GroupId, u64)>((lag.group, lag.entries));
    is::<(GroupId, Vec<NodeId>)>((followers.group, followers.nodes));
    is::<(NodeId, bool, bool)>((link.node, link.is_reached, link.is_heard));
    is::<Option<String>>(link.reason);
}

fn placement(plan: PlacementPlan, shard: ClusterShard, node: ClusterNode) {
    is::<(LeaderPreference, Vec<PlacementStep>)>((plan.preference, plan.led_elsewhere));
    is::<Vec<Vec<NodeId>>>(plan.cells);
    is::<[Option<GroupId>; 2]>([shard.gives_to, shard.takes_from]);
    is::<[bool; 2]>([node.is_vacated, node.holds_node_list]);
}

fn upgrades(db: &Engine, it: UpgradeStatus) {
    for order in [UpgradeOrder::Finish, UpgradeOrder::Hold, UpgradeOrder::Back] {
        is::<[Outcome<Vec<UpgradeStatus>>; 2]>([db.upgrade(order), Ok(db.upgrade_status())]);
    }
    is::<([u8; 2], [u8; 4])>((FORMATS, [it.reads, it.marked, it.risen, it.shards]));
    is::<[bool; 3]>([it.is_informed, it.is_held, it.is_new]);
    is::<(NodeId, Option<String>)>((it.node_id, it.waiting_for));
    is::<Vec<(NodeId, Option<u8>)>>(it.members);
}

fn backups(path: &Path, file: BackupFile, saved: Recovered, error: BackupError) -> io::Result<()> {
    let options = BackupOptions::default().encrypted(true);
    is::<[bool; 3]>([options.is_full, options.is_replacing, options.is_encrypted]);
    is::<Result<Vec<BackupFile>, BackupError>>(backup::list_unneeded(path, NonZeroUsize::MIN));
    is::<Result<Vec<std::path::PathBuf>, BackupError>>(backup::delete_unneeded(
        &file,
        NonZeroUsize::MIN,
    ));
    is::<(u64, Option<BackupError>)>((file.file_bytes, file.replaced));
    is::<(u32, u64)>((backup::FORMAT_VERSION, saved.info.cluster_id));
    is::<(Option<SystemTime>, Vec<String>)>((saved.newest_write, saved.damage));
    is::<[bool; 2]>([error.lacks_majority(), error.is_passing()]);
    is::<[Option<FileKind>; 2]>([FileKind::of(b""), FileKind::of_folder(path)]);
    is::<Result<BackupInfo, BackupError>>(backup::verify_stream(io::empty()));
    is::<Result<BlockingEngine, BackupError>>(backup::open_stopped(path));
    is::<Result<bool, BackupError>>(backup::has_others(path));
    is::<Vec<bytes::Bytes>>(saved.info.boundaries);
    is::<Result<(), BackupError>>(backup::use_bucket(
        path,
        &backup::BucketOptions::from_env().variable("", "").role(false),
    ));
    backup::use_secret(b"secret");
    backup::refuse_plain();
    is::<Box<dyn io::Read>>(backup::decrypted(io::empty())?);
    is::<Vec<u8>>(Encrypted::new(Vec::new())?.finish()?);
    Ok(())
}

#[cfg(feature = "server")]
fn server(it: flotilla::settings::Settings) {
    is(flotilla::server::resp::CallCursors::default());
    is::<(Option<u64>, &str)>((it.founder_id(), it.peer_public_addr()));
    is::<[&String; 2]>([&it.peer_announce, &it.resp_announce]);
    is::<[&Vec<String>; 2]>([&it.admin_hosts, &it.founders]);
    is::<[&std::path::PathBuf; 2]>([&it.password_file, &it.audit_log]);
    is::<[bool; 3]>([it.resp_cluster, it.raft.balance_leaders, it.storage.accept_old_copies]);
    is::<[Duration; 3]>([it.upgrade_after, it.storage.verify_interval, it.diagnosis.slow_after]);
    is::<flotilla::settings::Size>(it.storage.verify_rate);
}
