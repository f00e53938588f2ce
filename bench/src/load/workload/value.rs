//! Values that identify their writer.

use bytes::{BufMut, Bytes, BytesMut};
pub use flotilla_sim::judge::history::value_name::{VALUE_HEAD_BYTES, ValueName};

/// Size of the pool of filler bytes. The bytes after a value's header are a window into the pool,
/// at a varying position.
const POOL_BYTES: usize = 64 << 10;

/// Generates the values of one client.
pub struct Values {
    name: ValueName,
    bytes: usize,
    pool: Bytes,
}

impl Values {
    /// Incompressible bytes for values of up to `bytes` bytes, shared by all clients.
    pub fn pool(bytes: usize) -> Bytes {
        let mut pool = BytesMut::with_capacity(bytes + POOL_BYTES);
        let mut state = 0x9e37_79b9_7f4a_7c15_u64;
        while pool.len() < bytes + POOL_BYTES {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            pool.put_u64(state);
        }
        pool.freeze()
    }

    /// Values of `bytes` bytes by client number `client`, whose first write is number
    /// `first_sequence`.
    ///
    /// # Panics
    ///
    /// If `bytes` is below [`VALUE_HEAD_BYTES`], or `pool` was made for shorter values.
    pub fn new(client: u32, first_sequence: u64, bytes: usize, pool: Bytes) -> Values {
        assert!(bytes >= VALUE_HEAD_BYTES, "a value has {VALUE_HEAD_BYTES} bytes at least");
        assert!(pool.len() >= bytes + POOL_BYTES, "the pool was made for shorter values");
        let name = ValueName { client, sequence: first_sequence };
        Values { name, bytes, pool }
    }

    /// Length of a value.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends the next value to `out`.
    pub fn write(&mut self, out: &mut BytesMut) {
        let at = (self.name.sequence as usize).wrapping_mul(97) % POOL_BYTES;
        out.put_u32(self.name.client);
        out.put_u64(self.name.sequence);
        out.put_slice(&self.pool[at..at + self.bytes - VALUE_HEAD_BYTES]);
        self.name.sequence += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn values_identify_their_writes_and_are_unique() {
        let mut seen = BTreeSet::new();
        for client in 0..3 {
            let mut values = Values::new(client, 7, 100, Values::pool(100));
            for sequence in 7..1_007 {
                let mut value = BytesMut::new();
                values.write(&mut value);
                assert_eq!(value.len(), 100);
                assert_eq!(ValueName::of(&value), Some(ValueName { client, sequence }));
                assert!(seen.insert(value.freeze()));
            }
        }
        assert_eq!(ValueName::of(&[0; 11]), None);
    }
}
