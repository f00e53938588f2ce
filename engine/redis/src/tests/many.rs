//! Reads of many keys return a consistent snapshot.

use super::*;

fn bulk(value: &str) -> String {
    format!("${}\r\n{value}\r\n", value.len())
}

/// With several requests, another client could change the keys in between.
#[test]
fn one_request_reads_all_keys() {
    for command in ["MGET", "EXISTS", "TOUCH"] {
        block_on(async {
            let mut client = Client::new(Fake::holding());
            let keys: String = (0..10_000).map(|key| format!(" {key}")).collect();
            client.send(format!("{command}{keys}\r\n")).await;
            client.fake.release(0);
            settle().await;
            assert_eq!((client.fake.started(), client.fake.held()), (1, 0), "{command}");
        });
    }
}

#[test]
fn values_that_are_too_much_for_one_message_are_of_one_moment_too() {
    block_on(async {
        let fake = Fake::holding();
        let [old, new] = ["old", "new"].map(|value| value.repeat(100));
        fake.put("a", old.clone());
        fake.put("b", old);
        fake.limit_messages(400);
        let mut client = Client::new(fake);
        client.send("MGET a b gone\r\n").await;
        // The first two reads are refused as too large; the third reads the first value.
        for _ in 0..3 {
            client.fake.release(0);
            settle().await;
        }
        client.fake.put("a", new.clone());
        client.fake.put("b", new.clone());
        while client.fake.held() > 0 {
            client.fake.release(0);
            settle().await;
        }
        client.expect(format!("*3\r\n{}{}$-1\r\n", bulk(&new), bulk(&new))).await;
    });
}
