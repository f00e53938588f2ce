//! Backups in buckets. Each command has a cleared environment, static keys, and an endpoint that the test has opened.
//!
//! The test with MinIO needs a network that has only loopback: see `.ci/run`.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use rustix::process::Signal;

use crate::kit::{Ended, Node, Process, eventually, flotilla, free_addresses, path_text, run};

const KEYS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "hidden-name"), ("AWS_SECRET_ACCESS_KEY", "hidden-secret")];
const FOLDER: &str = "s3://backups/prod/";

/// Runs `flotilla backup`, which must show no key and leave no local file.
fn backup(server: &str, words: &[&str], variables: &[(&str, &str)]) -> Ended {
    let (mut command, job, url) = (
        flotilla(&[&["backup"], words].concat()),
        tempfile::tempdir().unwrap(),
        format!("http://{server}"),
    );
    command.current_dir(&job).env_clear().envs(KEYS).envs([
        ("AWS_ENDPOINT_URL", &*url),
        ("AWS_METADATA_ENDPOINT", &url),
        ("AWS_ALLOW_HTTP", "true"),
        ("FLOTILLA_CONTEXT_FILE", "/dev/null"),
    ]);
    let ended = run(command.envs(variables.iter().copied()));
    assert!(
        !format!("{ended:?}").contains("hidden") && job.path().read_dir().unwrap().count() == 0,
        "{ended:?}"
    );
    ended
}

/// Serves each connection, with its number, on a thread. Returns the address, and the count of connections.
fn listen(serve: impl Fn(usize, TcpStream) + Clone + Send + 'static) -> (String, Arc<AtomicUsize>) {
    let (listener, count) =
        (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::<AtomicUsize>::default());
    let result = (listener.local_addr().unwrap().to_string(), count.clone());
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let (serve, number) = (serve.clone(), count.fetch_add(1, Relaxed));
            std::thread::spawn(move || serve(number, stream));
        }
    });
    result
}

/// A server whose replies have these statuses and codes in turn, and quote the request as those of S3 do.
fn refusing(replies: Vec<(u16, &'static str)>) -> (String, Arc<AtomicUsize>) {
    listen(move |number, mut stream| {
        let request = String::from_iter(
            BufReader::new(&stream)
                .lines()
                .map_while(Result::ok)
                .take_while(|line| !line.is_empty()),
        );
        let (status, code) = replies[number.min(replies.len() - 1)];
        let body = format!(
            "<Error><Code>{code}</Code><Message>{}</Message><Request>{request}</Request></Error>",
            KEYS[0].1
        );
        let length = body.len() + usize::from(code == "cut");
        _ = write!(
            stream,
            "HTTP/1.1 {status} No\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
        );
    })
}

#[test]
fn mistakes_are_refused_before_any_request() {
    let (server, connections) = refusing(vec![(403, "")]);
    for (words, variables, reason) in [
        (&["gs://backups/"][..], &[][..], "not supported"),
        (&["s3://name:hidden@backups/"], &[], "without keys"),
        (&[FOLDER, "--keep-last", "0"], &[], "at least 1"),
        (&["s3://backups/one.backup", "--keep-last", "2"], &[], "needs a folder"),
        (&[FOLDER], &[("AWS_ALLOW_HTTP", "")], "plain HTTP"),
        (&[FOLDER], &[("AWS_ENDPOINT_URL", "http://127.0.0.1:port")], "must look like"),
    ] {
        let ended =
            backup(&server, &[&["create", "--admin-addr", &server], words].concat(), variables);
        assert!(ended.code == Some(2) && ended.stderr.contains(reason), "{ended:?}");
    }
    assert_eq!(connections.load(Relaxed), 0);
}

#[test]
fn a_refusal_names_its_cause_and_only_passing_failures_are_repeated() {
    for (replies, reason) in [
        (vec![(403, "InvalidAccessKeyId")], "AWS_ACCESS_KEY_ID"),
        (vec![(301, "PermanentRedirect")], "AWS_REGION"),
        (vec![(507, "Full")], "Make room"),
        (vec![(503, "SlowDown"), (200, "cut"), (404, "NoSuchBucket")], "Create the bucket"),
    ] {
        let (server, connections) = refusing(replies.clone());
        let ended = backup(&server, &["create", FOLDER, "--admin-addr", &server], &[]);
        assert!(ended.code == Some(1) && ended.stderr.contains(reason), "{ended:?}");
        assert_eq!(connections.load(Relaxed), replies.len(), "no node was asked: {ended:?}");
    }
}

/// A proxy that cuts each connection: in the head of its first reply, soon after that, or after many replies.
fn cutting_proxy(server: String) -> (String, Arc<AtomicUsize>) {
    listen(move |number, client| {
        let Ok(server) = TcpStream::connect(&server) else { return };
        let bytes = [100, 1000, 6 << 20][number % 3];
        std::thread::scope(|scope| {
            scope.spawn(|| {
                drop(
                    std::io::copy(&mut &client, &mut &server)
                        .and_then(|_| server.shutdown(Shutdown::Both)),
                )
            });
            _ = std::io::copy(&mut (&server).take(bytes), &mut &client);
            _ = client.shutdown(Shutdown::Both);
        });
    })
}

fn start_minio(home: &Path, address: &str) -> Process {
    let routes = std::fs::read_to_string("/proc/self/net/route").unwrap();
    assert!(routes.lines().count() <= 1, "MinIO runs only in a network with nothing but loopback");
    let mut command = Command::new(std::env::var_os("MINIO").expect("MINIO names the program"));
    command
        .args(["server", "--quiet", "--address", address])
        .arg(home.join("minio"))
        .env_clear()
        .env("HOME", home);
    let variables = [
        ("MINIO_ROOT_USER", KEYS[0].1),
        ("MINIO_ROOT_PASSWORD", KEYS[1].1),
        ("MINIO_BROWSER", "off"),
        ("MINIO_UPDATE", "off"),
        ("MINIO_SITE_REGION", "us-east-1"),
    ];
    Process::start(command.envs(variables))
}

/// Stores an empty object or bucket for each name that the pattern of curl stands for.
fn put_empty(address: &str, pattern: &str) -> bool {
    let user = format!("{}:{}", KEYS[0].1, KEYS[1].1);
    let mut curl = Command::new("curl");
    curl.args([
        "-sf",
        "--noproxy",
        "*",
        "-X",
        "PUT",
        "-H",
        "content-length: 0",
        "-H",
        "x-amz-content-sha256: UNSIGNED-PAYLOAD",
        "--aws-sigv4",
        "aws:amz:us-east-1:s3",
        "--user",
        &user,
    ]);
    curl.arg(format!("http://{address}/{pattern}")).status().unwrap().success()
}

#[test]
#[ignore = "needs MinIO, and a network namespace"]
fn minio_keeps_backups_through_cut_replies_and_a_restart() {
    let (dir, [address]) = (flotilla_testkit::directory_in_memory(), free_addresses());
    let minio = start_minio(dir.path(), &address);
    eventually("MinIO creates a bucket", || put_empty(&address, "backups"));
    // The backups are on the second page of the listing.
    assert!(put_empty(&address, "backups/prod/0-[1-1001]"));
    let data = dir.path().join("data");
    let node = Node::serve(&data, &["--split-at", "5"]);
    node.await_ready();
    // It does not compress, and forty of them need two parts.
    let noise =
        |at: u64| (at.wrapping_mul(at).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 58) as u8 + b'0';
    let (value, mut client) =
        (String::from_iter((0..500_000).map(|at| char::from(noise(at)))), node.client());
    for key in 0..40 {
        client.send_words(&["SET", &key.to_string(), &value]);
        assert_eq!(client.text(), "+OK\r\n");
    }
    let create = ["create", FOLDER, "--admin-addr", &node.admin, "--keep-last", "1"];
    for name in [KEYS[0].0, KEYS[1].0, "AWS_REGION"] {
        let ended = backup(
            &address,
            &create,
            &[(name, if name == "AWS_REGION" { "west" } else { "hidden-wrong" })],
        );
        assert!(ended.code == Some(1) && ended.stderr.contains(name), "{ended:?}");
    }
    let (proxy, connections) = cutting_proxy(address.clone());
    let succeed = |words: &[&str]| {
        let ended = backup(&proxy, words, &[]);
        assert_eq!(ended.code, Some(0), "{ended:?}");
        ended.stdout
    };
    let _minio = std::thread::scope(|scope| {
        let first = scope.spawn(|| succeed(&[&create[..], &["--rate", "5MiB"]].concat()));
        eventually("a part has arrived", || {
            dir.path().join("minio/backups/prod/parts").exists() || first.is_finished()
        });
        minio.end_by(Signal::KILL);
        start_minio(dir.path(), &address)
    });
    client.check("DEL 7", ":1\r\n");
    assert!(succeed(&create).contains("only what changed"));
    node.process.end_by(Signal::TERM);
    let stopped = [
        "create",
        FOLDER,
        "--data-dir",
        path_text(&data),
        "--partial",
        "--full",
        "--keep-last",
        "1",
    ];
    assert_eq!(succeed(&stopped).matches("deleted").count(), 1);
    assert_eq!(succeed(&["verify", FOLDER]).matches("whole").count(), 2);
    let new = Node::serve(&dir.path().join("new"), &[]);
    new.await_ready();
    succeed(&["restore", FOLDER, "--admin-addr", &new.admin]);
    let mut client = new.client();
    (0..40)
        .for_each(|key| assert_eq!(client.ask(&format!("GET {key}")).contains(&value), key != 7));
    assert!(connections.load(Relaxed) > 20, "replies were cut");
}
