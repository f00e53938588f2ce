//! A conservative static check of whether a Lua script uses only the keys that it declares.
//!
//! Other requests of the connection need not wait for such a script, unless they use its keys. Most
//! locks and rate limiters write `KEYS[1]` and the like in each command, and are recognized. Any
//! other script is assumed to use undeclared keys.

use super::table;
use crate::acl::KeyPositions;

/// Names by which a script can reach commands or keys in other ways.
const INDIRECT_ACCESS_NAMES: [&str; 5] = ["_G", "load", "loadstring", "server", "setfenv"];

/// Functions of the Lua table `redis` that touch no keys.
const WITHOUT_KEYS: [&str; 6] =
    ["error_reply", "log", "replicate_commands", "set_repl", "sha1hex", "status_reply"];

/// True if each command of the script has only keys of the form `KEYS[n]`, and `KEYS` is used for
/// nothing else. Strings and comments are read as if they were code, which can only cause false
/// negatives.
pub fn uses_only_declared_keys(source: &[u8]) -> bool {
    let Ok(mut rest) = std::str::from_utf8(source) else { return false };
    while let Some(start) = rest.find(|letter: char| letter.is_ascii_alphabetic() || letter == '_')
    {
        rest = &rest[start..];
        let word = take_word(&mut rest);
        let is_fine = match word {
            "redis" => take_use(&mut rest).is_some(),
            "KEYS" => false,
            word => !INDIRECT_ACCESS_NAMES.contains(&word),
        };
        if !is_fine {
            return false;
        }
    }
    true
}

fn take_word<'a>(rest: &mut &'a str) -> &'a str {
    let is_part = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let (word, after) = rest.split_at(rest.find(|letter| !is_part(letter)).unwrap_or(rest.len()));
    *rest = after;
    word
}

/// Consumes what follows the word `redis`. `None` unless it is a function that touches no keys, or
/// a command whose keys are all `KEYS[n]`.
fn take_use(rest: &mut &str) -> Option<()> {
    take(rest, ".")?;
    *rest = skip(rest);
    let function = take_word(rest);
    if !matches!(function, "call" | "pcall") {
        let is_constant = function.starts_with("LOG_") || function.starts_with("REPL_");
        return (is_constant || WITHOUT_KEYS.contains(&function)).then_some(());
    }
    take(rest, "(")?;
    let quote = if take(rest, "'").is_some() { "'" } else { take(rest, "\"").map(|()| "\"")? };
    let command = table::find(take_word(rest).as_bytes())?;
    rest.strip_prefix(quote).map(|after| *rest = after)?;
    // `MOVE` and `SELECT` reach the keys of other databases, and `PUBLISH` must keep its order
    // among all requests.
    if matches!(command.name, "move" | "publish" | "select") {
        return None;
    }
    if !command.is_on_data() {
        return Some(());
    }
    let KeyPositions { first, last, step } = command.keys;
    // With movable keys, such as those of `SORT` and `ZUNIONSTORE`, later arguments name further ones.
    if first != 1 || step != 1 || command.has_flag("movablekeys") {
        return None;
    }
    // Check each key. If the command has only one, the remaining arguments are not keys.
    loop {
        for expected in [",", "KEYS", "["] {
            take(rest, expected)?;
        }
        *rest = skip(rest).trim_start_matches(|digit: char| digit.is_ascii_digit());
        take(rest, "]")?;
        // Reject a longer expression, such as `KEYS[1] .. ARGV[1]`.
        match skip(rest).chars().next()? {
            ')' => return Some(()),
            ',' if last == 1 => return Some(()),
            ',' if last == -1 => {}
            _ => return None,
        }
    }
}

/// Skips spaces and tabs, but not line ends: a line end may close a comment, and other code begins
/// there.
fn skip(text: &str) -> &str {
    text.trim_start_matches([' ', '\t'])
}

/// Consumes `expected`, after optional spaces.
fn take(rest: &mut &str, expected: &str) -> Option<()> {
    *rest = skip(rest).strip_prefix(expected)?;
    Some(())
}

#[cfg(test)]
mod tests {
    use super::uses_only_declared_keys;

    #[test]
    fn common_locks_and_limiters_are_recognized() {
        for source in [
            "return 1",
            "if redis.call('get',KEYS[1]) == ARGV[1] then return redis.call('del',KEYS[1]) end",
            "local n = redis.call(\"INCRBY\", KEYS[1], ARGV[2]) if n == 1 then \
             redis.pcall( 'pexpire' , KEYS[ 2 ], ARGV[1]) end return n",
            "redis.replicate_commands() return redis.call('time')",
        ] {
            assert!(uses_only_declared_keys(source.as_bytes()), "{source}");
        }
    }

    #[test]
    fn whatever_may_use_other_keys_is_not() {
        for source in [
            "return redis.call('get', ARGV[1])",
            "return redis.call('get', KEYS[1] .. ARGV[1])",
            "return redis.call('get', KEYS[ARGV[1]])",
            "return redis.call(ARGV[1], KEYS[1])",
            "return redis.call('mget', KEYS[1], 'other')",
            "return redis.call('copy', KEYS[1], 'other')",
            "return redis.call('mset', KEYS[1], 'value', 'other', 'value')",
            "return redis.call('sort_ro', KEYS[1], 'get', 'job:*')",
            "return redis.call('zunionstore', KEYS[1], 1, ARGV[1])",
            "return redis.call('georadiusbymember', KEYS[1], 'a', 1, 'km', 'store', 'other')",
            "return redis.call('keys', '*')",
            "return redis.call('dbsize')",
            "redis.call('select', 1) return redis.call('get', KEYS[1])",
            "return redis.call('move', KEYS[1], 3)",
            "redis.call('del', KEYS[1]) return redis.call('publish', KEYS[2], 'free')",
            "KEYS[1] = 'b' return redis.call('get', KEYS[1])",
            "local a a, KEYS[1], a = 1, 'b', 2 return redis.call('get', KEYS[1])",
            "local call = redis.call return call('get', 'b')",
            "return redis['call']('get', 'b')",
            "return server.call('get', 'b')",
            "return _G['red' .. 'is'].call('get', 'b')",
            "return loadstring(ARGV[1])()",
            "table.insert(KEYS, 1, 'b')",
            "local z -- redis.call('get',\nKEYS[1], z = 'b', 1 return redis.call('get', KEYS[1])",
        ] {
            assert!(!uses_only_declared_keys(source.as_bytes()), "{source}");
        }
    }
}
