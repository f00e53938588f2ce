//! Messages between clients at several nodes. What one connection sees is compared with a Redis in
//! `resp/scripts/pubsub.txt`.
#![cfg(feature = "server")]

use crate::kit::{Client, Served, ServedCluster};
use std::sync::atomic::{AtomicBool, Ordering};

fn message(channel: &str, payload: &str) -> String {
    format!(
        "*3\r\n$7\r\nmessage\r\n${}\r\n{channel}\r\n${}\r\n{payload}\r\n",
        channel.len(),
        payload.len()
    )
}

/// Publishes until `count` subscribers are reached: nodes connect one after the other, and a node that is busy for a
/// second is not counted.
fn reach(publisher: &mut Client, count: usize) {
    publisher.await_reply("PUBLISH ready ?", &format!(":{count}\r\n"));
}

/// The subscriber's next message, skipping the probe messages of [`reach`].
fn next(subscriber: &mut Client) -> String {
    loop {
        let text = subscriber.text();
        if text != message("ready", "?") {
            return text;
        }
    }
}

/// Counts the messages of each publisher up to the last one, which may come several times.
fn receive(subscriber: &mut Client, messages: usize) -> [usize; 3] {
    let (mut next_ones, mut counts) = ([0; 3], [0; 3]);
    while next_ones.iter().any(|next| *next <= messages) {
        let text = next(subscriber);
        let payload = text.split("\r\n").nth(6).expect("a payload");
        let mut parts = payload.split(':').map(|part| part.parse::<usize>());
        let (Some(Ok(number)), Some(Ok(at))) = (parts.next(), parts.next()) else {
            panic!("{payload}")
        };
        assert!(at >= next_ones[number] || at == messages, "{at} of publisher {number}");
        next_ones[number] = at + 1;
        counts[number] += usize::from(at < messages);
    }
    counts
}

#[test]
fn subscribers_at_all_nodes_get_each_message_once_and_in_order() {
    const MESSAGES: usize = 500;
    let cluster = ServedCluster::start(&["k"]);
    let (mut subscribers, mut publishers) = (cluster.clients(), cluster.clients());
    for subscriber in &mut subscribers {
        subscriber.ask("SUBSCRIBE ready");
        subscriber.ask("SUBSCRIBE news");
    }
    publishers.iter_mut().for_each(|publisher| reach(publisher, 3));
    let all_counted = AtomicBool::new(true);
    std::thread::scope(|scope| {
        for (number, publisher) in publishers.iter_mut().enumerate() {
            let all_counted = &all_counted;
            scope.spawn(move || {
                // In a pipeline, and some longer than a frame between nodes.
                for at in 0..MESSAGES {
                    let filling = if at % 100 == 7 { "x".repeat(300_000) } else { String::new() };
                    publisher.send(&format!("PUBLISH news {number}:{at}:{filling}"));
                }
                for _ in 0..MESSAGES {
                    all_counted.fetch_and(publisher.text() == ":3\r\n", Ordering::Relaxed);
                }
                publisher.await_reply(&format!("PUBLISH news {number}:{MESSAGES}:"), ":3\r\n");
            });
        }
        let received: Vec<_> =
            subscribers.iter_mut().map(|it| scope.spawn(|| receive(it, MESSAGES))).collect();
        for received in received {
            let counts = received.join().expect("messages in order");
            // If a publish counted fewer subscribers, a connection between nodes may have been
            // lost, and messages with it.
            if all_counted.load(Ordering::Relaxed) {
                assert_eq!(counts, [MESSAGES; 3]);
            }
        }
    });
    let listeners = "*4\r\n$4\r\nnews\r\n:3\r\n$5\r\nother\r\n:0\r\n";
    publishers[1].await_reply("PUBSUB NUMSUB news other", listeners);
    publishers[2].await_reply("PUBSUB CHANNELS n*", "*1\r\n$4\r\nnews\r\n");
    drop((subscribers, publishers));
    cluster.stop();
}

#[test]
fn who_gets_a_message_sees_what_was_written_before_it() {
    let cluster = ServedCluster::start(&["k"]);
    let (mut subscribers, mut readers, mut writers) =
        (cluster.clients(), cluster.clients(), cluster.clients());
    for subscriber in &mut subscribers {
        subscriber.ask("SUBSCRIBE ready");
        subscriber.ask("SUBSCRIBE free");
    }
    reach(&mut writers[0], 3);
    for round in 0..30 {
        let writer = &mut writers[round % 3];
        // Each round deletes a lock key and publishes its release: in a pipeline, a transaction or
        // a script.
        assert_eq!(writer.ask(&format!("SET lock {round}")), "+OK\r\n");
        let requests: &[&str] = match round % 3 {
            0 => &["DEL lock", "PUBLISH free it"],
            1 => &["MULTI", "DEL lock", "PUBLISH free it", "EXEC"],
            _ => &[
                "EVAL \"redis.call('publish', 'free', 'it') return redis.call('del', KEYS[1])\" 1 lock",
            ],
        };
        requests.iter().for_each(|request| writer.send(request));
        for (subscriber, reader) in subscribers.iter_mut().zip(&mut readers) {
            assert_eq!(next(subscriber), message("free", "it"));
            assert_eq!(reader.ask("EXISTS lock"), ":0\r\n", "round {round}");
        }
        requests.iter().for_each(|_| drop(writer.text()));
    }
    drop((subscribers, readers, writers));
    cluster.stop();
}

#[test]
fn a_transaction_without_effect_sends_nothing() {
    let served = Served::start(10);
    let (mut subscriber, mut client, mut other) =
        (served.client(), served.client(), served.client());
    subscriber.ask("PSUBSCRIBE *");
    for with_script in [false, true] {
        client.ask("WATCH k");
        other.ask("INCR k");
        client.ask("MULTI");
        client.ask("PUBLISH c void");
        if with_script {
            client.ask("EVAL \"return 1\" 1 k");
        }
        assert_eq!(client.ask("EXEC"), "*-1\r\n");
    }
    // A script that is aborted publishes nothing either.
    let endless = client.ask("EVAL \"redis.call('publish', 'c', 'void') while true do end\" 0");
    assert!(endless.starts_with("-ERR"), "{endless}");
    assert_eq!(client.ask("MULTI"), "+OK\r\n");
    client.ask("PUBLISH c sent");
    client.ask("EVAL \"return redis.call('publish', 'c', 'too')\" 0");
    assert_eq!(client.ask("EXEC"), "*2\r\n:1\r\n:1\r\n");
    for payload in ["sent", "too"] {
        let expected =
            message("c", payload).replace("*3\r\n$7\r\nmessage", "*4\r\n$8\r\npmessage\r\n$1\r\n*");
        assert_eq!(subscriber.text(), expected);
    }
    drop((subscriber, client, other));
    served.stop();
}

#[test]
fn a_subscriber_that_does_not_read_is_disconnected_and_delays_nobody() {
    let served = Served::start(10);
    let (mut slow, mut quick, mut publisher) = (served.client(), served.client(), served.client());
    slow.ask("SUBSCRIBE c");
    quick.ask("SUBSCRIBE c");
    let payload = "x".repeat(1 << 20);
    let mut sent = 0;
    // The socket buffers take some megabytes, and the node buffers eight more.
    while publisher.ask(&format!("PUBLISH c {payload}")) == ":2\r\n" {
        assert_eq!(quick.reply().len(), message("c", &payload).len());
        sent += 1;
        assert!(sent < 200, "the slow one is still connected");
    }
    assert!(sent >= 8, "it was disconnected after {sent} MiB");
    assert_eq!(publisher.ask("PUBSUB NUMSUB c"), "*2\r\n$1\r\nc\r\n:1\r\n");
    drop((slow, quick, publisher));
    served.stop();
}

/// The order holds whether messages are published directly, by a transaction or by a script, and
/// also in a pipeline.
#[test]
fn messages_of_one_connection_keep_their_order() {
    const ROUNDS: usize = 100;
    let cluster = ServedCluster::start(&["k"]);
    let (mut subscriber, mut publisher) = (cluster.client(0), cluster.client(1));
    subscriber.ask("SUBSCRIBE ready");
    subscriber.ask("SUBSCRIBE c");
    reach(&mut publisher, 1);
    for at in 0..ROUNDS {
        // Keys in different shards.
        let key = ["a", "z"][at % 2];
        publisher.send(&format!("SET {key}{at} v"));
        publisher.send("MULTI");
        publisher.send(&format!("SET {key} {at}"));
        publisher.send(&format!("PUBLISH c {at}:0"));
        publisher.send("EXEC");
        publisher
            .send(&format!("EVAL \"return redis.call('publish', 'c', ARGV[1])\" 1 {key} {at}:1"));
        publisher.send(&format!("PUBLISH c {at}:2"));
    }
    for at in 0..3 * ROUNDS {
        let payload = format!("{}:{}", at / 3, at % 3);
        assert_eq!(next(&mut subscriber), message("c", &payload));
    }
    drop((subscriber, publisher));
    cluster.stop();
}

#[test]
fn messages_from_before_the_end_of_a_subscription_arrive_before_it() {
    const MESSAGES: usize = 3000;
    let served = Served::start(10);
    let (mut subscriber, mut publisher) = (served.client(), served.client());
    let payload = "x".repeat(2000);
    for end in ["UNSUBSCRIBE c", "RESET"] {
        subscriber.ask("SUBSCRIBE c");
        (0..MESSAGES).for_each(|_| publisher.send(&format!("PUBLISH c {payload}")));
        (0..MESSAGES).for_each(|_| assert_eq!(publisher.text(), ":1\r\n"));
        subscriber.send(end);
        for _ in 0..MESSAGES {
            assert_eq!(subscriber.reply().len(), message("c", &payload).len());
        }
        assert!(subscriber.text().to_lowercase().contains(&end.to_lowercase()[..5]));
    }
    drop((subscriber, publisher));
    served.stop();
}
