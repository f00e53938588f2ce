//! The order between a connection's writes of different keys.
//!
//! Programs store something and then announce it, or change it and then release its lock. So a write waits for the
//! earlier writes of a lower rank. Equal ranks have no order, or random keys would take a round each.
//!
//! What is absent: applying this order (`schedule`).

use crate::commands::command::Command;
use crate::commands::plan::Plan;
use flotilla_shard::{Operation, Write};

/// What a write may mean to other clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    Stores,
    Releases,
    Announces,
}

/// The number of ranks.
pub const RANKS: usize = 3;

/// The properties of a write that decide its order.
#[derive(Clone, Copy, Debug)]
pub struct WriteClass {
    pub rank: Rank,
    /// False for a call. A leader logs a plain write at once, and a call only after it has run.
    pub is_plain: bool,
}

impl WriteClass {
    /// `None` unless the request may write.
    pub fn of(command: &Command, plan: &Plan) -> Option<WriteClass> {
        let rank = match plan {
            Plan::Single { operation: Operation::Write(write), .. }
            | Plan::Once { operation: Operation::Write(write), .. } => {
                if matches!(write, Write::Delete { .. }) { Rank::Releases } else { Rank::Stores }
            }
            Plan::Compound(compound) if compound.is_write() => Rank::Releases,
            Plan::Call(call) if !call.is_read_only => match command.name {
                "blmove" | "brpoplpush" | "linsert" | "lmove" | "lpush" | "lpushx"
                | "rpoplpush" | "rpush" | "rpushx" | "xadd" | "zadd" => Rank::Announces,
                "del" | "eval" | "evalsha" | "exec" | "unlink" => Rank::Releases,
                _ => Rank::Stores,
            },
            _ => return None,
        };
        Some(WriteClass { rank, is_plain: !matches!(plan, Plan::Call(_)) })
    }
}

/// The numbers of writes in a pipeline, by class.
#[derive(Default)]
pub struct WriteCounts([[u32; 2]; RANKS]);

impl WriteCounts {
    pub fn of(&mut self, class: WriteClass) -> &mut u32 {
        &mut self.0[class.rank as usize][usize::from(class.is_plain)]
    }

    /// True if some write has a lower rank than `class`.
    pub fn has_lower(&self, class: WriteClass) -> bool {
        self.0[..class.rank as usize].iter().any(|it| *it != [0, 0])
    }

    /// True if some write has another class.
    pub fn has_other(&self, class: WriteClass) -> bool {
        self.0.as_flattened().iter().sum::<u32>()
            > self.0[class.rank as usize][usize::from(class.is_plain)]
    }
}
