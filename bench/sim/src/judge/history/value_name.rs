//! The header by which a value of the load driver identifies its write.

/// Length of the header that identifies the writer.
pub const VALUE_HEAD_BYTES: usize = 12;

/// Identifies the write of a value. Unique within a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ValueName {
    /// The client's number.
    pub client: u32,
    /// The client's sequence number for the write.
    pub sequence: u64,
}

impl ValueName {
    /// The writer of `value`; `None` if the value is too short to identify it.
    pub fn of(value: &[u8]) -> Option<ValueName> {
        let head = value.first_chunk::<VALUE_HEAD_BYTES>()?;
        let (client, sequence) = head.split_at(4);
        Some(ValueName {
            client: u32::from_be_bytes(client.try_into().expect("four bytes")),
            sequence: u64::from_be_bytes(sequence.try_into().expect("eight bytes")),
        })
    }
}
