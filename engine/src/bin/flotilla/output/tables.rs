//! Human-readable tables.

use std::fmt::{self, Display};

use comfy_table::CellAlignment;
use comfy_table::presets::{NOTHING, UTF8_BORDERS_ONLY};
use flotilla::server::admin::health::NodeReport;
use flotilla::server::admin::view::ShardView;
use flotilla::splits::escape_key;
use flotilla_router::printable;

/// Maximum number of rows in a table; further ones are only counted.
const ROWS_MAX: usize = 64;

/// A table that escapes control characters in its cells, which often hold untrusted text from
/// clients, nodes or files.
pub struct Table(comfy_table::Table);

impl Table {
    /// Adds a row of one line.
    pub fn add_row(&mut self, cells: impl IntoIterator<Item: Display>) {
        self.0.add_row(cells.into_iter().map(printable::line));
    }

    /// Adds a row whose cells may have several lines.
    pub fn add_tall_row(&mut self, cells: impl IntoIterator<Item: Display>) {
        self.0.add_row(cells.into_iter().map(printable::lines));
    }

    pub fn without_borders(mut self) -> Table {
        self.0.load_style(NOTHING);
        self
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Renders the table without trailing spaces.
    pub fn trim_fmt(&self) -> String {
        self.0.trim_fmt()
    }
}

impl Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A table with these columns; a title that begins with `#` marks a column of numbers.
pub fn table(titles: &[&str]) -> Table {
    let mut table = comfy_table::Table::new();
    table.load_style(UTF8_BORDERS_ONLY);
    table.set_header(titles.iter().map(|title| title.trim_start_matches('#')));
    for (column, title) in table.column_iter_mut().zip(titles) {
        if title.starts_with('#') {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    Table(table)
}

/// The shards of a cluster, from the reports of one or more nodes: each as reported by its leader,
/// or by the first node that responded.
pub fn shards(reports: &[NodeReport]) -> Table {
    let mut table =
        table(&["#shard", "first key", "leader", "#term", "#committed", "#to apply", "#keys"]);
    let rows = merged(reports);
    for shard in rows.iter().take(ROWS_MAX) {
        table.add_row([
            shard.group.to_string(),
            key_text(&shard.start),
            shard.leader.map_or_else(|| "none".to_owned(), |node| format!("node {node}")),
            shard.term.to_string(),
            shard.commit_index.to_string(),
            shard.commit_index.saturating_sub(shard.applied_index).to_string(),
            shard.keys_estimate.to_string(),
        ]);
    }
    if rows.len() > ROWS_MAX {
        let more = format!("and {} more shards: -o json lists all", rows.len() - ROWS_MAX);
        table.add_row(["", &more]);
    }
    table
}

/// One entry per group, ordered by first key.
fn merged(reports: &[NodeReport]) -> Vec<&ShardView> {
    let mut groups: Vec<u64> =
        reports.iter().flat_map(|report| &report.view.shards).map(|shard| shard.group).collect();
    groups.sort_unstable();
    groups.dedup();
    let mut shards: Vec<&ShardView> = groups
        .into_iter()
        .filter_map(|group| {
            let shards = || reports.iter().flat_map(|report| &report.view.shards);
            let seen = || shards().filter(move |shard| shard.group == group);
            let newest = seen().map(|shard| shard.term).max()?;
            // If an old and a new leader both report, the higher term is current.
            seen()
                .find(|shard| shard.role == "leader" && shard.term == newest)
                .or_else(|| seen().find(|shard| shard.leader.is_some()))
                .or_else(|| seen().next())
        })
        .collect();
    // Lower-case hex sorts in the order of its bytes.
    shards.sort_by(|left, right| left.start.cmp(&right.start));
    shards
}

/// Converts a key from hex to escaped text. The empty key is shown as `(lowest)`.
pub fn key_text(hex: &str) -> String {
    let digit = |byte: u8| char::from(byte).to_digit(16).unwrap_or(0) as u8;
    let bytes: Vec<u8> =
        hex.as_bytes().chunks_exact(2).map(|pair| digit(pair[0]) << 4 | digit(pair[1])).collect();
    if bytes.is_empty() { "(lowest)".to_owned() } else { escape_key(&bytes) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_shown_as_people_write_them() {
        assert_eq!(key_text(""), "(lowest)");
        assert_eq!(key_text("6b65793a00ff"), "key:\\x00\\xff");
    }
}
