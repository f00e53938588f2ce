//! Harm to table files, aimed at the blocks of recently used keys.

use std::collections::BTreeSet;
use std::path::PathBuf;

use flotilla_storage::store::LoneTable;

use super::life::Life;
use super::model::{KEYS, key};
use crate::sim::node::disk::{fail_table_reads, table_files};

/// A lone table has no seal, and so does not notice damage of its footer, which lies within these last bytes.
const FOOTER_BYTES: u64 = 72;
/// So many bytes of a file are tried for one that hides the wanted key.
const ATTEMPTS_MAX: usize = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    FlippedBit,
    BadSector,
    /// No table file can be read.
    Outage,
}

/// The harm of one episode.
#[derive(Default)]
pub(super) struct Harm {
    /// The node, file and offset of each flipped bit.
    flips: Vec<(usize, PathBuf, u64)>,
    /// The keys whose lookup in some file fails.
    pub(super) keys: BTreeSet<u64>,
}

impl Life<'_> {
    /// Harms the node `at`: where it stores the key `aim`, if it does.
    pub(super) fn strike(&mut self, fault: Fault, at: usize, aim: u64) {
        let fs = self.stage.world.nodes[at].fs.clone();
        if fault == Fault::Outage {
            self.harm.keys.extend(0..2 * KEYS);
            return fail_table_reads(&fs);
        }
        let mut files: Vec<(PathBuf, Vec<u8>)> = table_files(&fs)
            .filter_map(|(path, _)| Some((path.clone(), fs.content(&path).ok()?)))
            .filter(|(_, content)| matches!(LoneTable::new(content).get(&key(aim)), Some(Some(_))))
            .collect();
        if files.is_empty() {
            return;
        }
        let (path, content) = files.swap_remove(self.random.below(files.len() as u64) as usize);
        let damaged = |offset: u64| {
            let mut content = content.clone();
            content[offset as usize] ^= 1;
            LoneTable::new(&content)
        };
        let (is_aimed, len) = (self.random.permille(800), content.len() as u64);
        let mut offsets = (0..ATTEMPTS_MAX).map(|_| self.random.below(len));
        let Some(offset) = offsets.find(|it| !is_aimed || damaged(*it).get(&key(aim)).is_none())
        else {
            return;
        };
        let table = damaged(offset);
        let is_hidden =
            |number: &u64| offset + FOOTER_BYTES >= len || table.get(&key(*number)).is_none();
        self.harm.keys.extend((0..2 * KEYS).filter(is_hidden));
        self.note("blocks harmed", (at, &path, offset, self.harm.keys.len()));
        if fault == Fault::BadSector {
            return fs.begin_read_errors(&path, offset..offset + 1);
        }
        fs.flip(&path, offset, 1).expect("the file was just read");
        self.harm.flips.push((at, path, offset));
    }

    /// Ends the read errors, and puts the flipped bits back in the files that still exist.
    pub(super) fn heal(&mut self) {
        let nodes = &self.stage.world.nodes;
        nodes.iter().for_each(|node| node.fs.end_read_errors());
        for (at, path, offset) in std::mem::take(&mut self.harm).flips {
            let _ = nodes[at].fs.flip(&path, offset, 1);
        }
    }
}
