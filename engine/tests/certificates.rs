//! Certificates and keys from other tools, and files that would fail later: each either works, or
//! is refused at once.

use crate::kit::{
    Ended, Node, Process, TestCluster, await_success, eventually, path_text, run_with, such_that,
};
use crate::protection::{certificates, password};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use base64::prelude::{BASE64_STANDARD, Engine};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType};

type Authority = CertifiedIssuer<'static, KeyPair>;

const DAY: Duration = Duration::from_secs(86_400);

fn params(name: &str, days: u32) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_after = (SystemTime::now() + DAY * days).into();
    params
}

fn authority(name: &str, days: u32, above: Option<&Authority>) -> Authority {
    let (mut params, key) = (params(name, days), KeyPair::generate().unwrap());
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    match above {
        Some(above) => CertifiedIssuer::signed_by(params, key, above).unwrap(),
        None => CertifiedIssuer::self_signed(params, key).unwrap(),
    }
}

/// Writes a node's certificate files into `folder`. They are valid, except for what `change` does.
fn issue(folder: &Path, by: &Authority, change: impl FnOnce(&mut CertificateParams)) {
    let (mut params, key) = (params("node", 365), KeyPair::generate().unwrap());
    params.subject_alt_names = names("flotilla://flotilla/node");
    params.extended_key_usages = vec![ServerAuth, ClientAuth];
    change(&mut params);
    std::fs::create_dir_all(folder).unwrap();
    write(&folder.join("ca.crt"), by.pem());
    write(&folder.join("tls.crt"), params.signed_by(&key, by).unwrap().pem());
    write(&folder.join("tls.key"), key.serialize_pem());
}

fn names(uri: &str) -> Vec<SanType> {
    vec![SanType::URI(uri.try_into().unwrap()), SanType::IpAddress([127, 0, 0, 1].into())]
}

fn write(path: &Path, contents: impl AsRef<[u8]>) {
    std::fs::write(path, contents).unwrap();
    std::fs::set_permissions(path, PermissionsExt::from_mode(0o600)).unwrap();
}

fn read(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(path).unwrap()
}

fn for_servers_only(params: &mut CertificateParams) {
    params.extended_key_usages = vec![ServerAuth];
}

#[track_caller]
fn assert_ends(ended: &Ended, code: i32, words: &[&str]) {
    let says_all = words.iter().all(|word| ended.stderr.contains(word));
    assert!(ended.code == Some(code) && says_all, "not {code} and {words:?}: {ended:?}");
}

/// `config check` for the first of two nodes.
fn check(more: &[&str]) -> Ended {
    let peers = ["--peers", "1=127.0.0.1:7101,2=127.0.0.1:7102"];
    run_with(&[&["config", "check"], &peers[..], more].concat())
}

/// Waits until a command on the admin port prints all of `words`.
fn await_words(node: &Node, certs: &Path, command: &str, words: &[&str]) {
    let arguments = [command, "--admin-addr", &node.admin, "--certs", path_text(certs)];
    eventually(&format!("{command} says {words:?}"), || {
        such_that(run_with(&arguments).stdout, |it| words.iter().all(|word| it.contains(word)))
    });
}

#[test]
fn config_check_verifies_the_certificate_as_others_will() {
    type Change = fn(&mut CertificateParams);
    let (dir, by) = (tempfile::tempdir().unwrap(), authority("company", 3650, None));
    let certs = ["--certs", path_text(dir.path())];
    let cases: [(Change, &str); 6] = [
        (for_servers_only, "usage clientAuth"),
        (|it| it.extended_key_usages = vec![ClientAuth], "usage serverAuth"),
        (|it| it.subject_alt_names = names("flotilla://bank/node"), "flotilla://flotilla/node"),
        (|it| it.subject_alt_names = names("flotilla://flotilla/node/2"), "for node 2 only"),
        (|it| it.not_after = (SystemTime::now() - DAY).into(), "has ended"),
        (|it| it.not_before = (SystemTime::now() + DAY).into(), "is valid only in"),
    ];
    for (change, cause) in cases {
        issue(dir.path(), &by, change);
        assert_ends(&check(&certs), 2, &[path_text(&dir.path().join("tls.crt")), cause]);
    }
    issue(dir.path(), &by, |_| {});
    assert_eq!(check(&certs).stderr, "");
    let announced = check(&[&certs[..], &["--resp-announce", "db.invalid:7001"]].concat());
    assert_ends(&announced, 0, &["does not name db.invalid"]);
    write(&dir.path().join("ca.crt"), authority("stranger", 3650, None).pem());
    assert_ends(&check(&certs), 2, &["no authority in ca.crt"]);
}

#[test]
fn config_check_names_all_files_that_cannot_be_used_and_creates_none() {
    let dir = tempfile::tempdir().unwrap();
    let (missing, file) = (dir.path().join("missing/file"), password(dir.path()));
    let flags = ["--certs", "--password-file", "--audit-log"].map(|it| [it, path_text(&missing)]);
    let ended = check(&[flags.as_flattened(), &["--data-dir", path_text(&file)]].concat());
    assert_ends(&ended, 2, &["ca.crt", "password_file", "audit_log", "data_dir"]);

    let [audit, data] = ["audit", "new"].map(|name| dir.path().join(name));
    let new = ["--audit-log", path_text(&audit), "--data-dir", path_text(&data)];
    assert_ends(&check(&[&new[..], &["--password-file", path_text(&file)]].concat()), 0, &[]);
    assert!(!audit.exists() && !data.exists());
}

#[test]
fn a_renewal_that_would_fail_at_the_restart_is_refused() {
    let (cluster, by) = (TestCluster::new(3).short_waits(), authority("company", 3650, None));
    let folders = [1, 2, 3].map(|id| cluster.path().join(format!("certs{id}")));
    let start = |id: u64| {
        let certs = path_text(&folders[id as usize - 1]);
        Process::start(&mut cluster.command(id, &["--certs", certs]))
    };
    folders.iter().for_each(|folder| issue(folder, &by, |_| {}));
    let [first, second, third] = [1, 2, 3].map(start).map(Node::of);
    issue(&folders[0], &by, for_servers_only);
    issue(&folders[1], &by, |it| it.subject_alt_names = names("flotilla://flotilla/node/3"));
    issue(&folders[2], &by, |_| {});
    std::fs::set_permissions(folders[2].join("tls.key"), PermissionsExt::from_mode(0o644)).unwrap();
    for (node, cause) in [(&first, "clientAuth"), (&second, "node 3 only"), (&third, "chmod 600")] {
        await_words(node, &folders[0], "status", &["new certificates are not used", cause]);
        node.process.await_log(cause);
    }
    // A node that has run before starts anyway, and logs why the other nodes refuse it.
    drop(first);
    start(1).await_log("lacks the extended key usage clientAuth");
}

#[test]
fn a_certificate_for_servers_only_is_enough_for_a_single_node() {
    let (cluster, by) = (TestCluster::new(2), authority("company", 3650, None));
    let folder = cluster.path().join("certs");
    let certs = ["--certs", path_text(&folder)];
    issue(&folder, &by, for_servers_only);
    let founder = Process::start(&mut cluster.command(1, &certs)).wait();
    assert_ends(&founder, 2, &["tls.crt", "clientAuth"]);
    assert!(!cluster.dir(1).exists());

    assert_ends(&run_with(&[&["config", "check"], &certs[..]].concat()), 0, &["clientAuth"]);
    let node = Node::serve_with_short_waits(&cluster.dir(1), &certs);
    await_success(&[&["put", "k", "v", "--addr", &node.resp], &certs[..]].concat());
    for change in [|_: &mut _| {}, for_servers_only] {
        issue(&folder, &by, change);
        node.process.await_log("took up new certificates");
    }
}

#[test]
fn the_ends_of_intermediates_and_of_the_authority_are_watched() {
    for (root_days, middle_days, part) in
        [(3650, 10, "an intermediate"), (10, 3650, "the authority")]
    {
        let dir = tempfile::tempdir().unwrap();
        let (certs, root) = (dir.path().join("certs"), authority("root", root_days, None));
        let middle = authority("middle", middle_days, Some(&root));
        issue(&certs, &middle, |_| {});
        write(&certs.join("tls.crt"), read(certs.join("tls.crt")) + &middle.pem());
        // Add two trusted authorities that have not signed the node's certificate chain.
        let others = [authority("former", 2, None), authority("root", 5000, None)];
        write(&certs.join("ca.crt"), others[0].pem() + &others[1].pem() + &root.pem());
        let flags = ["--certs", path_text(&certs), "--insecure"];
        let node = Node::serve(&dir.path().join("node"), &flags);
        let metrics = node.get("/metrics").text();
        let name = "flotilla_certificate_expiry_seconds ";
        let end = metrics.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        let end = SystemTime::UNIX_EPOCH + Duration::from_secs(end.parse().unwrap());
        assert_eq!(end.duration_since(SystemTime::now()).unwrap().as_secs() / DAY.as_secs(), 9);
        for command in ["status", "explain"] {
            await_words(&node, &certs, command, &[part, "ends in 9 days"]);
        }
    }
}

#[test]
fn files_from_editors_of_other_systems_work() {
    let variants: [fn(&str) -> Vec<u8>; 4] = [
        |text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| text.lines().flat_map(|line| ["  ", line, " \n"]).collect::<String>().into(),
        |text| text.trim_end().into(),
    ];
    for variant in variants {
        let dir = tempfile::tempdir().unwrap();
        let certs = certificates(dir.path());
        let other = variant(&authority("other", 3650, None).pem());
        for name in ["ca.crt", "ca.key", "tls.crt", "tls.key"] {
            let before = if name == "ca.crt" { &other[..] } else { &[] };
            write(&certs.join(name), [before, &variant(&read(certs.join(name)))].concat());
        }
        let folder = path_text(&certs);
        assert_ends(&check(&["--certs", folder]), 0, &[]);
        let shown = run_with(&["cert", "show", "--certs", folder, "-o", "json"]);
        assert_eq!(shown.stdout.matches("expires_at_ms").count(), 3, "{shown:?}");
        assert_ends(&run_with(&["cert", "renew", folder, "--certs", folder]), 0, &[]);
        assert_ends(&check(&["--certs", folder]), 0, &[]);
    }
}

/// `cert node` with the authority in `folder`; also returns the folder of the node.
fn create_node(folder: &Path) -> (Ended, PathBuf) {
    let out = folder.join("node");
    (run_with(&["cert", "node", "--certs", path_text(folder), "--out", path_text(&out)]), out)
}

/// Runs openssl in `folder`. False if it is not installed.
fn openssl(folder: &Path, arguments: &str) -> bool {
    let mut command = std::process::Command::new("openssl");
    let Ok(output) = command.args(arguments.split(' ')).current_dir(folder).output() else {
        eprintln!("skipped: openssl is not installed");
        return false;
    };
    assert!(output.status.success(), "openssl {arguments}: {output:?}");
    true
}

#[test]
fn authorities_of_openssl_sign_with_any_usual_key_and_name() {
    for (key, subject) in [
        ("genrsa -traditional -out ca.key 2048", "/CN=pkcs1"),
        ("ecparam -genkey -name prime256v1 -out ca.key", "/CN=sec1"),
        ("ecparam -genkey -name secp384r1 -out ca.key", "/O=a+OU=b/CN=two-in-one"),
        ("genpkey -algorithm ed25519 -out ca.key", "/DC=com/DC=example/CN=repeated"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        if !openssl(dir.path(), key) {
            return;
        }
        openssl(dir.path(), &format!("req -x509 -key ca.key -out ca.crt -days 99 -subj {subject}"));
        let (created, node) = create_node(dir.path());
        assert_ends(&created, 0, &[]);
        openssl(dir.path(), "verify -CAfile ca.crt -purpose sslserver node/tls.crt");
        assert_ends(&check(&["--certs", path_text(&node)]), 0, &[]);
        assert!(created.stderr.contains("the authority ends in 98 days"), "{created:?}");
    }
}

#[test]
fn unsupported_keys_and_signatures_are_refused_with_their_cause() {
    let [p256, p521] =
        ["ec -pkeyopt ec_paramgen_curve:P-256", "ec -pkeyopt ec_paramgen_curve:P-521"];
    let signature = "with an unsupported algorithm";
    for (authority, node, cause) in [
        (p256, p521, "tls.key has a key of an unsupported kind (P-521)"),
        (p256, "ed448", "(Ed448)"),
        (p256, "rsa:1024", "kind or size: use RSA with 2048"),
        ("rsa:1024", p256, "less than 2048 bits"),
        (p521, p256, signature),
        (p256, &format!("{p256} -sha512"), signature),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let create = |name: &str, key: &str| {
            let files = format!("-keyout {name}.key -out {name}.crt");
            openssl(dir.path(), &format!("req -x509 -nodes -subj /CN={name} {files} -newkey {key}"))
        };
        if !create("ca", authority) {
            return;
        }
        create(
            "tls",
            &format!("{node} -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE"),
        );
        let certs = ["--certs", path_text(dir.path())];
        assert_ends(&check(&certs), 2, &[cause]);
        if cause == signature {
            let node = Node::serve(&dir.path().join("data"), &certs);
            let get = run_with(&[&["get", "k", "--addr", &node.resp], &certs[..]].concat());
            assert!(get.stderr.contains(cause), "{get:?}");
        }
    }
}

#[test]
fn an_authority_whose_certificates_nobody_would_accept_signs_nothing() {
    let (good, other) = (authority("good", 3650, None), KeyPair::generate().unwrap());
    let self_signed = |is_ca, not_after: SystemTime| {
        let mut params = params("bad", 0);
        (params.is_ca, params.not_after) = (is_ca, not_after.into());
        params.self_signed(&other).unwrap().pem()
    };
    let (now, is_ca) = (SystemTime::now(), IsCa::Ca(BasicConstraints::Unconstrained));
    let label = "ENCRYPTED PRIVATE KEY-----";
    let locked = format!("-----BEGIN {label}\n{}\n-----END {label}\n", BASE64_STANDARD.encode("?"));
    for (certificate, key, cause) in [
        (good.pem(), other.serialize_pem(), "ca.key does not belong"),
        (good.pem(), locked, "ca.key is encrypted"),
        (self_signed(IsCa::ExplicitNoCa, now + DAY), other.serialize_pem(), "may not sign"),
        (self_signed(is_ca, now - DAY), other.serialize_pem(), "is valid only from"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        write(&dir.path().join("ca.crt"), certificate);
        write(&dir.path().join("ca.key"), key);
        let (ended, node) = create_node(dir.path());
        assert_ends(&ended, 2, &[cause]);
        assert!(!node.exists());
    }
}

#[test]
fn the_key_of_an_authority_is_ignored_by_git_and_docker() {
    let dir = tempfile::tempdir().unwrap();
    let ignored = dir.path().join(".gitignore");
    write(&ignored, "target");
    for more in [&[][..], &["--next"]] {
        let create = ["cert", "ca", "--certs", path_text(dir.path())];
        assert_ends(&run_with(&[&create[..], more].concat()), 0, &[]);
        assert_eq!(read(&ignored), "target\nca.key\ntls.key\n");
    }
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for (file, pattern) in [(".gitignore", "ca.key"), (".dockerignore", "**/ca.key")] {
        assert!(read(repository.join(file)).lines().any(|line| line == pattern), "{file}");
    }
}
