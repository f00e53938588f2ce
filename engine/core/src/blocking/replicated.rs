//! Replicated state machines with blocking calls.

use super::BlockingEngine;
use crate::background::wait;
use crate::error::Error;
use crate::replicated::{Replicated, StateMachine};

/// A [`Replicated`] state machine with blocking calls.
///
/// ```
/// # use flotilla_engine as flotilla;
/// # struct Sum(u64);
/// # impl flotilla::StateMachine for Sum {
/// #     type Command = u64;
/// #     type Output = u64;
/// #     fn apply(&mut self, _index: u64, number: u64) -> u64 {
/// #         self.0 = self.0.wrapping_add(number);
/// #         self.0
/// #     }
/// #     fn snapshot(&self, to: &mut dyn std::io::Write) -> std::io::Result<()> {
/// #         write!(to, "{}", self.0)
/// #     }
/// #     fn restore(&mut self, _index: u64, from: &mut dyn std::io::Read) -> std::io::Result<()> {
/// #         self.0 = std::io::read_to_string(from)?.parse().map_err(std::io::Error::other)?;
/// #         Ok(())
/// #     }
/// # }
/// let db = flotilla::BlockingEngine::temporary()?;
/// let sum = db.replicated("sum", Sum(0))?;
/// assert_eq!(sum.start(&5)?, 1);
/// assert_eq!(sum.execute(&2)?, 7);
/// assert_eq!(sum.read(|state| state.0)?, 7);
/// # db.shutdown()?;
/// # Ok::<(), flotilla::Error>(())
/// ```
pub struct BlockingReplicated<S: StateMachine> {
    machine: Replicated<S>,
}

impl BlockingEngine {
    /// As [`Engine::replicated`](crate::Engine::replicated).
    pub fn replicated<S: StateMachine>(
        &self,
        name: &str,
        initial: S,
    ) -> Result<BlockingReplicated<S>, Error> {
        Ok(BlockingReplicated { machine: wait(self.engine.replicated(name, initial))? })
    }

    /// As [`Engine::salvage`](crate::Engine::salvage).
    pub fn salvage<S: StateMachine>(&self, name: &str, state: S) -> Result<u64, Error> {
        wait(self.engine.salvage(name, state))
    }
}

impl<S: StateMachine> BlockingReplicated<S> {
    /// As [`Replicated::start`].
    pub fn start(&self, command: &S::Command) -> Result<u64, Error> {
        wait(self.machine.start(command))
    }

    /// As [`Replicated::execute`].
    pub fn execute(&self, command: &S::Command) -> Result<S::Output, Error> {
        wait(self.machine.execute(command))
    }

    /// As [`Replicated::read`].
    pub fn read<T>(&self, query: impl FnOnce(&S) -> T) -> Result<T, Error> {
        wait(self.machine.read(query))
    }

    /// As [`Replicated::local`].
    pub fn local<T>(&self, query: impl FnOnce(&S) -> T) -> Result<T, Error> {
        wait(self.machine.local(query))
    }

    /// As [`Replicated::close`].
    pub fn close(&self) {
        wait(self.machine.close());
    }

    /// As [`Replicated::applied`].
    pub fn applied(&self) -> u64 {
        self.machine.applied()
    }
}

impl<S: StateMachine> Clone for BlockingReplicated<S> {
    fn clone(&self) -> Self {
        BlockingReplicated { machine: self.machine.clone() }
    }
}

impl<S: StateMachine> std::fmt::Debug for BlockingReplicated<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("BlockingReplicated").field(&self.machine).finish()
    }
}
