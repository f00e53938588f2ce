//! The HyperLogLog algorithm: hashing elements into registers, and estimating the cardinality from
//! the registers.
//!
//! The count is the improved raw estimate of Otmar Ertl, "New cardinality estimation algorithms for
//! HyperLogLog sketches" (2017), whose functions σ and τ correct for registers that are empty or full.

/// The bits of a hash that choose the register.
const INDEX_BITS: u32 = 14;
pub const REGISTERS: usize = 1 << INDEX_BITS;
/// The maximum register value, for a hash whose non-index bits are all zero.
const VALUE_MAX: usize = (u64::BITS - INDEX_BITS) as usize + 1;

/// For each value, the number of registers that have it.
pub type Histogram = [u32; 64];

/// The register that `element` hashes to, and the value to which that register must be raised.
pub fn observe(element: &[u8]) -> (usize, u8) {
    let hash = murmur_64a(element);
    let zeros = (hash >> INDEX_BITS).trailing_zeros() as usize;
    (hash as usize % REGISTERS, (zeros + 1).min(VALUE_MAX) as u8)
}

/// Austin Appleby's MurmurHash64A, with the seed that Redis uses.
fn murmur_64a(bytes: &[u8]) -> u64 {
    const SEED: u64 = 0xadc8_3b19;
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let fold = |word: u64| word ^ (word >> 47);
    let mut hash = SEED ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for chunk in bytes.chunks(8) {
        let mut word = chunk.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
        if chunk.len() == 8 {
            word = fold(word.wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
        }
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    fold(fold(hash).wrapping_mul(FACTOR))
}

/// The estimated number of different elements.
pub fn count(histogram: &Histogram) -> i64 {
    const ALPHA: f64 = 0.5 / std::f64::consts::LN_2;
    let registers = REGISTERS as f64;
    let share = |value: usize| f64::from(histogram[value]) / registers;
    let full = registers * tau(1.0 - share(VALUE_MAX));
    let halve = |sum: f64, count: &u32| (sum + f64::from(*count)) * 0.5;
    let sum = histogram[1..VALUE_MAX].iter().rev().fold(full, halve) + registers * sigma(share(0));
    (ALPHA * registers * registers / sum).round() as i64
}

/// x + Σ x^(2^k) 2^(k-1), for k from 1.
fn sigma(x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut sum, mut power, mut weight) = (x, x * x, 1.0);
    while sum + power * weight != sum {
        (sum, power, weight) = (sum + power * weight, power * power, weight * 2.0);
    }
    sum
}

/// (1 - x - Σ (1 - x^(2^-k))² 2^-k) / 3, for k from 1.
fn tau(x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut sum, mut root, mut weight) = (1.0 - x, x.sqrt(), 0.5);
    loop {
        let next = sum - (1.0 - root) * (1.0 - root) * weight;
        if next == sum {
            return sum / 3.0;
        }
        (sum, root, weight) = (next, root.sqrt(), weight * 0.5);
    }
}
