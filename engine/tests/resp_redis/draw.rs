//! Random requests from patterns. The same seed gives the same ones.

use super::value::Request;
use crate::kit::in_database;
use std::collections::{BTreeSet, HashMap};

/// The split keys of eight shards.
pub const BORDERS: [&str; 7] = ["c", "f", "i", "l", "o", "r", "u"];

/// For each type the first letters of its keys: two share a shard, the others do not.
const KEYS: [(&str, [char; 4]); 6] = [
    ("string", ['a', 'b', 'j', 'v']),
    ("hash", ['d', 'e', 'm', 'a']),
    ("set", ['g', 'h', 'p', 'd']),
    ("zset", ['j', 'k', 's', 'g']),
    ("list", ['m', 'n', 'v', 'j']),
    ("stream", ['p', 'q', 'a', 's']),
];

/// The odd words that are put into deliberately malformed requests.
const ODD_WORDS: [&str; 14] = [
    "x",
    "-1",
    "0",
    "1.5",
    "01",
    "+1",
    "(",
    "nan",
    "inf",
    "COUNT",
    "WITHSCORES",
    "9223372036854775807",
    "-9223372036854775807",
    "9223372036854775808",
];

const ODD_MEMBERS: [&[u8]; 8] =
    [b"", b"007", b"-0", b"1.5", b"two words", b"\r\n", b"zero\0byte", b"\xff\xfe"];

const ODD_SCORES: [&str; 8] = ["inf", "-inf", "+inf", "0.1", "1e300", "-1e-7", "1e19", "3.0"];

/// Large collections draw from this many members.
const MANY: usize = 4000;

/// The number of keys to which each pattern of `SORT` refers.
const SORT_KEYS: usize = 12;

/// The first letters of the sorted sets whose members have equal scores.
const LEXICAL: [char; 2] = ['b', 't'];

/// All keys that requests are meant for, as they are stored in databases 0 and 1.
pub fn all_keys() -> BTreeSet<Vec<u8>> {
    let typed = KEYS.iter().flat_map(|(kind, letters)| letters.map(|it| format!("{it}:{kind}")));
    let lexical = LEXICAL.map(|letter| format!("{letter}:lexical"));
    let sorted = (0..SORT_KEYS).flat_map(|n| [format!("weight:{n}"), format!("record:{n}")]);
    let keys = typed.chain(lexical).chain(sorted).chain(ODD_WORDS.map(str::to_owned));
    keys.flat_map(|key| [in_database(1, key.as_bytes()), key.into_bytes()]).collect()
}

/// The generator of all random requests.
pub struct Draw {
    state: u64,
    /// The number of stream ids issued. Ids grow across all streams, so that they still ascend
    /// after a `RENAME`.
    ids_given: usize,
    ids: HashMap<Vec<u8>, Vec<usize>>,
    /// The key that was drawn last, and the type that it is meant for.
    key: Vec<u8>,
    kind: usize,
}

impl Draw {
    pub fn new(seed: u64) -> Draw {
        Draw { state: seed, ids_given: 0, ids: HashMap::new(), key: Vec::new(), kind: 0 }
    }

    pub fn below(&mut self, limit: usize) -> usize {
        // SplitMix64.
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.state ^ self.state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ mixed >> 31) % limit as u64) as usize
    }

    pub fn one_in(&mut self, cases: usize) -> bool {
        self.below(cases) == 0
    }

    pub fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    /// A random request from one of `patterns`.
    pub fn request(&mut self, patterns: &[&str]) -> Request {
        let (pattern, mut request) = (self.pick(patterns), Request::new());
        self.expand(pattern.trim_start_matches('!'), &mut request);
        // An argument may become a key, and unlike Redis, Flotilla refuses empty and long keys.
        let has_plain_words = request.iter().all(|word| (1..1000).contains(&word.len()));
        if !pattern.starts_with('!') && has_plain_words && self.one_in(12) {
            let (place, odd) = (1 + self.below(request.len() - 1), self.pick(&ODD_WORDS));
            match self.below(4) {
                0 => drop(request.remove(place)),
                1 => request.push(odd.into()),
                _ => request[place] = odd.into(),
            }
        }
        request
    }

    fn expand(&mut self, mut pattern: &str, request: &mut Request) {
        while let Some(first) = pattern.chars().next() {
            let end = end_of_part(pattern);
            let (part, times) = match first {
                '[' => (&pattern[1..end - 1], self.below(2)),
                '{' if pattern.starts_with("{{") => (&pattern[2..end - 2], 100 + self.below(1400)),
                '{' => (&pattern[1..end - 1], self.below(4)),
                _ => {
                    let word = self.pick(&pattern[..end].split('|').collect::<Vec<_>>());
                    let name = word.strip_prefix('<').and_then(|word| word.strip_suffix('>'));
                    request.push(name.map_or_else(|| word.into(), |name| self.argument(name)));
                    ("", 0)
                }
            };
            (0..times).for_each(|_| self.expand(part, request));
            pattern = pattern[end..].trim_start();
        }
    }

    fn argument(&mut self, name: &str) -> Vec<u8> {
        match name {
            "string" | "hash" | "set" | "zset" | "list" | "stream" => self.key_for(&[name]),
            "key" => self.key_for(&KEYS.map(|(kind, _)| kind)),
            "alike" => self.key_for(&[KEYS[self.kind].0]),
            "scored" => self.key_for(&["zset", "zset", "set"]),
            "ordered" => self.key_for(&["list", "zset"]),
            "sortable" => self.key_for(&["list", "zset", "set"]),
            "member" | "value" => self.member(),
            "border" => match self.pick(b"[[((-+") {
                sign @ (b'-' | b'+') => vec![sign],
                sign => [vec![sign], self.member()].concat(),
            },
            _ => self.word(name).into_bytes(),
        }
    }

    fn word(&mut self, name: &str) -> String {
        match name {
            "lexical" => format!("{}:lexical", self.pick(&LEXICAL)),
            "weight" | "record" => format!("{name}:{}", self.below(SORT_KEYS)),
            "one-of-many" => format!("m{}", self.below(MANY)),
            "group" => self.pick(&["workers", "workers", "audit"]).to_owned(),
            "consumer" => self.pick(&["ann", "bob", "bo"]).to_owned(),
            "seconds" => (100_000 + self.below(1_000_000_000)).to_string(),
            "idle" => self.pick(&["0", "0", "-5", "43200000"]).to_owned(),
            "integer" if self.one_in(30) => self.pick(&[i64::MAX, i64::MIN, 1 << 40]).to_string(),
            "integer" => (self.below(15) as i64 - 3).to_string(),
            "count" if !self.one_in(8) => self.below(6).to_string(),
            "count" | "length" => self.pick_below(&[20, 300, MANY]).to_string(),
            "index" => {
                let distance = self.pick_below(&[2, 4, 8, 8, 100, 2000]) as i64;
                (distance * self.pick(&[1, -1])).to_string()
            }
            "step" => self.pick(&["1", "2", "0.5", "-1.25", "0.1", "3e2"]).to_owned(),
            "score" if self.one_in(12) => self.pick(&ODD_SCORES).to_owned(),
            "score" => ((self.pick_below(&[30, 30, 4 * MANY]) as f64 - 10.0) / 4.0).to_string(),
            "bound" if self.one_in(3) => self.pick(&["-inf", "+inf"]).to_owned(),
            "bound" => format!("{}{}", self.pick(&["", "("]), self.word("score")),
            "from" => format!("{}{}", self.pick(&["", "("]), self.word("id")),
            "new-id" | "id" => self.id(name == "new-id"),
            _ => panic!("patterns have no argument <{name}>"),
        }
    }

    fn pick_below(&mut self, limits: &[usize]) -> usize {
        let limit = self.pick(limits);
        self.below(limit)
    }

    /// A key that is meant for one of `kinds`; now and then one for any type.
    fn key_for(&mut self, kinds: &[&str]) -> Vec<u8> {
        let wanted = self.pick(kinds);
        self.kind = KEYS.iter().position(|(kind, _)| *kind == wanted).expect("a type");
        if self.one_in(40) {
            self.kind = self.below(KEYS.len());
        }
        let (kind, letters) = KEYS[self.kind];
        self.key = format!("{}:{kind}", self.pick(&letters)).into_bytes();
        self.key.clone()
    }

    fn member(&mut self) -> Vec<u8> {
        match self.below(40) {
            // Long members that differ only at their end.
            0 => {
                let start = vec![b'L'; self.pick(&[63, 64, 300, 1500, 6000])];
                [start, vec![self.pick(b"ab")]].concat()
            }
            1 | 2 => self.pick(&ODD_MEMBERS).to_vec(),
            3..10 => self.word("one-of-many").into_bytes(),
            10..22 => self.word("integer").into_bytes(),
            _ => format!("m{}", self.below(10)).into_bytes(),
        }
    }

    /// A stream id for the key that was drawn last: a new id if `is_new`, otherwise mostly one that
    /// was issued for this key before.
    fn id(&mut self, is_new: bool) -> String {
        let back = self.pick_below(&[4, 10, 30, 1000]);
        let known = self.ids.entry(self.key.clone()).or_default();
        if is_new {
            self.ids_given += 1;
            known.push(self.ids_given);
        }
        let place = known.len().checked_sub(if is_new { 1 } else { 1 + back });
        let number = place.map_or(back, |place| known[place]);
        let (ms, sequence) = (number / 3, number % 3);
        match self.below(10) {
            0 if is_new => format!("{ms}-*"),
            1 if sequence == 0 || !is_new => ms.to_string(),
            _ => format!("{ms}-{sequence}"),
        }
    }

    /// Requests that add many entries to one stream.
    pub fn many_entries(&mut self) -> Vec<Request> {
        let key = self.key_for(&["stream"]);
        let add = |_| {
            let mut request = vec![b"XADD".to_vec(), key.clone()];
            self.expand("<new-id> <member> <value>", &mut request);
            request
        };
        (0..400).map(add).collect()
    }
}

/// Where the word or the bracket at the start of `pattern` ends.
fn end_of_part(pattern: &str) -> usize {
    let mut depth = 0;
    let is_end = |byte: u8| {
        depth += i32::from(b"[{".contains(&byte)) - i32::from(b"]}".contains(&byte));
        depth == 0 && byte == b' '
    };
    pattern.bytes().position(is_end).unwrap_or(pattern.len())
}
