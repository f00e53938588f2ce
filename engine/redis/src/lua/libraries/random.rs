//! `math.random` and `math.randomseed`, with the numbers of Redis for a given seed.
//!
//! Lua's own functions would change the C library's random generator, which the whole process
//! shares.

use super::functions::{Results, add, number, one, raised};
use mlua::{Lua, MultiValue, Result, Table, Value};
use std::cell::Cell;

thread_local! {
    /// The 48-bit state of the generator, as in `drand48`.
    static STATE: Cell<u64> = const { Cell::new(0) };
}

const MASK: u64 = (1 << 48) - 1;

/// Seeds the generator for a new script. `seed` must be random, so that two concurrent scripts do not
/// choose the same "random" token.
pub fn begin(seed: u64) {
    STATE.set(seed & MASK);
}

fn seed(seed: i32) {
    STATE.set(u64::from(seed as u32) << 16 | 0x330E);
}

/// The next random number, at least 0 and less than 1.
fn next() -> f64 {
    const MOST: u64 = i32::MAX as u64;
    let state = STATE.get().wrapping_mul(0x5_DEEC_E66D).wrapping_add(0xB) & MASK;
    STATE.set(state);
    ((state >> 17) % MOST) as f64 / MOST as f64
}

pub fn fill(lua: &Lua, library: &Table) -> Result<()> {
    add(lua, library, "random", random)?;
    add(lua, library, "randomseed", |_, arguments| {
        seed(number(arguments, 0)? as i64 as i32);
        Ok(MultiValue::new())
    })
}

fn random(lua: &Lua, arguments: &[Value]) -> Results {
    let chosen = next();
    let whole = |place| number(arguments, place).map(|number| f64::from(number as i64 as i32));
    let (least, most) = match arguments.len() {
        0 => return one(lua, chosen),
        1 => (1.0, whole(0)?),
        2 => (whole(0)?, whole(1)?),
        _ => return raised("wrong number of arguments"),
    };
    if least > most {
        let place = arguments.len();
        return raised(format!("bad argument #{place} to 'random' (interval is empty)"));
    }
    one(lua, (chosen * (most - least + 1.0)).floor() + least)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compared with `math.randomseed(5) return tostring(math.random())` in a Redis.
    #[test]
    fn a_seed_gives_the_numbers_of_redis() {
        seed(5);
        assert_eq!(format!("{:.14}", next()), "0.52483957937213");
    }

    #[test]
    fn each_script_has_numbers_of_its_own() {
        let first = || {
            begin(rand::random());
            next()
        };
        assert_ne!((first(), first()), (first(), first()));
    }
}
