//! The text form of keys and values in a history.
//!
//! Different bytes have different texts, except for collisions of a 64-bit hash among long values.
//! Texts can therefore be compared instead of bytes, and a mixed or truncated value matches no
//! recorded write.
//!
//! Values of the load driver begin with binary numbers of their client and write, which are printed
//! as numbers.

use std::fmt::Write;

use super::sample::hash;
use super::value_name::ValueName;

/// Values longer than this many bytes are represented by their prefix and a hash.
const WHOLE_BYTES_MAX: usize = 48;

/// Number of leading bytes kept of a long value: enough for the name of the writer.
const BEGINNING_BYTES: usize = 32;

/// The text of a key, complete, with non-printable bytes as `\xNN`.
pub fn of_key(key: &[u8]) -> String {
    key.escape_ascii().to_string()
}

/// The text of a value.
pub fn of_value(value: &[u8]) -> String {
    // A client's number begins with a zero byte, which no text value does.
    let name = ValueName::of(value).filter(|_| value[0] == 0);
    let mut text = match name {
        Some(ValueName { client, sequence }) => {
            // The upper 16 bits are the driver's phase; the lower bits count the writes in that
            // phase.
            format!("client {client} write {}:{}", sequence >> 48, sequence & 0xffff_ffff_ffff)
        }
        None if value.len() <= WHOLE_BYTES_MAX => return value.escape_ascii().to_string(),
        None => value[..BEGINNING_BYTES].escape_ascii().to_string(),
    };
    write!(text, "…{}B#{:016x}", value.len(), hash(value)).expect("a String takes everything");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_values_keep_the_name_of_their_writer_and_differ_in_every_byte() {
        let value = [b"w0001k000001 write 7 ".to_vec(), vec![b'h'; 1_000]].concat();
        let text = of_value(&value);
        assert!(text.starts_with("w0001k000001 write 7 hhh") && text.len() < 80, "{text}");
        for at in [0, 20, 500, value.len() - 1] {
            let mut other = value.clone();
            other[at] ^= 1;
            assert_ne!(of_value(&other), text);
        }
        assert_ne!(of_value(&value[..999]), text);
    }

    #[test]
    fn values_of_the_load_driver_show_client_and_write() {
        let value =
            [&3_u32.to_be_bytes()[..], &(17_u64 | 2 << 48).to_be_bytes(), &[0xff; 100]].concat();
        assert!(of_value(&value).starts_with("client 3 write 2:17…112B#"), "{}", of_value(&value));
        assert!(of_value(&value[..12]).starts_with("client 3 write 2:17…12B#"));
    }

    #[test]
    fn short_values_are_complete() {
        assert_eq!(of_value(b"v"), "v");
        assert_eq!(of_key(b"\x00a\"\\"), "\\x00a\\\"\\\\");
    }
}
