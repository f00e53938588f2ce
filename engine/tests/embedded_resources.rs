//! An engine returns its threads and descriptors when it ends, and when it cannot start for lack of descriptors.

use crate::kit::{builder_in, eventually, runs_alone, such_that, temporary_builder};
use flotilla::{BlockingEngine, Builder, Error};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fs::File;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

/// The numbers of this process's threads and descriptors.
fn resources() -> [usize; 2] {
    ["/proc/self/task", "/proc/self/fd"].map(|it| std::fs::read_dir(it).unwrap().count())
}

fn await_resources(what: &str, before: [usize; 2]) {
    eventually(&format!("{what} leaves at most {before:?} threads and descriptors"), || {
        such_that(resources(), |now| now[0] <= before[0] && now[1] <= before[1])
    });
}

/// The resources without any engine. They include the sockets for signals, which tokio opens once.
fn idle_resources() -> [usize; 2] {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .shutdown_background();
    resources()
}

fn free_port() -> SocketAddr {
    ([127, 0, 0, 1], 0).into()
}

fn with_listener(builder: Builder) -> Builder {
    let listener = TcpListener::bind(free_port()).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    builder.node_id(1).peers([(1, address)]).peer_listener(listener)
}

fn exercise(db: &BlockingEngine) {
    let _watch = db.watch(..).unwrap();
    let _lock = db.lock("lock", Duration::from_secs(30)).unwrap();
    let _snapshot = db.snapshot(..).unwrap();
    db.put("key", "value").unwrap();
}

/// Takes all descriptors but `spare`. From now on a panic of any thread ends the process.
fn leave_descriptors(spare: usize) -> Vec<File> {
    std::panic::set_hook(Box::new(|panic| {
        // Not `println`, whose output the test runner would hold back.
        _ = std::io::Write::write_all(&mut std::io::stdout(), panic.to_string().as_bytes());
        std::process::exit(1);
    }));
    let limit = Rlimit { current: Some(256), ..getrlimit(Resource::Nofile) };
    setrlimit(Resource::Nofile, limit).unwrap();
    let mut taken: Vec<_> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
    taken.truncate(taken.len() - spare);
    taken
}

fn check_refusal(error: &Error) {
    assert!(matches!(error, Error::TooManyOpenFiles { .. }), "{error:?}");
    let text = error.to_string();
    assert!(text.contains("256") && text.contains("ulimit -n"), "{text}");
}

#[test]
fn an_ended_engine_leaves_nothing() {
    if !runs_alone("embedded_resources::an_ended_engine_leaves_nothing", |_| {}) {
        return;
    }
    let before = idle_resources();
    exercise(&temporary_builder().replicas(3).start_blocking().unwrap());
    await_resources("an engine with replicas", before);
    exercise(&with_listener(temporary_builder()).start_blocking().unwrap());
    await_resources("an engine with a listener", before);

    let first = temporary_builder().start_blocking().unwrap();
    let address = first.listen(free_port()).unwrap().to_string();
    let joining = temporary_builder().listen(free_port()).join([&address]);
    let second = joining.start_blocking().unwrap();
    let client = BlockingEngine::connect([&address]).unwrap();
    exercise(&client.with_timeout(crate::kit::REQUEST_TIMEOUT));
    [client, second, first].into_iter().for_each(|db| db.shutdown().unwrap());
    await_resources("a cluster with a client", before);
}

#[cfg(feature = "server")]
#[tokio::test]
async fn an_ended_redis_server_leaves_nothing() {
    use std::io::{Read, Write};
    if !runs_alone("embedded_resources::an_ended_redis_server_leaves_nothing", |_| {}) {
        return;
    }
    let before = idle_resources();
    let db = with_listener(temporary_builder()).start().await.unwrap();
    let listener = TcpListener::bind(free_port()).unwrap();
    let server = flotilla::server::resp::RespServer::start(db.clone(), listener, 10).unwrap();
    let mut client = std::net::TcpStream::connect(server.address()).unwrap();
    client.write_all(b"HSET hash field value\r\nQUIT\r\n").unwrap();
    client.read_to_end(&mut Vec::new()).unwrap();
    drop(client);
    server.shutdown().await;
    drop((server, db));
    await_resources("a Redis server", before);
}

#[test]
fn a_start_without_descriptors_says_so_and_can_be_repeated() {
    let name = "embedded_resources::a_start_without_descriptors_says_so_and_can_be_repeated";
    if !runs_alone(name, |_| {}) {
        return;
    }
    // Two descriptors are for tokio's signals. The first start must cope with opening them.
    let [threads, descriptors] = resources();
    let ways: [fn(Builder) -> Builder; 2] = [with_listener, |builder| builder.replicas(3)];
    for way in ways {
        let directory = tempfile::tempdir().unwrap();
        for starts in 1..=2 {
            let start = |spare| {
                await_resources("a start", [threads, descriptors + 2]);
                let builder = builder_in(directory.path()).lanes(2).value_bytes_max(1 << 10);
                let builder = way(builder.segment_bytes(3 << 20));
                let _taken = leave_descriptors(spare);
                let db = builder.start_blocking().inspect_err(check_refusal).ok()?;
                assert_eq!(db.add("starts", 1), Ok(starts));
                Some(db)
            };
            let db = (0..).find_map(start).unwrap();
            let _taken = leave_descriptors(0);
            db.shutdown().unwrap();
        }
    }
}

#[test]
fn listening_and_connecting_without_descriptors_say_so() {
    let name = "embedded_resources::listening_and_connecting_without_descriptors_say_so";
    if !runs_alone(name, |_| {}) {
        return;
    }
    let db = temporary_builder().start_blocking().unwrap();
    exercise(&db);
    let listen = |spare| {
        let _taken = leave_descriptors(spare);
        db.listen(free_port()).inspect_err(check_refusal).ok()
    };
    let address = (0..).find_map(listen).unwrap().to_string();
    let connect = |spare| {
        let _taken = leave_descriptors(spare);
        BlockingEngine::connect([&address]).inspect_err(check_refusal).ok()
    };
    assert_eq!((0..).find_map(connect).unwrap().get("key"), Ok(Some("value".into())));
}

/// The listener is refused only after most threads of the node have started.
#[test]
fn a_start_that_fails_late_leaves_nothing() {
    if !runs_alone("embedded_resources::a_start_that_fails_late_leaves_nothing", |_| {}) {
        return;
    }
    let (before, directory) = (idle_resources(), tempfile::tempdir().unwrap());
    let no_socket = std::os::fd::OwnedFd::from(File::open("/dev/null").unwrap());
    builder_in(directory.path()).peer_listener(no_socket.into()).start_blocking().unwrap_err();
    assert!(directory.path().join("store").exists());
    builder_in(directory.path()).start_blocking().unwrap().shutdown().unwrap();
    await_resources("a failed start", before);
}
