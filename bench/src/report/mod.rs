//! Presents results: a progress line, a table, and a page with charts.
//!
//! Everything is generated from a [`Document`], so a stored document gives the same report as a new
//! run.
//!
//! * [`result`]: the documents, as `result.json` stores them.
//! * [`Live`] is the progress line during a run, [`table`] the table after it.
//! * [`html`] is a self-contained page; [`hgrm`] a histogram for HdrHistogram's plotters.
//! * [`write()`] writes all of them into a directory.
//! * [`write_timeline`] draws latency over time.
//!
//! What is absent: measuring, and comparison ([`crate::benchmark::compare`]).

pub(crate) mod chart;
pub(crate) mod format;
mod grid;
mod hgrm;
mod live;
mod nodes;
mod page;
mod pictures;
pub mod result;
mod standalone;
mod table;
mod timeline;

#[cfg(test)]
mod tests;

pub use format::{bytes, count, duration, number, optional};
pub use grid::Grid;
pub use hgrm::hgrm;
pub use live::Live;
pub use page::html;
pub(crate) use standalone::standalone_picture;
pub use table::{background, grid_text, machine, table, table_of_width, terminal_width};
pub use timeline::write_timeline;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::load::latency::Latencies;
use crate::report::result::Document;

/// Writes `result.json`, `report.html` and one `.hgrm` for each of `histograms` (by name) into a
/// directory, which is created if necessary. Returns the files.
///
/// # Errors
///
/// If a file cannot be written.
pub fn write(
    directory: &Path,
    document: &Document,
    histograms: &[(String, &Latencies)],
) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = vec![document.write(directory)?];
    let mut put = |name: String, text: String| -> anyhow::Result<()> {
        let path = directory.join(name);
        fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
        files.push(path);
        Ok(())
    };
    put("report.html".to_owned(), html(document))?;
    for (name, latencies) in histograms {
        put(format!("{}.hgrm", file_name(name)), hgrm(latencies))?;
    }
    Ok(files)
}

/// `name` with characters that are unsafe in file names replaced.
fn file_name(name: &str) -> String {
    let safe = |c: char| if c.is_alphanumeric() || matches!(c, '.' | '_') { c } else { '-' };
    name.chars().map(safe).collect()
}
