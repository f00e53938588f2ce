//! Probes the bad blocks of a running node, and finds them again after a restart.
//!
//! The store remembers bad blocks only in memory, so a restart would end their alert although nothing is repaired.
//! The file `bad-blocks` therefore lists the shards without another voter that have any. It is only a hint: these shards
//! are read once after a start, and that read decides.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use flotilla_shard::{GroupId, Lanes};
use flotilla_storage::store::{BlockProber, Store};

use crate::poller::Poller;

/// Starts the watch of the store in `folder`. A bad sector may block a read for seconds, so it has its own thread.
pub(super) fn start(folder: &Path, store: &Store, lanes: &Lanes) -> io::Result<Poller> {
    let mut prober = BlockProber::new(store.clone());
    let mut list = ShardList::read(folder.join("bad-blocks"));
    let mut unread = list.shards.clone();
    let (store, lanes, halting) = (store.clone(), lanes.clone(), lanes.clone());
    let tick = move || {
        // One at a time, because a stop waits for this. The store notes what the read finds.
        if let Some(shard) = unread.pop_first() {
            let _ = store.check_table_files(shard);
        }
        let mut shards = store.bad_blocks();
        // Only leaders have a report, and a sole voter may not lead yet.
        shards.retain(|shard| {
            lanes
                .report(*shard)
                .map_or(list.shards.contains(shard), |it| it.members.voters.len() == 1)
        });
        list.update(&shards | &unread);
        prober.tick();
    };
    let halt = move || halting.halt("the probe of a bad block panicked");
    Poller::start("probe", BlockProber::TICK, tick, halt)
}

/// A file with one shard number in each line. It is absent while there are none.
struct ShardList {
    path: PathBuf,
    shards: BTreeSet<GroupId>,
}

impl ShardList {
    fn read(path: PathBuf) -> ShardList {
        let text = fs::read_to_string(&path).unwrap_or_default();
        let shards = text.lines().filter_map(|line| line.parse().ok()).map(GroupId).collect();
        ShardList { path, shards }
    }

    /// If the disk refuses the change, the next call tries again.
    fn update(&mut self, shards: BTreeSet<GroupId>) {
        if shards == self.shards {
            return;
        }
        let lines = Vec::from_iter(shards.iter().map(|shard| format!("{}\n", shard.0)));
        let stored = match shards.is_empty() {
            true => fs::remove_file(&self.path),
            false => fs::write(&self.path, lines.concat()),
        };
        if stored.err().is_none_or(|error| error.kind() == io::ErrorKind::NotFound) {
            self.shards = shards;
        }
    }
}
