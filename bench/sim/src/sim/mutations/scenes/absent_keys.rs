//! A key that is watched while it is absent, then written, and deleted before the transaction.

use bytes::Bytes;
use flotilla_shard::raft::{Index, Time};
use flotilla_shard::replica::writes::absent_keys::AbsentKeys;
use flotilla_shard::{Condition, Expiry, Guard, Write};

use crate::sim::judges::{Rule, Violation};

const NOW: Time = Time(1);

/// A transaction that watches a key without a value must fail if the key was written and deleted
/// since.
///
/// # Errors
///
/// If it takes effect.
pub fn written_and_deleted() -> Result<(), Violation> {
    let key = Bytes::from_static(b"key");
    let mut absences = AbsentKeys::default();
    let seen_at = absences.watch(NOW, &key, Index(7));
    let put = Write::Put {
        key: key.clone(),
        value: Bytes::new(),
        condition: Condition::Always,
        return_previous: false,
        expiry: Expiry::Never,
    };
    absences.proposed(NOW, &put, Index(8));
    absences.proposed(NOW, &Write::Delete { keys: vec![key.clone()] }, Index(9));
    let mut guards = [Guard { key, version: Guard::absence(seen_at) }];
    absences.decide(&mut guards);
    // The key is absent again, so a guard with version 0 would hold.
    if guards[0].version != 0 {
        return Ok(());
    }
    let text = format!(
        "a transaction counts on a key that was absent at {seen_at} and takes effect at 10, although 8 wrote it"
    );
    Err(Violation::new(Rule::Linearizability, text))
}
