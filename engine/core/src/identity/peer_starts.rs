//! The file `starts` of a data directory: the last known start of each other node, one per line.
//!
//! It serves to detect nodes that run on an old copy of their directory. The node starts without it if it
//! is damaged or missing. Releases before 0.2 ignore it.

use crate::error::Error;
use crate::open_files::unless_exhausted;
use flotilla_router::transport::{Start, Starts};
use flotilla_shard::NodeId;
use flotilla_storage::fs::{RealFs, replace_file};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

const FILE: &str = "starts";

/// Loads the last known start of each peer; the returned `Starts` keeps the file up to date. With
/// `forget`, the stored starts are discarded.
pub(crate) fn load(directory: &Path, forget: bool) -> Result<Starts, Error> {
    let damaged = |problem: &dyn std::fmt::Display| {
        tracing::warn!(
            %problem,
            "the file `{FILE}` is damaged: old copies of other nodes may go unnoticed once"
        );
        BTreeMap::new()
    };
    let known = match unless_exhausted(std::fs::read_to_string(directory.join(FILE)))? {
        _ if forget => BTreeMap::new(),
        Ok(text) => parse(&text).unwrap_or_else(|| damaged(&"it fails its checksum")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
        Err(error) => damaged(&error),
    };
    if forget && let Err(error) = save(directory, &known) {
        tracing::warn!(%error, "cannot delete the last known starts of other nodes");
    }
    let directory = directory.to_owned();
    Ok(Starts::new(known, Box::new(move |known| save(&directory, known))))
}

fn save(directory: &Path, known: &BTreeMap<NodeId, Start>) -> io::Result<()> {
    replace_file(&RealFs, &directory.join(FILE), write(known).as_bytes())
}

/// One line per node: id, start, nonce. The last line is a checksum.
fn write(known: &BTreeMap<NodeId, Start>) -> String {
    let line =
        |(node, start): (&NodeId, &Start)| format!("{node} {} {}\n", start.number, start.nonce);
    let lines: String = known.iter().map(line).collect();
    format!("{lines}{:08x}\n", crc32c::crc32c(lines.as_bytes()))
}

fn parse(text: &str) -> Option<BTreeMap<NodeId, Start>> {
    let (lines, checksum) = text.strip_suffix('\n')?.rsplit_once('\n').map_or_else(
        || ("", text.trim_end()),
        |(lines, checksum)| (&text[..=lines.len()], checksum),
    );
    if format!("{:08x}", crc32c::crc32c(lines.as_bytes())) != checksum {
        return None;
    }
    let line = |line: &str| {
        let mut fields = line.split(' ');
        let node = NodeId(fields.next()?.parse().ok()?);
        let (number, nonce) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        Some((node, Start { number, nonce }))
    };
    lines.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(number: u32, nonce: u32) -> Start {
        Start { number, nonce }
    }

    #[test]
    fn what_is_written_is_read_and_damage_is_noticed() {
        for count in 0..3 {
            let known: BTreeMap<_, _> = (1..=count).map(|n| (NodeId(n), start(7, 9))).collect();
            let text = write(&known);
            assert_eq!(parse(&text), Some(known));
            for at in 0..text.len() {
                assert_eq!(parse(&text[..at]), None, "cut at {at}: {text}");
                let mut bad = text.clone().into_bytes();
                bad[at] ^= 1;
                assert_eq!(parse(&String::from_utf8(bad).expect("ASCII")), None, "{at}: {text}");
            }
        }
    }

    #[test]
    fn starts_are_remembered_until_they_are_deleted_by_option() {
        const TWO: NodeId = NodeId(2);
        let dir = tempfile::tempdir().expect("a temporary directory");
        let open = |forget| load(dir.path(), forget).unwrap();
        open(false).record(TWO, start(5, 1));
        assert_eq!(open(false).known(TWO), Some(start(5, 1)));
        let forgetful = open(true);
        assert_eq!(forgetful.known(TWO), None);
        forgetful.record(TWO, start(3, 3));
        assert_eq!(open(false).known(TWO), Some(start(3, 3)), "it stores starts again");
        open(true);
        assert_eq!(open(false).known(TWO), None, "no node has connected since they were deleted");
        for damage in [&b"2 3 3\n"[..], b"", b"\xff2 3 3\n"] {
            std::fs::write(dir.path().join(FILE), damage).expect("a healthy disk");
            assert_eq!(open(false).known(TWO), None);
        }
    }
}
