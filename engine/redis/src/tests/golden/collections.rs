//! The golden bytes of the rows of each Redis type. Commands write the rows, and other commands read the golden bytes.

use super::{check, run, words};
use crate::call::CallPart;
use crate::codec::Arguments;
use crate::database::Database;
use flotilla_shard::{Kind, NewRow};
use flotilla_testkit::every_variant;
use flotilla_testkit::golden::Samples;

struct Scenario {
    name: &'static str,
    kind: Kind,
    /// Commands, separated by semicolons. `LONG` stands for a word that is too long for the compact encodings, and
    /// `HUGE` for one that needs a page.
    writes: &'static str,
    reads: &'static str,
    /// The replies to `reads` without the lengths of strings, with a space for each line break.
    replies: &'static str,
}

const SCENARIOS: [Scenario; 13] = [
    Scenario {
        name: "hash",
        kind: Kind::Hash,
        writes: "HSET k second 2 first 1",
        reads: "HGETALL k;OBJECT ENCODING k",
        replies: "*4 second 2 first 1 listpack",
    },
    Scenario {
        name: "hash.large",
        kind: Kind::Hash,
        writes: "HSET k first 1 second LONG",
        reads: "HMGET k first second;OBJECT ENCODING k",
        replies: "*2 1 LONG hashtable",
    },
    Scenario {
        name: "hash.paged",
        kind: Kind::Hash,
        writes: "HSET k first HUGE",
        reads: "HGETALL k",
        replies: "*2 first HUGE",
    },
    Scenario {
        name: "set.integers",
        kind: Kind::Set,
        writes: "SADD k 300 -1",
        reads: "SMEMBERS k;OBJECT ENCODING k",
        replies: "*2 -1 300 intset",
    },
    Scenario {
        name: "set",
        kind: Kind::Set,
        writes: "SADD k member 1",
        reads: "SMISMEMBER k member 1 other;OBJECT ENCODING k",
        replies: "*3 :1 :1 :0 hashtable",
    },
    Scenario {
        name: "sorted_set",
        kind: Kind::SortedSet,
        writes: "ZADD k 1.5 high -2 low inf top",
        reads: "ZRANGE k 0 -1 WITHSCORES;ZSCORE k high;OBJECT ENCODING k",
        replies: "*6 low -2 high 1.5 top inf 1.5 listpack",
    },
    Scenario {
        name: "sorted_set.large",
        kind: Kind::SortedSet,
        writes: "ZADD k 1 LONG;ZADD k -0 zero",
        reads: "ZRANGE k 0 -1 WITHSCORES;OBJECT ENCODING k",
        replies: "*4 zero -0 LONG 1 skiplist",
    },
    Scenario {
        name: "geo",
        kind: Kind::SortedSet,
        writes: "GEOADD k 13.361389 38.115556 Palermo",
        reads: "GEOHASH k Palermo",
        replies: "*1 sqc8b49rny0",
    },
    Scenario {
        name: "list",
        kind: Kind::List,
        writes: "RPUSH k second third;LPUSH k first",
        reads: "LRANGE k 0 -1",
        replies: "*3 first second third",
    },
    Scenario {
        name: "stream",
        kind: Kind::Stream,
        writes: "XADD k 1-2 field value;XADD k 3-4 a b;XADD k 5-6 field LONG;XDEL k 3-4",
        reads: "XRANGE k - +",
        replies: "*2 *2 1-2 *2 field value *2 5-6 *2 field LONG",
    },
    Scenario {
        name: "stream.groups",
        kind: Kind::Stream,
        writes: "XADD k 1-2 field value;XGROUP CREATE k idle $;XGROUP CREATE k busy 0;\
                 XREADGROUP GROUP busy worker STREAMS k >;XCLAIM k busy other 0 1-2 IDLE 7 RETRYCOUNT 8",
        reads: "XPENDING k busy - + 9;XPENDING k busy - + 9 other;XPENDING k busy - + 9 worker",
        replies: "*1 *4 1-2 other :7 :8 *1 *4 1-2 other :7 :8 *0",
    },
    Scenario {
        name: "hyperloglog",
        kind: Kind::String,
        writes: "PFADD k first second third",
        reads: "PFCOUNT k",
        replies: ":3",
    },
    Scenario {
        name: "bitmap",
        kind: Kind::String,
        writes: "SETBIT k 9 1",
        reads: "BITPOS k 1",
        replies: ":9",
    },
];

fn expand(text: &str) -> String {
    text.replace("LONG", &"l".repeat(130)).replace("HUGE", &"h".repeat(1030))
}

fn commands(lines: &str) -> Vec<CallPart> {
    let command = |line| CallPart::Command {
        database: Database::default(),
        arguments: Arguments::of(&words(line)),
    };
    expand(lines).split(';').map(command).collect()
}

#[test]
fn the_rows_of_all_types_keep_their_bytes() {
    let kinds = Samples::of(SCENARIOS.map(|scenario| (scenario.name, scenario.kind)));
    every_variant!(kinds, Kind, [String, Hash, Set, SortedSet, List, Stream]);
    check("collections", |file| {
        for Scenario { name, kind, writes, reads, replies } in SCENARIOS {
            let (_, written) = run(commands(writes), &[]);
            assert_eq!(written.iter().find(|row| row.key == "k").map(|row| row.kind), Some(kind));
            let mut rows = Vec::new();
            for (at, row) in written.into_iter().enumerate() {
                let key = file.bytes(&format!("{name}.row{at}.key"), row.key).into();
                let value = file.bytes(&format!("{name}.row{at}"), row.value.unwrap()).into();
                rows.push(NewRow { key, value: Some(value), ..row });
            }
            let answer = String::from_utf8(run(commands(reads), &rows).0.to_vec()).unwrap();
            let lines: Vec<&str> = answer.lines().filter(|line| !line.starts_with('$')).collect();
            assert_eq!(lines.join(" "), expand(replies), "{name}");
        }
    });
}
