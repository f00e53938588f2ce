//! Scenes in which the call of a procedure meets a change of leader. Each fails unless its history
//! is strictly serializable.

use crate::sim::judges::Violation;
use crate::sim::world::stage::{A, SHARDS, Stage};

/// The reply to a call is lost, and the call is repeated at the next leader. Only node 0 can run it:
/// node 1 lacks the procedure, and node 2 runs no calls at all.
pub fn a_call_is_repeated_at_another_leader() -> Result<(), Violation> {
    let mut stage = Stage::with(|options| {
        (options.embedding.without_procedure, options.embedding.without_server) = (0b010, 0b100);
    })?;
    for (row, next_leader) in [(A, 1), (A + 1, 2), (A + 2, 0)] {
        let program = stage.program(0);
        let call = program.named(program.test_and_set((row, None), row));
        stage.run(0, |it| it.send(call.clone()))?;
        stage.lead(SHARDS[0], next_leader)?;
        stage.run(0, |it| it.call(call))?;
    }
    stage.judge()
}

/// A call fails because of an earlier call in its batch, and the leader dies before that batch has
/// reached another node.
pub fn an_error_rests_on_a_lost_batch() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    stage.put(0, A + 1)?;
    stage.hold(|from, _, _| from == 0);
    for _ in 0..2 {
        let call = stage.program(0).test_and_set((A, None), A);
        stage.start(0, |it| it.call(call));
    }
    stage.wait(20)?;
    stage.kill(0);
    stage.wait(20)?;
    stage.lose_held();
    stage.judge()
}

/// A call has failed. Its duplicate reaches the next leader when it would succeed.
pub fn a_failed_call_comes_again() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    stage.put(0, A)?;
    let program = stage.program(2);
    let call = program.named(program.test_and_set((A, None), A));
    stage.run(2, |it| it.call(call.clone()))?;
    stage.run(0, |it| it.begin().delete(A).commit())?;
    stage.lead(SHARDS[0], 1)?;
    stage.run(2, |it| it.send(call))?;
    stage.judge()
}
