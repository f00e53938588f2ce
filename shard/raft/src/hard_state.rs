//! The durable state of a replica besides its entries: one record, written as a whole.

use bytes::{BufMut, Bytes, BytesMut};

use crate::{
    error::DecodeError,
    types::{Index, Position, ReplicaId, Term},
};

/// The durable state besides the entries. Written as one record, so that term and vote always
/// match.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The highest term that this replica has seen.
    pub term: Term,
    /// The candidate that this replica voted for in `term`, if any.
    pub vote: Option<ReplicaId>,
    /// A lower bound of the commit index. Updated only together with other writes.
    pub commit: Index,
    /// The intent to replace the rows by a snapshot that ends here. If the rows end here after a
    /// restart, they were replaced, but the log may not reflect it yet.
    pub installing: Option<Position>,
    /// Index of the latest configuration in the log, so that a restart finds it without reading the
    /// whole log; 0 if the members have never changed.
    pub configured: Index,
}

impl HardState {
    /// Length of the encoding without an install intent and a configuration index.
    pub const ENCODED_BYTES: usize = 24;

    /// Length of the encoding with an install intent and a configuration index.
    pub const ENCODED_BYTES_MAX: usize = Self::ENCODED_BYTES + 8 + 16;

    /// Encodes term, vote (0 for none) and commit, each as a little-endian `u64`; then, if the
    /// members have changed, the index of the configuration; then, if a snapshot is being
    /// installed, its index and term.
    pub fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::with_capacity(Self::ENCODED_BYTES_MAX);
        buffer.put_u64_le(self.term.0);
        buffer.put_u64_le(self.vote.map_or(0, |id| id.0));
        buffer.put_u64_le(self.commit.0);
        if self.configured > Index(0) {
            buffer.put_u64_le(self.configured.0);
        }
        if let Some(position) = self.installing {
            buffer.put_u64_le(position.index.0);
            buffer.put_u64_le(position.term.0);
        }
        buffer.freeze()
    }

    /// Decodes the result of [`HardState::encode`].
    ///
    /// # Errors
    ///
    /// [`DecodeError`] if the length is wrong or a number is out of range.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        const KNOWN: [usize; 4] = [24, 32, 40, 48];
        if !KNOWN.contains(&bytes.len()) {
            return Err(DecodeError::Length {
                what: "hard state",
                bytes: bytes.len(),
                expected: Self::ENCODED_BYTES,
            });
        }
        let number = |at: usize| {
            let mut word = [0; 8];
            word.copy_from_slice(&bytes[at..at + 8]);
            u64::from_le_bytes(word)
        };
        let term = |at| match number(at) {
            value if value > Term::MAX.0 => Err(DecodeError::Range { what: "term", value }),
            value => Ok(Term(value)),
        };
        let index = |what, at| match number(at) {
            value if value > Index::MAX.0 => Err(DecodeError::Range { what, value }),
            value => Ok(Index(value)),
        };
        let vote = number(8);
        let has_configuration = (bytes.len() / 8).is_multiple_of(2);
        let intent = Self::ENCODED_BYTES + if has_configuration { 8 } else { 0 };
        let mut configured = Index(0);
        if has_configuration {
            configured = index("index of the configuration", Self::ENCODED_BYTES)?;
        }
        let installing = if bytes.len() > intent {
            Some(Position { index: index("index of the intent", intent)?, term: term(intent + 8)? })
        } else {
            None
        };
        Ok(Self {
            term: term(0)?,
            vote: (vote != 0).then_some(ReplicaId(vote)),
            commit: index("commit index", 16)?,
            installing,
            configured,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hard_state_survives_its_encoding() {
        for vote in [None, Some(ReplicaId(7))] {
            let intent = Some(Position::new(8, 2));
            for (installing, configured, bytes) in
                [(None, 0, 24), (None, 5, 32), (intent, 0, 40), (intent, 5, 48)]
            {
                let (term, commit, configured) = (Term(3), Index(9), Index(configured));
                let state = HardState { term, vote, commit, installing, configured };
                assert_eq!(state.encode().len(), bytes);
                assert_eq!(HardState::decode(&state.encode()).unwrap(), state);
            }
        }
    }

    #[test]
    fn damaged_hard_state_is_an_error() {
        let installing = Some(Position::new(8, 2));
        let good =
            HardState { term: Term(3), commit: Index(9), installing, ..HardState::default() };
        let good = good.encode();
        for length in (0..24).chain(25..32).chain(33..40) {
            assert!(HardState::decode(&good[..length]).is_err());
        }
        assert!(HardState::decode(&[0xff; 24]).is_err());
        assert!(HardState::decode(&[&good[..24], &[0xff; 16]].concat()).is_err());
        assert!(HardState::decode(&[]).is_err());
    }
}
