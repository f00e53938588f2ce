//! Finds out whether a snapshot or a reflink copy holds blocks of the store's files, as on btrfs and XFS.
//!
//! Overwriting such a block takes a new one and frees none. The file system marks these extents as shared.

use std::path::{Path, PathBuf};

/// The most extents that one reading of the disk looks at. A large file has millions, and takes several readings.
const EXTENTS_PER_STEP: usize = 4096;

/// The shared bytes of each extent of a file.
type Extents = Box<dyn Iterator<Item = u64> + Send>;

/// A repeated scan of the extents of a store.
pub(super) struct SharedBlocks {
    list: Box<dyn FnMut() -> Extents + Send>,
    /// Up to this many shared bytes are harmless.
    bytes_max: u64,
    /// The rest of the current scan, and the shared bytes that it has found.
    scan: Option<(Extents, u64)>,
    /// The result of the last scan.
    is_shared: bool,
}

impl SharedBlocks {
    /// A file whose extents cannot be listed counts as not shared.
    pub(super) fn of(store: PathBuf, bytes_max: u64) -> SharedBlocks {
        let list =
            move || -> Extents { Box::new(files_of(&store).flat_map(|file| extents(&file))) };
        SharedBlocks { list: Box::new(list), bytes_max, scan: None, is_shared: false }
    }

    /// Continues the scan, and returns the latest result. Sharing matters only while space `is_scarce`.
    pub(super) fn observe(&mut self, is_scarce: bool) -> bool {
        if !is_scarce {
            (self.scan, self.is_shared) = (None, false);
            return false;
        }
        let (mut extents, mut found) = self.scan.take().unwrap_or_else(|| ((self.list)(), 0));
        for _ in 0..EXTENTS_PER_STEP {
            match extents.next() {
                Some(bytes) if found + bytes <= self.bytes_max => found += bytes,
                excess => {
                    self.is_shared = excess.is_some();
                    return self.is_shared;
                }
            }
        }
        self.scan = Some((extents, found));
        self.is_shared
    }
}

/// The redb file in the folder `store`, and the table files in its subfolders.
fn files_of(store: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let list = |folder: PathBuf| {
        folder.read_dir().into_iter().flatten().map_while(Result::ok).map(|it| it.path())
    };
    std::iter::once(store.join("store.redb")).chain(list(store.to_owned()).flat_map(list))
}

#[cfg(target_os = "linux")]
fn extents(file: &Path) -> Extents {
    use fiemap::{FiemapExtentFlags, fiemap};
    let all = fiemap(file).into_iter().flatten().map_while(Result::ok);
    Box::new(
        all.map(
            |it| if it.fe_flags.contains(FiemapExtentFlags::SHARED) { it.fe_length } else { 0 },
        ),
    )
}

#[cfg(not(target_os = "linux"))]
fn extents(_: &Path) -> Extents {
    Box::new(std::iter::empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_holds_until_the_next_scan_of_a_long_file_ends() {
        let mut scans =
            [[60, 41], [60, 40], [101, 0]].into_iter().map(|[first, last]| -> Extents {
                Box::new([first].into_iter().chain(vec![0; EXTENTS_PER_STEP]).chain([last]))
            });
        let list = Box::new(move || scans.next().unwrap());
        let mut blocks = SharedBlocks { list, ..SharedBlocks::of(PathBuf::new(), 100) };
        assert_eq!([(); 5].map(|()| blocks.observe(true)), [false, true, true, false, true]);
        assert!(!blocks.observe(false), "a disk with room is not scanned");
    }
}
