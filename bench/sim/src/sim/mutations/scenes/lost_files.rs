//! Nodes whose files were deleted while they run: an acknowledged write has a quorum of replicas with files.

use std::time::Duration;

use flotilla_shard::{BatchChange, Condition, Expiry, Operation, Write};

use crate::sim::clients::embedded::table::key_of;
use crate::sim::judges::{Rule, Violation};
use crate::sim::world::stage::{A, B, SHARDS, Stage};

/// Both followers have lost their files, and the leader does not know it yet.
///
/// # Errors
///
/// If a write is acknowledged.
pub fn before_the_leader_knows() -> Result<(), Violation> {
    write_without_durable_quorum(&[1, 2])
}

/// Both followers have lost their files. They take entries again, because the leader knows it.
///
/// # Errors
///
/// If a write is acknowledged.
pub fn when_the_leader_knows() -> Result<(), Violation> {
    write_without_durable_quorum(&[0, 1, 2])?;
    delete_with_sound_anchor()
}

/// The shard that decides the transaction has its files, and the other one has not.
fn delete_with_sound_anchor() -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    stage.put(0, A)?;
    stage.put(0, B)?;
    stage.lose_files(SHARDS[1], &[0, 2], &[0, 1, 2]);
    let changes = [A, B].map(|row| BatchChange::Delete { key: key_of(row) }).into();
    expect_refusal(&mut stage, Write::Batch { changes, if_all_absent: false })
}

fn write_without_durable_quorum(informed: &[usize]) -> Result<(), Violation> {
    let mut stage = Stage::new()?;
    stage.lose_files(SHARDS[0], &[1], &[1]);
    // One such follower stops no write.
    stage.put(0, A)?;
    stage.lose_files(SHARDS[0], &[1, 2], informed);
    let (key, value, condition) = (key_of(A), "0".into(), Condition::Always);
    let put = Write::Put { key, value, condition, return_previous: false, expiry: Expiry::Never };
    expect_refusal(&mut stage, put)
}

fn expect_refusal(stage: &mut Stage, write: Write) -> Result<(), Violation> {
    let is_acknowledged = stage.run(0, |it| async move {
        let deadline = it.router.environment().now() + Duration::from_secs(3);
        Some(it.router.start(Operation::Write(write), deadline).await.is_ok())
    })?;
    if is_acknowledged {
        let text =
            "a write was acknowledged that only one replica of three would have after a restart";
        return Err(Violation::new(Rule::CommittedIsKept, text));
    }
    Ok(())
}
