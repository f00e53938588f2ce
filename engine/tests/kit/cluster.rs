//! The directories and peer addresses of a cluster, and the ways to start its nodes.

#[cfg(feature = "server")]
use super::{Node, Process, SHORT_WAITS, serve};
use super::{builder_in, free_addresses, start_engine, start_together};
use flotilla::{Builder, Engine};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

const NODES_MAX: usize = 9;

/// The directories and addresses of a test cluster. Nodes are numbered from 1. The first nodes
/// found the cluster; later ones join it through node 1, and get their numbers as ids if they start
/// in order. A restarted node has the same directory and address.
///
/// The test owns the running nodes, and must keep the cluster for as long as they run.
pub struct TestCluster {
    root: TempDir,
    addresses: [String; NODES_MAX],
    founders: u64,
    /// Further arguments of the founders' `flotilla serve`.
    #[cfg(feature = "server")]
    flags: Vec<String>,
    #[cfg(feature = "server")]
    has_short_waits: bool,
    /// Settings of single nodes, as variables of their environment.
    #[cfg(feature = "server")]
    variables: Vec<(u64, &'static str, String)>,
}

impl TestCluster {
    /// A cluster with this many founders, none of which runs yet. A single founder gets no id and
    /// no list of peers.
    pub fn new(founders: u64) -> TestCluster {
        TestCluster {
            root: tempfile::tempdir().unwrap(),
            addresses: free_addresses(),
            founders,
            #[cfg(feature = "server")]
            flags: Vec::new(),
            #[cfg(feature = "server")]
            has_short_waits: false,
            #[cfg(feature = "server")]
            variables: Vec::new(),
        }
    }

    /// The folder of the nodes' directories. Tests may keep other files in it.
    pub fn path(&self) -> &Path {
        self.root.path()
    }

    /// The data directory of a node.
    pub fn dir(&self, id: u64) -> PathBuf {
        self.path().join(format!("node{id}"))
    }

    /// The peer address of a node.
    pub fn address(&self, id: u64) -> &str {
        &self.addresses[id as usize - 1]
    }

    /// Gives a node another peer address for its next start.
    pub fn change_address(&mut self, id: u64) {
        let [address] = free_addresses();
        self.addresses[id as usize - 1] = address;
    }

    fn peers(&self) -> impl Iterator<Item = (u64, &str)> {
        (1..=self.founders).map(|id| (id, self.address(id)))
    }
}

/// Nodes as engines in this process.
impl TestCluster {
    /// A builder with only the node's directory and address. The node knows only the peers that its
    /// directory records.
    pub fn bare_builder(&self, id: u64) -> Builder {
        builder_in(self.dir(id)).listen(self.address(id).parse().unwrap())
    }

    /// A builder for node `id`, as a founder or as a joining node.
    pub fn builder(&self, id: u64) -> Builder {
        let node = self.bare_builder(id);
        match self.founders {
            founders if id > founders => node.join([self.address(1)]),
            1 => node,
            _ => node.node_id(id).peers(self.peers()),
        }
    }

    /// Starts one node with the default options.
    pub async fn start(&self, id: u64) -> Engine {
        start_engine(self.builder(id)).await
    }

    /// Starts all founders with these options.
    pub async fn start_all(&self, options: impl Fn(Builder) -> Builder) -> Vec<Engine> {
        start_together((1..=self.founders).map(|id| options(self.builder(id)))).await
    }
}

/// Nodes as `flotilla serve` processes.
#[cfg(feature = "server")]
impl TestCluster {
    /// The usual cluster: three processes with four shards, all ready.
    pub fn serve_three() -> (TestCluster, Vec<Node>) {
        TestCluster::new(3).serve_four_shards()
    }

    /// Starts all founders with four shards, and waits until they are ready.
    pub fn serve_four_shards(self) -> (TestCluster, Vec<Node>) {
        let cluster = self.flags(&["--shards", "4"]);
        let nodes = cluster.serve_all();
        (cluster, nodes)
    }

    /// All nodes get [`SHORT_WAITS`].
    pub fn short_waits(self) -> TestCluster {
        TestCluster { has_short_waits: true, ..self }
    }

    /// Sets further arguments of the founders.
    pub fn flags(self, flags: &[&str]) -> TestCluster {
        TestCluster { flags: flags.iter().map(|&flag| flag.to_owned()).collect(), ..self }
    }

    /// Sets an environment variable for all nodes.
    pub fn variable(self, name: &'static str, value: &str) -> TestCluster {
        self.variable_by_node(name, &[value; NODES_MAX])
    }

    /// Puts the first nodes into these zones.
    pub fn zones(self, zones: &[&str]) -> TestCluster {
        self.variable_by_node("FLOTILLA_PLACEMENT__ZONE", zones)
    }

    fn variable_by_node(mut self, name: &'static str, values: &[&str]) -> TestCluster {
        self.variables.extend((1..).zip(values).map(|(id, &value)| (id, name, value.to_owned())));
        self
    }

    /// The command of a founder or a joiner, with `more` arguments. A joiner chooses a new peer port at each start.
    pub fn command(&self, id: u64, more: &[&str]) -> std::process::Command {
        let peers: Vec<_> = self.peers().map(|(id, address)| format!("{id}={address}")).collect();
        let (peers, node_id) = (peers.join(","), id.to_string());
        let mut arguments = match self.founders {
            founders if id > founders => vec!["--join", self.address(1)],
            1 => vec!["--peer-addr", self.address(id)],
            _ => vec!["--node-id", &node_id, "--peers", &peers],
        };
        if id <= self.founders {
            arguments.extend(self.flags.iter().map(String::as_str));
        }
        let mut command = serve(&self.dir(id), &[&arguments, more].concat());
        command.envs(self.has_short_waits.then_some((SHORT_WAITS, "1")));
        command.envs(self.variables.iter().filter(|it| it.0 == id).map(|it| (it.1, &it.2)));
        command
    }

    /// Starts one node, and does not wait for it.
    pub fn spawn(&self, id: u64) -> Process {
        Process::start(&mut self.command(id, &[]))
    }

    /// Starts one node, and waits until it serves. It may not be ready yet.
    pub fn serve(&self, id: u64) -> Node {
        Node::of(self.spawn(id))
    }

    /// Starts all founders, and waits until they are ready.
    pub fn serve_all(&self) -> Vec<Node> {
        let processes: Vec<Process> = (1..=self.founders).map(|id| self.spawn(id)).collect();
        let nodes: Vec<Node> = processes.into_iter().map(Node::of).collect();
        nodes.iter().for_each(Node::await_ready);
        nodes
    }
}
