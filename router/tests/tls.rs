//! Who may connect to a node, by certificate.

use flotilla_router::transport::tls::{Callers, Contents, Stream, Tls};
use flotilla_shard::NodeId;
use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SanType,
    date_time_ymd,
};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

const DAY: i64 = 24 * 60 * 60;

struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

fn authority(name: &str) -> Authority {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let pem = params.self_signed(&key).unwrap().pem();
    Authority { pem, issuer: Issuer::new(params, key) }
}

/// Writes the certificate files of a node with the name `uri`. `valid` has the start and the end of
/// validity, in days from now.
fn issue(authority: &Authority, folder: &Path, uri: &str, valid: [i64; 2]) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() as i64;
    let at = |days| date_time_ymd(1970, 1, 1) + Duration::from_secs((now + days * DAY) as u64);
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    [params.not_before, params.not_after] = valid.map(at);
    params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let certificate = params.signed_by(&key, &authority.issuer).unwrap();
    std::fs::create_dir_all(folder).unwrap();
    std::fs::write(folder.join("tls.crt"), certificate.pem()).unwrap();
    std::fs::write(folder.join("tls.key"), key.serialize_pem()).unwrap();
    std::fs::write(folder.join("ca.crt"), &authority.pem).unwrap();
}

/// Uses the certificates in `folder` for a node of the cluster `shop`.
fn load(folder: &Path, permits_plain: bool) -> Tls {
    let read = |name| std::fs::read(folder.join(name)).unwrap();
    let contents = Contents {
        certificate: read("tls.crt"),
        key: read("tls.key"),
        authorities: read("ca.crt"),
    };
    Tls::new(Arc::new(move || Ok(contents.clone())), "shop", permits_plain).unwrap()
}

/// Both ends of a connection over which a byte went both ways; `None` if one of them refuses the other.
async fn meet(caller: &Tls, called: &Tls) -> Option<(Stream, Stream)> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let accepting = async {
        let (stream, _) = listener.accept().await.unwrap();
        let mut stream = called.accept(stream, Callers::Nodes).await.ok()?;
        // An acceptor without TLS reads the start of a TLS handshake as the test byte, and hangs
        // up.
        (stream.read_u8().await.ok()? == 1).then_some(())?;
        stream.write_u8(2).await.ok()?;
        stream.flush().await.ok()?;
        Some(stream)
    };
    let dialing = async {
        let mut stream = caller.dial(address).await.ok()?;
        stream.write_u8(1).await.ok()?;
        stream.flush().await.ok()?;
        (stream.read_u8().await.ok()? == 2).then_some(stream)
    };
    let (accepted, dialed) = tokio::join!(accepting, dialing);
    Some((dialed?, accepted?))
}

#[tokio::test]
async fn only_nodes_of_the_cluster_connect() {
    let dir = tempfile::tempdir().unwrap();
    let (own, stranger) = (authority("own"), authority("stranger"));
    let node = |authority, name: &str, uri, valid| {
        let folder = dir.path().join(name);
        issue(authority, &folder, uri, valid);
        load(&folder, false)
    };
    let any = "flotilla://shop/node";
    let good = node(&own, "good", any, [-1, 365]);
    let cases = [
        ("another good one", node(&own, "a", any, [-1, 365]), true),
        ("for one node", node(&own, "b", "flotilla://shop/node/3", [-1, 365]), true),
        ("ended yesterday", node(&own, "c", any, [-365, -1]), true),
        ("ended long ago", node(&own, "d", any, [-365, -40]), false),
        ("begins tomorrow", node(&own, "e", any, [1, 365]), true),
        ("another cluster", node(&own, "f", "flotilla://bank/node", [-1, 365]), false),
        ("a client", node(&own, "g", "flotilla://shop/client/3", [-1, 365]), false),
        ("another authority", node(&stranger, "h", any, [-1, 365]), false),
        ("plain text", Tls::default(), false),
    ];
    for (what, other, is_welcome) in cases {
        for (caller, called) in [(&other, &good), (&good, &other)] {
            let met = meet(caller, called).await;
            let is_encrypted =
                met.as_ref().is_some_and(|(one, two)| one.is_encrypted() && two.is_encrypted());
            assert_eq!(is_encrypted, is_welcome, "{what}");
        }
    }
}

#[tokio::test]
async fn a_certificate_for_one_node_is_for_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let own = authority("own");
    issue(&own, dir.path(), "flotilla://shop/node/3", [-1, 365]);
    let third = load(dir.path(), false);
    let (one, two) = meet(&third, &third).await.unwrap();
    for end in [one, two] {
        assert!(end.is_for(NodeId(3)) && !end.is_for(NodeId(2)));
    }
}

#[tokio::test]
async fn while_plain_text_is_permitted_nodes_fall_back_to_it() {
    let dir = tempfile::tempdir().unwrap();
    let folder = |name: &str, authority| {
        let folder = dir.path().join(name);
        issue(authority, &folder, "flotilla://shop/node", [-1, 365]);
        load(&folder, true)
    };
    let (own, stranger) = (authority("own"), authority("stranger"));
    let (good, wrong) = (folder("good", &own), folder("wrong", &stranger));
    let (one, _) = meet(&good, &good).await.unwrap();
    assert!(one.is_encrypted());
    let (one, _) = meet(&Tls::default(), &good).await.unwrap();
    assert!(!one.is_encrypted());
    // The acceptor's TLS handshake fails, and the dialer reconnects in plain text.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let accepting = async {
        let (stream, _) = listener.accept().await.unwrap();
        assert!(good.accept(stream, Callers::Nodes).await.is_err());
        let (stream, _) = listener.accept().await.unwrap();
        good.accept(stream, Callers::Nodes).await.unwrap()
    };
    let dialing = async {
        let mut stream = wrong.dial(address).await.unwrap();
        stream.write_u8(1).await.unwrap();
        stream
    };
    let (accepted, dialed) = tokio::join!(accepting, dialing);
    assert!(!accepted.is_encrypted() && !dialed.is_encrypted());
}

/// A session survives the move of its socket to another runtime, with bytes that it has received already.
#[tokio::test]
async fn an_encrypted_connection_moves_to_another_runtime() {
    let dir = tempfile::tempdir().unwrap();
    issue(&authority("own"), dir.path(), "flotilla://shop/node", [-1, 365]);
    let tls = load(dir.path(), false);
    let (mut one, mut two) = meet(&tls, &tls).await.unwrap();
    one.write_all(b"before").await.unwrap();
    one.flush().await.unwrap();
    assert_eq!(two.read_u8().await.unwrap(), b'b');
    let moved = two.detach().unwrap();
    let reading = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut two = moved.attach().unwrap();
            let mut rest = [0; 10];
            two.read_exact(&mut rest).await.unwrap();
            two.write_all(&rest).await.unwrap();
            two.flush().await.unwrap();
            rest
        })
    });
    one.write_all(b"after").await.unwrap();
    one.flush().await.unwrap();
    let mut back = [0; 10];
    one.read_exact(&mut back).await.unwrap();
    assert_eq!((&reading.join().unwrap(), &back), (b"eforeafter", b"eforeafter"));
}
