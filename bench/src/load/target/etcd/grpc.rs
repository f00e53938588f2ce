//! The framing of gRPC: a five-byte header before each message, and a status after the reply.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::HeaderMap;
use prost::Message;

use crate::load::target::Reason;

/// Size of a gRPC message header: a compression flag byte and a four-byte length.
const HEAD_BYTES: usize = 5;

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    /// A short description of the failure; the same cause always gives the same text.
    pub(super) reason: Reason,
    /// True if the call certainly had no effect.
    pub(super) is_certain: bool,
}

impl Failure {
    pub(super) fn in_doubt(reason: impl Into<Reason>) -> Failure {
        Failure { reason: reason.into(), is_certain: false }
    }
}

/// The single message of a request, with its header.
pub(super) fn frame(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut framed = BytesMut::with_capacity(HEAD_BYTES + length);
    framed.put_u8(0);
    framed.put_u32(u32::try_from(length).expect("no request has 4 GiB"));
    message.encode(&mut framed).expect("a BytesMut grows");
    framed.freeze()
}

/// The single message of a reply, without its header.
pub(super) fn unframe(mut framed: Bytes) -> Result<Bytes, Failure> {
    let malformed = || Failure::in_doubt("malformed reply");
    if framed.len() < HEAD_BYTES || framed[0] != 0 {
        return Err(malformed());
    }
    framed.advance(1);
    let length = framed.get_u32() as usize;
    match framed.len() == length {
        true => Ok(framed),
        false => Err(malformed()),
    }
}

/// The status of a call from its trailers, or from the headers of a reply without a body.
pub(super) fn status(trailers: &HeaderMap) -> Result<(), Failure> {
    let code = trailers.get("grpc-status").and_then(|code| code.to_str().ok()?.parse::<u32>().ok());
    let Some(code) = code else { return Err(Failure::in_doubt("a reply without grpc-status")) };
    if code == 0 {
        return Ok(());
    }
    let text = trailers.get("grpc-message").map(|text| String::from_utf8_lossy(text.as_bytes()));
    let text = text.unwrap_or_default();
    let reason = match text.is_empty() {
        true => format!("gRPC status {code}"),
        false => text.into_owned(),
    };
    Err(Failure { reason: reason.into(), is_certain: is_refusal(code) })
}

/// True for codes that etcd returns before it proposes a request to its log: invalid arguments, no
/// permission, too many requests or no space, unknown methods, no authentication. With any other
/// code, such as UNAVAILABLE, the proposal may still be committed.
fn is_refusal(code: u32) -> bool {
    matches!(code, 3 | 7 | 8 | 12 | 16)
}

#[cfg(test)]
mod tests {
    use super::super::messages::*;
    use super::*;

    #[test]
    fn requests_have_the_bytes_that_etcdctl_sends() {
        // Recorded from `etcdctl put k v`, `get k` and `del k` of version 3.4.
        let put = PutRequest { key: Bytes::from_static(b"k"), value: Bytes::from_static(b"v") };
        assert_eq!(&frame(&put)[..], b"\0\0\0\0\x06\x0a\x01k\x12\x01v");
        let get = RangeRequest { key: Bytes::from_static(b"k"), ..RangeRequest::default() };
        assert_eq!(&frame(&get)[..], b"\0\0\0\0\x03\x0a\x01k");
        let delete = DeleteRangeRequest { key: Bytes::from_static(b"k") };
        assert_eq!(&frame(&delete)[..], b"\0\0\0\0\x03\x0a\x01k");
    }

    #[test]
    fn recorded_replies_are_parsed() {
        // Recorded from etcd 3.4.23: the reply to `etcdctl get k` after `put k v`.
        let recorded = b"\0\0\0\0,\n\x1a\x08\xaa\xf4\xe5\xf5\x99\xf3\xeb\xe7\xd1\x01\x10\x8d\xf2\xf4\x8e\xc1\xf7\xa6\xd7\
            \xbd\x01\x18\x02 \x02\x12\x0c\n\x01k\x10\x02\x18\x02 \x01*\x01v \x01";
        let message = unframe(Bytes::from_static(recorded)).unwrap();
        let reply = RangeResponse::decode(message).unwrap();
        assert_eq!(reply.kvs.len(), 1);
        assert_eq!((&reply.kvs[0].key[..], &reply.kvs[0].value[..]), (&b"k"[..], &b"v"[..]));
    }

    #[test]
    fn truncated_or_compressed_replies_are_malformed() {
        for bad in [&b""[..], b"\0\0\0\0", b"\0\0\0\0\x02x", b"\0\0\0\0\x01xy", b"\x01\0\0\0\x01x"]
        {
            let failure = unframe(Bytes::from_static(bad)).unwrap_err();
            assert!(!failure.is_certain, "{bad:?}");
        }
    }

    #[test]
    fn only_refusals_are_certain() {
        let trailers = |code: &str, text: &str| {
            let mut map = HeaderMap::new();
            map.insert("grpc-status", code.parse().unwrap());
            map.insert("grpc-message", text.parse().unwrap());
            map
        };
        assert_eq!(status(&trailers("0", "")), Ok(()));
        let refused = status(&trailers("8", "etcdserver: too many requests")).unwrap_err();
        assert!(refused.is_certain);
        assert_eq!(refused.reason, "etcdserver: too many requests");
        let doubt = status(&trailers("14", "etcdserver: leader changed")).unwrap_err();
        assert!(!doubt.is_certain);
        assert_eq!(status(&trailers("2", "")).unwrap_err().reason, "gRPC status 2");
        assert!(!status(&HeaderMap::new()).unwrap_err().is_certain);
    }
}
