//! A Redis and several servers of Flotilla that get the same requests, and the comparison of their
//! replies.

use super::value::{Request, Value, request, shown};
use crate::kit::Client;
use crate::resp::script::Server;
use std::collections::BTreeSet;

/// `Err` describes a difference.
pub type Verdict<T = ()> = Result<T, String>;

/// A Lua script that runs the requests in `ARGV`, each preceded by its number of words, and returns
/// all replies.
const SCRIPT: &str = "local replies, at = {}, 1
    while at <= #ARGV do
        replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, at + ARGV[at]))
        at = at + ARGV[at] + 1
    end
    return replies";

/// How far two servers may disagree about the seconds that a key has left.
const SECONDS_APART_MAX: i64 = 60;

/// Named connections to the servers under comparison. The first connection is to the real Redis.
pub struct Servers {
    connections: Vec<(&'static str, Client)>,
}

impl Servers {
    pub fn connect(servers: &[(&'static str, Server)]) -> Servers {
        let open = |(name, server): &(_, Server)| (*name, Client::connect(server.address));
        Servers { connections: servers.iter().map(open).collect() }
    }

    fn receive(&mut self, server: usize) -> Value {
        Value::parse(&mut self.connections[server].1.reply().as_slice())
    }

    fn ask(&mut self, server: usize, request: &[Vec<u8>]) -> Value {
        self.connections[server].1.send_words(request);
        self.receive(server)
    }

    /// Sends `requests` as a pipeline; returns each server's reply to the last one.
    pub fn ask_all(&mut self, requests: &[Request]) -> Vec<Value> {
        for (_, connection) in &mut self.connections {
            requests.iter().for_each(|request| connection.send_words(request));
        }
        let servers = 0..self.connections.len();
        servers.filter_map(|server| requests.iter().map(|_| self.receive(server)).last()).collect()
    }

    /// Returns Redis' reply if all are equal.
    fn agree(&self, mut replies: Vec<Value>) -> Verdict<Value> {
        match replies.iter().position(|reply| *reply != replies[0]) {
            Some(odd) => Err(self.blame(odd, &replies[odd].contrast(&replies[0]))),
            None => Ok(replies.swap_remove(0)),
        }
    }

    fn blame(&self, server: usize, problem: &str) -> String {
        format!("with {}: {problem}", self.connections[server].0)
    }

    /// Compares the replies to one request.
    pub fn compare(&mut self, request: &Request) -> Verdict<Value> {
        let mut replies = self.ask_all(std::slice::from_ref(request));
        replies.iter_mut().for_each(|reply| reply.settle(request));
        self.agree(replies)
    }

    /// Compares the replies to requests that are sent without waiting.
    pub fn compare_pipeline(&mut self, requests: &[Request]) -> Verdict {
        for (_, connection) in &mut self.connections {
            requests.iter().for_each(|request| connection.send_words(request));
        }
        let servers = 0..self.connections.len();
        let all =
            |server| Value::Many(b'*', requests.iter().map(|_| self.receive(server)).collect());
        let replies = servers.map(all).collect();
        self.agree_on_each(requests, replies)
    }

    pub fn compare_transaction(&mut self, requests: &[Request]) -> Verdict {
        let replies = self.ask_all(&[&[request("MULTI")], requests, &[request("EXEC")]].concat());
        self.agree_on_each(requests, replies)
    }

    /// Compares the replies of a script that sends `requests`, and declares `keys`.
    pub fn compare_script(&mut self, keys: &[Vec<u8>], requests: &[Request]) -> Verdict {
        let mut call = vec![b"EVAL".to_vec(), SCRIPT.into(), keys.len().to_string().into()];
        call.extend_from_slice(keys);
        for request in requests {
            call.push(request.len().to_string().into());
            call.extend_from_slice(request);
        }
        let mut replies = self.ask_all(&[call]);
        replies.iter_mut().for_each(Value::settle_overflows);
        self.agree_on_each(requests, replies)
    }

    fn agree_on_each(&self, requests: &[Request], mut replies: Vec<Value>) -> Verdict {
        for reply in &mut replies {
            reply.parts_mut().iter_mut().zip(requests).for_each(|(part, it)| part.settle(it));
        }
        self.agree(replies).map(drop)
    }

    /// Checks a request that picks elements at random: all servers return the same number of
    /// elements, which exist, and which are distinct unless the count is negative.
    pub fn compare_pick(&mut self, pick: &Request) -> Verdict {
        let (key, width) = (&pick[1], if pick.len() == 4 { 2 } else { 1 });
        let (listing, listed_width) = match pick[0][0] {
            b'S' => ("SMEMBERS", 1),
            b'H' => ("HGETALL", 2),
            _ => ("ZRANGE 0 -1 WITHSCORES", 2),
        };
        let all = self.ask(0, &on_key(listing, key));
        let all = all.leaves();
        let all: BTreeSet<_> = all.chunks(listed_width).map(|it| &it[..width]).collect();
        let replies = self.ask_all(std::slice::from_ref(pick));
        self.agree(replies.iter().map(Value::shape).collect())?;
        let may_repeat = pick.get(2).is_some_and(|count| count.starts_with(b"-"));
        for (server, reply) in replies.iter().enumerate() {
            let leaves = reply.leaves();
            let picked: BTreeSet<_> = leaves.chunks(width).collect();
            if !picked.is_subset(&all) || (!may_repeat && picked.len() * width != leaves.len()) {
                return Err(self.blame(server, &format!("{reply} has strangers or repetitions")));
            }
            if pick[0] == b"SPOP" && server > 0 && picked.len() < all.len() {
                self.exchange(server, key, &leaves, &replies[0].leaves())?;
            }
        }
        Ok(())
    }

    /// Makes a set look as if `SPOP` had taken the members `wanted` instead of `taken`.
    fn exchange(
        &mut self,
        server: usize,
        key: &[u8],
        taken: &[&[u8]],
        wanted: &[&[u8]],
    ) -> Verdict {
        for (command, members) in [("SADD", taken), ("SREM", wanted)] {
            let mut change = on_key(command, key);
            change.extend(members.iter().map(|member| member.to_vec()));
            if !members.is_empty()
                && self.ask(server, &change).integer() != Some(taken.len() as i64)
            {
                return Err(self.blame(server, "other members were removed than returned"));
            }
        }
        Ok(())
    }

    /// Runs a scan to its end on each server, and compares the results.
    pub fn compare_scan(&mut self, scan: &Request) -> Verdict {
        let servers = 0..self.connections.len();
        let found = servers.map(|server| self.scan(server, scan.clone())).collect();
        self.agree(found).map(drop)
    }

    fn scan(&mut self, server: usize, mut scan: Request) -> Value {
        let (place, width) = match scan[0].as_slice() {
            b"SCAN" => (1, 1),
            b"SSCAN" => (2, 1),
            _ => (2, 2),
        };
        let mut found = BTreeSet::new();
        loop {
            let reply = self.ask(server, &scan);
            let [cursor, page] = reply.parts() else { return reply };
            found.extend(page.parts().chunks(width).map(|it| Value::Many(b'*', it.to_vec())));
            if cursor.bytes() == b"0" {
                return Value::Many(b'*', found.into_iter().collect());
            }
            scan[place] = cursor.bytes().to_vec();
        }
    }

    /// Compares all keys of the selected database. Returns the most elements that one of them has.
    pub fn compare_content(&mut self) -> Verdict<usize> {
        let mut elements_max = 0;
        self.compare(&request("DBSIZE")).map_err(|problem| format!("DBSIZE {problem}"))?;
        for key in self.compare(&request("KEYS *"))?.parts() {
            let elements = self.compare_key(key.bytes());
            elements_max = elements_max.max(elements.map_err(|it| format!("the key {key} {it}"))?);
        }
        Ok(elements_max)
    }

    fn compare_key(&mut self, key: &[u8]) -> Verdict<usize> {
        let seconds = self.ask_all(&[on_key("TTL", key)]);
        let left = |server: usize| seconds[server].integer().unwrap_or(i64::from(i32::MIN));
        let is_odd = |server: &usize| (left(*server) - left(0)).abs() > SECONDS_APART_MAX;
        if let Some(odd) = (1..seconds.len()).find(is_odd) {
            return Err(self.blame(odd, &format!("TTL {}", seconds[odd].contrast(&seconds[0]))));
        }
        let (listing, length) = match self.compare(&on_key("TYPE", key))?.bytes() {
            b"string" => return self.compare(&on_key("GET", key)).map(|_| 1),
            b"hash" => (on_key("HGETALL", key), "HLEN"),
            b"set" => (on_key("SMEMBERS", key), "SCARD"),
            b"zset" => (on_key("ZRANGE 0 -1 WITHSCORES", key), "ZCARD"),
            b"list" => (on_key("LRANGE 0 -1", key), "LLEN"),
            _ => ([request("XINFO"), on_key("STREAM FULL COUNT 0", key)].concat(), "XLEN"),
        };
        let encoding = self.compare(&[request("OBJECT"), on_key("ENCODING", key)].concat())?;
        let compared = if matches!(encoding.bytes(), b"listpack" | b"intset") {
            // Small collections have an order on which programs have come to rely.
            let replies = self.ask_all(std::slice::from_ref(&listing));
            self.agree(replies)
        } else {
            self.compare(&listing)
        };
        compared.map_err(|problem| format!("in {} {problem}", shown(&listing)))?;
        Ok(self.compare(&on_key(length, key))?.integer().unwrap_or(0) as usize)
    }
}

/// The words of `text`, with `key` inserted after the first.
pub fn on_key(text: &str, key: &[u8]) -> Request {
    let mut words = request(text);
    words.insert(1, key.to_vec());
    words
}
