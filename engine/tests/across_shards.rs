//! What works in one shard works with the same result when its keys lie in several.
#![cfg(feature = "server")]

use crate::kit::{Client, Served, rerun_with_borders};

/// The tests of the Rust API that use several keys, and get their borders from the kit.
const API_TESTS: [&str; 7] = [
    "embedded::a_batch_",
    "embedded::scans_",
    "embedded_api::a_named_write_",
    "embedded_api::many_keys_",
    "embedded_batches::each_step_",
    "embedded_collections::",
    "embedded_transactions::",
];

#[test]
fn the_rust_api_has_the_same_results_in_one_shard() {
    rerun_with_borders("none", &API_TESTS);
}

#[test]
fn the_rust_api_has_the_same_results_with_a_border_between_any_two_keys() {
    rerun_with_borders("all", &API_TESTS);
}

/// The steps of transactions that the node has sent so far.
fn transaction_steps(served: &Served) -> f64 {
    let families = served.engine.registry().gather();
    let requests = families.iter().filter(|it| it.name() == "flotilla_router_requests_total");
    let counters = requests.flat_map(|family| family.get_metric());
    let steps =
        counters.filter(|it| it.get_label().iter().any(|it| it.value() == "transaction_step"));
    steps.map(|counter| counter.get_counter().get_value()).sum()
}

fn eval(client: &mut Client, script: &str, keys: &[impl AsRef<str>]) -> String {
    let keys: Vec<&str> = keys.iter().map(AsRef::as_ref).collect();
    client.send_words(&[&["EVAL", script, &keys.len().to_string()], &keys[..]].concat());
    client.text()
}

#[test]
fn a_union_of_many_collections_takes_few_rounds_of_locks() {
    const SETS: usize = 300;
    let keys: Vec<String> = (0..SETS).map(|number| format!("s{number:03}")).collect();
    let padding = "x".repeat(300);
    for borders in [&keys[SETS / 2..=SETS / 2], &keys[1..]] {
        let served = Served::divided_at(borders.iter().cloned());
        let mut client = served.client();
        for (number, key) in keys.iter().enumerate() {
            let members: String = (number..number + 8).map(|n| format!(" {n}{padding}")).collect();
            client.check(&format!("SADD {key}{members}"), ":8\r\n");
        }
        let before = transaction_steps(&served);
        client.check(&format!("SUNIONSTORE all {}", keys.join(" ")), format!(":{}\r\n", SETS + 7));
        // The sets have over a thousand pages. Each shard also gets renewals, as time passes.
        let steps = transaction_steps(&served) - before;
        let steps_max = SETS * if borders.len() > 1 { 100 } else { 1 };
        assert!((1.0..steps_max as f64).contains(&steps), "{steps} steps");
        served.stop();
    }
}

#[test]
fn a_script_repeats_a_command_whose_pages_are_not_locked_yet() {
    let served = Served::in_memory(&["m"]);
    let mut client = served.client();
    let elements: String = (0..200).map(|n| format!(" {n}{}", "x".repeat(100))).collect();
    client.check(&format!("RPUSH a{elements}"), ":200\r\n");
    let before = client.ask("LRANGE a 0 -1");
    let script = "while redis.call('llen', KEYS[1]) > 0 do
        redis.call('lmove', KEYS[1], KEYS[2], 'left', 'right') end return redis.call('llen', KEYS[2])";
    assert_eq!(eval(&mut client, script, &["a", "z"]), ":200\r\n");
    assert_eq!(client.ask("LRANGE z 0 -1"), before);
    served.stop();
}

#[test]
fn a_script_chooses_its_keys_at_random() {
    let served = Served::in_memory(&["m"]);
    let mut client = served.client();
    let script = "for i = 1, 3 do redis.call('incr', 'n' .. math.random(1e9)) end
        return redis.call('exists', redis.call('randomkey'))";
    for round in 1..=3 {
        assert_eq!(eval(&mut client, script, &["a", "z"]), ":1\r\n");
        client.check("DBSIZE", format!(":{}\r\n", 3 * round));
    }
    served.stop();
}

/// The rows of the first shard do not fit into one response. Only one transaction at a time may hold
/// that many, so the second script shows that the first has returned its memory.
#[test]
fn scripts_read_more_than_a_write_may_return() {
    let served = Served::in_memory(&["m"]);
    let keys = ["a", "b", "c", "d", "e", "f", "g", "z"];
    for key in keys {
        served.client().check(&format!("SETRANGE {key} 7499999 x"), ":7500000\r\n");
    }
    let script = "local sum = 0
        for _, key in ipairs(KEYS) do sum = sum + redis.call('strlen', key) end return sum";
    for _ in 0..2 {
        assert_eq!(eval(&mut served.client(), script, &keys), ":60000000\r\n");
    }
    served.stop();
}
