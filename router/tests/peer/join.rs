//! New nodes that ask a member for admission, over real sockets.

use crate::peer::support::*;
use bytes::Bytes;
use flotilla_router::cluster::bootstrap::{
    BootstrapNode, BootstrapOptions, BootstrapRecord, BootstrapState, BootstrapStore, StoreError,
    agree,
};
use flotilla_router::cluster::membership::NodeList;
use flotilla_router::transport::tls::Tls;
use flotilla_router::transport::{
    Admission, AdmissionFuture, JoinAnswer, JoinError, JoinRequest, PeerAddress, Transport,
    TransportOptions, join,
};
use flotilla_shard::{FRAMES_NEWEST, NodeId};
use flotilla_testkit::eventually_async;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);

/// A cluster that was created by node 1 alone, which has no peer address.
fn record() -> BootstrapRecord {
    let founder = BootstrapNode { incarnation: incarnation(1), address: String::new() };
    BootstrapRecord {
        format_version: 1,
        cluster_name: "harbour".to_owned(),
        cluster_id: CLUSTER,
        nodes: BTreeMap::from([(ONE, founder)]),
        split_keys: vec![Bytes::from("m")],
    }
}

/// Changes a node list in memory.
struct Members {
    list: Mutex<NodeList>,
    /// One permit per decision.
    may_decide: Arc<Semaphore>,
    waiting: Arc<AtomicUsize>,
    waiting_max: Arc<AtomicUsize>,
}

impl Members {
    fn new(permits: usize) -> Arc<Members> {
        Arc::new(Members {
            list: Mutex::new(NodeList::of_bootstrap(&record())),
            may_decide: Arc::new(Semaphore::new(permits)),
            waiting: Arc::default(),
            waiting_max: Arc::default(),
        })
    }

    async fn until_waiting(&self, count: usize) {
        eventually_async("the requests wait", async || self.waiting.load(Relaxed) >= count).await;
    }
}

impl Admission for Members {
    fn admit(&self, request: JoinRequest) -> AdmissionFuture {
        let (may_decide, waiting) = (self.may_decide.clone(), self.waiting.clone());
        self.waiting_max.fetch_max(waiting.fetch_add(1, Relaxed) + 1, Relaxed);
        let mut list = self.list.lock().unwrap();
        let changed = list.admit(request.incarnation, &request.address);
        let answer = changed.map_err(|refused| refused.to_string()).map(|(next, node)| {
            *list = next.clone();
            JoinAnswer { node, record: record(), list: next }
        });
        Box::pin(async move {
            let _permit = may_decide.acquire().await.unwrap();
            waiting.fetch_sub(1, Relaxed);
            answer
        })
    }
}

fn member_options(admission: Arc<Members>) -> TransportOptions {
    let mut options = options(1, &[]);
    options.bootstrap = Some(record());
    options.admission = Some(admission);
    options
}

fn newcomer(number: u64, address: &str) -> JoinRequest {
    JoinRequest {
        cluster_name: "harbour".to_owned(),
        incarnation: incarnation(number),
        address: address.to_owned(),
        reads: FRAMES_NEWEST,
    }
}

fn join_at(
    addresses: &[&str],
    request: JoinRequest,
) -> impl Future<Output = Result<JoinAnswer, JoinError>> + use<> {
    let addresses: Vec<String> = addresses.iter().map(|address| address.to_string()).collect();
    async move { within("the end of a join", join(&Tls::default(), &addresses, request)).await }
}

fn says(error: &JoinError, words: &[&str]) {
    let text = error.to_string();
    for word in words {
        assert!(text.contains(word), "{word:?} is not in {text:?}");
    }
}

fn address(node: &Node) -> String {
    node.transport.local_address().to_string()
}

#[tokio::test]
async fn a_node_joins_one_that_was_alone() {
    let members = Members::new(100);
    let mut one = start(member_options(members.clone()), listen().0);
    let one_address = address(&one);
    let (listener, two_address) = listen();
    let (_closed, closed_address) = reserve_port();

    let port = two_address.rsplit_once(':').unwrap().1;
    let request = newcomer(2, &format!("0.0.0.0:{port}"));
    let answer = join_at(&[&closed_address, &one_address], request.clone()).await.unwrap();
    assert_eq!((answer.node, &answer.record), (TWO, &record()));
    assert_eq!(answer.list.nodes[&TWO].address, two_address, "the host is that of the connection");
    assert_eq!(answer.list.nodes[&ONE].address, one_address, "the address that was dialed");
    assert_eq!(join_at(&[&one_address], request).await, Ok(answer.clone()), "a repetition");

    let peers = |list: &NodeList| -> BTreeMap<NodeId, PeerAddress> {
        let peer = |listed: &flotilla_router::cluster::membership::ListedNode| PeerAddress {
            address: listed.address.clone(),
            incarnation: listed.incarnation,
        };
        list.nodes.iter().map(|(node, listed)| (*node, peer(listed))).collect()
    };
    let mut two_options = options(2, &[]);
    two_options.peers = peers(&answer.list);
    let mut two = start(two_options, listener);
    one.transport.set_peers(peers(&members.list.lock().unwrap()));
    one.events.until(Event::Connected(TWO)).await;
    two.events.until(Event::Connected(ONE)).await;
    one.transport.send(TWO, vec![append(1, Bytes::new())]);
    two.transport.send(ONE, vec![append(2, Bytes::new())]);
    assert_eq!(ids(&two.events.received(ONE).await), [1]);
    assert_eq!(ids(&one.events.received(TWO).await), [2]);
}

#[tokio::test]
async fn members_refuse_with_words() {
    let members = Members::new(100);
    let one = start(member_options(members.clone()), listen().0);
    let one_address = address(&one);
    let other_name = JoinRequest { cluster_name: "airport".to_owned(), ..newcomer(2, "a:1") };
    let error = join_at(&[&one_address], other_name).await.unwrap_err();
    assert!(matches!(error, JoinError::OtherCluster { .. }) && !error.is_retryable());
    says(&error, &[&one_address, "\"harbour\"", "\"airport\"", "correct"]);

    let error = join_at(&[&one_address], newcomer(2, "no port")).await.unwrap_err();
    assert!(matches!(error, JoinError::Refused { .. }) && !error.is_retryable());
    says(&error, &[&one_address, "\"no port\"", "host:port"]);

    let mut too_old = member_options(members);
    too_old.format_risen.store(FRAMES_NEWEST, Relaxed);
    too_old.admission = None;
    let alone = start(too_old, listen().0);
    let old_release = JoinRequest { reads: FRAMES_NEWEST - 1, ..newcomer(2, "a:1") };
    let error = join_at(&[&address(&alone)], old_release).await.unwrap_err();
    says(&error, &["was upgraded to format", "newer release on the new node"]);
    let error = join_at(&[&address(&alone)], newcomer(2, "a:1")).await.unwrap_err();
    says(&error, &["node 1 cannot admit nodes", "another member"]);
    until_metric(&alone.metrics, "flotilla_peer_rejected_handshakes_total", 2.0).await;
}

#[tokio::test]
async fn a_cluster_that_does_not_decide_is_reported() {
    let mut slow = member_options(Members::new(0));
    slow.timing.admission_timeout = Duration::from_millis(50);
    let one = start(slow, listen().0);
    let error = join_at(&[&address(&one)], newcomer(2, "a:1")).await.unwrap_err();
    assert!(matches!(error, JoinError::NotReady { .. }) && error.is_retryable());
    says(&error, &["not decided within 50ms", "most of its nodes run", "try again"]);
}

/// A decision may take longer than a handshake. The new node then probes whether the port speaks
/// another protocol, and the member must not count that probe as a bad connection.
#[tokio::test]
async fn a_slow_decision_is_awaited() {
    let members = Members::new(0);
    let mut slow = member_options(members.clone());
    // The request itself must arrive within this time.
    slow.timing.handshake_timeout = Duration::from_secs(2);
    let one = start(slow, listen().0);
    let one_address = address(&one);
    let joining = tokio::spawn(join_at(&[&one_address], newcomer(2, "a:1")));
    members.until_waiting(1).await;
    let mut check = TcpStream::connect(&one_address).await.unwrap();
    check.write_all(b"FLOTPEER\r\n\r\n").await.unwrap();
    // The probe's connection closes at the handshake timeout, which started later than the join
    // request.
    assert_eq!(within("the end", check.read_to_end(&mut Vec::new())).await.unwrap(), 0);
    assert!(!joining.is_finished());
    members.may_decide.add_permits(1);
    assert_eq!(joining.await.unwrap().unwrap().node, TWO);
    for name in ["rejected_handshakes", "foreign_connections"] {
        assert_eq!(metric(&one.metrics, &format!("flotilla_peer_{name}_total")), 0.0, "{name}");
    }
}

/// Starts a fake server that replies with `answer` once a connection has sent the byte `until`.
async fn program(until: u8, answer: &'static [u8]) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                while stream.read_u8().await? != until {}
                stream.write_all(answer).await?;
                stream.shutdown().await?;
                tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
            });
        }
    });
    address
}

#[tokio::test]
async fn other_programs_are_recognized() {
    let request = || newcomer(2, "a:1");
    // This fake Redis server waits for the end of a line, which a greeting does not have.
    let redis = program(b'\n', b"-ERR unknown command 'FLOTPEER'\r\n").await;
    let http = program(4, b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
    let other = program(4, b"220 mail.example ESMTP\r\n").await;
    let (redis, http, other) = tokio::join!(
        join_at(&[&redis], request()),
        join_at(&[&http], request()),
        join_at(&[&other], request()),
    );
    says(&redis.unwrap_err(), &["speaks Redis", "not a peer port", "peer address of a member"]);
    says(&http.unwrap_err(), &["speaks HTTP", "not a peer port"]);
    let other = other.unwrap_err();
    assert!(matches!(other, JoinError::NotPeerPort { protocol: None, .. }), "{other:?}");

    let silent = program(4, b"").await;
    let (_closed, closed) = reserve_port();
    let error = join_at(&[&closed, "no-port", &silent], request()).await.unwrap_err();
    assert!(error.is_retryable());
    says(&error, &[&closed, "refused", "no-port", &silent, "without an answer", "Check that"]);
    assert_eq!(join_at(&[], request()).await, Err(JoinError::NoAddress));
}

/// All nodes of a cluster may be started with the same list of addresses.
#[tokio::test]
async fn a_node_does_not_wait_for_itself() {
    let (_listener, own) = listen();
    let error = join_at(&[&own], newcomer(2, &own)).await.unwrap_err();
    says(&error, &[&own, "new node itself"]);
}

#[tokio::test]
async fn an_older_release_is_named() {
    for text in [
        "malformed greeting: unknown kind of message",
        "malformed greeting: unknown kind of greeting",
    ] {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let old_release = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let (kind, _) = read_envelope(&mut stream).await.unwrap();
            assert_eq!(kind, 5);
            let mut payload = vec![9];
            payload.extend((text.len() as u32).to_le_bytes());
            payload.extend(text.as_bytes());
            stream.write_all(&envelope(VERSION, 3, &payload)).await.unwrap();
        };
        let (error, ()) = tokio::join!(join_at(&[&address], newcomer(2, "a:1")), old_release);
        let error = error.unwrap_err();
        assert_eq!(error, JoinError::OlderRelease { address: address.clone() });
        says(&error, &[&address, "older release", "upgrade all nodes"]);
    }
}

struct Blank;

impl BootstrapStore for Blank {
    fn load(&self) -> Result<BootstrapState, StoreError> {
        Ok(BootstrapState::Blank)
    }
    fn save_prepared(&mut self, _: &BootstrapRecord) -> Result<(), StoreError> {
        Ok(())
    }
    fn save_committed(&mut self, _: &BootstrapRecord) -> Result<(), StoreError> {
        Ok(())
    }
}

#[tokio::test]
async fn a_cluster_that_is_being_created_admits_nodes_later() {
    let ((listener, address), (_closed, other)) = (listen(), reserve_port());
    let options = BootstrapOptions {
        me: ONE,
        incarnation: 1,
        cluster_name: "harbour".to_owned(),
        peers: BTreeMap::from([(ONE, address.clone()), (TWO, other)]),
        split_keys: None,
        tls: Tls::default(),
    };
    let mut store = Blank;
    let error = tokio::select! {
        _ = agree(&listener, options, &mut store) => panic!("the other node is away"),
        joined = join_at(&[&address], newcomer(3, "a:1")) => joined.unwrap_err(),
    };
    assert!(matches!(error, JoinError::NotReady { .. }), "{error:?}");
}

#[tokio::test]
async fn malformed_requests_are_refused() {
    let one = start(member_options(Members::new(100)), listen().0);
    let valid = {
        let mut payload = Vec::new();
        for text in ["harbour", "a:1"] {
            payload.extend((text.len() as u32).to_le_bytes());
            payload.extend(text.as_bytes());
            if payload.len() < 12 {
                payload.extend(incarnation(2).to_le_bytes());
            }
        }
        payload
    };
    let mut not_text = valid.clone();
    not_text[5] = 0xFF;
    let mut wild_length = valid.clone();
    wild_length[..4].fill(0xFF);
    let too_short = valid[..valid.len() - 1].to_vec();
    let too_long = [&valid[..], &[0]].concat();
    for payload in [vec![], not_text, wild_length, too_short, too_long, vec![0; 5000]] {
        let (_, answer) =
            greet(one.transport.local_address(), &envelope(VERSION, 5, &payload)).await;
        let (reason, text) = refusal(answer);
        assert!(reason == 9 && text.contains("malformed greeting"), "{reason}: {text}");
    }
    // An answer instead of a request.
    let (_, answer) = greet(one.transport.local_address(), &envelope(VERSION, 6, &valid)).await;
    assert_eq!(refusal(answer).0, 9);
    // A valid request, from a release that reads the oldest format.
    let (_, (kind, _)) = greet(one.transport.local_address(), &envelope(VERSION, 5, &valid)).await;
    assert_eq!(kind, 6);
}

/// The number of joining nodes that wait for a decision is bounded, peers can connect meanwhile,
/// and all nodes are admitted in the end.
#[tokio::test]
async fn a_flood_of_new_nodes_is_bounded() {
    const COUNT: u64 = 200;
    let members = Members::new(0);
    let mut member = member_options(members.clone());
    member.peers = options(1, &[(500, "")]).peers;
    let one = start(member, listen().0);
    let one_address = address(&one);
    let (failed, mut has_failed) = tokio::sync::mpsc::unbounded_channel();
    let (decides, may_repeat) = watch::channel(false);
    let joining: Vec<_> = (0..COUNT)
        .map(|number| {
            let (one_address, failed) = (one_address.clone(), failed.clone());
            let mut may_repeat = may_repeat.clone();
            tokio::spawn(async move {
                let request = newcomer(1000 + number, &format!("host-{number}:1"));
                loop {
                    match join_at(&[&one_address], request.clone()).await {
                        Ok(answer) => return answer.node,
                        Err(error) => assert!(error.is_retryable(), "{error}"),
                    }
                    let _ = failed.send(());
                    may_repeat.wait_for(|may_repeat| *may_repeat).await.unwrap();
                }
            })
        })
        .collect();
    members.until_waiting(64).await;
    within("a refusal", has_failed.recv()).await.unwrap();
    // The other joining nodes may still be in their handshakes.
    let hello = Hello::good(500, 1).bytes();
    let (kind, _) = eventually_async("the handshake of a peer is answered", async || {
        let mut stream = TcpStream::connect(&one_address).await?;
        stream.write_all(&hello).await?;
        within("an answer", read_envelope(&mut stream)).await
    })
    .await;
    assert_eq!(kind, 2);

    members.may_decide.add_permits(COUNT as usize);
    decides.send_replace(true);
    let mut nodes = BTreeSet::new();
    for joined in joining {
        nodes.insert(within("an admission", joined).await.unwrap());
    }
    assert_eq!(nodes.len() as u64, COUNT, "each has an id of its own");
    assert_eq!(members.waiting_max.load(Relaxed), 64);
}
