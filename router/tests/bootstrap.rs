//! Cluster bootstrap: agreement, crashes at every durable step, and the text of every refusal.

use crate::peer::support::{
    envelope, envelope_of, greet, incarnation, listen, read_envelope, recorder, reserve_port,
    within,
};
use bytes::Bytes;
use flotilla_router::cluster::bootstrap::{
    BootstrapError, BootstrapOptions, BootstrapRecord, BootstrapState, BootstrapStore,
    FounderTraits, StoreError, agree, agree_on_cells,
};
use flotilla_router::transport::tls::Tls;
use flotilla_router::transport::{PeerMetrics, TcpTransport, TransportOptions};
use flotilla_shard::{GroupId, NodeId, ReplicaId};
use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use tokio::io::AsyncWriteExt;
use tokio::runtime::Handle;

/// Point at which a store fails, as if the node had crashed there.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Crash {
    BeforePrepared,
    AfterPrepared,
    BeforeCommitted,
    AfterCommitted,
}

/// The data directories of all nodes.
#[derive(Clone, Default)]
struct Disks(Arc<Mutex<BTreeMap<u64, BootstrapState>>>);

impl Disks {
    fn state(&self, node: u64) -> BootstrapState {
        self.0.lock().unwrap().get(&node).cloned().unwrap_or_default()
    }

    fn wipe(&self, node: u64) {
        self.0.lock().unwrap().remove(&node);
    }
}

struct Store {
    node: u64,
    disks: Disks,
    crash: Option<Crash>,
}

impl Store {
    fn save(
        &mut self,
        state: BootstrapState,
        before: Crash,
        after: Crash,
    ) -> Result<(), StoreError> {
        if self.crash == Some(before) {
            return Err(format!("{before:?}").into());
        }
        self.disks.0.lock().unwrap().insert(self.node, state);
        if self.crash == Some(after) {
            return Err(format!("{after:?}").into());
        }
        Ok(())
    }
}

impl BootstrapStore for Store {
    fn load(&self) -> Result<BootstrapState, StoreError> {
        Ok(self.disks.state(self.node))
    }

    fn save_prepared(&mut self, bootstrap: &BootstrapRecord) -> Result<(), StoreError> {
        assert_eq!(self.disks.state(self.node), BootstrapState::Blank, "prepared twice");
        let state = BootstrapState::Prepared(bootstrap.clone());
        self.save(state, Crash::BeforePrepared, Crash::AfterPrepared)
    }

    fn save_committed(&mut self, bootstrap: &BootstrapRecord) -> Result<(), StoreError> {
        // No node commits before all have prepared the same record.
        for node in bootstrap.nodes.keys() {
            assert_eq!(self.disks.state(node.0).record(), Some(bootstrap), "node {node}");
        }
        let state = BootstrapState::Committed(bootstrap.clone());
        self.save(state, Crash::BeforeCommitted, Crash::AfterCommitted)
    }
}

/// Three listed nodes with their ports. The port of a stopped node is bound but does not respond.
struct Cluster {
    disks: Disks,
    listeners: BTreeMap<u64, TcpListener>,
    peers: BTreeMap<NodeId, String>,
    /// The nodes that can found a cluster on cells.
    traits: BTreeMap<u64, FounderTraits>,
}

impl Cluster {
    fn new() -> Cluster {
        let (mut listeners, mut peers) = (BTreeMap::new(), BTreeMap::new());
        for node in 1..=3 {
            let (listener, address) = listen();
            listeners.insert(node, listener);
            peers.insert(NodeId(node), address);
        }
        Cluster { disks: Disks::default(), listeners, peers, traits: BTreeMap::new() }
    }

    fn options(&self, me: u64) -> BootstrapOptions {
        BootstrapOptions {
            me: NodeId(me),
            incarnation: incarnation(me),
            cluster_name: "harbour".to_owned(),
            peers: self.peers.clone(),
            split_keys: Some(vec![Bytes::from("g"), Bytes::from("p")]),
            tls: Tls::default(),
        }
    }

    /// Runs one start of a node. After the agreement it also starts the transport.
    async fn start(
        &self,
        options: BootstrapOptions,
        crash: Option<Crash>,
    ) -> Result<Running, BootstrapError> {
        let me = options.me;
        let listener = self.listeners.get(&me.0).unwrap_or(&self.listeners[&1]);
        let mut store = Store { node: me.0, disks: self.disks.clone(), crash };
        let traits = self.traits.get(&me.0).cloned();
        let bootstrap = agree_on_cells(listener, options.clone(), traits, &mut store).await?;
        assert_eq!(self.disks.state(me.0), BootstrapState::Committed(bootstrap.clone()));
        let transport = TcpTransport::start(
            TransportOptions::for_cluster(me, options.incarnation, 1, &bootstrap, &options.peers),
            listener.try_clone().unwrap(),
            recorder().0,
            vec![Handle::current()],
            PeerMetrics::new(),
        );
        Ok(Running { bootstrap, _transport: transport.unwrap() })
    }

    /// Starts a node, again after each crash.
    async fn start_again(&self, me: u64, crash: Option<Crash>) -> Running {
        match self.start(self.options(me), crash).await {
            Ok(running) => running,
            Err(BootstrapError::Store { .. }) => self.start(self.options(me), None).await.unwrap(),
            Err(error) => panic!("{error}"),
        }
    }

    async fn bootstrapped(&self) -> Vec<Running> {
        let all = async {
            let (one, two, three) = tokio::join!(
                self.start_again(1, None),
                self.start_again(2, None),
                self.start_again(3, None)
            );
            vec![one, two, three]
        };
        within("the bootstrap", all).await
    }
}

struct Running {
    bootstrap: BootstrapRecord,
    _transport: Arc<TcpTransport>,
}

fn says(error: &BootstrapError, words: &[&str]) {
    let text = error.to_string();
    for word in words {
        assert!(text.contains(word), "{word:?} is not in {text:?}");
    }
}

#[tokio::test]
async fn three_nodes_agree() {
    let cluster = Cluster::new();
    let nodes = cluster.bootstrapped().await;
    let bootstrap = &nodes[0].bootstrap;
    assert!(nodes.iter().all(|node| node.bootstrap == *bootstrap));
    assert_eq!(bootstrap.cluster_name, "harbour");
    let incarnations: Vec<_> = bootstrap.nodes.values().map(|node| node.incarnation).collect();
    assert_eq!(incarnations, [100, 200, 300]);

    let descriptors = bootstrap.descriptors();
    let groups: Vec<_> = descriptors.iter().map(|shard| shard.group).collect();
    assert_eq!(groups, [GroupId(1), GroupId(2), GroupId(3)]);
    assert_eq!(descriptors[0].range.start, "");
    assert_eq!(descriptors[0].range.end.as_deref(), Some(&b"g"[..]));
    assert_eq!(descriptors[2].range.start, "p");
    assert_eq!(descriptors[2].range.end, None);
    assert_eq!(descriptors[1].node_of(ReplicaId(3)), Some(NodeId(3)));
}

/// A cluster in which these `nodes` ask for one copy, and the others behave like an earlier release.
fn with_one_copy(nodes: &[u64]) -> Cluster {
    let traits = FounderTraits { copies: Some(1), zone: String::new() };
    Cluster { traits: nodes.iter().map(|node| (*node, traits.clone())).collect(), ..Cluster::new() }
}

#[tokio::test]
async fn shards_are_founded_on_cells_despite_crashes_but_only_if_all_founders_read_them() {
    use Crash::*;
    for (nodes, copies) in [(&[1, 2, 3][..], 1), (&[1, 2], 3), (&[2, 3], 3)] {
        for crash in [BeforePrepared, AfterPrepared, BeforeCommitted, AfterCommitted] {
            let cluster = with_one_copy(nodes);
            let starts = [1, 2, 3].map(|node| cluster.start_again(node, Some(crash)));
            for node in within("the bootstrap", futures_util::future::join_all(starts)).await {
                assert!(node.bootstrap.descriptors().iter().all(|it| it.replicas.len() == copies));
            }
        }
    }
}

#[tokio::test]
async fn a_founder_sends_its_traits_only_to_callers_that_read_them() {
    let cluster = with_one_copy(&[1]);
    let caller = async {
        let listener = cluster.listeners[&2].try_clone().unwrap();
        listener.set_nonblocking(true).unwrap();
        let listener = tokio::net::TcpListener::from_std(listener).unwrap();
        let (_, view) = read_envelope(&mut listener.accept().await.unwrap().0).await.unwrap();
        for (reads, traits) in [(19, &[][..]), (20, &[1, 1, 0, 0, 0, 0])] {
            let request = envelope_of(crate::peer::support::VERSION, 4, reads, &view);
            let (_, response) = greet(cluster.listeners[&1].local_addr().unwrap(), &request).await;
            assert_eq!(response, (4, [&view, traits].concat()));
        }
    };
    tokio::select! {
        _ = cluster.start(cluster.options(1), None) => panic!("two founders are missing"),
        () = within("the responses", caller) => {}
    }
}

#[tokio::test]
async fn two_clusters_of_one_name_have_two_ids() {
    let (first, second) =
        (Cluster::new().bootstrapped().await, Cluster::new().bootstrapped().await);
    assert_ne!(first[0].bootstrap.cluster_id, second[0].bootstrap.cluster_id);
}

#[tokio::test]
async fn a_single_node_needs_no_other() {
    let (listener, address) = listen();
    let disks = Disks::default();
    let options = BootstrapOptions {
        me: NodeId(7),
        incarnation: 700,
        cluster_name: "alone".to_owned(),
        peers: BTreeMap::from([(NodeId(7), address)]),
        split_keys: None,
        tls: Tls::default(),
    };
    let mut store = Store { node: 7, disks, crash: None };
    let bootstrap = agree(&listener, options.clone(), &mut store).await.unwrap();
    assert_eq!(bootstrap.descriptors().len(), 1);
    assert_eq!(agree(&listener, options, &mut store).await.unwrap(), bootstrap);
}

/// Each node crashes once before and once after each of its durable steps, and restarts.
#[tokio::test]
async fn a_crash_at_any_step_delays_and_changes_nothing() {
    let crashes = [
        Crash::BeforePrepared,
        Crash::AfterPrepared,
        Crash::BeforeCommitted,
        Crash::AfterCommitted,
    ];
    for crash in crashes {
        for victim in [None, Some(1), Some(2), Some(3)] {
            let cluster = Cluster::new();
            // `None`: all nodes.
            let crash_of = |node| (victim.is_none() || victim == Some(node)).then_some(crash);
            let all = async {
                tokio::join!(
                    cluster.start_again(1, crash_of(1)),
                    cluster.start_again(2, crash_of(2)),
                    cluster.start_again(3, crash_of(3))
                )
            };
            let (one, two, three) =
                within(&format!("a bootstrap with {crash:?} of {victim:?}"), all).await;
            assert!(one.bootstrap == two.bootstrap && two.bootstrap == three.bootstrap);
        }
    }
}

/// A node that was down while the other nodes finished the bootstrap gets the result from a running
/// node.
#[tokio::test]
async fn a_late_node_learns_the_result() {
    let cluster = Cluster::new();
    let all = async {
        let (one, two, three) = tokio::join!(
            cluster.start_again(1, None),
            cluster.start_again(2, None),
            cluster.start(cluster.options(3), Some(Crash::BeforeCommitted))
        );
        assert!(matches!(three, Err(BootstrapError::Store { .. })));
        let three = cluster.start(cluster.options(3), None).await.unwrap();
        assert!(three.bootstrap == one.bootstrap && three.bootstrap == two.bootstrap);
    };
    within("the late node", all).await;
}

#[tokio::test]
async fn no_node_commits_while_one_is_missing() {
    let cluster = Cluster::new();
    let mut one = std::pin::pin!(cluster.start(cluster.options(1), None));
    let mut two = std::pin::pin!(cluster.start(cluster.options(2), None));
    // Node 3 has a port, but responds to no connection. Wait for a dozen connection attempts.
    let silent = tokio::net::TcpListener::from_std({
        let listener = cluster.listeners[&3].try_clone().unwrap();
        listener.set_nonblocking(true).unwrap();
        listener
    })
    .unwrap();
    let calls = async {
        for _ in 0..12 {
            drop(silent.accept().await.unwrap());
        }
    };
    tokio::select! {
        _ = &mut one => panic!("node 1 continued alone"),
        _ = &mut two => panic!("node 2 continued alone"),
        () = within("twelve calls", calls) => {}
    }
    drop(silent);
    assert_eq!(cluster.disks.state(1), BootstrapState::Blank);
    let all = async { tokio::join!(one, two, cluster.start(cluster.options(3), None)) };
    let (one, two, three) = within("the bootstrap", all).await;
    let (one, two, three) = (one.unwrap(), two.unwrap(), three.unwrap());
    assert!(one.bootstrap == two.bootstrap && two.bootstrap == three.bootstrap);
}

/// A restart needs only the directory, even without the other nodes.
#[tokio::test]
async fn a_committed_node_starts_alone_and_at_new_addresses() {
    let mut cluster = Cluster::new();
    let nodes = cluster.bootstrapped().await;
    let bootstrap = nodes[0].bootstrap.clone();
    drop(nodes);
    for address in cluster.peers.values_mut() {
        *address = address.replace("127.0.0.1", "localhost");
    }
    let mut options = cluster.options(2);
    options.split_keys = None;
    let again = within("a restart", cluster.start(options, None)).await.unwrap();
    assert_eq!(again.bootstrap, bootstrap);
}

/// Starts a node with the `wrong` options while the other two nodes wait, and returns its error.
async fn contradiction(cluster: &Cluster, wrong: BootstrapOptions) -> BootstrapError {
    let others: Vec<u64> = (1..=3).filter(|node| *node != wrong.me.0).collect();
    let refused = async {
        tokio::select! {
            wrong = cluster.start(wrong, None) => wrong.err().expect("a contradiction"),
            _ = cluster.start(cluster.options(others[0]), None) => panic!("{} continued", others[0]),
            _ = cluster.start(cluster.options(others[1]), None) => panic!("{} continued", others[1]),
        }
    };
    within("a refusal", refused).await
}

#[tokio::test]
async fn other_cluster_names_are_refused() {
    let cluster = Cluster::new();
    let wrong = BootstrapOptions { cluster_name: "airport".to_owned(), ..cluster.options(3) };
    let error = contradiction(&cluster, wrong).await;
    assert!(matches!(error, BootstrapError::OtherCluster { .. }));
    says(&error, &["airport", "harbour", "--cluster-name"]);
}

#[tokio::test]
async fn contradictory_peer_lists_are_refused() {
    let cluster = Cluster::new();
    let mut wrong = cluster.options(3);
    let (_reserved, closed) = reserve_port();
    wrong.peers.insert(NodeId(4), closed);
    let error = contradiction(&cluster, wrong).await;
    says(&error, &["contradictory peer lists", "1, 2, 3, 4", "same --peers"]);
}

#[tokio::test]
async fn other_shards_than_the_others_are_refused() {
    let cluster = Cluster::new();
    let mut wrong = cluster.options(2);
    wrong.split_keys = Some(vec![Bytes::from("m")]);
    let error = contradiction(&cluster, wrong).await;
    says(&error, &["2 shards (split at \"m\")", "3 shards", "node 1", "--shards or --split-at"]);
}

/// Correcting a contradiction completes the bootstrap; the other nodes need no restart.
#[tokio::test]
async fn a_corrected_node_completes_the_bootstrap() {
    let cluster = Cluster::new();
    let all = async {
        let corrected = async {
            let mut wrong = cluster.options(3);
            wrong.split_keys = None;
            wrong.cluster_name = "typo".to_owned();
            let error = cluster.start(wrong, None).await.err().expect("refused");
            says(&error, &["typo"]);
            cluster.start(BootstrapOptions { split_keys: None, ..cluster.options(3) }, None).await
        };
        tokio::join!(cluster.start_again(1, None), cluster.start_again(2, None), corrected)
    };
    let (one, two, three) = within("the bootstrap", all).await;
    assert!(one.bootstrap == two.bootstrap && two.bootstrap == three.unwrap().bootstrap);
}

#[tokio::test]
async fn other_shards_than_at_the_bootstrap_are_refused() {
    let cluster = Cluster::new();
    drop(cluster.bootstrapped().await);
    let wrong = BootstrapOptions { split_keys: Some(Vec::new()), ..cluster.options(2) };
    let error = cluster.start(wrong, None).await.err().expect("refused");
    says(
        &error,
        &["1 shard", "3 shards", "this node's data directory", "at the cluster's bootstrap"],
    );
}

#[tokio::test]
async fn a_directory_of_another_cluster_or_node_is_refused() {
    let cluster = Cluster::new();
    drop(cluster.bootstrapped().await);
    let wrong = BootstrapOptions { cluster_name: "airport".to_owned(), ..cluster.options(1) };
    says(&cluster.start(wrong, None).await.err().unwrap(), &["data directory", "harbour"]);
    let wrong = BootstrapOptions { incarnation: 5, ..cluster.options(1) };
    says(&cluster.start(wrong, None).await.err().unwrap(), &["data directory", "vote twice"]);
}

/// Each node in turn, including the coordinator, restarts with a new directory in a cluster that
/// knows its old incarnation.
#[tokio::test]
async fn a_new_directory_of_a_known_node_is_refused() {
    for victim in 1..=3 {
        let cluster = Cluster::new();
        let mut nodes = cluster.bootstrapped().await;
        drop(nodes.remove(victim as usize - 1));
        cluster.disks.wipe(victim);
        let wiped = BootstrapOptions { incarnation: 999, ..cluster.options(victim) };
        let started = within("a refusal", cluster.start(wiped, None)).await;
        let error = started.err().expect("refused");
        assert!(matches!(error, BootstrapError::OtherIncarnation { .. }), "{error}");
        says(&error, &["vote twice", "Restore the original directory", "node replace"]);
        assert_eq!(cluster.disks.state(victim), BootstrapState::Blank);

        // The same incarnation without the record is refused too.
        let forgotten = within("a refusal", cluster.start(cluster.options(victim), None)).await;
        says(&forgotten.err().expect("refused"), &["lost durable data"]);
    }
}

#[tokio::test]
async fn a_node_that_is_no_member_is_refused() {
    let mut cluster = Cluster::new();
    let _nodes = cluster.bootstrapped().await;
    let (listener, address) = listen();
    cluster.listeners.insert(4, listener);
    cluster.peers.insert(NodeId(4), address);
    let error = within("a refusal", cluster.start(cluster.options(4), None)).await;
    says(&error.err().unwrap(), &["node 4 is not a member", "members: 1, 2, 3", "--node-id"]);
}

#[tokio::test]
async fn two_nodes_of_one_id_are_refused() {
    let mut cluster = Cluster::new();
    // A second node 2 on another port, with the same list otherwise.
    let (impostor_port, impostor_address) = listen();
    let mut wrong = cluster.options(2);
    wrong.incarnation = 222;
    wrong.peers.insert(NodeId(2), impostor_address);
    cluster.listeners.insert(22, impostor_port);
    let mut store = Store { node: 22, disks: cluster.disks.clone(), crash: None };
    let refused = async {
        tokio::select! {
            error = agree(&cluster.listeners[&22], wrong, &mut store) => error.err().unwrap(),
            _ = cluster.start(cluster.options(1), None) => panic!("node 1 continued"),
            _ = cluster.start(cluster.options(2), None) => panic!("node 2 continued"),
        }
    };
    let error = within("a refusal", refused).await;
    says(&error, &["two nodes claim the id 2", "--node-id"]);
}

#[tokio::test]
async fn a_wrong_address_is_refused() {
    let cluster = Cluster::new();
    let mut wrong = cluster.options(1);
    let own = wrong.peers[&NodeId(1)].clone();
    let second = wrong.peers.insert(NodeId(2), own.clone()).unwrap();
    wrong.peers.insert(NodeId(1), second);
    let error = within("a refusal", cluster.start(wrong, None)).await.err().unwrap();
    assert!(matches!(error, BootstrapError::WrongAddress { .. }), "{error}");
    says(&error, &[own.as_str(), "listed for node 2", "this node itself"]);
}

#[tokio::test]
async fn another_format_version_is_refused() {
    let cluster = Cluster::new();
    let future = async {
        let listener = cluster.listeners[&2].try_clone().unwrap();
        listener.set_nonblocking(true).unwrap();
        let listener = tokio::net::TcpListener::from_std(listener).unwrap();
        let (mut stream, _) = listener.accept().await.unwrap();
        let (kind, _) = read_envelope(&mut stream).await.unwrap();
        assert_eq!(kind, 4);
        stream
            .write_all(&envelope(crate::peer::support::VERSION, 4, &99u32.to_le_bytes()))
            .await
            .unwrap();
        std::future::pending::<()>().await;
    };
    let error = tokio::select! {
        started = within("a refusal", cluster.start(cluster.options(1), None)) => started.err(),
        () = future => None,
    };
    says(&error.unwrap(), &["node 2", "format version 99", "releases of the same format"]);
}

#[tokio::test]
async fn options_that_make_no_sense_are_refused() {
    let cluster = Cluster::new();
    let refused = async |change: &dyn Fn(&mut BootstrapOptions)| {
        let mut options = cluster.options(2);
        change(&mut options);
        cluster.start(options, None).await.err().expect("refused")
    };
    let keys = |keys: &[&'static str]| Some(keys.iter().map(|key| Bytes::from(*key)).collect());
    says(&refused(&|o| o.split_keys = keys(&["b", "a"])).await, &["must ascend", "\"a\""]);
    says(&refused(&|o| o.split_keys = keys(&["b", "b"])).await, &["must ascend"]);
    says(&refused(&|o| o.split_keys = keys(&[""])).await, &["empty"]);
    says(&refused(&|o| o.me = NodeId(9)).await, &["node 9 is not among the peers", "1, 2, 3"]);
    says(&refused(&|o| o.cluster_name.clear()).await, &["cluster name"]);
    let zero = |o: &mut BootstrapOptions| drop(o.peers.insert(NodeId(0), "x:1".to_owned()));
    says(&refused(&zero).await, &["begin with 1"]);
    let twice = |o: &mut BootstrapOptions| {
        let address = o.peers[&NodeId(1)].clone();
        o.peers.insert(NodeId(3), address);
    };
    says(&refused(&twice).await, &["listed for node 1 and for node 3"]);
}

#[test]
fn agreement_can_be_awaited_anywhere() {
    fn assert_send<T: Send>(_: &T) {}
    let (listener, _) = listen();
    let mut store = Store { node: 1, disks: Disks::default(), crash: None };
    let options = Cluster::new().options(1);
    assert_send(&agree(&listener, options, &mut store));
}

#[test]
fn a_record_is_decoded_only_if_it_is_unchanged() {
    let bootstrap = BootstrapRecord {
        format_version: 1,
        cluster_name: "harbour".to_owned(),
        cluster_id: u128::MAX - 5,
        nodes: BTreeMap::from([(
            NodeId(1),
            flotilla_router::cluster::bootstrap::BootstrapNode {
                incarnation: 8,
                address: "a:1".to_owned(),
            },
        )]),
        split_keys: vec![Bytes::from("b"), Bytes::from("c")],
    };
    let bytes = bootstrap.encode();
    assert_eq!(BootstrapRecord::decode(bytes.clone()).unwrap(), bootstrap);
    for at in 0..bytes.len() {
        let mut changed = bytes.to_vec();
        changed[at] ^= 1;
        assert!(BootstrapRecord::decode(changed.into()).is_err(), "byte {at}");
        assert!(BootstrapRecord::decode(bytes.slice(..at)).is_err(), "cut at {at}");
    }
}
