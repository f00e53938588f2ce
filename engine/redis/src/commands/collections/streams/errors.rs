//! The errors that several stream commands share, and those that quote arguments.

use crate::error::CommandError;
use crate::limit::Limit;

/// The bytes of a stream do not have the stored layout.
pub const DAMAGED: Limit = Limit::DamagedStream;

/// The key is absent, or has no such group. `tail` ends the text.
pub fn no_key_or_group(key: &[u8], group: &[u8], tail: &str) -> CommandError {
    let (start, between) = (b"NOGROUP No such key '".as_slice(), b"' or consumer group '");
    let parts = [start, printed(key), between, printed(group), b"'", tail.as_bytes()];
    CommandError::request(parts.concat())
}

/// The stream has no such group.
pub fn no_group(key: &[u8], group: &[u8]) -> CommandError {
    let start = b"NOGROUP No such consumer group '".as_slice();
    CommandError::request([start, printed(group), b"' for key name '", printed(key), b"'"].concat())
}

/// The options of a subcommand, whose `name` is as the client wrote it, are wrong.
pub fn subcommand_syntax(container: &str, name: &[u8]) -> CommandError {
    let name = String::from_utf8_lossy(name);
    CommandError::request(format!(
        "ERR unknown subcommand or wrong number of arguments for '{name}'. Try {container} HELP."
    ))
}

/// `XCLAIM` has no such option.
pub fn unknown_claim_option(option: &[u8]) -> CommandError {
    let start = b"ERR Unrecognized XCLAIM option '".as_slice();
    CommandError::request([start, printed(option), b"'"].concat())
}

/// A word from the client as Redis prints it: up to the first zero byte.
fn printed(word: &[u8]) -> &[u8] {
    word.split(|byte| *byte == 0).next().unwrap_or_default()
}
