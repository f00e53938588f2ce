//! `flotilla node list`, `drain`, `undrain`, `replace`, `remove` and `copies`: the membership of a running cluster.
//!
//! Any node accepts these changes. Replicas move in the background, so it is safe to interrupt a
//! command that shows their progress.

use crate::client::admin::AdminTarget;
use crate::output::{Format, print_json, tables};
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use flotilla::server::admin::nodes::{ClusterNodeView, NodeOrderView, NodesView};
use flotilla::server::process::Failure;
use std::time::Duration;

/// Interval between queries while replicas move.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Consecutive polls without a response from any node that are tolerated while replicas move.
const FAILED_POLLS_MAX: usize = 10;

/// The position of the zone column in the node list. The column is shown only if a node has a zone.
const ZONE_COLUMN: usize = 2;

/// Completes the error message for a release without the `/nodes` route.
const UNCHANGEABLE: &str = "cannot change nodes";

#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    asked: AdminTarget,
}

#[derive(Debug, Args)]
pub struct OrderArgs {
    /// The id of the node.
    #[arg(value_name = "NODE")]
    node: u64,

    #[command(flatten)]
    asked: AdminTarget,
}

#[derive(Debug, Args)]
pub struct DrainArgs {
    #[command(flatten)]
    order: OrderArgs,

    /// Do not wait until the replicas have moved.
    #[arg(long)]
    no_wait: bool,
}

#[derive(Debug, Args)]
pub struct ReplaceArgs {
    #[command(flatten)]
    order: OrderArgs,

    /// Do not wait until the replicas are replaced.
    #[arg(long)]
    no_wait: bool,

    /// Replace the node even if some shards have no majority without it. These shards stay
    /// unavailable; use `flotilla recover --lost` instead to make them serve again.
    #[arg(long)]
    accept_data_loss: bool,
}

#[derive(Debug, Args)]
pub struct CopiesArgs {
    /// The number of replicas of each shard.
    #[arg(value_name = "N", value_parser = copies_parser())]
    copies: u8,

    #[command(flatten)]
    asked: AdminTarget,
}

fn copies_parser() -> impl TypedValueParser<Value = u8> {
    PossibleValuesParser::new(["1", "3", "5", "7"]).try_map(|number| number.parse::<u8>())
}

/// Runs `flotilla node list`.
pub fn list(args: &ListArgs, format: Format) -> Result<(), Failure> {
    let view = args.asked.look()?;
    if format.is_json() {
        return print_json(&view);
    }
    let listed = || view.nodes.iter().filter(|node| node.state != "removed");
    let has_zones = listed().any(|node| node.zone.is_some());
    let mut titles = vec!["node", "address", "state", "#replicas", "#leads", "left to move"];
    if has_zones {
        titles.insert(ZONE_COLUMN, "zone");
    }
    let mut table = tables::table(&titles);
    for node in listed() {
        let connection = if node.connected || node.state == "lost" { "" } else { ", not reached" };
        let replicas = match node.learners {
            0 => node.replicas.to_string(),
            learners => format!("{} ({learners} not voting)", node.replicas),
        };
        let mut cells = vec![
            format!("node {}", node.node_id),
            node.address.clone(),
            format!("{}{connection}", node.state),
            replicas,
            node.leaders.to_string(),
            left(node).unwrap_or_default(),
        ];
        if has_zones {
            cells.insert(ZONE_COLUMN, node.zone.clone().unwrap_or_default());
        }
        table.add_row(cells);
    }
    say!("{table}");
    match view.copies {
        1 => say!("Each shard has 1 copy."),
        copies => say!("Each shard has {copies} copies if there are as many nodes."),
    }
    for node in listed().filter(|node| node.vacated).map(|node| node.node_id) {
        say!(
            "Node {node} is away and has no replicas left: start it again, or end its membership with `flotilla node \
             remove {node}`."
        );
    }
    if let Some(reason) = &view.unchangeable {
        say!("The nodes cannot change now: {reason}.");
    }
    Ok(())
}

/// Describes the replicas that are left to move, and what they wait for. `None` if there is nothing
/// to report.
fn left(node: &ClusterNodeView) -> Option<String> {
    // The replicas column counts only shards, so the replica of the node list is named separately.
    let has_list = node.holds_node_list && node.state != "joining" && node.left_to_move > 0;
    let shards = match node.left_to_move - usize::from(has_list) {
        0 => None,
        1 => Some("1 replica".to_owned()),
        more => Some(format!("{more} replicas")),
    };
    let parts: Vec<String> =
        shards.into_iter().chain(has_list.then(|| "the list of nodes".to_owned())).collect();
    let count = (!parts.is_empty()).then(|| parts.join(" and "));
    match (count, &node.waits_for) {
        (Some(count), Some(reason)) => Some(format!("{count}; {reason}")),
        (count, reason) => count.or_else(|| reason.clone()),
    }
}

/// Runs `flotilla node drain`.
pub fn drain(args: &DrainArgs, format: Format) -> Result<(), Failure> {
    let node = args.order.node;
    let view = args.order.give(NodeOrderView::Drain { node })?;
    format.remark(format_args!("node {node} is draining: its replicas move to other nodes"));
    if args.no_wait {
        return format.print(&view, || ());
    }
    format.print(&args.order.watch("draining", "the drain", format)?, || {
        say!(
            "node {node} holds no replicas any more: `flotilla node remove {node}` ends its membership"
        );
    })
}

/// Runs `flotilla node undrain`.
pub fn undrain(args: &OrderArgs, format: Format) -> Result<(), Failure> {
    let node = args.node;
    let view = args.give(NodeOrderView::Undrain { node })?;
    format.print(&view, || say!("node {node} stays, and gets its share of the replicas"))
}

/// Runs `flotilla node replace`.
pub fn replace(args: &ReplaceArgs, format: Format) -> Result<(), Failure> {
    let (node, accept_data_loss) = (args.order.node, args.accept_data_loss);
    let view = args.order.give(NodeOrderView::Replace { node, accept_data_loss })?;
    format
        .remark(format_args!("node {node} is given up: its replicas are replaced on other nodes"));
    if args.no_wait {
        return format.print(&view, || ());
    }
    format.print(&args.order.watch("lost", "the replacement", format)?, || {
        say!(
            "all replicas of node {node} are replaced: `flotilla node remove {node}` ends its membership"
        );
    })
}

/// Runs `flotilla node remove`.
pub fn remove(args: &OrderArgs, format: Format) -> Result<(), Failure> {
    let node = args.node;
    format.print(&args.give(NodeOrderView::Remove { node })?, || {
        say!(
            "node {node} is removed: if it still runs, it stops itself. Keep its directory until no keys are missing"
        );
    })
}

/// Runs `flotilla node copies`.
pub fn copies(args: &CopiesArgs, format: Format) -> Result<(), Failure> {
    let copies = args.copies;
    args.asked.order(NodeOrderView::Copies { copies })?;
    let view = args.asked.look()?;
    if format.is_json() {
        return print_json(&view);
    }
    let takes = |node: &&ClusterNodeView| matches!(&node.state[..], "member" | "joining");
    let nodes = view.nodes.iter().filter(takes).count();
    if copies == 1 {
        say!("each shard gets 1 replica: the loss of a disk is the loss of its data");
    } else if nodes < usize::from(copies) {
        say!(
            "each shard gets {copies} replicas as soon as there are {copies} nodes; now {nodes} can hold some"
        );
    } else {
        say!("each shard gets {copies} replicas");
    }
    Ok(())
}

impl OrderArgs {
    /// Checks that the node exists, then sends the membership change.
    fn give(&self, order: NodeOrderView) -> Result<NodesView, Failure> {
        let known = self.asked.look()?;
        if !known.nodes.iter().any(|listed| listed.node_id == self.node) {
            let present = known.nodes.iter().filter(|listed| listed.state != "removed");
            let present: Vec<String> = present.map(|listed| listed.node_id.to_string()).collect();
            return Err(Failure::usage(format!(
                "there is no node {}; the nodes are {}",
                self.node,
                present.join(", ")
            )));
        }
        self.asked.order(order)
    }

    /// Polls and prints how many of the node's replicas are left to move, until none is. Fails if
    /// the node leaves `state`.
    fn watch(&self, state: &str, work: &str, format: Format) -> Result<NodesView, Failure> {
        let (mut said, mut silent) = (String::new(), 0);
        loop {
            let view = match self.asked.look() {
                Ok(view) => view,
                Err(failure) if silent == FAILED_POLLS_MAX => {
                    return Err(Failure::runtime(format!(
                        "{failure}; {work} goes on without this command"
                    )));
                }
                Err(_) => {
                    silent += 1;
                    std::thread::sleep(POLL_INTERVAL);
                    continue;
                }
            };
            silent = 0;
            let node = view.nodes.iter().find(|listed| listed.node_id == self.node);
            let Some(node) = node.filter(|node| node.state == state) else {
                return Err(Failure::runtime(format!("{work} of node {} was ended", self.node)));
            };
            let left = match (left(node), view.unchangeable.clone()) {
                (None, None) => return Ok(view),
                (left, reason) => left.or(reason).unwrap_or_default(),
            };
            if left != said {
                format.remark(format_args!("left to move: {left}"));
                said = left;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

impl AdminTarget {
    /// Fetches the cluster's node list.
    pub fn look(&self) -> Result<NodesView, Failure> {
        self.get("/nodes", UNCHANGEABLE)
    }

    fn order(&self, order: NodeOrderView) -> Result<NodesView, Failure> {
        self.call("/nodes", Some(order), UNCHANGEABLE)
    }
}
