//! The call by which a leader takes one step of a collection's [chores](Collection::do_chore). It needs no interpreter.

use super::CallEnd;
use crate::collection::{Chore, Collection, Kind, Source};
use crate::command::Call;
use crate::machine::{Overlay, OverlayError};
use bytes::Bytes;

/// The body of the call. No call of a Redis client or of a procedure begins with this byte.
const BODY: &[u8] = &[129];

/// What one step reads or writes. That takes a few milliseconds, for which other calls of the shard wait.
const STEP_BYTES: usize = 128 << 10;

/// The reply if another step may be due.
pub(crate) const MORE: &[u8] = b"+";

/// The call for the collection at `key`.
pub(crate) fn call(key: Bytes) -> Call {
    Call { keys: vec![key], guards: Vec::new(), body: Bytes::from_static(BODY) }
}

/// Runs `call` if it is a chore.
pub(super) fn run(call: &Call, overlay: &mut Overlay) -> Option<CallEnd> {
    let key = call.keys.first().filter(|_| call.body == BODY)?;
    Some(match step(key, overlay) {
        Ok(chore) => CallEnd::Done(chore.map_or(Bytes::new(), |_| Bytes::from_static(MORE))),
        Err(OverlayError::Elsewhere(key)) => CallEnd::Elsewhere(key),
        Err(OverlayError::Locked(holder)) => CallEnd::Locked(holder),
        Err(OverlayError::Restoring) => CallEnd::Restoring,
        Err(OverlayError::Unread(why)) => CallEnd::Unread(why),
        Err(OverlayError::TooLarge | OverlayError::TooLong) => {
            CallEnd::Unread("its pages are too large for a log entry".to_owned())
        }
    })
}

fn step(key: &Bytes, overlay: &mut Overlay) -> Result<Option<Chore>, OverlayError> {
    let Some((kind, head)) = overlay.value(key)?.filter(|it| it.0 != Kind::String) else {
        return Ok(None);
    };
    let mut collection = Collection::open(Pages(overlay), key.clone(), kind, &head)?;
    let chore = collection.do_chore(overlay.now_ms(), STEP_BYTES)?;
    if let Some(saved) = collection.save() {
        overlay.save(saved, chore == Some(Chore::Filter))?;
    }
    Ok(chore)
}

struct Pages<'a>(&'a Overlay);

impl Source for Pages<'_> {
    type Error = OverlayError;

    fn page(&self, name: &Bytes) -> Result<Option<Bytes>, OverlayError> {
        self.0.page(name)
    }

    fn draw(&self, key: &[u8]) -> u128 {
        self.0.draw(key)
    }

    fn broken(&self, _: &[u8]) -> OverlayError {
        OverlayError::Unread("a page is missing or invalid".to_owned())
    }
}
