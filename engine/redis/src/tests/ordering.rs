//! Which requests run concurrently, and that replies stay in order.

use super::*;
use flotilla_router::RouteError;
use std::time::Duration;

#[test]
fn different_keys_run_side_by_side_and_answer_in_order() {
    block_on(async {
        let mut client = Client::new(Fake::holding());
        client.send("SET a 1\r\nSET b 2\r\nGET c\r\nPING\r\nINCR n\r\n").await;
        assert_eq!(client.fake.held(), 4);
        for _ in 0..4 {
            client.fake.release(client.fake.held() - 1);
        }
        client.expect("+OK\r\n+OK\r\n$-1\r\n+PONG\r\n:1\r\n").await;
    });
}

#[test]
fn a_reply_waits_for_its_batch_but_not_for_ever() {
    block_on(async {
        let mut client = Client::new(Fake::holding());
        client.send("SET a 1\r\nSET b 2\r\n").await;
        let took = Duration::from_millis(10);
        // The longest wait is a multiple of the time that the first request takes.
        tokio::time::sleep(took).await;
        let released = Instant::now();
        client.fake.release(0);
        client.expect("+OK\r\n").await;
        assert!(released.elapsed() >= 2 * took, "the reply was written at once");
        client.fake.release(0);
        client.expect("+OK\r\n").await;
    });
}

#[test]
fn a_key_being_written_is_waited_for() {
    block_on(async {
        let mut client = Client::new(Fake::holding());
        client.send("SET a 1\r\n").await;
        client.send("GET a\r\nSET b 2\r\n").await;
        assert_eq!(client.fake.held(), 2);
        client.fake.release(0);
        client.expect("+OK\r\n").await;
        settle().await;
        assert_eq!(client.fake.held(), 2);
        client.fake.release(1);
        client.fake.release(0);
        client.expect("$1\r\n1\r\n+OK\r\n").await;
    });
}

/// Without batching, a thousand increments of one key would take a thousand commits.
#[test]
fn requests_that_wait_for_the_same_key_leave_together() {
    block_on(async {
        let mut client = Client::new(Fake::holding());
        client.send("INCR n\r\nSET b 1\r\n").await;
        client.send("INCR n\r\nGET n\r\nAPPEND n x\r\nINCR n\r\nGET b\r\n").await;
        assert_eq!(client.fake.held(), 2, "the first on each key");
        client.fake.release(0);
        client.fake.release(0);
        client.expect(":1\r\n+OK\r\n").await;
        settle().await;
        assert_eq!((client.fake.held(), client.fake.started()), (2, 4));
        client.fake.release(0);
        client.fake.release(0);
        client.expect(":2\r\n$1\r\n2\r\n:2\r\n").await;
        client.expect("-ERR value is not an integer or out of range\r\n$1\r\n1\r\n").await;

        // Requests that arrive together are batched at once, without waiting.
        client.send("SET a 1\r\nINCR a\r\nSET c 1\r\nGET a\r\nGET c\r\n").await;
        assert_eq!(client.fake.held(), 2);
        client.fake.release(1);
        client.fake.release(0);
        client.expect("+OK\r\n:2\r\n+OK\r\n$1\r\n2\r\n$1\r\n1\r\n").await;
    });
}

#[test]
fn requests_on_several_keys_can_be_in_front_of_those_that_wait() {
    block_on(async {
        let mut client = Client::new(Fake::holding());
        client.send("MSET a 1 b 2\r\nINCR a\r\nRENAME b c\r\nSET d 1\r\nGET c\r\n").await;
        assert_eq!(client.fake.held(), 2, "only `SET d` depends on nothing");
        while client.fake.held() > 0 {
            client.fake.release(client.fake.held() - 1);
            settle().await;
        }
        client.expect("+OK\r\n:2\r\n+OK\r\n+OK\r\n$1\r\n2\r\n").await;
    });
}

#[test]
fn requests_that_are_too_much_together_leave_one_by_one() {
    block_on(async {
        let fake = Fake::default();
        fake.limit_steps(2);
        let mut client = Client::new(fake);
        client.send("INCR n\r\nINCR n\r\nINCR n\r\nINCR n\r\nGET n\r\n").await;
        client.expect(":1\r\n:2\r\n:3\r\n:4\r\n$1\r\n4\r\n").await;
    });
}

#[test]
fn a_key_being_read_is_waited_for_by_writes_only() {
    block_on(async {
        let fake = Fake::holding();
        fake.put("a", "old");
        let mut client = Client::new(fake);
        client.send("GET a\r\nSTRLEN a\r\nMGET b a\r\nSET a new\r\n").await;
        assert_eq!(client.fake.held(), 3);
        for _ in 0..3 {
            client.fake.release(0);
        }
        client.expect("$3\r\nold\r\n:3\r\n*2\r\n$-1\r\n$3\r\nold\r\n").await;
        settle().await;
        client.fake.release(0);
        client.expect("+OK\r\n").await;
    });
}

/// The first read is repeated at a new leader, and so ends after the second one, which saw an older value.
#[test]
fn a_later_read_never_returns_an_older_value() {
    let (one, two) = ("$1\r\n1\r\n", "$1\r\n2\r\n");
    // The number is the index of the second read among the started operations. Single-key reads are
    // started first.
    let table = [
        ("GET a\r\nGET a\r\n", 1, format!("{two}{two}")),
        ("GET a\r\nSTRLEN a\r\n", 1, format!("{two}:1\r\n")),
        ("GET a\r\nMGET b a\r\n", 1, format!("{two}*2\r\n{one}{two}")),
        ("MGET a b\r\nGET a\r\n", 0, format!("*2\r\n{two}{one}{two}")),
        ("MGET a b\r\nMGET b a\r\n", 1, format!("*2\r\n{two}{one}*2\r\n{one}{two}")),
    ];
    for (requests, second, replies) in table {
        block_on(async {
            let fake = Fake::holding();
            fake.put("a", "1");
            fake.put("b", "1");
            let mut client = Client::new(fake);
            client.send(requests).await;
            assert_eq!(client.fake.held(), 2, "{requests}: both run side by side");
            client.fake.release(second);
            client.fake.put("a", "2");
            client.fake.release(0);
            settle().await;
            assert_eq!(client.fake.held(), 1, "{requests}: the second one is repeated");
            client.fake.release(0);
            client.expect(replies).await;
        });
    }
}

/// The results do not show whether the key was created or deleted between the two reads, so the
/// second read is repeated. A later write waits for that repetition, although both reads have had a
/// result.
#[test]
fn a_key_does_not_come_and_go_between_two_reads() {
    for (before, after) in [(None, Some("new")), (Some("old"), None)] {
        block_on(async {
            let fake = Fake::holding();
            let set = |value: Option<&'static str>| match value {
                Some(value) => fake.put("a", value),
                None => fake.remove("a"),
            };
            set(before);
            let mut client = Client::new(fake.clone());
            client.send("GET slow\r\nGET a\r\nEXISTS a\r\n").await;
            client.fake.release(2);
            set(after);
            client.fake.release(1);
            settle().await;
            client.send("SET b 1\r\nSET b 2\r\nSET a x\r\n").await;
            while client.fake.held() > 0 {
                client.fake.release(0);
                settle().await;
            }
            let value = after.map_or("$-1\r\n".to_owned(), |it| format!("$3\r\n{it}\r\n"));
            let exists = u8::from(after.is_some());
            client.expect(format!("$-1\r\n{value}:{exists}\r\n")).await;
            client.expect("+OK\r\n".repeat(3)).await;
        });
    }
}

/// The results of these reads have no versions that would show which is newer.
#[test]
fn reads_that_cannot_be_compared_wait_for_others_on_their_keys() {
    for read in ["EXISTS a b", "LCS a b", "WATCH a", "EVAL_RO \"return 1\" 1 a"] {
        block_on(async {
            let mut client = Client::new(Fake::holding());
            client.send(format!("GET a\r\n{read}\r\n")).await;
            assert_eq!(client.fake.held(), 1, "{read}");
            client.fake.release(0);
            client.expect("$-1\r\n").await;
            settle().await;
            assert_eq!(client.fake.held(), 1, "{read}");
        });
    }
}

#[test]
fn several_keys_wait_for_each_of_them() {
    block_on(async {
        let mut client = Client::new(Fake::holding());
        client.send("SET b 1\r\nMGET a b\r\n").await;
        assert_eq!(client.fake.held(), 1);
        client.fake.release(0);
        settle().await;
        client.send("DEL a x\r\nGET x\r\nGET y\r\n").await;
        assert_eq!(
            client.fake.held(),
            2,
            "the deletion waits for `MGET`, and only `GET y` overtakes it"
        );
        client.fake.release(1);
        for next in ["MGET", "DEL", "GET x"] {
            settle().await;
            assert_eq!(client.fake.held(), 1, "{next}");
            client.fake.release(0);
        }
        client.expect("+OK\r\n*2\r\n$-1\r\n$1\r\n1\r\n:0\r\n$-1\r\n$-1\r\n").await;
    });
}

#[test]
fn requests_on_all_keys_wait_for_all_and_are_waited_for() {
    block_on(async {
        let mut client = Client::new(Fake::holding());
        client.send("SET a 1\r\nDBSIZE\r\nSET b 1\r\nPING\r\nFLUSHALL\r\nGET a\r\n").await;
        // `DBSIZE` counts keys in three ranges, which skip the keys of other databases and of
        // collection pages.
        let replies = [
            (1, "+OK\r\n"),
            (3, ":1\r\n"),
            (1, "+OK\r\n+PONG\r\n"),
            (1, "+OK\r\n"),
            (1, "$-1\r\n"),
        ];
        for (operations, reply) in replies {
            assert_eq!(client.fake.held(), operations);
            (0..operations).for_each(|_| client.fake.release(0));
            client.expect(reply).await;
            settle().await;
        }
        assert_eq!(client.fake.held(), 0);
    });
}

#[test]
fn the_protocol_changes_between_two_replies() {
    block_on(async {
        let mut client = Client::new(Fake::holding());
        client.send("GET a\r\nHELLO 3\r\nGET b\r\n").await;
        client.fake.release(1);
        client.fake.release(0);
        client.expect("$-1\r\n%7\r\n$6\r\nserver\r\n$8\r\nflotilla\r\n").await;
        client.expect("$7\r\nversion\r\n$6\r\n7.0.15\r\n$5\r\nproto\r\n:3\r\n").await;
        client.expect("$2\r\nid\r\n:1\r\n$4\r\nmode\r\n$10\r\nstandalone\r\n").await;
        client.expect("$4\r\nrole\r\n$6\r\nmaster\r\n$7\r\nmodules\r\n*0\r\n_\r\n").await;
    });
}

#[test]
fn errors_say_whether_a_write_may_have_happened() {
    let busy = RouteError::Busy { retry_after: Duration::from_millis(10) };
    let lost = RouteError::Timeout { maybe_committed: true };
    let cases = [
        (busy.clone(), "SET a 1", "-BUSY busy: retry after 10ms\r\n"),
        (busy, "MGET a b", "-BUSY busy: retry after 10ms\r\n"),
        (
            lost.clone(),
            "SET a 1",
            "-INDOUBT timed out; the write may or may not have taken effect\r\n",
        ),
        (
            lost.clone(),
            "DEL a b",
            "-INDOUBT timed out; the write may or may not have taken effect\r\n",
        ),
        (lost, "GET a", "-TRYAGAIN timed out without any effect; it may be retried\r\n"),
        (
            RouteError::NoLeader { group: None },
            "INCR a",
            "-TRYAGAIN no leader of the key's shard was found in time; it may be retried\r\n",
        ),
        (
            RouteError::Partial { cause: Box::new(RouteError::Shutdown) },
            "FLUSHALL",
            "-INDOUBT done in part of the shards only; in another: the node is shutting down\r\n",
        ),
    ];
    for (failure, request, reply) in cases {
        block_on(async {
            let fake = Fake::default();
            fake.fail(failure);
            let mut client = Client::new(fake);
            client.send(format!("{request}\r\nPING\r\n")).await;
            client.expect(format!("{reply}+PONG\r\n")).await;
        });
    }
}

#[test]
fn a_client_that_stops_sending_gets_its_replies() {
    block_on(async {
        let mut client = Client::new(Fake::holding());
        client.send("SET a 1\r\nGET a\r\nGET").await;
        client.stream.shutdown().await.unwrap();
        settle().await;
        client.fake.release(0);
        client.expect("+OK\r\n$1\r\n1\r\n").await;
        client.expect_end().await;
    });
}

#[test]
fn nothing_after_quit_is_served() {
    block_on(async {
        let mut client = Client::new(Fake::holding());
        client.send("SET a 1\r\nQUIT\r\nSET b 2\r\n").await;
        assert_eq!(client.fake.held(), 1);
        client.fake.release(0);
        client.expect("+OK\r\n+OK\r\n").await;
        client.expect_end().await;
    });
}

#[test]
fn a_stopping_server_completes_requests_in_flight() {
    block_on(async {
        let mut client = Client::new(Fake::holding());
        client.send("SET a 1\r\n").await;
        client.stop.send_replace(Shutdown::Soon);
        settle().await;
        // This request arrives before the connection ends.
        client.send("SET b 1\r\n").await;
        assert_eq!(client.fake.held(), 2);
        client.fake.release(0);
        client.fake.release(0);
        client.expect("+OK\r\n+OK\r\n").await;
        client.stream.shutdown().await.unwrap();
        client.expect_end().await;
    });
    block_on(async {
        let mut client = Client::new(Fake::holding());
        client.send("SET a 1\r\n").await;
        client.stop.send_replace(Shutdown::Now);
        client.expect_end().await;
    });
}

/// Sends `requests`, closes the connection, and lets the backend answer until the connection has ended.
async fn send_and_leave(fake: &Fake, requests: &str) {
    let Client { mut stream, served, stop: _stop, .. } = Client::new(fake.clone());
    stream.write_all(requests.as_bytes()).await.unwrap();
    drop(stream);
    settle().await;
    while !served.is_finished() {
        if fake.held() > 0 {
            fake.release(0);
        }
        settle().await;
    }
    served.await.unwrap();
}

#[test]
fn the_writes_of_a_client_that_is_gone_are_executed_and_its_further_reads_are_not() {
    let (fake, reads) = (Fake::holding(), "GET other\r\n".repeat(2000));
    // The last request is incomplete.
    let requests = format!("PING\r\nINCR n\r\nINCR n\r\n{reads}INCR n\r\nINCR n");
    block_on(send_and_leave(&fake, &requests));
    assert_eq!(fake.number("n"), 3);
    assert!(fake.started() < 100, "{}", fake.started());
}

#[test]
fn the_backlog_of_a_client_that_is_gone_does_not_outlast_an_outage() {
    let fake = Fake::holding();
    fake.fail(RouteError::NoLeader { group: None });
    block_on(send_and_leave(&fake, &"MSET a 1 b 2\r\n".repeat(50)));
    // The second starts before the first reply shows that the client is gone.
    assert_eq!(fake.started(), 2);
}
