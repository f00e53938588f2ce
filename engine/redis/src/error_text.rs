//! The error replies that the command line must tell apart, and their decoders.
//!
//! All of them have the code `ERR`, so only their texts differ on the wire. These texts must not change:
//! either Redis has the same, or commands of earlier releases look for them. Decoders take a reply
//! without its dash.

pub(crate) use crate::codec::EXCEEDS_LIMIT;

pub(crate) const EMPTY_KEY: &str = "the key is empty";
pub(crate) const RESERVED_KEYS: &str = "keys that begin with";
/// Nodes of release 0.2.1 refuse keys that look like the names of pages with these words.
const FORMER_RESERVED_KEYS: &str = "keys with ";

pub(crate) const NO_SUCH_KEY: &str = "ERR no such key";
pub(crate) const UNKNOWN_COMMAND: &str = "ERR unknown command";
pub(crate) const NO_PASSWORDS: &str = "ERR AUTH <password> called without any password configured for the default user. Are you \
     sure your configuration is correct?";
pub(crate) const STREAM_ID_TOO_SMALL: &str =
    "ERR The ID specified in XADD is equal or smaller than the target stream top item";
pub(crate) const STREAM_IDS_EXHAUSTED: &str =
    "ERR The stream has exhausted the last possible ID, unable to add more items";

/// The text of an error reply that rejects the key or value itself, so that no retry can help;
/// `None` for other errors.
pub fn permanent(error: &str) -> Option<&str> {
    let text = error.strip_prefix("ERR ")?;
    let starts = [EMPTY_KEY, RESERVED_KEYS, FORMER_RESERVED_KEYS];
    let is_permanent =
        text.contains(EXCEEDS_LIMIT) || starts.iter().any(|start| text.starts_with(start));
    is_permanent.then_some(text)
}

/// True if the command needs a key that does not exist.
pub fn is_no_such_key(error: &str) -> bool {
    error.starts_with(NO_SUCH_KEY)
}

/// True if the server does not know the command.
pub fn is_unknown_command(error: &str) -> bool {
    error.starts_with(UNKNOWN_COMMAND)
}

/// True if `AUTH` has failed because the node requires no password.
pub fn is_needless_password(error: &str) -> bool {
    error == NO_PASSWORDS
}

/// True if `XADD` has failed because the stream has reached the entry's id already.
pub fn is_past_stream_id(error: &str) -> bool {
    error == STREAM_ID_TOO_SMALL || error == STREAM_IDS_EXHAUSTED
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limit::Limit;

    #[test]
    fn rejected_keys_and_values_are_recognized_by_all_releases() {
        for (limit, words) in [
            (Limit::EmptyKey, "ERR the key is empty"),
            (Limit::KeyOfDatabases, "ERR keys that begin with "),
            (Limit::KeyOfPages, "ERR keys that begin with "),
            (Limit::Key { bytes: 2, bytes_max: 1 }, " exceeds the limit of "),
            (Limit::Value { bytes: 2, bytes_max: 1 }, " exceeds the limit of "),
            (Limit::Restore { bytes_max: 1 }, " exceeds the limit of "),
        ] {
            let reply = format!("ERR {limit}");
            assert!(permanent(&reply).is_some() && reply.contains(words), "{reply}");
        }
        assert_eq!(permanent(&format!("ERR {}", Limit::FormatWithoutCollections)), None);
    }

    #[test]
    fn the_refusal_of_a_reserved_key_names_the_reserved_suffix() {
        use flotilla_shard::pages;
        let key = pages::name(b"key", 1, 1);
        let suffix = pages::alias(key.clone())[key.len()..].escape_ascii().to_string();
        assert!(Limit::KeyOfPages.to_string().contains(&suffix));
    }
}
