//! `flotilla events`: what has happened in the cluster, and why.

use std::collections::BTreeMap;
use std::io::Write;

use clap::Args;
use flotilla::server::admin::diagnosis::{EVENT_KINDS, EventView, EventsView};
use flotilla::server::process::{Failure, complain};
use flotilla_router::printable;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::{read, time_text, warn_of};
use crate::client::admin::AdminTarget;
use crate::output::{Format, print_json};

/// Show recent events and their causes: leader changes, moves, splits, snapshots, stopped writes.
///
/// Each node remembers its latest events until it stops. Its log has earlier ones.
#[derive(Debug, Args)]
pub struct EventsArgs {
    #[command(flatten)]
    asked: AdminTarget,

    /// Only events of this shard.
    #[arg(long, value_name = "SHARD")]
    shard: Option<u64>,

    /// Only events of these kinds, separated by commas.
    #[arg(long, value_name = "KIND", value_delimiter = ',', ignore_case = true, value_parser = EVENT_KINDS)]
    kind: Vec<String>,

    /// How many of the latest events to show.
    #[arg(short = 'n', long, value_name = "N", default_value_t = 50)]
    last: usize,

    /// Keep printing new events until interrupted. With JSON output, each event is one line.
    #[arg(short, long)]
    follow: bool,

    #[command(flatten)]
    format: Format,
}

impl EventsArgs {
    fn read(&self) -> Result<EventsView, Failure> {
        let mut view: EventsView = read(&self.asked, "/events")?;
        view.events.retain(|event| {
            let is_kind = |kind: &String| kind.eq_ignore_ascii_case(&event.kind);
            (self.shard.is_none() || self.shard == event.shard)
                && (self.kind.is_empty() || self.kind.iter().any(is_kind))
        });
        Ok(view)
    }
}

/// Runs `flotilla events`.
pub fn run(args: &EventsArgs) -> Result<(), Failure> {
    let mut view = args.read()?;
    let mut seen = SeenEvents::default();
    view.events = seen.take_new(view.events);
    view.events.drain(..view.events.len().saturating_sub(args.last));
    warn_of(&view.silent);
    if args.format.is_json() && !args.follow {
        return print_json(&view);
    }
    if view.events.is_empty() && !args.follow {
        complain(format_args!("no such event is recorded"));
    }
    let mut has_failed = false;
    while view.events.iter().try_for_each(|event| print(event, args.format)).is_ok()
        && args.follow
        && pause_while_stdout_is_open()
    {
        let next = args.read();
        if let (Err(failure), false) = (&next, std::mem::replace(&mut has_failed, next.is_err())) {
            complain(format_args!("flotilla: {failure}; trying again"));
        }
        view.events = next.map(|next| seen.take_new(next.events)).unwrap_or_default();
    }
    Ok(())
}

/// Waits a second. Returns false as soon as the reader of standard output closes the pipe, as
/// `head` does: on a quiet cluster no write would detect that.
fn pause_while_stdout_is_open() -> bool {
    let out = std::io::stdout();
    let mut watched = [PollFd::new(&out, PollFlags::empty())];
    !poll(&mut watched, Some(&Timespec { tv_sec: 1, tv_nsec: 0 })).is_ok_and(|ended| ended > 0)
}

fn print(event: &EventView, format: Format) -> std::io::Result<()> {
    let line = match format.is_json() {
        true => printable::json(&serde_json::to_string(event)?),
        false => printable::line(format_args!(
            "{}  {:<8}  {}",
            time_text(event.at_ms),
            event.kind,
            event.text
        )),
    };
    writeln!(std::io::stdout().lock(), "{line}")
}

/// The events in each node's last response, for deduplication. A timestamp cannot serve as a
/// cursor, because clocks differ and jump.
#[derive(Default)]
struct SeenEvents(BTreeMap<u64, Vec<EventView>>);

impl SeenEvents {
    fn take_new(&mut self, events: Vec<EventView>) -> Vec<EventView> {
        let is_new = |it: &&EventView| self.0.get(&it.node_id).is_none_or(|old| !old.contains(it));
        let new = events.iter().filter(is_new).cloned().collect();
        let mut by_node: BTreeMap<u64, Vec<EventView>> = BTreeMap::new();
        events.into_iter().for_each(|event| by_node.entry(event.node_id).or_default().push(event));
        self.0.extend(by_node);
        new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_event_is_new_once_also_if_its_node_is_silent_in_between_or_its_clock_is_late() {
        let mut seen = SeenEvents::default();
        let mut new = |events: &[(u64, u64)]| {
            let event = |(node, at): &(u64, u64)| {
                let event =
                    serde_json::json!({ "node_id": node, "at_ms": at, "kind": "node", "text": "" });
                serde_json::from_value(event).expect("an event")
            };
            let new = seen.take_new(events.iter().map(event).collect());
            new.iter().map(|event| (event.node_id, event.at_ms)).collect::<Vec<_>>()
        };
        assert_eq!(new(&[(2, 5), (1, 90)]), [(2, 5), (1, 90)]);
        assert_eq!(new(&[(1, 90)]), []);
        assert_eq!(new(&[(2, 5), (2, 6), (1, 90)]), [(2, 6)]);
    }
}
