//! The reads of a [handover](crate::command::HandoverStep). They are addressed to a group, not to keys: it may have none.

use crate::codec;
use crate::codec::option_as_list;
use crate::command::{GiftState, HandedPiece, Handover, HandoverRole};
use crate::format::Format;
use crate::members::ShardReport;
use bytes::Bytes;
use flotilla_storage::KeyRange;
use flotilla_storage::store::Row;

/// A read that drives a handover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandoverQuery {
    /// The shard's range, members and part in handovers.
    State,
    /// The key that divides the shard's bytes about in halves. May read all rows.
    Middle,
    /// The next piece of a range that the shard has given away.
    Piece {
        /// The handover, whose direction decides which rows come first.
        handover: Box<Handover>,
        /// The keys.
        range: KeyRange,
        /// The piece's size limit. The first row is returned even if it is larger.
        bytes_max: u32,
    },
    /// Pages of a collection that the shard has given away. Answered like [`HandoverQuery::Piece`];
    /// an answer without rows marks the end. From format 19 on.
    Pages {
        /// The handover.
        handover: Box<Handover>,
        /// The name of the first page that is wanted.
        first: Bytes,
        /// The answer's size limit. The first page is returned even if it is larger.
        bytes_max: u32,
    },
    /// The changed pages of a collection that the shard serves or has given away. Locks do not
    /// delay this read. From format 20 on.
    Changed {
        /// The name of the first page to look at.
        first: Bytes,
        /// Pages up to this version count as unchanged.
        since: u64,
        /// The answer's size limit. The first changed page is returned even if it is larger.
        bytes_max: u32,
    },
    /// The shard's size, clock and progress with a gift. From format 20 on, like the next query.
    Summary {
        /// True if all replicas should flush their memtables for a gift.
        checkpoints: bool,
    },
    /// As [`HandoverQuery::Middle`], and how many bytes the search has counted.
    Halves,
}

codec! {
    enum HandoverQuery, unknown "unknown read of a handover" {
        [1] => State,
        [2] => Middle,
        [3] => Piece { handover, range, bytes_max },
        [4] => Pages { handover, first, bytes_max },
        [6] => Changed { first, since, bytes_max },
        [7] => Summary { checkpoints },
        [8] => Halves,
    }
}

/// The answer to a [`HandoverQuery`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandoverAnswer {
    /// To [`HandoverQuery::State`].
    State(Box<HandoverState>),
    /// To [`HandoverQuery::Middle`]; `None` for fewer than two rows.
    Middle(Option<Bytes>),
    /// To [`HandoverQuery::Piece`]; `None` if the shard does not keep these rows for a destination
    /// shard.
    Piece(Option<Box<HandedPiece>>),
    /// To [`HandoverQuery::Changed`]; `None` if the shard does not have that collection at that key.
    Changed(Option<Box<ChangedPages>>),
    /// To [`HandoverQuery::Summary`].
    Summary(Box<HandoverSummary>),
    /// To [`HandoverQuery::Halves`].
    Halves {
        /// The first key of the upper half; `None` for fewer than two rows.
        middle: Option<Bytes>,
        /// The bytes of the shard's keys and values, with the pages of their collections.
        bytes: u64,
    },
}

codec! {
    enum HandoverAnswer, unknown "unknown answer to a read of a handover" {
        [1] => State(state),
        [2] => Middle(key via option_as_list),
        [3] => Piece(piece via option_as_list),
        [5] => Changed(changed via option_as_list),
        [6] => Summary(summary),
        [7] => Halves { middle via option_as_list, bytes },
    }
}

/// Consecutive pages of a collection at one version of its shard. If the head is not newer than the
/// query's `since`, nothing has changed, and no page is listed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangedPages {
    /// The version of the shard's members.
    pub conf_version: u64,
    /// The version of the collection's head.
    pub head_version: u64,
    /// The highest page number that the collection has allocated.
    pub last_page: u64,
    /// The changed pages, by ascending page number.
    pub pages: Vec<(u64, Row)>,
    /// The numbers of the other pages, in ascending order.
    pub unchanged: Vec<u64>,
    /// The page number at which to continue; `None` at the end.
    pub next: Option<u64>,
}

codec! { struct ChangedPages { conf_version, head_version, last_page, pages, unchanged, next } }

/// A shard's state for handovers, according to its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandoverState {
    /// The shard's range and members.
    pub report: ShardReport,
    /// The shard's role in a handover.
    pub role: HandoverRole,
    /// Estimated number of keys in the shard.
    pub keys_estimate: u64,
    /// The shard's version counter.
    pub rows_version: u64,
    /// The leader has capacity for more rows, on its disk and in memory.
    pub has_room: bool,
    /// The leader has pinned rows that would end with its replica, as up to release 0.2.2.
    pub is_pinned: bool,
    /// A backup is being restored into the shard.
    pub is_restoring: bool,
}

codec! {
    struct HandoverState {
        report, role, keys_estimate, rows_version, has_room, is_pinned, is_restoring,
    }
}

/// What a split that adopts tables needs to know about a shard, according to its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandoverSummary {
    /// The shard's format.
    pub format: Format,
    /// Estimated bytes of the stored rows, including dead pages.
    pub bytes: u64,
    /// The shard's clock.
    pub clock_ms: u64,
    /// The offset of that clock from the nodes' wall clocks.
    pub ahead_ms: i64,
    /// A gift would have to wait for a long checkpoint.
    pub is_merging: bool,
    /// False only if the shard certainly stores no pages.
    pub may_have_pages: bool,
    /// How far the shard has come with adopting a gift.
    pub gift: GiftState,
    /// Before the adoption: the voters are on the source's nodes, respond, and have the whole log.
    /// After it: all members on those nodes have the rows.
    pub are_members_ready: bool,
    /// The leader has not swept all pages since its election, or since the last handover.
    pub is_sweeping: bool,
}

codec! {
    struct HandoverSummary {
        format, bytes, clock_ms, ahead_ms, is_merging, may_have_pages, gift, are_members_ready,
        is_sweeping,
    }
}

impl HandoverQuery {
    pub(super) fn is_answered_by(&self, answer: &HandoverAnswer) -> bool {
        matches!(
            (self, answer),
            (HandoverQuery::State, HandoverAnswer::State(_))
                | (HandoverQuery::Changed { .. }, HandoverAnswer::Changed(_))
                | (HandoverQuery::Summary { .. }, HandoverAnswer::Summary(_))
                | (HandoverQuery::Halves, HandoverAnswer::Halves { .. })
                | (HandoverQuery::Middle, HandoverAnswer::Middle(_))
                | (
                    HandoverQuery::Piece { .. } | HandoverQuery::Pages { .. },
                    HandoverAnswer::Piece(_)
                )
        )
    }
}
