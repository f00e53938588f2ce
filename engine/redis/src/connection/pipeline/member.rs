//! A waiting request as a member of a batch: its keys, its size, and the form in which it travels.

use crate::call::{CallPart, PipelineEntry};
use crate::commands::call::CallPlan;
use crate::commands::plan::Compound;
use bytes::Bytes;
use flotilla_router::RangeMap;
use flotilla_shard::{GroupId, Operation, Write};

/// A script with a longer source joins no batch. The limits of a batch do not count sources, since each travels once.
const SOURCE_BYTES_MAX: usize = 64 << 10;

/// A waiting request that may be batched with others.
#[derive(Clone, Copy)]
pub enum BatchMember<'a> {
    Operation(&'a Operation),
    Call(&'a CallPlan),
    Compound(&'a Compound),
}

impl BatchMember<'_> {
    /// True if the request may change data.
    pub fn is_write(self) -> bool {
        match self {
            BatchMember::Operation(operation) => operation.is_write(),
            BatchMember::Call(call) => !call.is_read_only,
            BatchMember::Compound(compound) => compound.is_write(),
        }
    }

    /// False if the request needs more from its own node than the decoding of its result, or has watched keys.
    pub fn may_join(self) -> bool {
        match self {
            BatchMember::Operation(_) | BatchMember::Compound(Compound::Delete(_)) => true,
            BatchMember::Call(call) => {
                let is_long = |part: &CallPart| matches!(part, CallPart::Script(it) if it.source.len() > SOURCE_BYTES_MAX);
                call.guards.is_empty()
                    && call.missing_sources.is_empty()
                    && call.counted_publishes.is_empty()
                    && !call.request.parts.iter().any(is_long)
            }
            BatchMember::Compound(Compound::Transaction(plan)) => {
                plan.guards.is_empty() && plan.steps.messages.is_empty() && !plan.steps.is_slow()
            }
            BatchMember::Compound(_) => false,
        }
    }

    /// Visits the keys that the request names.
    pub fn for_each_key(self, mut visit: impl FnMut(&Bytes)) {
        match self {
            BatchMember::Operation(Operation::Get { key }) => visit(key),
            BatchMember::Operation(Operation::Write(write)) => write.for_each_key(visit),
            BatchMember::Operation(_) => {}
            BatchMember::Call(call) => call.keys.iter().for_each(visit),
            BatchMember::Compound(compound) => {
                compound.keys().into_iter().flatten().for_each(visit)
            }
        }
    }

    /// The shard of these keys; `None` if there are none, or they span shards.
    pub fn shard(self, map: &RangeMap) -> Option<GroupId> {
        let (mut first, mut has_all) = (None, true);
        self.for_each_key(|key| match first {
            None => first = Some(map.lookup(key)),
            Some(piece) => has_all &= piece.is_some_and(|it| it.range.contains(key)),
        });
        first?.filter(|_| has_all).map(|piece| piece.descriptor.group)
    }

    /// About the bytes that the request adds to a batch.
    pub fn bytes(self) -> u64 {
        let of_part = |part: &CallPart| match part {
            CallPart::Command { arguments, .. } => arguments.frame_bytes(),
            CallPart::Script(script) => {
                script.keys.iter().chain(&script.arguments).map(|it| it.len() + 4).sum()
            }
            CallPart::Reply(reply) => reply.len(),
            CallPart::Attempt(_) | CallPart::Pipeline(_) => 0,
        };
        match self {
            BatchMember::Operation(operation) => operation.payload_bytes(),
            BatchMember::Call(call) => call.request.parts.iter().map(of_part).sum::<usize>() as u64,
            BatchMember::Compound(compound) => {
                write_of(compound).map_or(0, |it| it.payload_bytes())
            }
        }
    }

    /// The request as a part of a call. It must be one that [may join](BatchMember::may_join).
    pub fn entry(self) -> PipelineEntry {
        match self {
            BatchMember::Operation(operation) => PipelineEntry::Operation(operation.clone()),
            BatchMember::Call(call) => match call.sole_command() {
                Some(arguments) => {
                    PipelineEntry::Command { database: call.database, arguments: arguments.clone() }
                }
                None => PipelineEntry::Call(call.request.clone()),
            },
            BatchMember::Compound(compound) => PipelineEntry::Operation(Operation::Write(
                write_of(compound).expect("no other request joins"),
            )),
        }
    }
}

fn write_of(compound: &Compound) -> Option<Write> {
    match compound {
        Compound::Delete(keys) => Some(Write::Delete { keys: keys.clone() }),
        Compound::Transaction(plan) => {
            Some(Write::Atomic { guards: Vec::new(), steps: plan.steps.steps.clone() })
        }
        _ => None,
    }
}
