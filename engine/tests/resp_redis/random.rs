//! Random requests of all types for a Redis and for Flotilla, and a report of their differences.

use super::draw::Draw;
use super::patterns::{ANYWHERE, BLOCKING, BULK, PICKS, SCANS};
use super::servers::{Servers, Verdict, on_key};
use super::value::{Request, request, shown};

/// The whole content is compared after this many requests, so that a difference is found near its
/// cause.
const REQUESTS_BETWEEN_COMPARISONS: usize = 1000;

/// A run ends at this many differences.
const DIFFERENCES_MAX: usize = 10;

/// The results of a run.
#[derive(Default)]
pub struct Report {
    pub differences: Vec<String>,
    /// How many of the requests that were sent alone succeeded, and how many were refused.
    pub succeeded: usize,
    pub refused: usize,
    /// The size of the largest collection that was compared.
    pub elements_max: usize,
}

struct Run {
    servers: Servers,
    draw: Draw,
    patterns: Vec<&'static str>,
    /// The number of requests so far.
    sent: usize,
    /// The requests since the content was last compared. Those of the current step begin at
    /// `step_start`.
    recent: Vec<Request>,
    step_start: usize,
    is_in_other_database: bool,
    report: Report,
}

/// Sends about `count` requests, which `seed` determines.
pub fn run(servers: Servers, seed: u64, count: usize) -> Report {
    let mut run = Run {
        servers,
        draw: Draw::new(seed),
        patterns: ANYWHERE.concat(),
        sent: 0,
        recent: Vec::new(),
        step_start: 0,
        is_in_other_database: false,
        report: Report::default(),
    };
    while run.sent < count && run.report.differences.len() < DIFFERENCES_MAX {
        let mut verdict = run.step();
        if run.recent.len() >= REQUESTS_BETWEEN_COMPARISONS || run.sent >= count {
            verdict = verdict.and_then(|()| run.compare_content());
        }
        if let Err(difference) = verdict {
            run.record(&difference);
        }
    }
    run.report
}

impl Run {
    fn step(&mut self) -> Verdict {
        self.step_start = self.recent.len();
        // On most servers the other database lies in one shard, so visits are short.
        if self.draw.one_in(if self.is_in_other_database { 15 } else { 200 }) {
            self.select(!self.is_in_other_database);
        }
        match self.draw.below(1000) {
            0..10 => {
                let hello = self.next(&["!HELLO 2|3"]);
                self.servers.ask_all(&[hello]);
                Ok(())
            }
            10..25 => {
                let request = self.next(BULK);
                self.servers.compare(&request).map(drop)
            }
            25..27 => {
                let requests = self.draw.many_entries();
                self.note(&requests[0]);
                self.servers.compare_transaction(&requests)
            }
            27..32 => self.trim_roughly(),
            32..60 => {
                let pick = self.next(PICKS);
                self.servers.compare_pick(&pick)
            }
            60..75 => {
                let scan = self.next(SCANS);
                self.servers.compare_scan(&scan)
            }
            75..135 => {
                let requests = self.several(true);
                self.servers.compare_transaction(&requests)
            }
            135..195 => {
                let requests = self.several(false);
                // Scripts may use keys that they do not declare.
                let keys = requests.iter().flatten().filter(|word| is_key(word));
                let keys: Vec<_> = keys.take(self.draw.pick(&[0, 1, 99, 99])).cloned().collect();
                self.servers.compare_script(&keys, &requests)
            }
            195..235 => {
                let requests = self.several(false);
                self.servers.compare_pipeline(&requests)
            }
            _ => self.single(),
        }
    }

    fn note(&mut self, request: &Request) {
        self.sent += 1;
        self.recent.push(request.clone());
    }

    fn next(&mut self, patterns: &[&str]) -> Request {
        let request = self.draw.request(patterns);
        self.note(&request);
        request
    }

    fn ordinary(&mut self) -> Request {
        let request = self.draw.request(&self.patterns);
        self.note(&request);
        request
    }

    fn several(&mut self, may_block: bool) -> Vec<Request> {
        let count = 1 + self.draw.below(5);
        let one = |_| match may_block && self.draw.one_in(5) {
            true => self.next(BLOCKING),
            false => self.ordinary(),
        };
        (0..count).map(one).collect()
    }

    fn single(&mut self) -> Verdict {
        let request = self.ordinary();
        let reply = self.servers.compare(&request)?;
        *if reply.is_error() { &mut self.report.refused } else { &mut self.report.succeeded } += 1;
        // Now and then delete a key that has the wrong type, or is a stream that accepts no more
        // ids. Otherwise such keys would accumulate.
        let text = reply.bytes();
        let is_stuck = text.starts_with(b"WRONGTYPE") || text.ends_with(b"stream top item");
        match request.iter().find(|word| is_key(word)) {
            Some(key) if is_stuck && self.draw.one_in(4) => {
                let delete = on_key("DEL", key);
                self.note(&delete);
                self.servers.compare(&delete).map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Tests `XTRIM` with `~`. How much it removes is unspecified, but never more than an exact
    /// trim.
    fn trim_roughly(&mut self) -> Verdict {
        let rough =
            self.next(&["!XTRIM <stream> MAXLEN ~ <length>", "!XTRIM <stream> MINID ~ <id>"]);
        let exact = rough.iter().filter(|word| *word != b"~").cloned().collect();
        let length = on_key("XLEN", &rough[1]);
        self.servers.ask_all(&[rough, exact]);
        self.servers.compare(&length).map(drop)
    }

    fn select(&mut self, other_database: bool) {
        self.is_in_other_database = other_database;
        self.servers.ask_all(&[request(if other_database { "SELECT 1" } else { "SELECT 0" })]);
    }

    fn compare_content(&mut self) -> Verdict {
        self.step_start = self.recent.len();
        for other_database in [true, false] {
            self.select(other_database);
            let elements = self.servers.compare_content()?;
            self.report.elements_max = self.report.elements_max.max(elements);
        }
        self.recent.clear();
        Ok(())
    }

    /// Records a difference with the requests that led to it, and resets all servers.
    fn record(&mut self, difference: &str) {
        let (before, step) = self.recent.split_at(self.step_start);
        let is_involved = |word: &Vec<u8>| {
            is_key(word)
                && (step.iter().flatten().any(|it| it == word)
                    || difference.contains(&*String::from_utf8_lossy(word)))
        };
        let related = before.iter().rev().filter(|request| request.iter().any(is_involved));
        let mut lines = vec![format!("at request {}: {difference}", self.sent)];
        lines.extend(step.iter().map(|request| format!("    request: {}", shown(request))));
        lines.extend(related.take(6).map(|request| format!("    earlier: {}", shown(request))));
        self.report.differences.push(lines.join("\n"));
        self.recent.clear();
        self.servers.ask_all(&[request("FLUSHALL")]);
    }
}

fn is_key(word: &[u8]) -> bool {
    word.get(1) == Some(&b':') && word[0].is_ascii_lowercase()
}
