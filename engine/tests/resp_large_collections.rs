//! Hashes, sets and lists of many pages behave as the collections of the standard library do. Replies about small ones
//! are compared with those of a Redis in `resp/scripts`.
#![cfg(feature = "server")]

use crate::kit::{Client, Served};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// With [`element`], enough for trees of several levels.
const ELEMENTS: usize = 3000;

/// A client that makes random choices.
struct Tester {
    connection: Client,
    /// The state of the random number generator. Its seed is fixed, so the choices are
    /// reproducible.
    state: u64,
}

impl Tester {
    fn connect(served: &Served) -> Tester {
        Tester { connection: served.client(), state: 47 }
    }

    fn below(&mut self, limit: usize) -> usize {
        self.state = self.state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.state >> 33) as usize % limit
    }

    /// The strings and numbers of a reply, without its structure.
    fn ask(&mut self, request: &str) -> Vec<String> {
        let reply = self.connection.ask(request);
        assert!(!reply.starts_with('-'), "{request:.60}: {reply}");
        let values = reply.lines().filter(|line| !line.starts_with(['*', '$']));
        values.map(|line| line.trim_start_matches([':', '+']).to_owned()).collect()
    }

    fn count(&mut self, request: &str) -> usize {
        self.ask(request)[0].parse().expect("a number")
    }

    /// The values of a reply, of which no two are equal.
    fn distinct(&mut self, request: &str) -> BTreeSet<String> {
        let values = self.ask(request);
        let distinct: BTreeSet<_> = values.iter().cloned().collect();
        assert_eq!(distinct.len(), values.len(), "{request}");
        distinct
    }
}

fn element(number: usize) -> String {
    format!("{number}-{}", "x".repeat(number % 90))
}

fn joined<'a>(words: impl IntoIterator<Item = &'a String>) -> String {
    words.into_iter().map(String::as_str).collect::<Vec<_>>().join(" ")
}

fn pairs(values: &[String]) -> BTreeMap<String, String> {
    values.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect()
}

#[test]
fn a_scan_returns_each_lasting_field_once_while_the_hash_changes() {
    let served = Served::start(10);
    let mut client = Tester::connect(&served);
    let mut model: BTreeMap<_, _> = (0..ELEMENTS).map(|n| (element(n), n.to_string())).collect();
    let all = joined(model.iter().flat_map(|(field, value)| [field, value]));
    assert_eq!(client.count(&format!("HSET h {all}")), ELEMENTS);

    let mut unseen: BTreeSet<_> = model.keys().cloned().collect();
    let (mut seen, mut cursor, mut pages) = (BTreeSet::new(), "0".to_owned(), 0);
    while pages == 0 || cursor != "0" {
        let page = client.ask(&format!("HSCAN h {cursor} COUNT 150"));
        for pair in page[1..].chunks(2) {
            assert_eq!(model.get(&pair[0]), Some(&pair[1]));
            assert!(seen.insert(pair[0].clone()), "{} came twice", pair[0]);
            unseen.remove(&pair[0]);
        }
        (cursor, pages) = (page[0].clone(), pages + 1);

        let fields: Vec<_> = (0..80).map(|_| element(client.below(ELEMENTS))).collect();
        let removed = fields.iter().filter(|field| model.remove(*field).is_some()).count();
        assert_eq!(client.count(&format!("HDEL h {}", joined(&fields))), removed);
        unseen.retain(|field| model.contains_key(field));

        let field = element(client.below(2 * ELEMENTS));
        let sum = model.get(&field).map_or(0, |value| value.parse().expect("a number")) + 7;
        assert_eq!(client.count(&format!("HINCRBY h {field} 7")), sum);
        model.insert(field, sum.to_string());
    }
    assert!(unseen.is_empty() && pages > 10, "{} unseen after {pages} pages", unseen.len());
    assert_eq!(pairs(&client.ask("HGETALL h")), model);

    let sample = pairs(&client.ask("HRANDFIELD h 200 WITHVALUES"));
    assert_eq!(sample.iter().filter(|(field, value)| model[*field] == **value).count(), 200);
    let matching = pairs(&client.ask("HSCAN h 0 MATCH 1?-* COUNT 10000")[1..]);
    model.retain(|field, _| field.starts_with('1') && field.find('-') == Some(2));
    assert_eq!(matching, model);
    served.stop();
}

#[test]
fn large_sets_are_combined_within_a_shard_and_over_shards() {
    let served = Served::start(10);
    let mut client = Tester::connect(&served);
    let multiples = |step| (0..ELEMENTS).step_by(step).map(element).collect::<BTreeSet<_>>();
    let (twos, threes) = (multiples(2), multiples(3));
    assert_eq!(client.count(&format!("SADD a {}", joined(&twos))), twos.len());
    for other in ["b", "p"] {
        assert_eq!(client.count(&format!("SADD {other} {}", joined(&threes))), threes.len());
        assert_eq!(client.distinct(&format!("SINTER a {other}")), &twos & &threes);
        assert_eq!(client.distinct(&format!("SDIFF a {other}")), &twos - &threes);
        assert_eq!(client.distinct(&format!("SDIFF {other} a")), &threes - &twos);
        assert_eq!(client.count(&format!("SINTERCARD 2 a {other} LIMIT 99")), 99);
        assert_eq!(
            client.count(&format!("SUNIONSTORE {other} a {other}")),
            (&twos | &threes).len()
        );
        assert_eq!(client.distinct(&format!("SMEMBERS {other}")), &twos | &threes);
    }
    served.stop();
}

#[test]
fn pops_return_each_member_of_a_large_set_once() {
    let served = Served::start(10);
    let mut client = Tester::connect(&served);
    let mut model: BTreeSet<_> = (0..ELEMENTS).map(element).collect();
    assert_eq!(client.count(&format!("SADD p {}", joined(&model))), ELEMENTS);
    let drawn: BTreeSet<_> = client.ask("SRANDMEMBER p -500").into_iter().collect();
    assert!(drawn.len() > 300 && drawn.is_subset(&model), "{} different members", drawn.len());

    // In a multi-shard transaction, a command runs again for each collection page that it lacks.
    for request in ["MULTI", "INCR a", "SPOP p 20", "SPOP p 20"] {
        client.ask(request);
    }
    let popped = client.ask("EXEC");
    assert_eq!(popped[1..].iter().filter(|member| model.remove(*member)).count(), 40);

    while !model.is_empty() {
        let count = 1 + client.below(600);
        let popped = client.distinct(&format!("SPOP p {count}"));
        assert!(popped.len() == count.min(model.len()) && popped.is_subset(&model));
        model = &model - &popped;
        assert_eq!(client.count("SCARD p"), model.len());
    }
    assert_eq!(client.count("EXISTS p"), 0);
    served.stop();
}

#[test]
fn small_collections_keep_the_order_of_redis_up_to_its_limits() {
    let served = Served::start(10);
    let mut client = Tester::connect(&served);
    let mut numbers: Vec<_> = (0..512).rev().map(|number| number.to_string()).collect();
    client.ask(&format!("HSET h {}", joined(numbers.iter().flat_map(|number| [number, number]))));
    client.ask(&format!("SADD s {}", joined(&numbers)));
    assert_eq!(client.ask("HKEYS h"), numbers);
    numbers.reverse();
    assert_eq!(client.ask("SSCAN s 0")[1..], numbers);
    for (key, growth, compact) in [("h", "HSET h 512 1", "listpack"), ("s", "SADD s 512", "intset")]
    {
        assert_eq!(client.ask(&format!("OBJECT ENCODING {key}")), [compact]);
        assert_eq!(client.count(growth), 1);
        assert_eq!(client.ask(&format!("OBJECT ENCODING {key}")), ["hashtable"]);
    }
    served.stop();
}

/// Makes one random change to the list `l` and to its model.
fn change_list(client: &mut Tester, model: &mut VecDeque<String>) {
    let (at, count) = (client.below(model.len()), 1 + client.below(60));
    let (known, new) = (model[at].clone(), element(client.below(ELEMENTS)));
    match client.below(8) {
        0 => {
            let elements: Vec<_> = (at..at + 2 * count).map(element).collect();
            elements.iter().for_each(|element| model.push_front(element.clone()));
            assert_eq!(client.count(&format!("LPUSH l {}", joined(&elements))), model.len());
        }
        1 => {
            let popped: Vec<_> = model.drain(model.len() - count..).rev().collect();
            assert_eq!(client.ask(&format!("RPOP l {count}")), popped);
        }
        2 => {
            let pivot = model.iter().position(|element| *element == known).expect("it is there");
            model.insert(pivot + 1, new.clone());
            assert_eq!(client.count(&format!("LINSERT l AFTER {known} {new}")), model.len());
        }
        3 => {
            let before = model.len();
            model.retain(|element| *element != known);
            assert_eq!(client.count(&format!("LREM l 0 {known}")), before - model.len());
        }
        4 => {
            client.ask(&format!("LSET l {at} {new}"));
            model[at] = new;
        }
        5 => {
            client.ask(&format!("LTRIM l {count} -3"));
            *model = model.range(count..model.len() - 2).cloned().collect();
        }
        6 => {
            assert_eq!(client.ask("LMOVE l l LEFT RIGHT"), [model[0].clone()]);
            model.rotate_left(1);
        }
        _ => {
            let found = (0..model.len()).rev().filter(|index| model[*index] == known);
            let found: Vec<_> = found.map(|index| index.to_string()).collect();
            assert_eq!(client.ask(&format!("LPOS l {known} RANK -1 COUNT 0")), found);
        }
    }
}

#[test]
fn a_long_list_follows_its_model() {
    let served = Served::start(10);
    let mut client = Tester::connect(&served);
    let mut model: VecDeque<_> = (0..ELEMENTS).map(|number| element(number % 700)).collect();
    assert_eq!(client.count(&format!("RPUSH l {}", joined(&model))), ELEMENTS);
    for _ in 0..80 {
        change_list(&mut client, &mut model);
        let at = client.below(model.len() - 50);
        let range = client.ask(&format!("LRANGE l {at} {}", at + 49));
        assert!(range.iter().eq(model.range(at..at + 50)), "from {at} on");
    }
    assert_eq!(model, client.ask("LRANGE l 0 -1"));

    assert_eq!(client.count("SORT l ALPHA STORE a"), model.len());
    model.make_contiguous().sort();
    assert_eq!(model, client.ask("LRANGE a 0 -1"));
    served.stop();
}

#[test]
fn small_requests_for_huge_results_are_refused() {
    let served = Served::start(10);
    let mut client = Tester::connect(&served);
    client.ask(&format!("SADD s {}", "x".repeat(1 << 20)));
    client.ask(&format!("RPUSH l{}", " 1".repeat(100)));
    client.ask("SETBIT l1 67108863 1");
    for (request, error) in [
        ("SRANDMEMBER s -9223372036854775807", "the reply exceeds"),
        (&format!("SSCAN s 0 MATCH *{}y", "x".repeat(1000)), "the pattern is too long"),
        ("SORT l BY l* ALPHA", "the values to sort or to store exceed"),
        ("SORT l GET l*", "the reply exceeds"),
        ("SETBIT l1 67108864 1", "string exceeds"),
        ("BITFIELD l1 SET u8 4294967295 1", "string exceeds"),
    ] {
        let reply = client.connection.ask(request);
        assert!(reply.starts_with(&format!("-ERR {error}")), "{request:.40}: {reply:.100}");
    }
    served.stop();
}
