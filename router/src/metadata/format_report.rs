//! The report that nodes exchange to agree on a newer data format, and its encoding.
//!
//! The protocol that uses it is in `cluster/upgrade.rs`.

use flotilla_shard::{DecodeError, Format, Reader, Writer};

/// A node's state in the agreement on a format upgrade, as sent to one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Increases with every change, across restarts too.
    pub serial: u64,
    /// The serial of the last report received from the peer; 0: none since this node's start.
    pub acknowledged: u64,
    /// The highest format that the sender's release reads, frame formats included, as in its handshakes.
    pub speaks: Format,
    /// The format mark of the sender's directory. While an operator holds the sender (`is_held`),
    /// this equals `risen`.
    pub marked: Format,
    /// The format to which the sender is upgraded.
    pub risen: Format,
    /// The format to which an immediate upgrade was requested, or 0 if none.
    pub wanted: Format,
    /// True if an operator holds the sender at its present format.
    pub is_held: bool,
}

impl Report {
    pub(crate) fn encode(&self, out: &mut Writer<'_>) {
        out.u64(self.serial);
        out.u64(self.acknowledged);
        [self.speaks, self.marked, self.risen, self.wanted].into_iter().for_each(|it| out.u8(it));
        out.bool(self.is_held);
    }

    /// Ignores bytes at the end, which a later release may add.
    pub(crate) fn decode(input: &mut Reader) -> Result<Report, DecodeError> {
        Ok(Report {
            serial: input.u64()?,
            acknowledged: input.u64()?,
            speaks: input.u8()?,
            marked: input.u8()?,
            risen: input.u8()?,
            wanted: input.u8()?,
            is_held: input.bool()?,
        })
    }
}
