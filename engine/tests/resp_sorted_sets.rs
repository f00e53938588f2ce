//! A sorted set of many pages, and places on the earth, compared with simple models.
#![cfg(feature = "server")]

use crate::kit::{Client, Served};
use std::collections::BTreeSet;

/// Numbers that look random, and are the same in each run.
struct Numbers(u64);

impl Numbers {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) as usize % limit
    }

    /// A random score, from few enough values that many members share one.
    fn score(&mut self) -> i64 {
        self.below(600) as i64 - 300
    }

    fn member(&mut self) -> String {
        let number = self.below(6000);
        format!("{number:x}-{}", "m".repeat(number % 90))
    }
}

/// A client, and the members that the key `large` must have, in their order.
struct Model {
    client: Client,
    members: Vec<(i64, String)>,
    numbers: Numbers,
}

fn listed<'a>(members: impl Iterator<Item = &'a (i64, String)>) -> String {
    let bulk = |text: &str| format!("${}\r\n{text}\r\n", text.len());
    let pairs: Vec<_> =
        members.map(|(score, name)| bulk(name) + &bulk(&score.to_string())).collect();
    format!("*{}\r\n{}", 2 * pairs.len(), pairs.concat())
}

/// The lines of a reply that are no headers of arrays or strings.
fn strings(reply: &str) -> impl Iterator<Item = &str> {
    reply.lines().filter(|line| !line.starts_with(['*', '$']))
}

impl Model {
    fn expect(&mut self, request: &str, reply: &str) {
        assert_eq!(self.client.ask(request), reply, "{request}");
    }

    fn expect_count(&mut self, request: &str, count: usize) {
        self.expect(request, &format!(":{count}\r\n"));
    }

    fn add(&mut self, count: usize) {
        let (mut request, before) = ("ZADD large".to_owned(), self.members.len());
        for _ in 0..count {
            let new = (self.numbers.score(), self.numbers.member());
            request += &format!(" {} {}", new.0, new.1);
            self.members.retain(|(_, name)| *name != new.1);
            self.members.insert(self.members.partition_point(|known| *known < new), new);
        }
        self.expect_count(&request, self.members.len() - before);
    }

    /// The ranks of the scores above `low` and up to `high`.
    fn ranks(&self, low: i64, high: i64) -> std::ops::Range<usize> {
        let behind = |limit| self.members.partition_point(|(score, _)| *score <= limit);
        behind(low)..behind(high)
    }

    fn remove_some(&mut self) {
        let (low, count) = (self.numbers.score(), 1 + self.numbers.below(80));
        let removed = self.members.drain(self.ranks(low, low + 9)).count();
        self.expect_count(&format!("ZREMRANGEBYSCORE large ({low} {}", low + 9), removed);
        let first = self.numbers.below(self.members.len() - count);
        self.members.drain(first..first + count);
        self.expect_count(&format!("ZREMRANGEBYRANK large {first} {}", first + count - 1), count);
        let highest = self.members.split_off(self.members.len() - count);
        self.expect(&format!("ZPOPMAX large {count}"), &listed(highest.iter().rev()));
        let (_, name) = self.members.remove(self.numbers.below(self.members.len()));
        self.expect_count(&format!("ZREM large {name} {}", highest[0].1), 1);
    }

    fn read_some(&mut self) {
        let (low, offset) = (self.numbers.score(), self.numbers.below(400));
        let high = low + self.numbers.below(200) as i64;
        let within = self.members[self.ranks(low, high)].to_vec();
        self.expect_count(&format!("ZCOUNT large ({low} {high}"), within.len());
        let options = format!("BYSCORE LIMIT {offset} 70 WITHSCORES");
        let up = listed(within.iter().skip(offset).take(70));
        self.expect(&format!("ZRANGE large ({low} {high} {options}"), &up);
        let down = listed(within.iter().rev().skip(offset).take(70));
        self.expect(&format!("ZRANGE large {high} ({low} REV {options}"), &down);
        let rank = self.numbers.below(self.members.len());
        self.expect_count(&format!("ZRANK large {}", self.members[rank].1), rank);
    }

    fn scanned(&mut self) -> Vec<(i64, String)> {
        let (mut found, mut cursor) = (Vec::new(), "0".to_owned());
        loop {
            let reply = self.client.ask(&format!("ZSCAN large {cursor} COUNT 300"));
            let words: Vec<&str> = strings(&reply).collect();
            let pairs = words[1..].chunks(2);
            found.extend(pairs.map(|pair| (pair[1].parse().unwrap(), pair[0].to_owned())));
            cursor = words[0].to_owned();
            if cursor == "0" {
                found.sort();
                return found;
            }
        }
    }
}

#[test]
fn a_sorted_set_of_many_pages_agrees_with_a_model() {
    let served = Served::start(10);
    let mut model = Model { client: served.client(), members: Vec::new(), numbers: Numbers(1) };
    model.add(3000);
    for _ in 0..15 {
        model.add(150);
        model.remove_some();
        model.read_some();
    }
    let members = model.members.clone();
    model.expect("ZRANGE large 0 -1 WITHSCORES", &listed(members.iter()));
    assert_eq!(model.scanned(), members);

    // `level` is in the shard of `large`, and `another` is not.
    model.expect_count("ZRANGESTORE another large 500 -1", members.len() - 500);
    model.expect("ZDIFF 2 large another WITHSCORES", &listed(members[..500].iter()));
    model.expect_count("ZINTERSTORE level 2 large another WEIGHTS 0 0", members.len() - 500);
    let is_within = |name: &str| ("4".."c").contains(&name);
    let within = members[500..].iter().filter(|(_, name)| is_within(name)).count();
    model.expect_count("ZLEXCOUNT level [4 (c", within);
    model.expect_count("ZREMRANGEBYLEX level [4 (c", within);
    model.expect_count("ZINTERCARD 2 large level", members.len() - 500 - within);
    model.expect_count("ZREMRANGEBYSCORE large -inf +inf", members.len());
    model.expect_count("EXISTS large", 0);
    served.stop();
}

#[test]
fn a_search_finds_the_places_within_its_radius() {
    let served = Served::start(10);
    let (mut client, mut numbers) = (served.client(), Numbers(2));
    // On both sides of the equator and of the date line, where neighbouring cells are far apart in the set.
    let mut request = "GEOADD places".to_owned();
    for name in 0..400 {
        let longitude = (175.0 + numbers.below(10_000) as f64 / 1000.0 + 180.0) % 360.0 - 180.0;
        let latitude = numbers.below(10_000) as f64 / 1000.0 - 5.0;
        request += &format!(" {longitude} {latitude} p{name}");
    }
    assert_eq!(client.ask(&request), ":400\r\n");
    for center in 0..12 {
        let around = format!("GEOSEARCH places FROMMEMBER p{center} BYRADIUS");
        let all = client.ask(&format!("{around} 30000 km WITHDIST"));
        let all: Vec<&str> = strings(&all).collect();
        assert_eq!(all.len(), 2 * 400);
        let radius = f64::from(40 + center * 45);
        let near = all.chunks(2).filter(|pair| pair[1].parse::<f64>().unwrap() <= radius);
        let found = client.ask(&format!("{around} {radius} km"));
        assert_eq!(strings(&found).collect::<BTreeSet<_>>(), near.map(|pair| pair[0]).collect());
    }
    served.stop();
}
