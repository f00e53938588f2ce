//! A procedure without its types, as builders and nodes keep it.

use crate::options::Limits;
use flotilla_shard::calls::CallEnd;
use flotilla_shard::calls::procedure::NAME_BYTES_MAX;
use flotilla_shard::machine::Overlay;
use std::any::TypeId;
use std::time::Instant;

/// The name and the function of a [`Procedure`](crate::Procedure).
#[derive(Clone, Copy)]
pub(crate) struct ProcedureCode {
    pub(crate) name: &'static str,
    pub(crate) type_id: TypeId,
    /// Runs it with an encoded input, and the deadline of its batch if it shares one. Catches panics.
    pub(crate) run: fn(&mut Overlay, &[u8], Limits, Option<Instant>) -> CallEnd,
}

impl ProcedureCode {
    /// Checks that the name is valid, and that no other type among `known` has it.
    pub(crate) fn check(&self, known: &[ProcedureCode]) -> Result<(), String> {
        if !(1..=NAME_BYTES_MAX).contains(&self.name.len()) {
            return Err(format!("its name must have 1 to {NAME_BYTES_MAX} bytes"));
        }
        if known.iter().any(|it| it.name == self.name && it.type_id != self.type_id) {
            return Err("two types have this name: give each its own".to_owned());
        }
        Ok(())
    }
}
