//! Clients that keep sending without reading: order and number of replies, memory, transactions.

use super::*;
use flotilla_shard::Part;
use std::time::Duration;

const BUSY: &str = "-BUSY not executed: read replies while sending, or send smaller pipelines\r\n";

const CLOSED: &str = "-BUSY not executed, nor is what follows, and the connection is closed: read \
                      replies while sending, or send smaller pipelines\r\n";

/// More replies than the pipe and the server hold for one client.
const UNREAD: usize = 50;

/// A client of a node on which other clients use up the read-ahead memory. It has requested
/// [`UNREAD`] values and sent `kept`; its next requests are dropped until it reads.
async fn blocked(kept: &str) -> Client {
    let fake = Fake::default();
    fake.put("k", "x".repeat(10_000));
    let options = RespOptions {
        unread_bytes_max: 50_000,
        shed_after: Duration::ZERO,
        ..RespOptions::default()
    };
    let mut client = Client::connect(fake, options, 4000);
    let budget = client.context.server.budget.clone();
    let others = budget.account(Part::Replies);
    others.add(budget.bytes_max() / 8);
    client.send("GET k\r\n".repeat(UNREAD) + kept).await;
    client
}

async fn expect_unread(client: &mut Client) {
    client.expect(format!("$10000\r\n{}\r\n", "x".repeat(10_000)).repeat(UNREAD)).await;
}

/// The pipe holds only a small part of the data in each direction.
#[test]
fn requests_beyond_the_room_are_refused_in_order() {
    block_on(async {
        let fake = Fake::default();
        fake.put("k", "x".repeat(1000));
        let options = RespOptions { shed_after: Duration::ZERO, ..RespOptions::default() };
        let mut client = Client::connect(fake, options, 64 << 10);
        let budget = client.context.server.budget.clone();
        let room = budget.bytes_max() / 8;
        let mut sent = 0;
        let padding = "y".repeat(3000);
        while sent < 8000 {
            let some: String =
                (sent..sent + 100).map(|n| format!("GET k\r\nECHO {n}-{padding}\r\n")).collect();
            client.stream.write_all(some.as_bytes()).await.unwrap();
            sent += 100;
            let held = budget.part_bytes(Part::Replies);
            assert!(held < room + (128 << 10), "{held} bytes are held");
        }
        let mut refused = 0;
        let value = format!("$1000\r\n{}\r\n", "x".repeat(1000));
        for n in 0..sent {
            let text = format!("{n}-{padding}");
            for reply in [value.clone(), format!("${}\r\n{text}\r\n", text.len())] {
                let mut first = [0];
                client.stream.read_exact(&mut first).await.unwrap();
                refused += usize::from(first == *b"-");
                let expected = if refused == 0 { &*reply } else { BUSY };
                client.expect(&expected[1..]).await;
            }
        }
        assert!((100..2 * sent - 100).contains(&refused), "{refused} of {} are refused", 2 * sent);
        assert_eq!(client.context.server.metrics.totals().errors, refused as u64);
        client.send("PING\r\n").await;
        client.expect("+PONG\r\n").await;
        client.stream.shutdown().await.unwrap();
        client.expect_end().await;
        assert_eq!(budget.part_bytes(Part::Replies), 0);
    });
}

#[test]
fn a_client_that_reads_while_it_sends_is_never_refused() {
    block_on(async {
        let fake = Fake::default();
        fake.put("k", "x".repeat(10_000));
        let client = Client::connect(fake, RespOptions::default(), 4000);
        let budget = client.context.server.budget.clone();
        budget.account(Part::Replies).add(budget.bytes_max() / 8);
        let Client { stream, served, .. } = client;
        let (mut reader, mut writer) = tokio::io::split(stream);
        let sending = tokio::spawn(async move {
            writer.write_all("GET k\r\n".repeat(5000).as_bytes()).await.unwrap();
            writer.shutdown().await.unwrap();
        });
        let mut reply = vec![0; 10_010];
        for _ in 0..5000 {
            reader.read_exact(&mut reply).await.unwrap();
            assert!(reply.starts_with(b"$10000\r\nx"), "{}", reply[..100].escape_ascii());
        }
        sending.await.unwrap();
        served.await.unwrap();
    });
}

#[test]
fn later_requests_do_not_run_as_if_dropped_ones_had() {
    let table = [
        // Columns: requests sent while they can be buffered, dropped requests, requests sent after
        // reading, and the replies.
        ("", "SET a 1\r\n", "GET a\r\n", format!("{BUSY}$-1\r\n")),
        (
            "MULTI\r\nSET a 1\r\n",
            "SET b 1\r\n",
            "SET a 2\r\nEXEC\r\nGET a\r\n",
            format!(
                "+OK\r\n+QUEUED\r\n{BUSY}+QUEUED\r\n-EXECABORT Transaction discarded because of \
                 previous errors.\r\n$-1\r\n"
            ),
        ),
        (
            "MULTI\r\nSET a 1\r\n",
            "SET b 1\r\nEXEC\r\nSET b 2\r\n",
            "SET c 1\r\nGET a\r\n",
            format!("+OK\r\n+QUEUED\r\n{BUSY}{BUSY}{BUSY}+OK\r\n$-1\r\n"),
        ),
        (
            "WATCH k\r\nMULTI\r\nSET a 1\r\n",
            "DISCARD\r\n",
            "EXEC\r\nGET a\r\n",
            format!("+OK\r\n+OK\r\n+QUEUED\r\n{BUSY}-ERR EXEC without MULTI\r\n$-1\r\n"),
        ),
        ("CLIENT REPLY OFF\r\n", "GET a\r\nGET b\r\n", "CLIENT REPLY ON\r\n", "+OK\r\n".to_owned()),
        ("CLIENT REPLY SKIP\r\n", "GET a\r\nGET b\r\n", "PING\r\n", format!("{BUSY}+PONG\r\n")),
        ("HELLO\r\n", "UNWATCH\r\n", "PING\r\n", String::new()),
        // Requests that are split where dropping begins and where it ends.
        ("SET a 1", "23\r\nSET b 1\r\nSET c", " 1\r\nMGET a b c\r\n", {
            format!("{BUSY}{BUSY}+OK\r\n*3\r\n$-1\r\n$-1\r\n$1\r\n1\r\n")
        }),
    ];
    for (kept, dropped, later, replies) in table {
        block_on(async {
            let mut client = blocked(kept).await;
            client.send(dropped).await;
            expect_unread(&mut client).await;
            settle().await;
            client.send(later).await;
            client.expect(replies).await;
        });
    }
}

#[test]
fn the_connection_ends_where_later_requests_would_be_misread() {
    let changes = [
        "MULTI",
        "WATCH k",
        "HELLO 3",
        "SELECT 1",
        "client reply off",
        "CLIENT REPLY SKIP",
        "RESET",
        "QUIT",
        "Host: localhost",
    ];
    for change in changes {
        block_on(async {
            let mut client = blocked("").await;
            client.send(format!("SET a 1\r\n{change}\r\nSET b 1\r\nEXEC\r\n")).await;
            client.send("SET c 1\r\n".repeat(10_000)).await;
            expect_unread(&mut client).await;
            client.expect(format!("{BUSY}{CLOSED}")).await;
            assert_eq!(client.fake.started(), UNREAD, "{change}");
            client.stream.shutdown().await.unwrap();
            client.expect_end().await;
        });
    }
    block_on(async {
        let mut client = blocked("").await;
        client.send("SET a 1\r\n*1\r\nx\r\nSET b 1\r\n").await;
        expect_unread(&mut client).await;
        client.expect(format!("{BUSY}-ERR Protocol error: expected '$', got 'x'\r\n")).await;
        assert_eq!(client.context.server.metrics.protocol_errors.get(), 1);
        client.stream.shutdown().await.unwrap();
        client.expect_end().await;
    });
}

#[test]
fn a_large_request_is_dropped_whole() {
    block_on(async {
        let mut client = blocked("").await;
        let value = "y".repeat(1 << 20);
        client
            .send(format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1048576\r\n{}", &value[..99_999]))
            .await;
        expect_unread(&mut client).await;
        client.send(&value[99_999..]).await;
        client.send("\r\nGET a\r\n").await;
        client.expect(format!("{BUSY}$-1\r\n")).await;
        // A request that exceeds the limits anyway, and was partially dropped before.
        let mut client = blocked("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$9000000\r\nyyy").await;
        client.send("y".repeat(9_000_000 - 3)).await;
        client.send("\r\nGET a\r\n").await;
        expect_unread(&mut client).await;
        client.expect(format!("{BUSY}{BUSY}")).await;
        assert_eq!(client.fake.started(), UNREAD);
    });
}

#[test]
fn a_client_that_never_reads_is_disconnected_while_it_sends() {
    block_on(async {
        let fake = Fake::default();
        fake.put("k", "x".repeat(10_000));
        let options = RespOptions {
            shed_after: Duration::ZERO,
            unread_timeout: Duration::from_millis(1),
            ..RespOptions::default()
        };
        let mut client = Client::connect(fake, options, 64 << 10);
        let requests = "GET k\r\n".repeat(1000);
        while client.stream.write_all(requests.as_bytes()).await.is_ok() {}
        client.served.await.unwrap();
        assert_eq!(client.context.server.metrics.connections_stalled.get(), 1);
    });
}
