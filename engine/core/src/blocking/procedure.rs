//! Calls of procedures for programs without async.

use super::{BlockingEngine, BlockingSession};
use crate::background::wait;
use crate::error::Error;
use crate::procedure::Procedure;
use crate::session::WriteName;

impl BlockingEngine {
    /// As [`Engine::call`](crate::Engine::call).
    pub fn call<P: Procedure>(
        &self,
        input: &P::Input,
    ) -> Result<Result<P::Output, P::Error>, Error> {
        wait(self.engine.call::<P>(input))
    }
}

impl BlockingSession {
    /// As [`Session::call`](crate::Session::call).
    pub fn call<P: Procedure>(
        &self,
        name: WriteName,
        input: &P::Input,
    ) -> Result<Result<P::Output, P::Error>, Error> {
        wait(self.session.call::<P>(name, input))
    }
}
