//! The monitor of a small disk: the disk is full or scarce by the bytes of rows in its store, at the product's thresholds.
//!
//! What is absent: the overhead of files, and writes that fail. The fault `full_disk` has these, and ends by itself.

use flotilla_storage::store::{Space, Store};

use super::disk::Place;

/// The reserve of a disk of this size.
pub fn reserve_of(disk_bytes: u64) -> u64 {
    disk_bytes / 5
}

/// The room on the disk of a running node.
pub struct Room {
    store: Store,
    place: Place,
    /// `None`: the disk has no limit.
    disk_bytes: Option<u64>,
    /// The node refuses new data.
    pub is_full: bool,
    /// It keeps no rows for backups, and takes none from other shards.
    pub is_scarce: bool,
}

impl Room {
    /// A monitor that has taken its first reading.
    pub fn new(store: Store, place: Place, disk_bytes: Option<u64>) -> Room {
        let mut room = Room { store, place, disk_bytes, is_full: false, is_scarce: false };
        room.measure();
        room
    }

    /// The bytes that the rows take.
    pub fn taken_bytes(&self) -> u64 {
        self.store.live_bytes()
    }

    /// Takes a reading.
    pub fn measure(&mut self) {
        let Some(disk_bytes) = self.disk_bytes else { return };
        let (taken, reserve) = (self.taken_bytes(), reserve_of(disk_bytes));
        let free = disk_bytes.saturating_sub(taken);
        self.is_full = free < if self.is_full { reserve + reserve / 2 } else { reserve };
        self.is_scarce = free < reserve * 2;
        self.place.set_space(Space { taken, free });
    }
}
