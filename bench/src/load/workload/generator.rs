//! Generates the operations of each client.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::zipfian::{Zipfian, scramble};
use super::{Distribution, Values, Workload};
use crate::load::keys::KeyFormat;
use crate::load::target::{Operation, OperationKind};

/// Size of the buffers from which keys and values are sliced.
const ARENA_BYTES: usize = 16 << 10;

/// Keys that were inserted during a run; shared by all clients.
///
/// As in YCSB, a key is used by other operations only when its own insert and those of all keys
/// before it have completed.
#[derive(Debug)]
pub struct InsertCounter {
    /// The next key to insert.
    next: AtomicU64,
    /// All inserts below this key have completed.
    completed: AtomicU64,
    /// Completed inserts above `completed`.
    early: Mutex<BTreeSet<u64>>,
}

impl InsertCounter {
    /// Keys below `keys` exist already.
    pub fn new(keys: u64) -> InsertCounter {
        InsertCounter {
            next: AtomicU64::new(keys),
            completed: AtomicU64::new(keys),
            early: Mutex::default(),
        }
    }

    /// Number of keys that may be drawn.
    pub fn keys(&self) -> u64 {
        self.completed.load(Ordering::Relaxed)
    }

    fn take(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// The insert of key number `number` has completed, successfully or not.
    pub fn complete(&self, number: u64) {
        let mut early = self.early.lock().expect("no holder panics");
        early.insert(number);
        let mut completed = self.completed.load(Ordering::Relaxed);
        while early.remove(&completed) {
            completed += 1;
        }
        self.completed.store(completed, Ordering::Relaxed);
    }
}

/// The next operation of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NextOperation {
    /// The kind under which the operation is counted.
    pub kind: OperationKind,
    /// The request.
    pub operation: Operation,
    /// The key number of an insert, for [`InsertCounter::complete`] after the reply.
    pub insert: Option<u64>,
}

/// How the next key is drawn.
#[derive(Clone)]
enum KeyChooser {
    /// Ranks scattered over this many keys, some of which may not be inserted yet.
    Scrambled(Zipfian, u64),
    Uniform,
    Latest(Zipfian),
    /// The next position in the sequence, and the stride.
    Sequential(u64, u64),
}

/// Creates the generators of all clients.
pub struct Generators {
    workload: Workload,
    clients: u32,
    seed: u64,
    phase: u16,
    batch: u64,
    chooser: KeyChooser,
    pool: Bytes,
    inserted: Arc<InsertCounter>,
}

impl Generators {
    /// Creates generators of `workload` for `clients` clients, whose puts have `batch` keys each.
    /// The same `seed` gives the same operations, except that concurrent inserts extend the key
    /// range at different times. `phase` distinguishes runs against one store: different phases
    /// never write the same value.
    ///
    /// # Panics
    ///
    /// If `clients`, `batch` or the workload's number of keys is 0.
    pub fn new(
        workload: &Workload,
        clients: usize,
        batch: usize,
        seed: u64,
        phase: u16,
    ) -> Generators {
        assert!(
            clients > 0 && batch > 0 && workload.keys > 0,
            "clients, batch and keys must be positive"
        );
        let keys = workload.keys;
        let chooser = match workload.distribution {
            Distribution::Zipfian => {
                KeyChooser::Scrambled(Zipfian::scrambled(), keys + workload.expected_inserts())
            }
            Distribution::Uniform => KeyChooser::Uniform,
            Distribution::Latest => KeyChooser::Latest(Zipfian::new(keys.max(2) - 1)),
            Distribution::Sequential => KeyChooser::Sequential(0, clients as u64),
        };
        Generators {
            workload: workload.clone(),
            clients: u32::try_from(clients).expect("the number of clients fits into 32 bits"),
            seed,
            phase,
            batch: batch as u64,
            chooser,
            pool: Values::pool(workload.value_bytes),
            inserted: Arc::new(InsertCounter::new(keys)),
        }
    }

    /// The keys inserted so far.
    pub fn inserted(&self) -> &Arc<InsertCounter> {
        &self.inserted
    }

    /// The operations of client number `client`.
    ///
    /// # Panics
    ///
    /// If there is no such client.
    pub fn client(&self, client: u32) -> Generator {
        assert!(client < self.clients, "clients are counted from 0");
        let mut sum = 0.0;
        let mix = self.workload.mix.iter().map(|(kind, share)| {
            sum += share;
            (*kind, sum)
        });
        let mix = mix.collect();
        let chooser = match &self.chooser {
            KeyChooser::Sequential(_, step) => KeyChooser::Sequential(client.into(), *step),
            other => other.clone(),
        };
        let first_sequence = u64::from(self.phase) << 48;
        let (bytes, pool) = (self.workload.value_bytes, self.pool.clone());
        // Multiply the seed, so that adjacent seeds and client numbers do not produce the same
        // streams.
        let seed = self.seed.wrapping_mul(0x2545_f491_4f6c_dd1d) ^ u64::from(client);
        Generator {
            mix,
            chooser,
            random: SmallRng::seed_from_u64(seed),
            values: Values::new(client, first_sequence, bytes, pool),
            arena: BytesMut::new(),
            key: BytesMut::new(),
            inserted: Arc::clone(&self.inserted),
            scan_rows_max: self.workload.scan_rows_max,
            key_format: self.workload.key_format,
            batch: self.batch,
        }
    }
}

/// The endless sequence of operations of one client.
pub struct Generator {
    /// The kinds of operations with their cumulative shares.
    mix: Vec<(OperationKind, f64)>,
    chooser: KeyChooser,
    random: SmallRng,
    values: Values,
    arena: BytesMut,
    key: BytesMut,
    inserted: Arc<InsertCounter>,
    scan_rows_max: u32,
    key_format: KeyFormat,
    batch: u64,
}

impl Generator {
    /// The next operation.
    pub fn plan(&mut self) -> NextOperation {
        let kind = self.kind();
        let mut insert = None;
        let operation = match kind {
            OperationKind::Get => Operation::Get { key: self.drawn_key() },
            OperationKind::Put if self.batch > 1 => {
                let number = self.draw();
                self.put_group(number)
            }
            OperationKind::Put => {
                let number = self.draw();
                self.put(number)
            }
            OperationKind::Insert => {
                let number = self.inserted.take();
                insert = Some(number);
                self.put(number)
            }
            OperationKind::Delete => Operation::Delete { key: self.drawn_key() },
            OperationKind::Scan => {
                let limit = self.random.random_range(1..=self.scan_rows_max);
                Operation::Scan { start: self.drawn_key(), limit }
            }
            OperationKind::ReadModifyWrite => {
                let (key, value) = (self.drawn_key(), self.value());
                Operation::ReadModifyWrite { key, value }
            }
            OperationKind::CompareAndSwap => {
                let (key, new) = (self.drawn_key(), self.value());
                Operation::CompareAndSwap { key, old: None, new }
            }
        };
        NextOperation { kind, operation, insert }
    }

    /// Puts key number `number`.
    pub fn put(&mut self, number: u64) -> Operation {
        Operation::Put { key: self.key(number), value: self.value() }
    }

    /// Puts the group of keys that contains key number `number`. Keys of a group are neighbours
    /// where the key format spreads keys.
    pub fn put_group(&mut self, number: u64) -> Operation {
        let first = number - number % self.batch;
        let last = (first + self.batch).min(self.inserted.keys());
        let pairs = (first..last).map(|number| (self.key(number), self.value())).collect();
        Operation::PutMany { pairs }
    }

    fn kind(&mut self) -> OperationKind {
        let (last, before) = self.mix.split_last().expect("a mix is not empty");
        if before.is_empty() {
            return last.0;
        }
        let at: f64 = self.random.random();
        before.iter().find(|(_, sum)| at < *sum).unwrap_or(last).0
    }

    /// Draws the number of an existing key.
    fn draw(&mut self) -> u64 {
        let keys = self.inserted.keys();
        match &mut self.chooser {
            KeyChooser::Uniform => self.random.random_range(0..keys),
            KeyChooser::Scrambled(zipfian, space) => loop {
                let key = scramble(zipfian.rank(self.random.random()), *space);
                if key < keys {
                    return key;
                }
            },
            KeyChooser::Latest(zipfian) => {
                let last = keys - 1;
                zipfian.grow(last);
                last - zipfian.rank(self.random.random()).min(last)
            }
            KeyChooser::Sequential(next, step) => {
                let key = *next % keys;
                *next += *step;
                key
            }
        }
    }

    fn drawn_key(&mut self) -> Bytes {
        let number = self.draw();
        self.key(number)
    }

    fn key(&mut self, number: u64) -> Bytes {
        self.key_format.write_grouped(number, self.batch, &mut self.key);
        self.reserve_arena(self.key.len());
        self.arena.extend_from_slice(&self.key);
        self.arena.split().freeze()
    }

    fn value(&mut self) -> Bytes {
        self.reserve_arena(self.values.bytes());
        self.values.write(&mut self.arena);
        self.arena.split().freeze()
    }

    /// Reserves arena space for one key or value, so that it is written without reallocation.
    fn reserve_arena(&mut self, bytes: usize) {
        if self.arena.capacity() < bytes {
            self.arena = BytesMut::with_capacity(bytes.max(ARENA_BYTES));
        }
    }
}

impl Iterator for Generator {
    type Item = Operation;

    fn next(&mut self) -> Option<Operation> {
        Some(self.plan().operation)
    }
}
