//! Data directories as compressed archives, which `tar tzf` can list.

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use std::fs::{self, File};
use std::path::Path;

/// Packs the contents of `directory`, which no process may use any more.
pub fn pack(directory: &Path, archive: &Path) {
    make_sparse(directory);
    let file = File::create_new(archive).unwrap();
    let mut tar = tar::Builder::new(GzEncoder::new(file, Compression::best()));
    // Neither times nor owners are stored: they are not part of the data.
    tar.mode(tar::HeaderMode::Deterministic);
    tar.append_dir_all(".", directory).unwrap();
    tar.into_inner().unwrap().finish().unwrap();
}

/// Unpacks `archive` into `directory`.
pub fn unpack(archive: &Path, directory: &Path) {
    let file = File::open(archive).unwrap_or_else(|error| panic!("{}: {error}", archive.display()));
    tar::Archive::new(GzDecoder::new(file)).unpack(directory).unwrap();
}

/// Makes the zeros at the ends of files sparse: journal files have their full length from the
/// start.
fn make_sparse(directory: &Path) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            make_sparse(&path);
            continue;
        }
        if !path.is_file() {
            // Remove the node's local admin socket.
            std::fs::remove_file(&path).unwrap();
            continue;
        }
        let content = fs::read(&path).unwrap();
        let used = crate::kit::without_trailing_zeros(&content).len();
        let file = File::options().write(true).open(&path).unwrap();
        file.set_len(used as u64).unwrap();
        file.set_len(content.len() as u64).unwrap();
    }
}
