//! Redis clients that connect, disconnect, repeat requests and interfere with each other.
#![cfg(feature = "server")]

use crate::kit::{Client, Served, eventually, such_that};
use std::collections::BTreeSet;

#[test]
fn a_write_with_an_id_takes_effect_once_on_any_connection() {
    let served = Served::start(500);
    let born_ms = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .expect("a clock after 1970")
        .as_millis();
    let once = |sequence: u64, lowest: u64, write: &str| {
        format!("FLOTILLA.ONCE 4242 {born_ms} {sequence} {lowest} {write}")
    };
    for _ in 0..3 {
        // A new connection each time, as after a crash of the client.
        let mut client = served.client();
        assert_eq!(client.ask_value(&once(1, 1, "INCR n")), ":1");
        assert_eq!(client.ask_value(&once(2, 1, "APPEND n 0")), ":2");
        assert_eq!(client.ask_value(&once(3, 1, "SET n 7 GET")), "10");
        assert_eq!(client.ask_value(&once(4, 1, "INCRBY m x")), NOT_AN_INTEGER);
    }
    let mut client = served.client();
    assert_eq!(client.ask_value("GET n"), "7");
    // Without its id the same write takes effect again.
    assert_eq!(client.ask_value("INCR n"), ":8");
    assert_eq!(client.ask_value("INCR n"), ":9");
    // The results of acknowledged writes may be dropped, but the writes never take effect again.
    assert_eq!(client.ask_value(&once(5, 5, "INCR n")), ":10");
    let reply = client.ask_value(&once(1, 1, "INCR n"));
    assert_eq!(reply, "-INDOUBT the answer to this write is no longer kept");
    assert_eq!(client.ask_value("GET n"), "10");
    served.stop();
}

const NOT_AN_INTEGER: &str = "-ERR value is not an integer or out of range";

/// Some client libraries send their pipelines as transactions by default.
#[test]
fn a_transaction_may_have_ten_thousand_values_of_a_kilobyte() {
    let served = Served::start(500);
    let mut client = served.client();
    let value = "x".repeat(1024);
    client.send_inline("MULTI");
    let sets: String = (0..10_000).map(|key| format!("SET a{key} {value}\r\n")).collect();
    client.write(&sets);
    client.send_inline("EXEC");
    assert_eq!(client.line(), "+OK");
    assert!((0..10_000).all(|_| client.line() == "+QUEUED"));
    assert_eq!(client.line(), "*10000");
    assert!((0..10_000).all(|_| client.line() == "+OK"));
    assert_eq!(client.ask_value("GET a9999"), value);
    served.stop();
}

#[test]
fn transactions_of_many_clients_lose_no_update() {
    const CLIENTS: usize = 4;
    const ROUNDS: usize = 25;
    let served = Served::start(500);
    let address = served.address();
    std::thread::scope(|scope| {
        for _ in 0..CLIENTS {
            scope.spawn(|| {
                let mut client = Client::connect(address);
                for _ in 0..ROUNDS {
                    // Read, add and write, unless another client interferes.
                    loop {
                        assert_eq!(client.ask_value("WATCH a"), "+OK");
                        let seen = client.ask_value("GET a").parse::<u64>().unwrap_or(0);
                        assert_eq!(client.ask_value("MULTI"), "+OK");
                        assert_eq!(client.ask_value(&format!("SET a {}", seen + 1)), "+QUEUED");
                        assert_eq!(client.ask_value("INCR ab"), "+QUEUED");
                        if client.ask_value("EXEC") == "*2" {
                            client.line();
                            client.line();
                            break;
                        }
                    }
                }
            });
        }
    });
    let mut client = served.client();
    let total = (CLIENTS * ROUNDS).to_string();
    assert_eq!(client.ask_value("GET a"), total);
    assert_eq!(client.ask_value("GET ab"), total);
    served.stop();
}

#[test]
fn every_key_can_be_the_random_one() {
    let served = Served::start(500);
    let mut client = served.client();
    let mut missing: BTreeSet<String> = ["a", "ab", "zzz"].into_iter().map(str::to_owned).collect();
    missing.extend((0..40).map(|n| format!("user:{n}")));
    for key in &missing {
        assert_eq!(client.ask_value(&format!("SET {key} v")), "+OK");
    }
    eventually("every key was returned", || {
        // Many requests at once: on a busy machine each round trip takes long.
        client.send_inline(&["RANDOMKEY"; 50].join("\r\n"));
        for _ in 0..50 {
            client.line();
            missing.remove(&client.line());
        }
        such_that(missing.clone(), BTreeSet::is_empty)
    });
    served.stop();
}

#[test]
fn clients_come_and_go_by_the_thousand() {
    let served = Served::start(500);
    let mut lasting = served.client();
    for round in 0..10 {
        let mut clients: Vec<Client> = (0..200).map(|_| served.client()).collect();
        for client in &mut clients {
            client.send_inline("SET k v");
        }
        for (index, client) in clients.iter_mut().enumerate() {
            // Half of the clients disconnect without reading their reply.
            if index % 2 == 0 {
                assert_eq!(client.line(), "+OK", "round {round}");
            }
        }
    }
    lasting.await_reply("INFO clients", "connected_clients:1\r\n");
    assert_eq!(lasting.ask_value("GET k"), "v");
    served.stop();
}

#[test]
fn a_client_that_reads_nothing_does_not_slow_another() {
    let served = Served::start(500);
    let mut other = served.client();
    let value = "x".repeat(1 << 20);
    assert_eq!(other.ask_value(&format!("SET big {}", &value[..60_000])), "+OK");
    let mut slow = served.client();
    // The replies exceed the buffers of the sockets and of the server for one client.
    let requests = "GET big\r\n".repeat(1000);
    slow.write(&requests);
    for _ in 0..200 {
        assert_eq!(other.ask_value("INCR n").as_bytes()[0], b':');
    }
    // The unread replies are still there, complete and in order.
    for _ in 0..1000 {
        assert_eq!(slow.line(), "$60000");
        assert!(slow.bytes(60_000).iter().all(|byte| *byte == b'x'));
    }
    served.stop();
}

/// Many clients send a whole pipeline before they read. This pipeline exceeds the node's buffer for
/// requests.
#[test]
fn a_client_that_sends_a_huge_pipeline_before_it_reads_is_answered() {
    let served = Served::start(100);
    let mut client = served.client();

    let text = "x".repeat(4000);
    let requests = "INCR n\r\n".to_owned() + &format!("ECHO {text}\r\n").repeat(9);
    const REPEATS: usize = 1500;
    for _ in 0..REPEATS {
        client.write(&requests);
    }
    // Requests that TCP delays until the client has read its replies would count as new ones.
    let mut observer = served.client();
    eventually("all requests have arrived", || {
        let stats = observer.ask_value("INFO stats");
        let bytes = stats.lines().find_map(|line| line.strip_prefix("total_net_input_bytes:"));
        such_that(bytes.unwrap().parse::<usize>().unwrap(), |it| *it >= REPEATS * requests.len())
    });
    let mut executed = 0;
    let mut refused = 0;
    for n in 0..10 * REPEATS {
        let line = client.line();
        if line.starts_with("-BUSY not executed: ") {
            refused += 1;
            continue;
        }
        assert_eq!(refused, 0, "reply {n} after a refusal: {line}");
        if n % 10 == 0 {
            executed += 1;
            assert_eq!(line, format!(":{executed}"));
        } else {
            assert_eq!(line, "$4000");
            assert_eq!(client.line(), text);
        }
    }
    assert!(executed > 100 && refused > 100, "{executed} were executed, {refused} refused");
    assert_eq!(client.ask_value("GET n"), executed.to_string());
    served.stop();
}
