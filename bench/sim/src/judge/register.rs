//! A model of a key with one writer: which values may be read after its writes?
//!
//! A [`Register`] is a key with one writer, which has at most one write in flight. Each write has a
//! unique value, so that a read value identifies its write.
//!
//! A write of unknown outcome may take effect at any later time, even after a later write was
//! acknowledged. To keep the check strict, a register is not written again after such an outcome:
//! its writer continues with a new key. Then only these results of a read are correct:
//!
//! * the last acknowledged write, or nothing if there was none;
//! * the write of unknown outcome, if there is one; after it was read once, only this value.
//!
//! Every other value is a violation. This is linearizability of a single-writer register that is
//! read by its writer, or by any client after the last write.

use bytes::Bytes;

/// Minimum size of a value: it contains the register's name and a sequence number.
pub const VALUE_BYTES_MIN: usize = 64;

/// A key, its unique name, and its writes.
#[derive(Clone, Debug)]
pub struct Register {
    key: Bytes,
    name: String,
    value_bytes: usize,
    /// The sequence number of the last started write; 0: none.
    begun: u64,
    /// The sequence number of the last acknowledged write; 0: none.
    acknowledged: u64,
    /// The sequence number of the write of unknown outcome.
    in_doubt: Option<u64>,
}

/// A read value that a correct store cannot return.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// The key is gone although a write to it was acknowledged.
    #[error("{name}: nothing was read, but write {acknowledged} was acknowledged")]
    Missing {
        /// The register.
        name: String,
        /// The last acknowledged write.
        acknowledged: u64,
    },
    /// An older or a refused write was read: the last acknowledged one is lost, the read is stale,
    /// or the refused write took effect.
    #[error(
        "{name}: write {read} was read, but {acknowledged} is the last acknowledged of {begun}{}",
        in_doubt.map(|sequence| format!(", with {sequence} in doubt")).unwrap_or_default()
    )]
    Other {
        /// The register.
        name: String,
        /// The write that was read.
        read: u64,
        /// The last acknowledged write; 0: none.
        acknowledged: u64,
        /// The last started write.
        begun: u64,
        /// The write of unknown outcome.
        in_doubt: Option<u64>,
    },
    /// The value does not come from a write to this register.
    #[error("{name}: the value does not come from a write to it: {excerpt}")]
    Foreign {
        /// The register.
        name: String,
        /// The beginning of the value.
        excerpt: String,
    },
}

impl Register {
    /// A key without writes. `name` must be unique; values have `value_bytes` bytes.
    ///
    /// # Panics
    ///
    /// If `value_bytes` is too small for the name.
    pub fn new(key: Bytes, name: String, value_bytes: usize) -> Register {
        assert!(name.len() + 32 <= value_bytes, "values of {value_bytes} bytes cannot name {name}");
        Register { key, name, value_bytes, begun: 0, acknowledged: 0, in_doubt: None }
    }

    /// The key.
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// True if no outcome is unknown: the key may be written, and has exactly one correct value.
    pub fn is_certain(&self) -> bool {
        self.in_doubt.is_none()
    }

    /// Starts the next write and returns its sequence number and value.
    ///
    /// # Panics
    ///
    /// If the outcome of a write is unknown: later reads could not be checked.
    pub fn begin(&mut self) -> (u64, Vec<u8>) {
        assert!(self.is_certain(), "{}: written after a write in doubt", self.name);
        self.begun += 1;
        (self.begun, self.value(self.begun))
    }

    /// Records that write `sequence`, the latest, was acknowledged.
    pub fn acknowledge(&mut self, sequence: u64) {
        assert_eq!(sequence, self.begun, "{}: one write at a time", self.name);
        self.acknowledged = sequence;
    }

    /// Records that the outcome of write `sequence`, the latest, is unknown.
    ///
    /// A refused write need not be recorded: its value must never be read.
    pub fn doubt(&mut self, sequence: u64) {
        assert_eq!(sequence, self.begun, "{}: one write at a time", self.name);
        self.in_doubt = Some(sequence);
    }

    /// Checks a value that was read after the last write ended. A write of unknown outcome whose
    /// value is read has taken effect from then on.
    ///
    /// # Errors
    ///
    /// [`Violation`] if a correct store cannot return that value.
    pub fn observe(&mut self, value: Option<&[u8]>) -> Result<(), Violation> {
        let (name, acknowledged) = (self.name.clone(), self.acknowledged);
        let Some(value) = value else {
            return match acknowledged {
                0 => Ok(()),
                _ => Err(Violation::Missing { name, acknowledged }),
            };
        };
        let read = self.sequence_of(value).ok_or_else(|| Violation::Foreign {
            name: name.clone(),
            excerpt: value[..value.len().min(48)].escape_ascii().to_string(),
        })?;
        if read == acknowledged {
            return Ok(());
        }
        if self.in_doubt == Some(read) {
            self.acknowledged = read;
            self.in_doubt = None;
            return Ok(());
        }
        let (begun, in_doubt) = (self.begun, self.in_doubt);
        Err(Violation::Other { name, read, acknowledged, begun, in_doubt })
    }

    fn value(&self, sequence: u64) -> Vec<u8> {
        let mut value = format!("{} write {sequence} ", self.name).into_bytes();
        // The filler varies between writes, so that a mixture of two values is detected.
        let fill = b'a' + (sequence % 26) as u8;
        value.resize(self.value_bytes, fill);
        value
    }

    /// The sequence number of the write that produced `value`, if every byte matches.
    fn sequence_of(&self, value: &[u8]) -> Option<u64> {
        let text = value.strip_prefix(self.name.as_bytes())?.strip_prefix(b" write ")?;
        let digits = text.split(|byte| *byte == b' ').next()?;
        let sequence: u64 = std::str::from_utf8(digits).ok()?.parse().ok()?;
        (sequence > 0 && sequence <= self.begun && self.value(sequence) == value)
            .then_some(sequence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn register() -> Register {
        Register::new(Bytes::from_static(b"k"), "w1k1".to_owned(), VALUE_BYTES_MIN)
    }

    fn acknowledged(register: &mut Register) -> Vec<u8> {
        let (sequence, value) = register.begin();
        register.acknowledge(sequence);
        value
    }

    fn refused(register: &mut Register) -> Vec<u8> {
        register.begin().1
    }

    fn doubted(register: &mut Register) -> Vec<u8> {
        let (sequence, value) = register.begin();
        register.doubt(sequence);
        value
    }

    #[test]
    fn the_last_acknowledged_write_is_correct() {
        let mut register = register();
        assert_eq!(register.observe(None), Ok(()));
        acknowledged(&mut register);
        let second = acknowledged(&mut register);
        assert_eq!(register.observe(Some(&second)), Ok(()));
    }

    #[test]
    fn planted_losses_are_found() {
        let mut register = register();
        let first = acknowledged(&mut register);
        assert!(matches!(register.observe(None), Err(Violation::Missing { acknowledged: 1, .. })));
        acknowledged(&mut register);
        let verdict = register.observe(Some(&first));
        assert!(matches!(verdict, Err(Violation::Other { read: 1, acknowledged: 2, .. })));
        assert!(verdict.unwrap_err().to_string().contains("2 is the last acknowledged"));
    }

    #[test]
    fn a_loss_is_found_despite_a_write_of_unknown_outcome() {
        let mut register = register();
        let first = acknowledged(&mut register);
        acknowledged(&mut register);
        doubted(&mut register);
        assert!(register.observe(None).is_err());
        assert!(register.observe(Some(&first)).is_err());
    }

    #[test]
    fn a_write_of_unknown_outcome_stays_once_it_was_read() {
        let mut register = register();
        let first = acknowledged(&mut register);
        let second = doubted(&mut register);
        assert_eq!(register.observe(Some(&first)), Ok(()));
        assert_eq!(register.observe(Some(&first)), Ok(()));
        assert_eq!(register.observe(Some(&second)), Ok(()));
        assert!(register.observe(Some(&first)).is_err(), "it was read, so it happened");
        assert_eq!(register.observe(Some(&second)), Ok(()));
    }

    #[test]
    fn a_refused_write_must_never_be_read() {
        let mut register = register();
        let first = acknowledged(&mut register);
        let second = refused(&mut register);
        assert!(register.observe(Some(&second)).is_err());
        assert_eq!(register.observe(Some(&first)), Ok(()));
        acknowledged(&mut register);
        assert!(register.observe(Some(&second)).is_err());
    }

    #[test]
    fn values_of_other_registers_and_mixtures_are_foreign() {
        let mut one = register();
        let value = acknowledged(&mut one);
        let mut mixed = value.clone();
        *mixed.last_mut().unwrap() ^= 1;
        let mut other = Register::new(Bytes::new(), "w1k2".to_owned(), VALUE_BYTES_MIN);
        acknowledged(&mut other);
        assert!(matches!(other.observe(Some(&value)), Err(Violation::Foreign { .. })));
        assert!(matches!(one.observe(Some(&mixed)), Err(Violation::Foreign { .. })));
        let short = &value[..value.len() - 1];
        assert!(matches!(one.observe(Some(short)), Err(Violation::Foreign { .. })));
        assert!(matches!(one.observe(Some(b"")), Err(Violation::Foreign { .. })));
    }

    #[test]
    #[should_panic(expected = "in doubt")]
    fn a_register_is_not_written_after_an_unknown_outcome() {
        let mut register = register();
        doubted(&mut register);
        register.begin();
    }
}
