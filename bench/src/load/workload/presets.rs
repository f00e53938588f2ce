//! Named workloads, and parsing of workload names.

use std::path::Path;

use anyhow::Context;
use flotilla::settings::typed;

use super::properties::left_to_flags;
use super::{Distribution, Workload};
use crate::load::keys::KeyFormat;
use crate::load::target::OperationKind::{Get, Insert, Put, ReadModifyWrite, Scan};

/// Bytes of YCSB's ten fields of a hundred bytes.
const YCSB_VALUE_BYTES: usize = 1_000;

/// Default number of keys.
const KEYS: u64 = 100_000;

/// Maximum number of rows of a scan in YCSB.
const SCAN_ROWS_MAX: u32 = 100;

/// All names, for messages.
const NAMES: &str = "a, b, c, d, e, f, put, get, scan, or a file in YCSB's form";

impl Workload {
    /// The workload called `text`: a preset, or a file of YCSB properties.
    ///
    /// # Errors
    ///
    /// If there is neither such a name nor such a file, or the file is invalid.
    pub fn named(text: &str) -> anyhow::Result<Workload> {
        // Ignore case: YCSB's papers call the workloads `A` to `F`.
        let small = text.trim().to_ascii_lowercase();
        let name = if Path::new(text).exists() { text } else { &small };
        let zipfian = Distribution::Zipfian;
        let (mix, distribution, value_bytes) = match name {
            "a" => (vec![(Get, 0.5), (Put, 0.5)], zipfian, YCSB_VALUE_BYTES),
            "b" => (vec![(Get, 0.95), (Put, 0.05)], zipfian, YCSB_VALUE_BYTES),
            "c" => (vec![(Get, 1.0)], zipfian, YCSB_VALUE_BYTES),
            "d" => (vec![(Get, 0.95), (Insert, 0.05)], Distribution::Latest, YCSB_VALUE_BYTES),
            "e" => (vec![(Scan, 0.95), (Insert, 0.05)], zipfian, YCSB_VALUE_BYTES),
            "f" => (vec![(Get, 0.5), (ReadModifyWrite, 0.5)], zipfian, YCSB_VALUE_BYTES),
            "put" => (vec![(Put, 1.0)], Distribution::Uniform, YCSB_VALUE_BYTES),
            "get" => (vec![(Get, 1.0)], Distribution::Uniform, YCSB_VALUE_BYTES),
            "scan" => (vec![(Scan, 1.0)], Distribution::Uniform, YCSB_VALUE_BYTES),
            _ => return Workload::in_file(Path::new(text)).with_context(|| text.to_owned()),
        };
        Ok(Workload {
            name: name.to_owned(),
            mix,
            keys: KEYS,
            value_bytes,
            distribution,
            scan_rows_max: SCAN_ROWS_MAX,
            key_format: KeyFormat::Spread,
        })
    }

    fn in_file(path: &Path) -> anyhow::Result<Workload> {
        let bytes = std::fs::read(path).with_context(|| {
            format!("it is no workload ({NAMES}), and cannot be read as a file")
        })?;
        // Java property files are in Latin-1, which matters only in comments.
        let text = typed::decode(&bytes)
            .unwrap_or_else(|_| bytes.iter().copied().map(char::from).collect());
        let name = path.file_stem().map_or_else(String::new, |name| name.to_string_lossy().into());
        let workload = Workload::from_properties(&name, &text)?;
        for note in left_to_flags(&text) {
            eprintln!("{}: {note}", path.display());
        }
        Ok(workload)
    }
}
