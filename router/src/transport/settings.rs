//! Settings that should be the same on all nodes. They are compared when nodes connect.
//!
//! Each node responds with its own values, by name. The requesting node decides what follows: a
//! joining node refuses to join, while a member only reports the difference, because settings are
//! changed by rolling restarts.
//!
//! What is absent: the choice of these settings, which is the engine's.

use super::wire::handshake::{HandshakeError, Kind, read_greeting, write_greeting};
use crate::transport::tls::Tls;
use bytes::{Bytes, BytesMut};
use flotilla_shard::{DecodeError, FRAMES_NEWEST, Reader, Writer};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for the response to a settings request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Values of settings by their names, such as `limits.value_bytes_max`.
pub type SharedSettings = BTreeMap<String, u64>;

/// Asks the node at `address` for its cluster-wide settings. `None` if it does not respond, or its
/// release does not know this request. Needs a tokio runtime with IO and time.
pub async fn settings_of(tls: &Tls, address: &str) -> Option<SharedSettings> {
    let asked = async {
        let mut stream = tls.dial(address).await?;
        write_greeting(&mut stream, Kind::SettingsQuestion, FRAMES_NEWEST, &[]).await?;
        let greeting = read_greeting(&mut stream, 0).await?;
        match greeting.kind {
            Kind::Settings => Ok(decode(greeting.payload)?),
            _ => Err(HandshakeError::Malformed("no settings")),
        }
    };
    timeout(ANSWER_TIMEOUT, asked).await.ok()?.ok()
}

pub(super) fn encode(settings: &SharedSettings) -> Bytes {
    let mut buffer = BytesMut::new();
    let mut out = Writer::new(&mut buffer);
    out.u32(settings.len() as u32);
    for (name, value) in settings {
        out.bytes(name.as_bytes());
        out.u64(*value);
    }
    buffer.freeze()
}

pub(crate) fn decode(payload: Bytes) -> Result<SharedSettings, DecodeError> {
    let mut input = Reader::new(payload);
    let mut settings = SharedSettings::new();
    for _ in 0..input.count(4 + 8)? {
        let name = String::from_utf8_lossy(&input.bytes()?).into_owned();
        settings.insert(name, input.u64()?);
    }
    input.finish()?;
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_arrive_whole_or_not_at_all() {
        let settings = SharedSettings::from([("a.b".to_owned(), 7), ("c".to_owned(), u64::MAX)]);
        let bytes = encode(&settings);
        assert_eq!(decode(bytes.clone()), Ok(settings));
        for end in 0..bytes.len() {
            assert!(decode(bytes.slice(..end)).is_err(), "{end}");
        }
    }
}
