//! The requests with which a coordinator proves, before its commit, that all its reads fit one time.
//!
//! What is absent: the rules, and the arithmetic of times (`expiry`).

use super::{Coordinator, LockFailure, OpenTransaction, lock_shard};
use crate::core::RouterCore;
use crate::error::RouteError;
use crate::route::transaction::footprint::{Footprint, Sharing, empty_lock};
use bytes::Bytes;
use flotilla_shard::{Guard, KeyRange, Lock, Transaction};
use futures_util::future::try_join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

impl Coordinator {
    /// Aborts the transaction if it is torn, and otherwise waits until its hidden rows have expired. Call it after the last
    /// read and the last lock.
    pub(crate) async fn settle_expiry(&mut self) -> Result<(), RouteError> {
        match Box::pin(self.try_to_settle_expiry()).await {
            Ok(()) => Ok(()),
            Err(failure) => self.abort_after_lock_failure(failure).map(drop),
        }
    }

    async fn try_to_settle_expiry(&mut self) -> Result<(), LockFailure> {
        let Some(current) = &mut self.current else { return Ok(()) };
        let (core, patience, deadline) = (&self.core, self.patience, self.deadline);
        let (now, begun, sharing) = (|| core.environment.now(), current.begun, self.sharing);
        // Locking a key again logs its shard's time. The guard holds if the key is absent then.
        let probe = |transaction: &Transaction, key: &Bytes| {
            let guards = vec![Guard { key: key.clone(), version: 0 }];
            let lock = sharing.mark(Lock { guards, ..empty_lock(transaction) });
            let asked = lock_shard(core, KeyRange::only(key), lock, deadline.min(now() + patience));
            async { asked.await?.ok_or(LockFailure::Conflict) }
        };
        let expiry = current.expiry.get_mut();
        let probed = expiry.take_probes(now() - begun, sharing != Sharing::Nothing);
        let probes: Vec<_> = probed.iter().map(|key| probe(&current.transaction, key)).collect();
        for (locked, key) in try_join_all(probes).await?.into_iter().zip(probed) {
            expiry.note_lock(&core.map.load(), &key, locked.now_ms, now() - begun);
        }
        if expiry.is_torn() {
            let margin = expiry.next_margin(self.expiry_margin.is_some());
            self.expiry_margin =
                Some(margin.min(deadline.saturating_duration_since(now()) * 3 / 4));
            return Err(LockFailure::Conflict);
        }
        let mut hidden = expiry.take_hidden();
        while !hidden.is_empty() {
            current.renew(core, patience);
            let probes: Vec<_> =
                hidden.iter().map(|it| probe(&current.transaction, &it.1)).collect();
            let (answers, mut left_ms) = (try_join_all(probes).await?, 0);
            for ((at_ms, key), locked) in std::mem::take(&mut hidden).into_iter().zip(answers) {
                if !locked.guards_hold {
                    left_ms = at_ms.saturating_sub(locked.now_ms).max(left_ms).max(1);
                    hidden.push((at_ms, key));
                }
            }
            let left = Duration::from_millis(left_ms);
            if now() + left >= deadline {
                return Err(LockFailure::Final(core.busy()));
            }
            if !left.is_zero() && core.environment.after(left.min(patience)).await.is_err() {
                return Err(LockFailure::Final(RouteError::Shutdown));
            }
        }
        self.recheck_guards().await
    }

    /// Checks that the rows which are only guarded have outlived all reads.
    async fn recheck_guards(&self) -> Result<(), LockFailure> {
        let current = self.current.as_ref().filter(|it| it.guards_hold && self.rechecks_guards);
        let Some(OpenTransaction { transaction, expiry, .. }) = current else { return Ok(()) };
        let (core, map) = (&self.core, &self.core.map.load_full());
        let recheck = |(shard, lock): (KeyRange, Lock)| async move {
            let lock = self.sharing.mark(lock);
            loop {
                let until = self.deadline.min(core.environment.now() + self.patience);
                let locked = lock_shard(core, shard.clone(), lock.clone(), until).await?;
                let locked = locked.filter(|it| it.guards_hold).ok_or(LockFailure::Conflict)?;
                let lag = expiry.lock().lag(map, &lock.guards[0].key, locked.now_ms);
                if lag.is_zero() {
                    return Ok(());
                }
                self.pause(lag, core.busy()).await.map_err(LockFailure::Final)?;
            }
        };
        let parts = self.footprint.unread_guards().divide(map, transaction, self.sharing);
        let checks: Vec<_> = parts.ok_or(LockFailure::Conflict)?.into_iter().map(recheck).collect();
        try_join_all(checks).await.map(drop)
    }
}

impl OpenTransaction {
    /// Ends a round that has `locked` these keys: removes the rows that have expired at the transaction's time.
    pub(super) fn hide_expired(
        &mut self,
        core: &RouterCore,
        locked: &Footprint,
        fences: &BTreeSet<Bytes>,
    ) {
        let (map, expiry) = (core.map.load(), self.expiry.get_mut());
        expiry.end_round();
        let (rows, mut hidden) = (&mut Arc::make_mut(&mut self.rows).rows, BTreeSet::new());
        for key in &locked.reads {
            let Some(row) = rows.get_mut(key) else { continue };
            if row.take_if(|entry| !expiry.admit(&map, key, entry, fences)).is_some() {
                hidden.insert(key);
            }
        }
        self.guards_hold &= !locked.guards.iter().any(|guard| hidden.contains(&guard.key));
    }
}
