//! The keys of the load: four families, spread over all shards.

use rand::RngExt;
use rand::rngs::SmallRng;

use crate::load::keys::shard_prefix;

/// Families of keys by their operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// Keys that are written, read and deleted.
    Register,
    /// Keys that are acquired if free, read and deleted.
    Lock,
    /// Counters that are incremented without retries.
    Tally,
    /// Counters whose increments are retried until acknowledged.
    Ledger,
}

impl Family {
    const ALL: [Family; 4] = [Family::Register, Family::Lock, Family::Tally, Family::Ledger];
}

/// How many out of four requests use a family's hot keys, to cause contention.
const HOT_OF_FOUR: u32 = 3;

/// All keys of a load.
#[derive(Clone, Copy, Debug)]
pub struct Keys {
    clients: u64,
    shards: u32,
}

impl Keys {
    /// Keys for this many clients and shards.
    pub fn new(clients: u64, shards: u32) -> Keys {
        Keys { clients, shards }
    }

    /// Number of keys in a family, and number of hot ones.
    fn count(self, family: Family) -> (u64, u64) {
        let shards = u64::from(self.shards);
        // Use at least twice as many keys as clients: with fewer, histories would take too long to
        // check.
        match family {
            Family::Register => (self.clients * 16, self.clients * 2),
            Family::Lock => (self.clients * 2, self.clients * 2),
            Family::Tally | Family::Ledger => (shards * 2, shards * 2),
        }
    }

    /// A random key, with its shard.
    pub fn draw(self, family: Family, random: &mut SmallRng) -> (u32, Vec<u8>) {
        let (all, hot) = self.count(family);
        let below = if random.random_ratio(HOT_OF_FOUR, 4) { hot } else { all };
        self.key(family, random.random_range(0..below))
    }

    fn key(self, family: Family, number: u64) -> (u32, Vec<u8>) {
        let shard = (number % u64::from(self.shards)) as u32;
        let letter = match family {
            Family::Register => 'r',
            Family::Lock => 'l',
            Family::Tally => 't',
            Family::Ledger => 'o',
        };
        let mut key = shard_prefix(shard, self.shards).to_vec();
        key.extend_from_slice(format!("{letter}{number:05}").as_bytes());
        (shard, key)
    }

    /// Every key.
    pub fn all(self) -> Vec<Vec<u8>> {
        let families = Family::ALL.into_iter();
        let all = families.flat_map(|family| {
            (0..self.count(family).0).map(move |number| self.key(family, number).1)
        });
        all.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;
    use std::collections::BTreeSet;

    #[test]
    fn drawn_keys_are_in_the_complete_list_and_cover_all_shards() {
        let keys = Keys::new(20, 8);
        let all: BTreeSet<Vec<u8>> = keys.all().into_iter().collect();
        assert_eq!(all.len(), keys.all().len(), "they differ");
        assert!(all.len() as u64 >= 2 * 20);
        let mut random = SmallRng::seed_from_u64(1);
        let mut shards = BTreeSet::new();
        for family in Family::ALL {
            for _ in 0..1_000 {
                let (shard, key) = keys.draw(family, &mut random);
                assert!(all.contains(&key));
                assert_eq!(key[..2], shard_prefix(shard, 8));
                shards.insert(shard);
            }
        }
        assert_eq!(shards.len(), 8);
    }
}
