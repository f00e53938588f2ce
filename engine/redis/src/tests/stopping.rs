//! Replies while the server stops, and while it is not ready.

use super::*;

const REFUSED: &str = "-LOADING the node is stopping, and nothing was done: use another node\r\n";

/// All results are delayed until the pipeline was received and the server began to stop.
#[test]
fn received_requests_are_answered_before_the_end() {
    block_on(async {
        let mut client = Client::new(Fake::holding());
        // All requests are for one key, so that each waits for the one before.
        client.send("INCR n\r\n".repeat(20)).await;
        assert_eq!(client.fake.started(), 1);
        client.stop.send_replace(Shutdown::Soon);
        settle().await;
        client.send("INCR n\r\n").await;
        while client.fake.held() > 0 {
            client.fake.release(0);
            settle().await;
        }
        client.expect((1..=21).map(|n| format!(":{n}\r\n")).collect::<String>()).await;
        client.stream.shutdown().await.unwrap();
        client.expect_end().await;
    });
}

#[test]
fn a_client_that_keeps_sending_gets_all_replies_before_the_connection_is_closed() {
    block_on(async {
        let mut client = Client::connect(Fake::default(), RespOptions::default(), 64);
        client.send("PING\r\nPING\r\n").await;
        client.stop.send_replace(Shutdown::Last);
        settle().await;
        // The server has sent its last reply, but still reads.
        client.send("SET a 1\r\n".repeat(100)).await;
        assert_eq!(client.fake.started(), 0);
        client.expect("+PONG\r\n+PONG\r\n").await;
        client.stream.shutdown().await.unwrap();
        client.expect_end().await;
    });
}

/// If an idle client's connection were closed at once, the outcome of its next request would be
/// unknown.
#[test]
fn an_idle_client_is_told_before_its_connection_is_closed() {
    block_on(async {
        let mut client = Client::new(Fake::default());
        client.send("PING\r\n").await;
        client.expect("+PONG\r\n").await;
        client.stop.send_replace(Shutdown::Soon);
        settle().await;
        client.send("SET a 1\r\n").await;
        client.expect("+OK\r\n").await;
        client.stop.send_replace(Shutdown::Late);
        settle().await;
        // Some clients repeat a refused request on the same connection.
        for _ in 0..2 {
            client.send("SET a 2\r\n").await;
            client.expect(REFUSED).await;
        }
        assert_eq!(client.fake.number("a"), 1);
        client.stop.send_replace(Shutdown::Closing);
        client.expect_end().await;
    });
}

/// Requests may be on their way when the connection is about to be closed.
#[test]
fn requests_that_have_arrived_are_refused_before_the_connection_is_closed() {
    block_on(async {
        let mut client = Client::new(Fake::default());
        client.stop.send_replace(Shutdown::Closing);
        client.stream.write_all("SET a 1\r\n".repeat(1000).as_bytes()).await.unwrap();
        client.expect(REFUSED.repeat(1000)).await;
        client.stream.shutdown().await.unwrap();
        client.expect_end().await;
    });
}

#[test]
fn late_requests_are_refused_without_effect() {
    block_on(async {
        let mut client = Client::new(Fake::holding());
        client.send("SET a 1\r\n").await;
        client.stop.send_replace(Shutdown::Soon);
        settle().await;
        client.stop.send_replace(Shutdown::Late);
        settle().await;
        client.send("SET a 2\r\nMULTI\r\nEXEC\r\nSET a").await;
        client.fake.release(0);
        client.expect(format!("+OK\r\n{}", REFUSED.repeat(3))).await;
        assert_eq!(client.fake.started(), 1);
        client.stream.shutdown().await.unwrap();
        client.expect_end().await;
    });
}

/// The whole pipeline is refused, even if the connection has not read all of it yet.
#[test]
fn a_whole_pipeline_is_refused_when_it_is_late() {
    block_on(async {
        let mut client = Client::new(Fake::holding());
        client.send("INCR n\r\n".repeat(10_000)).await;
        client.stop.send_replace(Shutdown::Soon);
        settle().await;
        client.stop.send_replace(Shutdown::Late);
        settle().await;
        while client.fake.held() > 0 {
            client.fake.release(0);
            settle().await;
        }
        let (done, started) = (client.fake.number("n"), client.fake.started());
        assert!(started < 10, "{done} were done by {started} writes");
        client.expect((1..=done).map(|n| format!(":{n}\r\n")).collect::<String>()).await;
        client.expect(REFUSED.repeat(10_000 - done)).await;
        client.stream.shutdown().await.unwrap();
        client.expect_end().await;
    });
}

/// A partial request delays the end, but only for a limited time.
#[test]
fn half_a_request_is_awaited() {
    for is_finished in [true, false] {
        block_on(async {
            let mut client = Client::new(Fake::default());
            client.send("SET a").await;
            client.stop.send_replace(Shutdown::Soon);
            settle().await;
            if is_finished {
                client.send(" 1\r\n").await;
                client.expect("+OK\r\n").await;
            } else {
                client.stop.send_replace(Shutdown::Closing);
            }
            client.stream.shutdown().await.unwrap();
            client.expect_end().await;
        });
    }
}

#[test]
fn a_node_that_is_not_ready_says_so_as_redis_does() {
    block_on(async {
        let reason = Some("the node waits".to_owned());
        let context = context(Fake::default(), RespOptions::default(), reason);
        let mut client = Client::of(context, 1 << 20);
        let loading = "-LOADING the node waits\r\n";
        for request in ["PING", "GET a", "SET a 1", "FLUSHALL", "SCAN 0", "WAIT 0 0", "OBJECT HELP"]
        {
            client.send(format!("{request}\r\n")).await;
            client.expect(loading).await;
        }
        for (request, reply) in [
            ("ECHO a", "$1\r\na\r\n"),
            ("SELECT 0", "+OK\r\n"),
            ("CLIENT SETNAME a", "+OK\r\n"),
            ("MULTI", "+OK\r\n"),
            ("GET a", loading),
            ("EXEC", "-EXECABORT Transaction discarded because of previous errors.\r\n"),
            ("INFO persistence", "$111\r\n# Persistence\r\nloading:1\r\n"),
        ] {
            client.send(format!("{request}\r\n")).await;
            client.expect(reply).await;
        }
        assert_eq!(client.fake.started(), 0);
    });
}

/// When the node is ready, the connection continues with the session and the received requests.
#[test]
fn a_connection_goes_on_at_the_next_server() {
    block_on(async {
        let loading = context(Fake::default(), RespOptions::default(), Some("wait".to_owned()));
        let ready = context(Fake::default(), RespOptions::default(), None);
        let (mut stream, far) = tokio::io::duplex(1 << 20);
        let entry = loading
            .server
            .clients
            .enter(loading.server.local_address, loading.server.local_address);
        let (stop, stopping) = watch::channel(Shutdown::Not);
        let connection = Connection::new(loading.clone(), far, entry);
        let served = tokio::spawn(connection.run(stopping));
        stream.write_all(b"CLIENT SETNAME me\r\nGET a\r\nSET a").await.unwrap();
        settle().await;
        stop.send_replace(Shutdown::Move);
        let moved = served.await.unwrap().expect("it moves");
        assert_eq!(loading.server.clients.len(), 0);

        let (stop, stopping) = watch::channel(Shutdown::Not);
        ready.server.clients.enter_again(moved.client().clone());
        let served = tokio::spawn(Connection::resume(ready.clone(), moved).run(stopping));
        stream.write_all(b" 1\r\nGET a\r\nCLIENT GETNAME\r\n").await.unwrap();
        let expected = "+OK\r\n-LOADING wait\r\n+OK\r\n$1\r\n1\r\n$2\r\nme\r\n";
        let mut got = vec![0; expected.len()];
        stream.read_exact(&mut got).await.unwrap();
        assert_eq!(String::from_utf8(got).unwrap(), expected);
        stop.send_replace(Shutdown::Soon);
        drop(stream);
        assert!(served.await.unwrap().is_none());
        assert_eq!(ready.server.clients.len(), 0);
    });
}
