//! `flotilla top`: a live view of the cluster, refreshed every second.

use std::io::{IsTerminal, Write};
use std::time::Duration;

use bytesize::ByteSize;
use clap::Args;
use flotilla::server::admin::diagnosis::{NodeOverview, Overview, ShardOverview};
use flotilla::server::process::Failure;
use flotilla_router::printable;

use super::{ms_text, nodes_text, overview, steps_text, time_text};
use crate::client::admin::AdminTarget;
use crate::output::tables::{self, Table};
use crate::output::{Format, print_json};

/// The escape sequence that moves the cursor to the upper left corner and clears the terminal.
const CLEAR: &str = "\x1b[H\x1b[2J";

/// The pause after a failed query. A successful query needs no pause, because it takes a second.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Show what the cluster does now: nodes, the busiest shards, keys and clients, and the steps of a write.
///
/// In a terminal, the view refreshes until Ctrl-C.
#[derive(Debug, Args)]
pub struct TopArgs {
    #[command(flatten)]
    asked: AdminTarget,

    /// Show one second and exit. This is the default if the output is JSON or not a terminal.
    #[arg(long)]
    once: bool,

    /// How many shards, keys and clients to show.
    #[arg(short = 'n', long, value_name = "N", default_value_t = 3)]
    rows: usize,

    #[command(flatten)]
    format: Format,
}

/// Runs `flotilla top`.
pub fn run(args: &TopArgs) -> Result<(), Failure> {
    let first = overview(&args.asked)?;
    if args.format.is_json() {
        return print_json(&first);
    }
    let mut shown = screen(&first, args.rows);
    if args.once || !std::io::stdout().is_terminal() {
        say!("{shown}");
        return Ok(());
    }
    let mut notice = String::new();
    while draw(&format!("{notice}{shown}")).is_ok() {
        match overview(&args.asked) {
            Ok(next) => (shown, notice) = (screen(&next, args.rows), String::new()),
            Err(failure) => {
                notice = format!("NOT CURRENT: {failure}\n");
                std::thread::sleep(RETRY_AFTER);
            }
        }
    }
    Ok(())
}

/// Clears the terminal, and prints as much of `text` as fits.
fn draw(text: &str) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    let size = rustix::termios::tcgetwinsize(&out).ok().filter(|it| it.ws_row > 0 && it.ws_col > 0);
    let (rows, columns) = size.map_or((usize::MAX, 1), |it| (it.ws_row.into(), it.ws_col.into()));
    write!(out, "{CLEAR}{}", fitting(&printable::lines(text), rows, columns))?;
    out.flush()
}

/// The first lines of `text` that fit into `rows` terminal rows when long lines wrap. This keeps
/// the verdict in the first line from scrolling away.
fn fitting(text: &str, mut rows: usize, columns: usize) -> String {
    let fits = |line: &&str| {
        let left = rows.checked_sub(line.chars().count().div_ceil(columns).max(1));
        left.inspect(|left| rows = *left).is_some()
    };
    text.lines().take_while(fits).collect::<Vec<_>>().join("\n")
}

/// A table without borders, which would take a third of a small terminal.
fn table(titles: &[&str]) -> Table {
    tables::table(titles).without_borders()
}

fn screen(overview: &Overview, rows: usize) -> String {
    let Overview { cluster, verdict, waterfall, .. } = overview;
    let mut lines = vec![format!("{}  {cluster}  {}", time_text(overview.at_ms), verdict.text)];
    lines.extend(overview.findings.iter().map(|finding| format!("! {finding}")));
    if !waterfall.is_empty() {
        let total = ms_text(waterfall.iter().map(|step| step.ms).sum());
        lines.push(format!("A write takes {total} ms: {}", steps_text(waterfall)));
    }
    let mut lines: Vec<String> = lines.iter().map(printable::line).collect();
    let tables =
        [nodes(overview), shards(overview, rows), keys(overview, rows), clients(overview, rows)];
    lines.extend(
        tables.iter().filter(|table| !table.is_empty()).map(|it| format!("\n{}", it.trim_fmt())),
    );
    lines.join("\n")
}

fn nodes(overview: &Overview) -> Table {
    let mut titles = vec![
        "#node",
        "#shards",
        "#leads",
        "#reads/s",
        "#writes/s",
        "#sync ms",
        "#free",
        "#full in",
        "",
    ];
    let has_zones = !overview.zones.is_empty();
    if has_zones {
        titles.insert(1, "zone");
    }
    let mut nodes = table(&titles);
    for node in &overview.nodes {
        let NodeOverview { node_id, replicas, leaders, reads, writes, disk, .. } = node;
        let known = |text: String| if node.answers { text } else { String::new() };
        let states =
            [&node.state].into_iter().filter(|state| *state != "member").chain(&node.problems);
        let mut cells = vec![
            node_id.to_string(),
            replicas.to_string(),
            leaders.to_string(),
            known(format!("{reads:.0}")),
            known(format!("{writes:.0}")),
            node.sync_ms.map(ms_text).unwrap_or_default(),
            disk.map(|disk| ByteSize(disk.free_bytes).to_string()).unwrap_or_default(),
            disk.and_then(|disk| disk.full_in_seconds).map(rough_time).unwrap_or_default(),
            states.cloned().collect::<Vec<_>>().join(", "),
        ];
        if has_zones {
            cells.insert(1, node.zone.clone().unwrap_or_default());
        }
        nodes.add_row(cells);
    }
    nodes
}

fn rough_time(seconds: u64) -> String {
    match seconds {
        ..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

fn shards(overview: &Overview, rows: usize) -> Table {
    let mut shards = table(&[
        "#shard",
        "first key",
        "#leader",
        "#reads/s",
        "#writes/s",
        "#keys",
        "#size",
        "behind",
    ]);
    let mut busiest: Vec<&ShardOverview> = overview.shards.iter().collect();
    busiest.sort_by(|one, other| (other.reads + other.writes).total_cmp(&(one.reads + one.writes)));
    for shard in busiest.into_iter().take(rows) {
        shards.add_row([
            shard.shard.to_string(),
            if shard.start.is_empty() { "(lowest)".to_owned() } else { shard.start.clone() },
            shard.leader.map_or_else(|| "none".to_owned(), |node| node.to_string()),
            format!("{:.0}", shard.reads),
            format!("{:.0}", shard.writes),
            shard.keys.to_string(),
            if shard.bytes == 0 { String::new() } else { ByteSize(shard.bytes).to_string() },
            if shard.behind.is_empty() { String::new() } else { nodes_text(&shard.behind) },
        ]);
    }
    shards
}

fn keys(overview: &Overview, rows: usize) -> Table {
    let mut keys = table(&["key", "#shard", "#requests/s", "#share"]);
    for hot in overview.hot_keys.iter().take(rows) {
        let (rate, share) = (format!("{:.0}", hot.rate), format!("{:.1} %", hot.share * 100.0));
        keys.add_row([hot.key.clone(), hot.shard.to_string(), rate, share]);
    }
    keys
}

fn clients(overview: &Overview, rows: usize) -> Table {
    let mut clients = table(&["client", "name", "user", "#node", "#connections", "#commands/s"]);
    for client in overview.clients.iter().take(rows) {
        clients.add_row([
            client.address.clone(),
            client.name.clone(),
            client.user.clone(),
            client.node_id.to_string(),
            client.connections.to_string(),
            format!("{:.0}", client.rate),
        ]);
    }
    clients
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_screen_ends_where_the_terminal_does() {
        let text = "verdict\n\na line that is wrapped\nlast";
        assert_eq!(fitting(text, 6, 10), text);
        assert_eq!(fitting(text, 5, 10), "verdict\n\na line that is wrapped");
        assert_eq!(fitting(text, 4, 10), "verdict\n");
    }
}
