//! Where a store keeps its table files, on a real or a simulated disk.

use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::fs::{FileSystem, RealFs};
use crate::platform;

/// So many table files stay open even under a low limit of the process.
const OPEN_FILES_MIN: u64 = 16;

/// The directory in which a store may create its folder of table files.
#[derive(Clone)]
#[non_exhaustive]
pub struct TablePlace {
    pub(crate) fs: Arc<dyn FileSystem>,
    pub(crate) dir: PathBuf,
    /// The source of the id of a store that has none yet.
    pub(crate) seed: u64,
    /// No table file stays open while the process keeps so many open.
    pub open_files_max: u64,
    /// No file is created or removed.
    pub(crate) is_read_only: bool,
    /// The redb file is a link, so the operator wants the rows on another disk than this directory.
    pub(crate) is_linked: bool,
}

impl TablePlace {
    /// A directory of a simulated disk.
    pub fn simulated(fs: Arc<dyn FileSystem>, dir: &Path) -> TablePlace {
        TablePlace {
            fs,
            dir: dir.to_owned(),
            seed: 1,
            open_files_max: u64::MAX,
            is_read_only: false,
            is_linked: false,
        }
    }

    /// A directory of the operating system.
    pub(crate) fn real(dir: &Path) -> TablePlace {
        // The program may change its working directory while the store is open.
        let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
        TablePlace {
            seed: RandomState::new().hash_one(&dir),
            open_files_max: platform::open_table_files_max(
                platform::open_files_max().unwrap_or(1 << 20),
            )
            .max(OPEN_FILES_MIN),
            ..TablePlace::simulated(Arc::new(RealFs), &dir)
        }
    }
}
