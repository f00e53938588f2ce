//! A collection as a list of numbered elements, from which its writes and all expected replies are derived.

use super::expected::{Expected, OK, Script, array, bulk, integer, strings};
use crate::released::history::YEAR_2100;
use std::ops::Range;

/// The number of the first element that a check adds. Writers use lower ones.
const ADDED_FIRST: u32 = 9000;

/// Lua scripts that read a stream's consumer groups without the idle times, which depend on the
/// date.
const GROUPS: &str = "local r = {} for i, g in ipairs(redis.call('XINFO', 'GROUPS', KEYS[1])) do \
    r[i] = table.concat({g[2], g[4], g[6], g[8], g[10]}, ' ') end return r";
const CONSUMERS: &str = "local r = {} for i, c in ipairs(redis.call('XINFO', 'CONSUMERS', KEYS[1], 'workers')) do \
    r[i] = c[2] .. ' ' .. c[4] end return r";
const PENDING: &str = "local r = {} for i, p in ipairs(redis.call('XPENDING', KEYS[1], 'workers', '-', '+', 999)) do \
    r[i] = p[1] .. ' ' .. p[2] .. ' ' .. p[4] end return r";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    Hash,
    Set,
    SortedSet,
    List,
    Stream,
}

impl Type {
    pub const ALL: [Type; 5] = [Type::Hash, Type::Set, Type::SortedSet, Type::List, Type::Stream];

    /// The reply of `TYPE`.
    pub fn name(self) -> &'static str {
        ["hash", "set", "zset", "list", "stream"][self as usize]
    }
}

#[derive(Clone)]
pub struct Collection {
    pub database: u8,
    pub key: String,
    pub expires: bool,
    kind: Type,
    /// The numbers of the elements in ascending order, which is also the order of scores, list
    /// positions and stream ids.
    elements: Vec<u32>,
    /// For a stream, the number of entries at its creation. The group `workers` has read half of
    /// them, and one more.
    created: u32,
}

fn member(n: u32) -> String {
    format!("member-{n:04}-of-a-collection")
}

fn value(n: u32) -> String {
    format!("value-{n}")
}

fn score(n: u32) -> String {
    (f64::from(n) / 2.0 - 10.0).to_string()
}

fn id(n: u32) -> String {
    format!("{n}-1")
}

fn entries(numbers: &[u32]) -> String {
    array(numbers.iter().map(|n| array([bulk(id(*n)), strings(["field".to_owned(), value(*n)])])))
}

fn words(numbers: &[u32], word: impl Fn(u32) -> String) -> String {
    numbers.iter().map(|n| word(*n)).collect::<Vec<_>>().join(" ")
}

impl Collection {
    /// A collection of `count` elements, at least six, in database 0 and without expiry.
    pub fn new(kind: Type, key: impl Into<String>, count: u32) -> Collection {
        let (key, elements) = (key.into(), (0..count).collect());
        Collection { database: 0, key, expires: false, kind, elements, created: count }
    }

    /// Places the collection in database 1, with an expiry in the year 2100.
    pub fn expiring_in_database_1(self) -> Collection {
        Collection { database: 1, expires: true, ..self }
    }

    /// The key of the collection's head row in the store.
    pub fn stored_key(&self) -> Vec<u8> {
        flotilla::server::resp::stored_key(self.database, self.key.as_bytes())
    }

    /// Adds `SELECT` for the collection's database to `script`.
    pub fn select<'s>(&self, script: &'s mut Script) -> &'s mut Script {
        script.ask(format!("SELECT {}", self.database), OK)
    }

    /// Adds the requests that create the collection to `script`.
    pub fn create(&self, script: &mut Script) {
        self.add(self.select(script), &self.elements, 0);
        if self.kind == Type::Stream {
            self.create_groups(script);
        }
        if self.expires {
            script.ask(format!("PEXPIREAT {} {YEAR_2100}", self.key), integer(1));
        }
    }

    /// Removes an element and appends ten, and adds the requests for that to `script`.
    pub fn edit(&mut self, script: &mut Script) {
        let removed = self.elements.remove(self.elements.len() - 2);
        self.remove(self.select(script), &[removed]);
        let next = self.elements.last().unwrap() + 1;
        let added: Vec<u32> = (next..next + 10).collect();
        self.add(script, &added, self.elements.len());
        self.elements.extend(added);
    }

    /// Adds the requests that insert the elements `numbers` to `script`. `before` is the number of
    /// elements so far.
    fn add(&self, script: &mut Script, numbers: &[u32], before: usize) {
        let (key, count) = (&self.key, numbers.len());
        let (command, arguments, reply) = match self.kind {
            Type::Hash => {
                ("HSET", words(numbers, |n| format!("{} {}", member(n), value(n))), count)
            }
            Type::Set => ("SADD", words(numbers, member), count),
            Type::SortedSet => {
                ("ZADD", words(numbers, |n| format!("{} {}", score(n), member(n))), count)
            }
            Type::List => ("RPUSH", words(numbers, member), before + count),
            Type::Stream => {
                // One transaction needs only one fsync of the journal.
                script.ask("MULTI", OK);
                for n in numbers {
                    script.ask(format!("XADD {key} {} field {}", id(*n), value(*n)), "+QUEUED\r\n");
                }
                script.ask("EXEC", strings(numbers.iter().map(|n| id(*n))));
                return;
            }
        };
        script.ask(format!("{command} {key} {arguments}"), integer(reply));
    }

    fn remove(&self, script: &mut Script, numbers: &[u32]) {
        let (command, arguments) = match self.kind {
            Type::Hash => ("HDEL", words(numbers, member)),
            Type::Set => ("SREM", words(numbers, member)),
            Type::SortedSet => ("ZREM", words(numbers, member)),
            Type::List => ("LREM", format!("1 {}", words(numbers, member))),
            Type::Stream => ("XDEL", words(numbers, id)),
        };
        script.ask(format!("{command} {} {arguments}", self.key), integer(numbers.len()));
    }

    /// Adds reads of the collection's whole content to `expected`, and further writes to the
    /// collection.
    pub fn expect(&self, expected: &mut Expected) {
        let Expected { content, change, undo } = expected;
        let key = &self.key;
        self.select(content).ask(format!("TYPE {key}"), format!("+{}\r\n", self.kind.name()));
        let expiry = if self.expires { integer(YEAR_2100) } else { integer(-1) };
        content.ask(format!("PEXPIRETIME {key}"), expiry);
        self.read(content);

        // A large collection gets enough elements to split a page.
        let count = (self.elements.len() as u32 / 4).min(30);
        let added: Vec<u32> = (ADDED_FIRST..ADDED_FIRST + count).collect();
        let (old, next) = (self.elements[2], self.elements[3]);
        self.add(self.select(change), &added, self.elements.len());
        self.select(undo);
        match self.kind {
            Type::Hash | Type::Set | Type::SortedSet => {
                self.remove(change, &[old]);
                self.remove(undo, &added);
                self.add(undo, &[old], 0);
            }
            Type::List => {
                self.remove(change, &[old]);
                let popped = strings(added.iter().rev().map(|n| member(*n)));
                undo.ask(format!("RPOP {key} {count}"), popped);
                let insert = format!("LINSERT {key} BEFORE {} {}", member(next), member(old));
                undo.ask(insert, integer(self.elements.len()));
            }
            Type::Stream => {
                self.consume(change, undo);
                self.remove(undo, &added);
            }
        }
    }

    fn read(&self, script: &mut Script) {
        let (key, all) = (&self.key, &self.elements[..]);
        let members = || strings(all.iter().map(|n| member(*n)));
        // Lookups by name depend on the hash of the name, and those by rank on the counts in the tree.
        let some: Vec<u32> = all.iter().copied().step_by(all.len() / 5).collect();
        let (names, middle) = (words(&some, member), all.len() / 2);
        let length = ["HLEN", "SCARD", "ZCARD", "LLEN", "XLEN"][self.kind as usize];
        script.ask(format!("{length} {key}"), integer(all.len()));
        match self.kind {
            Type::Hash => {
                let values = strings(all.iter().map(|n| value(*n)));
                script.ask(format!("HMGET {key} {}", words(all, member)), values);
            }
            Type::Set => {
                script.ask_marked(format!("SMEMBERS {key}"), "<set", members());
                script.ask(
                    format!("SMISMEMBER {key} {names}"),
                    array(some.iter().map(|_| integer(1))),
                );
            }
            Type::SortedSet => {
                let scored = strings(all.iter().flat_map(|n| [member(*n), score(*n)]));
                script.ask(format!("ZRANGE {key} 0 -1 WITHSCORES"), scored);
                script
                    .ask(format!("ZMSCORE {key} {names}"), strings(some.iter().map(|n| score(*n))));
                script.ask(format!("ZRANK {key} {}", member(all[middle])), integer(middle));
            }
            Type::List => {
                script.ask(format!("LRANGE {key} 0 -1"), members());
                script.ask(format!("LINDEX {key} {middle}"), bulk(member(all[middle])));
            }
            Type::Stream => {
                script.ask(format!("XRANGE {key} - +"), entries(all));
                self.read_groups(script);
            }
        }
    }
}

/// The consumer groups of a stream. In the group `workers`, `ann` has read the first half of the entries and has
/// acknowledged the first one, `bob` has got the next entry twice, and `idle` has read nothing. The group `late` begins
/// at the end.
impl Collection {
    fn pending_of_ann(&self) -> Range<u32> {
        1..self.pending_of_bob()
    }

    fn pending_of_bob(&self) -> u32 {
        self.created / 2
    }

    fn read_group(&self, script: &mut Script, consumer: &str, numbers: &[u32]) {
        let (key, count) = (&self.key, numbers.len());
        let request = format!("XREADGROUP GROUP workers {consumer} COUNT {count} STREAMS {key} >");
        script.ask(request, array([array([bulk(key), entries(numbers)])]));
    }

    fn claim(&self, script: &mut Script, consumer: &str, n: u32, options: &str) {
        let request = format!("XCLAIM {} workers {consumer} 0 {} {options}", self.key, id(n));
        script.ask(request, strings([id(n)]));
    }

    fn create_groups(&self, script: &mut Script) {
        let (key, bob) = (&self.key, self.pending_of_bob());
        script.ask(format!("XGROUP CREATE {key} workers 0"), OK);
        script.ask(format!("XGROUP CREATE {key} late $ ENTRIESREAD {}", self.created), OK);
        self.read_group(script, "ann", &self.elements[..bob as usize]);
        self.read_group(script, "bob", &[bob]);
        self.claim(script, "bob", bob, "RETRYCOUNT 2 JUSTID");
        script.ask(format!("XACK {key} workers {}", id(0)), integer(1));
        script.ask(format!("XGROUP CREATECONSUMER {key} workers idle"), integer(1));
    }

    fn read_groups(&self, script: &mut Script) {
        let eval = |source: &str| format!("EVAL \"{source}\" 1 {}", self.key);
        let (ann, bob) = (self.pending_of_ann(), self.pending_of_bob());
        let late = format!("late 0 0 {} {}", id(self.created - 1), self.created);
        let workers = format!("workers 3 {} {} {}", ann.len() + 1, id(bob), bob + 1);
        script.ask(eval(GROUPS), strings([late, workers]));
        script.ask(eval(CONSUMERS), strings([&format!("ann {}", ann.len()), "bob 1", "idle 0"]));
        let pending = ann.map(|n| format!("{} ann 1", id(n))).chain([format!("{} bob 2", id(bob))]);
        script.ask(eval(PENDING), strings(pending));
    }

    /// A new consumer reads the next entry and claims a pending one.
    fn consume(&self, change: &mut Script, undo: &mut Script) {
        let (key, bob) = (&self.key, self.pending_of_bob());
        let next = self.elements[bob as usize + 1];
        self.read_group(change, "new", &[next]);
        self.claim(change, "new", 1, "JUSTID");
        self.claim(undo, "ann", 1, "JUSTID");
        undo.ask(format!("XGROUP DELCONSUMER {key} workers new"), integer(1));
        undo.ask(format!("XGROUP SETID {key} workers {} ENTRIESREAD {}", id(bob), bob + 1), OK);
    }
}
