//! The memory and work of a connection are bounded, regardless of its client.

use super::*;
use std::time::Duration;

/// Slow requests run one at a time. A slow request whose client reads no replies must not keep the
/// permit from other slow requests.
#[test]
fn a_client_that_reads_nothing_keeps_no_slow_requests_waiting() {
    block_on(async {
        let fake = Fake::holding();
        fake.put("big", "x".repeat(1000));
        let options = RespOptions { unread_bytes_max: 100, ..RespOptions::default() };
        let context = context(fake.clone(), options, None);
        let mut deaf = Client::of(context.clone(), 100);
        let mut other = Client::of(context.clone(), 1 << 20);
        let turn = context.server.slow_requests.acquire().await.expect("it is never closed");
        deaf.send("GET big\r\nLCS a b\r\n").await;
        while fake.held() > 1 {
            fake.release(1);
        }
        settle().await;
        fake.release(0);
        settle().await;
        drop(turn);
        other.send("LCS a b\r\n").await;
        while fake.held() > 0 {
            fake.release(0);
        }
        other.expect("$0\r\n\r\n").await;
        deaf.expect(format!("$1000\r\n{}\r\n$0\r\n\r\n", "x".repeat(1000))).await;
    });
}

#[test]
fn requests_in_flight_are_bounded() {
    block_on(async {
        let options = RespOptions { pipeline_requests_max: 4, ..RespOptions::default() };
        let mut client = Client::connect(Fake::holding(), options, 1 << 20);
        let requests: String = (0..10).map(|key| format!("SET {key} v\r\n")).collect();
        client.send(requests).await;
        assert_eq!(client.fake.started(), 4);
        client.fake.release(2);
        settle().await;
        // The reply to the completed third request waits for two earlier requests, so the third
        // still counts as in flight.
        assert_eq!(client.fake.started(), 4);
        client.fake.release(0);
        settle().await;
        assert_eq!(client.fake.started(), 5);
        while client.fake.held() > 0 {
            client.fake.release(0);
            settle().await;
        }
        client.expect("+OK\r\n".repeat(10)).await;
    });
}

/// While requests of other clients wait for admission, a long pipeline must not delay them for
/// long.
#[test]
fn a_long_pipeline_stays_in_the_socket_while_requests_wait() {
    block_on(async {
        let fake = Fake::holding();
        let mut client = Client::connect(fake.clone(), RespOptions::default(), 16 * 1024);
        // The connection learns that replies are short.
        for _ in 0..100 {
            client.send("SET a b\r\n").await;
            fake.release(0);
            client.expect("+OK\r\n").await;
        }
        let budget = client.context.server.budget.clone();
        let all = budget.acquire(budget.bytes_max()).expect("nothing is held");
        let later = std::time::Instant::now() + Duration::from_secs(60);
        let waiting = budget.admit(None, 1, || later);
        assert!(budget.is_crowded());
        let before = fake.started();
        client.send((0..100).map(|key| format!("SET {key} v\r\n")).collect::<String>()).await;
        assert_eq!(fake.started() - before, 16);
        drop((waiting, all));
        fake.release(0);
        settle().await;
        assert_eq!(fake.started() - before, 100);
        while fake.held() > 0 {
            fake.release(0);
        }
        client.expect("+OK\r\n".repeat(100)).await;
    });
}

#[test]
fn a_client_that_reads_no_replies_is_not_served_further() {
    block_on(async {
        let fake = Fake::default();
        let value = "x".repeat(10_000);
        fake.put("k", value.clone());
        let options = RespOptions { pipeline_bytes_max: 64 * 1024, ..RespOptions::default() };
        let mut client = Client::connect(fake, options, 16 * 1024);
        // The first reply determines the expected size of later replies.
        client.send("GET k\r\n").await;
        let reply = format!("$10000\r\n{value}\r\n");
        client.expect(&reply).await;
        client.send("GET k\r\n".repeat(1000)).await;
        let started = client.fake.started();
        assert!(started < 20, "{started} of 1000 were started");
        client.expect(reply.repeat(1000)).await;
        assert_eq!(client.fake.started(), 1001);
    });
}

#[test]
fn requests_that_are_too_large_are_refused_and_the_client_stays() {
    block_on(async {
        let options = RespOptions {
            key_bytes_max: 10,
            value_bytes_max: 20,
            request_bytes_max: 200,
            ..RespOptions::default()
        };
        let mut client = Client::connect(Fake::default(), options, 1 << 20);
        let key = "k".repeat(11);
        let value = "v".repeat(21);
        let many = "$20\r\nkkkkkkkkkkkkkkkkkkkk\r\n".repeat(9);
        let table = [
            (format!("GET {key}\r\n"), "-ERR the key of 11 bytes exceeds the limit of 10\r\n"),
            (format!("DEL a {key}\r\n"), "-ERR the key of 11 bytes exceeds the limit of 10\r\n"),
            (
                format!("SET a {value}\r\n"),
                "-ERR the value of 21 bytes exceeds the limit of 20\r\n",
            ),
            (
                format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$21\r\n{value}\r\n"),
                "-ERR an argument of 21 bytes exceeds the limit of 20\r\n",
            ),
            (
                format!("*10\r\n$4\r\nMGET\r\n{many}"),
                "-ERR the request exceeds the limit of 200 bytes\r\n",
            ),
            ("GET \"\"\r\n".to_owned(), "-ERR the key is empty; keys have at least one byte\r\n"),
        ];
        for (request, reply) in table {
            client.send(format!("{request}PING\r\n")).await;
            client.expect(format!("{reply}+PONG\r\n")).await;
        }
        assert_eq!(client.fake.started(), 0);
    });
}

#[test]
fn a_protocol_error_is_reported_after_earlier_replies() {
    block_on(async {
        let mut client = Client::new(Fake::holding());
        client.send("SET a 1\r\n*1\r\nx\r\nSET b 2\r\n").await;
        client.fake.release(0);
        client.expect("+OK\r\n-ERR Protocol error: expected '$', got 'x'\r\n").await;
        assert_eq!(client.context.server.metrics.protocol_errors.get(), 1);
        // Further bytes of the client are read and dropped, so that the reply is not lost.
        client.send("SET c 3\r\n").await;
        client.stream.shutdown().await.unwrap();
        assert_eq!(client.fake.started(), 1);
        client.expect_end().await;
    });
}

#[test]
fn connections_of_browsers_are_closed() {
    for request in ["POST / HTTP/1.1\r\n", "GET / HTTP/1.1\r\nHost: localhost\r\n"] {
        block_on(async {
            let mut client = Client::new(Fake::default());
            client.send(format!("{request}\r\nFLUSHALL\r\n")).await;
            assert_eq!(client.fake.started(), 0);
            assert_eq!(client.context.server.metrics.protocol_errors.get(), 1);
            client.served.await.unwrap();
        });
    }
}

#[test]
fn a_reply_of_many_values_is_bounded() {
    block_on(async {
        let fake = Fake::default();
        fake.put("k", "x".repeat(1000));
        let options = RespOptions { reply_bytes_max: 200_000, ..RespOptions::default() };
        let mut client = Client::connect(fake, options, 1 << 20);
        client.send(format!("MGET{}\r\n", " k".repeat(300))).await;
        client
            .expect(
                "-ERR the values exceed the limit of 200000 bytes in one reply; ask for fewer\r\n",
            )
            .await;
        client.send(format!("MGET{}\r\n", " k".repeat(190))).await;
        client.expect("*190\r\n").await;
        client.expect(format!("$1000\r\n{}\r\n", "x".repeat(1000)).repeat(190)).await;
        client.send(format!("EXISTS{}\r\n", " k".repeat(500))).await;
        client.expect(":500\r\n").await;
    });
}

#[test]
fn scans_continue_at_their_cursor() {
    block_on(async {
        let fake = Fake::default();
        for key in ["a", "b1", "b2", "b3", "b4", "b5", "c"] {
            fake.put(key, "v");
        }
        let options = RespOptions { cursors_max: 2, ..RespOptions::default() };
        let mut client = Client::connect(fake, options, 1 << 20);
        let first = (2u64 << 31) + 1;
        client.send("SCAN 0 COUNT 2\r\n").await;
        client.expect(format!("*2\r\n$10\r\n{first}\r\n*2\r\n$1\r\na\r\n$2\r\nb1\r\n")).await;
        // A cursor may be used again, and its pattern changed.
        for _ in 0..2 {
            client.send(format!("SCAN {first} COUNT 100 MATCH b[34]\r\n")).await;
            client.expect("*2\r\n$1\r\n0\r\n*2\r\n$2\r\nb3\r\n$2\r\nb4\r\n").await;
        }
        client.send(format!("SCAN {first} MATCH a*\r\n")).await;
        client.expect("*2\r\n$1\r\n0\r\n*0\r\n").await;
        client.send("SCAN 0 COUNT 1\r\nSCAN 0 COUNT 1\r\n").await;
        for cursor in [first + 1, first + 2] {
            client.expect(format!("*2\r\n$10\r\n{cursor}\r\n*1\r\n$1\r\na\r\n")).await;
        }
        client.send(format!("SCAN {first}\r\n")).await;
        client.expect(format!("-ERR cursor {first} is not known here: the node that ")).await;
    });
}

#[test]
fn the_first_reads_are_few_while_their_size_is_unknown() {
    block_on(async {
        let fake = Fake::holding();
        fake.put("k", "v");
        let mut client = Client::new(fake);
        client.send("GET k\r\n".repeat(1000)).await;
        let first = client.fake.started();
        assert!((2..=64).contains(&first), "{first} were started");
        while client.fake.held() > 0 {
            client.fake.release(0);
            settle().await;
        }
        client.expect("$1\r\nv\r\n".repeat(1000)).await;
        // Replies were small, but the next may be of any size.
        client.send("GET k\r\n".repeat(1000)).await;
        assert_eq!(client.fake.held(), RespOptions::default().pipeline_reads_max);
    });
}

#[test]
fn unread_replies_count_in_the_budget_and_end_with_the_client() {
    block_on(async {
        let fake = Fake::default();
        fake.put("k", "x".repeat(50_000));
        let options = RespOptions { unread_bytes_max: 200_000, ..RespOptions::default() };
        let mut client = Client::connect(fake, options, 1000);
        client.send("GET k\r\n".repeat(50)).await;
        let budget = client.context.server.budget.clone();
        let unread = budget.part_bytes(flotilla_shard::Part::Replies);
        assert!((150_000..=250_100).contains(&unread), "{unread} bytes are held");
        let reply = format!("$50000\r\n{}\r\n", "x".repeat(50_000));
        client.expect(reply.repeat(50)).await;
        settle().await;
        assert_eq!(budget.part_bytes(flotilla_shard::Part::Replies), 0);

        client.send("GET k\r\n".repeat(50)).await;
        assert!(budget.part_bytes(flotilla_shard::Part::Replies) > 100_000);
        drop(client.stream);
        client.served.await.unwrap();
        assert_eq!(budget.part_bytes(flotilla_shard::Part::Replies), 0);
    });
}

#[test]
fn little_is_held_for_each_client_when_all_hold_much() {
    block_on(async {
        let fake = Fake::default();
        fake.put("k", "x".repeat(10_000));
        let mut client = Client::connect(fake, RespOptions::default(), 1000);
        let budget = client.context.server.budget.clone();
        let others = budget.account(flotilla_shard::Part::Replies);
        others.add(budget.bytes_max() / 8 * 3);
        client.send("GET k\r\n".repeat(100)).await;
        let unread = budget.part_bytes(flotilla_shard::Part::Replies) - budget.bytes_max() / 8 * 3;
        assert!((50_000..=80_000).contains(&unread), "{unread} bytes are held");
        others.sub(budget.bytes_max() / 8 * 3);
        let reply = format!("$10000\r\n{}\r\n", "x".repeat(10_000));
        client.expect(reply.repeat(100)).await;
    });
}

#[test]
fn few_reads_are_started_while_memory_for_results_is_scarce() {
    block_on(async {
        let fake = Fake::holding();
        fake.put("k", "x".repeat(10_000));
        let mut client = Client::new(fake);
        client.send("GET k\r\n").await;
        client.fake.release(0);
        client.expect(format!("$10000\r\n{}\r\n", "x".repeat(10_000))).await;

        let budget = client.context.server.budget.clone();
        let others = budget.account(flotilla_shard::Part::Reads);
        others.add(budget.bytes_max() / 4);
        client.send("GET k\r\n".repeat(100)).await;
        assert!((1..=8).contains(&client.fake.held()), "{} were started", client.fake.held());
        others.sub(budget.bytes_max() / 4);
        while client.fake.held() > 0 {
            client.fake.release(0);
            settle().await;
        }
        client.expect(format!("$10000\r\n{}\r\n", "x".repeat(10_000)).repeat(100)).await;
    });
}

/// Large values are read one at a time once the held and expected results of all connections reach
/// their memory limit. Expected results are counted until they arrive.
#[test]
fn the_size_of_large_replies_is_expected() {
    block_on(async {
        let fake = Fake::holding();
        fake.put("k", "x".repeat(1 << 20));
        let mut client = Client::connect(fake, RespOptions::default(), 8 << 20);
        let budget = client.context.server.budget.clone();
        client.send("GET k\r\n".repeat(100)).await;
        // A quarter of the budget is sixteen times the expected size of a first reply.
        let held = client.fake.held();
        assert!((12..=16).contains(&held), "{held} were started");
        let expected = budget.account(flotilla_shard::Part::Expected);
        assert_eq!(expected.used_bytes(), (held as u64) << 20);
        assert_eq!(budget.total_bytes(), 0, "it is no more than a forecast");

        let others = budget.account(flotilla_shard::Part::Expected);
        others.add(12 << 20);
        let reply = format!("$1048576\r\n{}\r\n", "x".repeat(1 << 20));
        for _ in 0..held {
            client.fake.release(0);
            client.expect(&reply).await;
            settle().await;
        }
        let held = client.fake.held();
        assert!((1..=4).contains(&held), "{held} are in flight together with those of others");
        others.sub(12 << 20);
        drop(client.stream);
        while client.fake.held() > 0 {
            client.fake.release(0);
            settle().await;
        }
        client.served.await.unwrap();
        assert_eq!(budget.part_bytes(flotilla_shard::Part::Expected), 0);
    });
}

/// Unread replies hold at most half of the budget, so that the other half is left for admitting
/// requests.
#[test]
fn a_large_reply_without_room_is_refused_and_a_small_one_is_not() {
    block_on(async {
        let fake = Fake::default();
        fake.put("large", "x".repeat(10_000));
        fake.put("small", "x");
        let mut client = Client::connect(fake, RespOptions::default(), 1 << 20);
        let budget = client.context.server.budget.clone();
        let others = budget.account(flotilla_shard::Part::Replies);
        others.add(budget.bytes_max() / 2 + 1);
        client.send("GET small\r\nGETSET large y\r\nSET large z\r\n").await;
        let previous = format!("$10000\r\n{}\r\n", "x".repeat(10_000));
        client.expect(format!("$1\r\nx\r\n{previous}+OK\r\n")).await;
        client.send(format!("SET large {}\r\nGET large\r\n", "x".repeat(5000))).await;
        client.expect("+OK\r\n-BUSY ").await;
        others.sub(budget.bytes_max() / 2 + 1);
    });
}

/// Many clients send a whole pipeline before they read. The pipe holds only a small part of the
/// data in each direction.
#[test]
fn a_client_that_sends_everything_before_it_reads_is_served() {
    block_on(async {
        let fake = Fake::default();
        let values = [700, 100_000].map(|bytes| "x".repeat(bytes));
        fake.put("k0", values[0].clone());
        fake.put("k1", values[1].clone());
        let options = RespOptions { unread_bytes_max: 200_000, ..RespOptions::default() };
        let mut client = Client::connect(fake, options, 10_000);
        let large = "y".repeat(150_000);
        for n in 0..2000 {
            // The input is split at arbitrary positions.
            let key = n % 100 / 99;
            let sent = format!("GET k{key}\r\nSET other {n}\r\nGET other\r\n");
            client.send(&sent[..n % 30]).await;
            client.send(&sent[n % 30..]).await;
        }
        let set = format!("*3\r\n$3\r\nSET\r\n$5\r\nlarge\r\n$150000\r\n{large}\r\n");
        client.send(set + "GET large\r\n").await;
        client.stream.shutdown().await.unwrap();
        let budget = client.context.server.budget.clone();
        assert!(budget.part_bytes(flotilla_shard::Part::Replies) > 200_000);
        for n in 0..2000 {
            let value = &values[n % 100 / 99];
            client.expect(format!("${}\r\n{value}\r\n+OK\r\n", value.len())).await;
            client.expect(format!("${}\r\n{n}\r\n", n.to_string().len())).await;
        }
        client.expect(format!("+OK\r\n$150000\r\n{large}\r\n")).await;
        client.expect_end().await;
        assert_eq!(budget.part_bytes(flotilla_shard::Part::Replies), 0);
    });
}

/// Memory for requests of clients that read no replies is bounded, regardless of the requests.
#[test]
fn requests_are_received_ahead_only_while_there_is_room() {
    for request in ["GET k\r\n", "ECHO yyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyy\r\n"] {
        block_on(async {
            let fake = Fake::default();
            fake.put("k", "x".repeat(10_000));
            let options = RespOptions { shed_after: Duration::MAX, ..RespOptions::default() };
            let mut client = Client::connect(fake, options, 64 << 10);
            let budget = client.context.server.budget.clone();
            let room = usize::try_from(budget.bytes_max() / 8).unwrap();
            let many = request.repeat(1000);
            let mut sent = 0;
            loop {
                tokio::select! {
                    biased;
                    written = client.stream.write_all(many.as_bytes()) => written.unwrap(),
                    () = settle() => break,
                }
                sent += many.len();
                assert!(sent < 2 * room, "{sent} bytes were taken");
            }
            let held = usize::try_from(budget.part_bytes(flotilla_shard::Part::Replies)).unwrap();
            assert!((room..room + (64 << 10)).contains(&held), "{held} bytes are held");
        });
    }
}

#[test]
fn a_client_that_reads_nothing_for_too_long_is_disconnected() {
    block_on(async {
        let fake = Fake::default();
        fake.put("k", "x".repeat(10_000));
        let options = RespOptions {
            unread_bytes_max: 50_000,
            unread_timeout: Duration::ZERO,
            ..RespOptions::default()
        };
        let mut client = Client::connect(fake, options, 1000);
        client.send("GET k\r\n".repeat(100)).await;
        let Client { served, context, stream, .. } = client;
        served.await.unwrap();
        assert_eq!(context.server.metrics.connections_stalled.get(), 1);
        assert_eq!(context.server.clients.len(), 0);
        drop(stream);
    });
}

#[test]
fn a_killed_client_is_closed_and_the_killer_gets_its_reply() {
    block_on(async {
        let mut client = Client::new(Fake::holding());
        client.send("SET a 1\r\n").await;
        assert_eq!(client.context.server.clients.kill(|_| true), 1);
        client.expect_end().await;
    });
    block_on(async {
        let mut client = Client::new(Fake::default());
        client.send("CLIENT KILL ID 1\r\nCLIENT KILL ID 1 SKIPME no\r\nPING\r\n").await;
        client.expect(":0\r\n:1\r\n").await;
        client.expect_end().await;
    });
}

/// A client sends a thousand requests that are all refused, while the lane has other clients.
#[test]
fn refused_connections_pause_between_turns_and_get_replies_in_order() {
    block_on(async {
        let fake = Fake::default();
        let busy = flotilla_router::RouteError::Busy { retry_after: Duration::from_millis(10) };
        fake.fail(busy);
        let mut client = Client::connect(fake, RespOptions::default(), 1 << 20);
        let begin = std::time::Instant::now();
        client.send("SET key value\r\nPING\r\n".repeat(500)).await;
        client.expect("-BUSY busy: retry after 10ms\r\n+PONG\r\n".repeat(500)).await;
        assert!(client.fake.started() <= 500);
        let turns = 1000_u32.div_ceil(64);
        let rests = Duration::from_millis(1) * (turns - 1);
        assert!(begin.elapsed() >= rests, "{turns} turns took {:?}", begin.elapsed());
    });
}
