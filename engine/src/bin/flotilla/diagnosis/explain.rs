//! `flotilla explain`: describes why the cluster or a shard is slow or stuck, and where a shard is.

use crate::client::target::db_number;
use bytesize::ByteSize;
use clap::{Args, ValueEnum};
use flotilla::server::admin::diagnosis::{EventsView, Overview, ShardOverview, SlowView};
use flotilla::server::process::Failure;
use flotilla::splits::parse_key;
use flotilla_redis::stored_key;
use flotilla_router::printable;
use flotilla_server::Leadership;
use serde_json::json;

use super::slow::summary;
use super::{ms_text, nodes_text, overview, read, steps_text, time_text};
use crate::client::admin::AdminTarget;
use crate::output::Format;

/// Slow requests older than this are ignored.
const RECENT_MS: u64 = 60_000;

/// How many of the latest slow requests are summarized. The cause of earlier ones may be gone.
const SLOW_SUMMARIZED: usize = 20;

/// How many of a shard's latest events are shown.
const EVENTS_SHOWN: usize = 5;

/// Explain why the cluster or a shard is slow or stuck, and where a shard or a key is.
#[derive(Debug, Args)]
pub struct ExplainArgs {
    /// What to explain; default: the cluster.
    #[arg(value_enum, ignore_case = true, requires = "name")]
    subject: Option<Subject>,

    /// The number of the shard, or the key with \xNN for any byte.
    name: Option<String>,

    /// Number of the database of the key.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = db_number)]
    db: u8,

    #[command(flatten)]
    asked: AdminTarget,

    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Subject {
    /// One shard.
    Shard,
    /// The shard of a key.
    Key,
}

/// Runs `flotilla explain`.
pub fn run(args: &ExplainArgs) -> Result<(), Failure> {
    let (asked, named) = (&args.asked, args.subject.zip(args.name.as_deref()));
    let overview = overview(asked)?;
    let shard = named.map(|(subject, name)| find(&overview, subject, name, args.db)).transpose()?;
    let mut slow = read::<SlowView>(asked, "/slow")?.requests;
    slow.retain(|it| it.at_ms + RECENT_MS >= overview.at_ms);
    slow.retain(|it| shard.is_none_or(|shard| it.shard == Some(shard.shard)));
    let mut sentences = shard.map_or_else(|| of_cluster(&overview), |it| of_shard(&overview, it));
    if let (Some((Subject::Key, key)), Some(shard)) = (named, shard) {
        sentences.insert(0, format!("The key {key} belongs to shard {}.", shard.shard));
    }
    let judged = &slow[slow.len().saturating_sub(SLOW_SUMMARIZED)..];
    sentences.push(match summary(judged).zip(judged.last()) {
        Some((summary, last)) => {
            let (count, age) = (judged.len(), overview.at_ms.saturating_sub(last.at_ms) / 1000);
            format!(
                "The last slow request ended {age} s ago. The last {count} have spent {summary}."
            )
        }
        None => "No request was slow in the last minute.".to_owned(),
    });
    if let Some(shard) = shard {
        let mut events = read::<EventsView>(asked, "/events")?.events;
        events.retain(|event| event.shard == Some(shard.shard));
        let latest = &events[events.len().saturating_sub(EVENTS_SHOWN)..];
        sentences
            .extend(latest.iter().map(|it| format!("At {} {}.", time_text(it.at_ms), it.text)));
    }
    let result = json!({ "verdict": overview.verdict, "shard": shard, "sentences": sentences });
    args.format.print(&result, || {
        sentences.iter().for_each(|sentence| say!("{}", printable::line(sentence)))
    })
}

fn find<'o>(
    overview: &'o Overview,
    subject: Subject,
    name: &str,
    db: u8,
) -> Result<&'o ShardOverview, Failure> {
    let mut shards = overview.shards.iter();
    let (found, missing) = match subject {
        Subject::Shard => {
            let wrong = |_| {
                Failure::usage(format!(
                    "`{name}` is not the number of a shard: `flotilla shard list` has them"
                ))
            };
            let shard: u64 = name.parse().map_err(wrong)?;
            (shards.find(|it| it.shard == shard), format!("shard {shard}"))
        }
        Subject::Key => {
            let key = stored_key(db, &parse_key(name).map_err(Failure::usage)?);
            let reaches = |border: &str| key[..] >= parse_key(border).unwrap_or_default()[..];
            let holds =
                |it: &&ShardOverview| reaches(&it.start) && !it.end.as_deref().is_some_and(reaches);
            (shards.find(holds), format!("the shard of {name}"))
        }
    };
    let silent: Vec<u64> =
        overview.nodes.iter().filter(|it| !it.answers).map(|it| it.node_id).collect();
    let advice = match silent.is_empty() {
        true => "`flotilla shard list` has the shards; those that have merged are gone".to_owned(),
        false => {
            format!("if it exists, all its replicas are on {}, with no answer", nodes_text(&silent))
        }
    };
    found.ok_or_else(|| Failure::runtime(format!("no node that answers has {missing}: {advice}")))
}

fn of_cluster(overview: &Overview) -> Vec<String> {
    let mut sentences = vec![format!("{}.", overview.verdict.text)];
    sentences.extend(overview.findings.iter().cloned());
    let total = ms_text(overview.waterfall.iter().map(|step| step.ms).sum());
    let write = format!("; a write takes {total} ms ({})", steps_text(&overview.waterfall));
    let write = if overview.waterfall.is_empty() { "" } else { &write };
    sentences
        .push(format!("{:.0} keys a second are read or written{write}.", overview.load().abs()));
    sentences
}

fn of_shard(overview: &Overview, shard: &ShardOverview) -> Vec<String> {
    let ShardOverview { shard: id, keys, reads, writes, .. } = shard;
    let range = match (&*shard.start, &shard.end) {
        ("", None) => "all keys".to_owned(),
        ("", Some(end)) => format!("the keys before {end}"),
        (start, None) => format!("the keys from {start} on"),
        (start, Some(end)) => format!("the keys from {start} to before {end}"),
    };
    // Only a leader reports the shard's size.
    let size = (shard.bytes > 0).then(|| format!(", {}", ByteSize(shard.bytes)));
    let share = (reads + writes) / overview.load().max(1.0) * 100.0;
    let mut sentences = vec![
        format!("Shard {id} holds {range}: about {keys} keys{}.", size.unwrap_or_default()),
        describe_placement(overview, shard),
        format!(
            "It serves {reads:.0} reads and {writes:.0} writes a second, {share:.0} % of the cluster's load."
        ),
    ];
    let hot = overview.hot_keys.iter().find(|hot| hot.shard == *id);
    sentences
        .extend(hot.map(|it| format!("Its hottest key, {}, has {:.0} of them.", it.key, it.rate)));
    if !shard.behind.is_empty() {
        let lag = match shard.lag_entries {
            0 => String::new(),
            entries => format!(", by up to {entries} entries"),
        };
        sentences.push(format!("It is behind on {}{lag}.", nodes_text(&shard.behind)));
    }
    for snapshot in overview.snapshots.iter().filter(|snapshot| snapshot.shard == *id) {
        let (sent, all) = (ByteSize(snapshot.sent_bytes), ByteSize(snapshot.bytes));
        sentences
            .push(format!("Node {} has got {sent} of about {all} of a snapshot.", snapshot.to));
    }
    sentences.extend(shard.problems.iter().map(|problem| format!("At the moment {problem}.")));
    let own = overview.nodes.iter().filter(|node| shard.replicas.contains(&node.node_id));
    for node in own.filter(|node| !node.problems.is_empty()) {
        sentences.push(format!("Node {}: {}.", node.node_id, node.problems.join(", ")));
    }
    sentences
}

/// A sentence that says where a shard's replicas and leader are, or why it has no leader.
fn describe_placement(overview: &Overview, shard: &ShardOverview) -> String {
    let place = nodes_text(&shard.replicas);
    match Leadership::of(shard, overview) {
        Leadership::Led(leader) => {
            format!("Its replicas are on {place}, and node {leader} leads it.")
        }
        Leadership::Electing => format!(
            "Its replicas are on {place}. They elect a leader; until then its requests wait."
        ),
        Leadership::NoMajority => {
            let silent: Vec<u64> =
                shard.replicas.iter().copied().filter(|id| !overview.runs(*id)).collect();
            format!(
                "It is stuck, or this node is cut off: it needs {} of its replicas on {place}, and there is no answer from \
                 {}. Start them; if they are lost for good, see `flotilla recover`.",
                shard.replicas.len() / 2 + 1,
                nodes_text(&silent)
            )
        }
    }
}
