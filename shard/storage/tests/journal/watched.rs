//! A journal on real files, which another program deletes or replaces.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use flotilla_storage::fs::WatchedFolder;
use flotilla_storage::journal::{Journal, JournalOptions};

use crate::journal::support::{append, birth, commit, compact, options, settle};

fn open(path: &Path) -> (Journal, Arc<WatchedFolder>) {
    let folder = Arc::new(WatchedFolder::new(path).unwrap());
    let options = JournalOptions { reserve_segments: 1, ..options() };
    let (mut journal, _) = Journal::open(folder.clone(), path.to_owned(), options).unwrap();
    commit(&mut journal, &[birth(1)]);
    journal.tend_reserve().unwrap();
    (journal, folder)
}

/// Makes the journal create, recycle and delete segments and its reserve.
fn churn(mut journal: Journal) {
    for index in 1..=300 {
        commit(&mut journal, &[append(1, 1, index, index), compact(1, index, 1)]);
        settle(&mut journal);
        journal.want_reserve(index % 100 != 0);
        journal.tend_reserve().unwrap();
    }
}

#[test]
fn recycled_segments_and_a_deleted_reserve_are_no_loss() {
    let dir = flotilla_testkit::directory_in_memory();
    let (journal, folder) = open(dir.path());
    fs::remove_file(dir.path().join("reserve")).unwrap();
    let writer = std::thread::spawn(|| churn(journal));
    while !writer.is_finished() {
        assert_eq!(folder.lost_file(), None);
    }
    writer.join().unwrap();
}

#[test]
fn a_journal_outlives_its_folder_and_leaves_a_new_one_alone() {
    let dir = flotilla_testkit::directory_in_memory();
    let path = dir.path().join("journal");
    let (journal, folder) = open(&path);
    fs::remove_dir_all(&path).unwrap();
    fs::create_dir(&path).unwrap();
    churn(journal);
    assert_eq!(path.read_dir().unwrap().count(), 0);
    assert_eq!(folder.lost_file(), Some(path));
}
