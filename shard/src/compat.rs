//! Public paths of earlier releases, kept so that dependent code still compiles. Nothing in this workspace should use them.
//!
//! Each module here is re-exported, hidden from the documentation, by the module that its name refers to.

pub(crate) mod root {
    pub use super::in_format::*;
    pub use super::in_lanes::*;
    pub use crate::lanes::PostponedEvents as Postponed;
    pub use crate::lifecycle::creation_record::CreationRecord as Birth;
    pub use crate::lifecycle::inventory::{LocalReplica as Present, StoredGroups as Found};
    pub use crate::process::{long_wait, usage};
    pub use crate::replica::OverdueTransaction as Overdue;

    /// Now `lifecycle::creation_record`.
    pub mod birth {
        pub use super::Birth;
    }

    /// Now `lifecycle::inventory`.
    pub mod inventory {
        pub use super::{Found, Present};
        pub use crate::lifecycle::inventory::*;
    }

    /// Now `lanes`.
    pub mod lane {
        pub use crate::lanes::Wiring;
    }

    /// Now `lifecycle::recovery`.
    pub mod recovery {
        pub use crate::lifecycle::recovery::{StoredReplica as Remains, *};
    }

    /// Now `forced_recovery`.
    pub mod survivors {
        pub use crate::forced_recovery::{ForcedReconfiguration as GoOnAlone, *};
    }
}

pub(crate) mod in_admission {
    /// Now in the crate's root.
    pub mod responses {
        pub use crate::{charge_response, detach_value, is_counted};
    }
}

pub(crate) mod in_calls {
    pub use crate::calls::CallBatchResult as CallsRan;
}

pub(crate) mod in_collection {
    pub use crate::collection::CollectionWrite as Saved;
}

pub(crate) mod in_diagnosis {
    pub use crate::diagnosis::RingBuffer as Newest;
}

pub(crate) mod in_effects {
    pub use crate::effects::OperatorEvent as Happening;
}

/// Formats between those of releases. Their features are gated by `FORMAT_10` and `FORMAT_19`.
#[allow(missing_docs)]
pub(crate) mod in_format {
    use crate::format::{FORMAT_OLDEST, FRAMES_NEWEST, Format};

    pub const FORMAT_WITH_TIME: Format = 3;
    pub const FORMAT_WITH_CURSORS: Format = 4;
    pub const FORMAT_WITH_ABSENCES: Format = 5;
    pub const FORMAT_WITH_MEMBERS: Format = 6;
    pub const FORMAT_WITH_MOMENTS: Format = 7;
    pub const FORMAT_WITH_RESTORES: Format = 8;
    pub const FORMAT_WITH_CALLS: Format = 9;
    pub const FORMAT_WITH_BUNDLES: Format = 10;
    pub const FORMAT_WITH_INQUIRIES: Format = 11;
    pub const FORMAT_WITH_LIMITS: Format = 11;
    pub const FORMAT_WITH_LONG_ENTRIES: Format = 12;
    pub const FORMAT_WITH_LEVELS: Format = 13;
    pub const FORMAT_WITH_TRANSACTIONS: Format = 15;
    pub const FORMAT_WITH_SPLITS: Format = 16;
    pub const FORMAT_WITH_WATCHES: Format = 17;
    pub const FORMAT_WITH_CLIENTS: Format = 17;
    pub const FORMAT_WITH_ADMIN_QUESTIONS: Format = 18;
    pub const FORMAT_WITH_COLLECTIONS: Format = 19;

    const FRAMES_ONLY: [Format; 2] = [FORMAT_WITH_INQUIRIES, FORMAT_WITH_ADMIN_QUESTIONS];

    pub fn stored_format(reads: Format) -> Format {
        let stored = (FORMAT_OLDEST..=reads).rev().find(|format| !FRAMES_ONLY.contains(format));
        stored.unwrap_or(reads)
    }

    pub fn frames_format(stored: Format) -> Format {
        let later = (stored + 1..=FRAMES_NEWEST).take_while(|format| FRAMES_ONLY.contains(format));
        later.last().unwrap_or(stored)
    }
}

pub(crate) mod in_lanes {
    pub use crate::lanes::ShardCounters as ShardReading;
}

pub(crate) mod in_machine {
    pub use crate::machine::{
        Overlay as Trial, OverlayClock as TrialClock, OverlayError as TrialError,
        UnlockedReads as Unlocked,
    };
}

pub(crate) mod in_proposals {
    pub use crate::replica::writes::proposals::ProposalId as Place;
}

pub(crate) mod in_reads {
    pub use crate::replica::reads::LockPolicy as AtLocks;
}

pub(crate) mod in_replica {
    pub use crate::replica::OverdueTransaction as Overdue;
}
