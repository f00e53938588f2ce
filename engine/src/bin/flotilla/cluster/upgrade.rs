//! `flotilla upgrade`: shows and controls the upgrade of running nodes to the next data format.
//! `docs/operate/upgrading.md` explains when to use which action.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use flotilla::server::admin::cluster::Gathered;
use flotilla::server::admin::upgrade::{OrderName, OrderView, UpgradeView};
use flotilla::server::process::{Failure, complain};
use flotilla::settings::typed;
use flotilla_server::{AdminError, call_admin};
use serde_json::json;

use crate::context::destination::{AdminAddr, Origin};
use crate::output::Format;
use crate::output::tables;

/// Interval between queries while `upgrade back` waits for a node.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Arguments of `flotilla upgrade`.
#[derive(Debug, Args)]
pub struct UpgradeArgs {
    /// What to do.
    #[arg(value_enum, default_value_t = Action::Status)]
    action: Action,

    #[command(flatten)]
    admin: AdminAddr,

    /// How long to wait for each node, and for the completion of `back`.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = typed::seconds)]
    timeout: Duration,

    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Action {
    /// Show the formats of each node of the cluster, and the condition for its next step.
    Status,
    /// Stay at the current data format until `finish`. Holding one node holds the whole cluster.
    Hold,
    /// Move to the next format as soon as all members can.
    Finish,
    /// Let the previous release open the data directory of the named node again. Stop the node afterwards.
    Back,
}

/// Runs `flotilla upgrade`.
pub fn run(args: &UpgradeArgs) -> Result<(), Failure> {
    let order = match args.action {
        Action::Status => None,
        Action::Hold => Some(OrderName::Hold),
        Action::Finish => Some(OrderName::Finish),
        Action::Back => Some(OrderName::Back),
    };
    let destination = args.admin.find()?;
    if let (Action::Back, Origin::Context(name)) = (args.action, &destination.origin) {
        return Err(Failure::usage(format!(
            "`upgrade back` is for one node, and context {name} is a cluster: name the node with --admin-addr"
        )));
    }
    if order.is_some() {
        destination.announce();
    }
    let mut answers = Answers::default();
    let mut answered = Vec::new();
    for address in &destination.addresses {
        let answer = match order {
            None => ask(address, args.timeout),
            Some(OrderName::Back) => tell(address, OrderName::Back, args.timeout)
                .and_then(|view| wait_until_back(address, view, args.timeout)),
            Some(order) => tell(address, order, args.timeout),
        };
        match answer {
            Ok(view) => {
                answers.nodes.push(view);
                answered.push(address);
            }
            // During a rolling upgrade a node may be down or run the older release: continue with
            // the other nodes.
            Err(reason) => answers.failed.push((address, reason)),
        }
    }
    if order.is_none() {
        answers.add_others(&answered, args.timeout);
    }
    answers.nodes.sort_by_key(|view| view.node_id);
    answers.print(args.format)?;
    for view in answers.nodes.iter().filter(|_| args.action == Action::Back) {
        let (node, format) = (view.node_id, view.marked);
        complain(format_args!(
            "node {node} can go back to a release that reads format {format}: see `flotilla --version` of that release"
        ));
    }
    // `status` succeeds if any node responded.
    if answers.failed.is_empty() || (order.is_none() && !answered.is_empty()) {
        return Ok(());
    }
    Err(Failure::runtime("some nodes did not respond or refused the order: see above"))
}

/// The nodes' responses to an upgrade request.
#[derive(Default)]
struct Answers<'a> {
    nodes: Vec<UpgradeView>,
    /// Named addresses that did not respond or refused, and why.
    failed: Vec<(&'a String, String)>,
    /// Other members without a response, and why.
    silent: BTreeMap<u64, String>,
}

impl Answers<'_> {
    fn has(&self, node: u64) -> bool {
        self.nodes.iter().any(|view| view.node_id == node)
    }

    /// The members without a response.
    fn absent(&self) -> BTreeSet<u64> {
        let members = self.nodes.iter().flat_map(|view| &view.members);
        members.map(|member| member.node_id).filter(|node| !self.has(*node)).collect()
    }

    /// Collects the upgrade status of the remaining members through the first of `addresses` that
    /// can relay the query.
    fn add_others(&mut self, addresses: &[&String], timeout: Duration) {
        let mut reason = String::new();
        let gathered = addresses.iter().filter(|_| !self.absent().is_empty()).find_map(|address| {
            let gathered =
                call_admin::<Gathered<UpgradeView>>(address, "/cluster/upgrade", None, timeout);
            gathered.map_err(|error| reason = not_asked(address, &error)).ok()
        });
        let Some(gathered) = gathered else {
            let silent = |node| (node, reason.clone());
            self.silent = self.absent().into_iter().map(silent).collect();
            return;
        };
        for answer in gathered.answers {
            if !self.has(answer.node_id) {
                self.nodes.push(answer.body);
            }
        }
        let silent = gathered.silent.into_iter().filter(|it| !self.has(it.node_id));
        self.silent = silent.map(|it| (it.node_id, it.reason)).collect();
    }

    fn print(&self, format: Format) -> Result<(), Failure> {
        let failed = self.failed.iter();
        let failed: Vec<_> =
            failed.map(|(address, why)| json!({ "admin_addr": address, "reason": why })).collect();
        let silent = self.silent.iter();
        let silent: Vec<_> =
            silent.map(|(node, why)| json!({ "node_id": node, "reason": why })).collect();
        let result = json!({ "nodes": self.nodes, "unreachable": failed, "silent": silent });
        format.print(&result, || {
            let mut table = tables::table(&["node", "#reads", "#marked", "#shards", "waits for"]);
            for view in &self.nodes {
                let [reads, marked, shards] =
                    [view.reads, view.marked, view.shards].map(|it| it.to_string());
                let waiting = view.waiting_for.as_deref().unwrap_or("nothing: it is up to date");
                table.add_row([
                    &format!("node {}", view.node_id),
                    &reads,
                    &marked,
                    &shards,
                    waiting,
                ]);
            }
            for (node_id, reason) in &self.silent {
                table.add_row([&format!("node {node_id}"), "", "", "", reason]);
            }
            for (address, reason) in &self.failed {
                table.add_row([address, "", "", "", reason]);
            }
            say!("{table}");
        })
    }
}

fn not_asked(address: &str, error: &AdminError) -> String {
    match error {
        AdminError::UnknownPath(_) => {
            format!("the release at {address} asks no other nodes: name this one too")
        }
        _ => format!("{address} cannot ask it: {error}"),
    }
}

fn ask(address: &str, timeout: Duration) -> Result<UpgradeView, String> {
    call_admin(address, "/upgrade", None, timeout).map_err(explain)
}

fn tell(address: &str, order: OrderName, timeout: Duration) -> Result<UpgradeView, String> {
    let body = serde_json::to_string(&OrderView { order }).map_err(|error| error.to_string())?;
    call_admin(address, "/upgrade", Some(&body), timeout).map_err(explain)
}

fn explain(error: AdminError) -> String {
    match error {
        AdminError::UnknownPath(_) => {
            "its release reads format 1 only: install the newer one".to_owned()
        }
        error => error.to_string(),
    }
}

/// Polls a node after `upgrade back` until its format mark is removed, which happens once all other
/// members have received the mark's withdrawal.
fn wait_until_back(
    address: &str,
    mut view: UpgradeView,
    timeout: Duration,
) -> Result<UpgradeView, String> {
    let (begun, format) = (Instant::now(), view.risen);
    while view.marked > format {
        if view.risen > format {
            return Err(format!(
                "too late for releases that read only format {format}: the cluster was just upgraded to format {}",
                view.risen
            ));
        }
        if begun.elapsed() >= timeout {
            let waiting = view.waiting_for.unwrap_or_default();
            return Err(format!(
                "not back yet, do not install the older release before `flotilla upgrade status` says marked {format}: \
                 {waiting}"
            ));
        }
        std::thread::sleep(POLL_INTERVAL);
        view = ask(address, timeout)?;
    }
    Ok(view)
}
