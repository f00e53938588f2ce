//! The watchers that wait at a leader for changes.

use crate::command::Seen;
use crate::request::Reply;
use flotilla_raft::{Position, Time};
use std::cell::Cell;
use std::rc::Rc;

/// See the module's documentation.
#[derive(Default)]
pub struct Watchers {
    pub waiting: Vec<Watcher>,
    /// When the first of them gets its answer in any case.
    pub due: Option<Time>,
    /// The version of the newest change and that of the shard's range, when they last looked.
    pub looked: (u64, u64),
    /// The last entry of this replica that begins or renews a watch.
    pub proposed: Position,
    pub share: Share,
}

/// The replicas of a lane that keep changes, and the bytes of these.
#[derive(Default)]
pub struct Keepers {
    replicas: Cell<usize>,
    bytes: Cell<usize>,
}

/// What one replica adds to the [`Keepers`], until it is dropped.
#[derive(Default)]
pub struct Share {
    keepers: Rc<Keepers>,
    bytes: Option<usize>,
}

impl Share {
    pub fn of(keepers: Rc<Keepers>) -> Share {
        Share { keepers, bytes: None }
    }

    /// `None`: the replica is not watched.
    pub fn set(&mut self, bytes: Option<usize>) {
        let (Keepers { replicas, bytes: all }, old) = (&*self.keepers, self.bytes);
        replicas.set(replicas.get() + usize::from(bytes.is_some()) - usize::from(old.is_some()));
        all.set(all.get() + bytes.unwrap_or(0) - old.unwrap_or(0));
        self.bytes = bytes;
    }

    /// What the others leave of `bytes`, but at least an equal part: they trim only when they are written.
    pub fn part_of(&self, bytes: usize) -> usize {
        let of_others = self.keepers.bytes.get() - self.bytes.unwrap_or(0);
        bytes.saturating_sub(of_others).max(bytes / self.keepers.replicas.get().max(1))
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set(None);
    }
}

/// A request for changes. It holds no memory of the budget: it may wait for long, and would count as work that does not end.
pub struct Watcher {
    pub seen: Box<Seen>,
    pub bytes_max: usize,
    pub until: Time,
    pub reply: Reply,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_gets_what_the_others_leave_but_at_least_an_equal_part() {
        let keepers = Rc::<Keepers>::default();
        let mut shares = [(); 4].map(|()| Share::of(keepers.clone()));
        shares.iter_mut().for_each(|share| share.set(Some(10)));
        assert_eq!(shares[0].part_of(100), 70);
        shares[1].set(Some(70));
        assert_eq!(shares[0].part_of(100), 25);
        let [first, second, ..] = shares;
        drop(second);
        assert_eq!(first.part_of(100), 80);
    }
}
