//! Writes ever new keys that expire, and reads some of them before and after their time.
//!
//! Most keys are never read, so the servers must remove them unasked, or their disks grow.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::step::{Client, Problem, acknowledged, connection, numbered_value, value_of};
use crate::clients::rotation::{RotatingConnection, Servers};
use crate::load::resp::Reply;

const LIFETIME: Duration = Duration::from_secs(60);
/// How far a shard's clock may be from this program's.
const TOLERANCE: Duration = Duration::from_secs(5);
/// One in so many keys is read.
const KEYS_PER_CHECK: u64 = 8;

struct WrittenKey {
    number: u64,
    sent: Instant,
    acknowledged: Instant,
}

pub struct Expiry {
    slot: usize,
    next: u64,
    /// Keys that are yet to be read while they exist, and those that are yet to be read after that.
    young: VecDeque<WrittenKey>,
    old: VecDeque<WrittenKey>,
    connection: RotatingConnection,
}

impl Expiry {
    pub fn new(slot: usize, servers: Servers) -> Expiry {
        Expiry {
            slot,
            next: 0,
            young: VecDeque::new(),
            old: VecDeque::new(),
            connection: connection(servers),
        }
    }
}

impl Client for Expiry {
    const LOAD: &'static str = "expiring keys";

    async fn step(&mut self) -> Result<(), Problem> {
        let key = |number: u64| {
            [&[(number * 37 % 251) as u8], format!("expiring{}:{number}", self.slot).as_bytes()]
                .concat()
        };
        let wrong = |number, what| {
            Err(Problem::Violation(format!("{} {what}", key(number).escape_ascii())))
        };
        let open = self.connection.get().await?;
        if let Some(young) = self.young.front().filter(|it| it.sent.elapsed() > LIFETIME / 2) {
            let value = value_of(open.get(&key(young.number)).await)?;
            if value != Some(numbered_value(young.number))
                && young.sent.elapsed() < LIFETIME - TOLERANCE
            {
                return wrong(young.number, "is lost before its time");
            }
            self.old.extend(self.young.pop_front());
        }
        if let Some(old) =
            self.old.front().filter(|it| it.acknowledged.elapsed() > LIFETIME + TOLERANCE)
        {
            if value_of(open.get(&key(old.number)).await)?.is_some() {
                return wrong(old.number, "has not expired");
            }
            self.old.pop_front();
        }
        self.next += 1;
        let (number, sent, seconds) = (self.next, Instant::now(), LIFETIME.as_secs().to_string());
        let command =
            [b"SET", &key(number)[..], &numbered_value(number), b"EX", seconds.as_bytes()];
        acknowledged(
            open.write(&command, |reply| matches!(reply, Reply::Simple(b"OK")).then_some(()))
                .await
                .0,
        )?;
        if number.is_multiple_of(KEYS_PER_CHECK) {
            self.young.push_back(WrittenKey { number, sent, acknowledged: Instant::now() });
        }
        Ok(())
    }
}
