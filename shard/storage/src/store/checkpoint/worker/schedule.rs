//! The priorities of the checkpoint thread. A turn goes through the chores in one order, and does each at most once, so a
//! chore that is always due starves no later one.

/// The kinds of work, in the order of a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Chore {
    Compaction,
    Removal,
    Gift,
    SweepForSpace,
    MergeForSpace,
    GiftAfterOutage,
    /// Does nothing unless a shard has far too many levels.
    UrgentMerge,
    Flush,
    Import,
    Filters,
    Merge,
    Sweep,
}

/// Which work is due, and the state of the store.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Needs {
    /// Only a thread that has been idle for a while sets this.
    pub(super) compaction: bool,
    pub(super) removal: bool,
    pub(super) gift: bool,
    pub(super) flush: bool,
    pub(super) import: bool,
    pub(super) filters: bool,
    pub(super) merge: bool,
    pub(super) sweep: bool,
    pub(super) is_failing: bool,
    pub(super) is_full: bool,
    pub(super) has_damaged_pages: bool,
    /// A gift or an adoption has been sent, and only the next turn can receive it.
    pub(super) is_interrupted: bool,
    pub(super) is_stopping: bool,
}

/// The chore that follows the `last` one of this turn.
pub(super) fn next(needs: &Needs, last: Option<Chore>) -> Option<Chore> {
    // These are finite, and end their turn. A replica waits for its import, and without filters a get reads all levels.
    if matches!(last, Some(Chore::Compaction | Chore::Import | Chore::Filters)) {
        return None;
    }
    let has_time = !needs.is_stopping && !needs.is_interrupted;
    let order = [
        (Chore::Compaction, needs.compaction),
        // On a full disk, this makes space for all that follows.
        (Chore::Removal, needs.removal),
        (Chore::Gift, needs.gift && !needs.is_failing),
        // With damaged pages each flush leaves orphaned tables, which must not accumulate.
        (
            Chore::SweepForSpace,
            has_time && needs.sweep && (needs.is_full || needs.has_damaged_pages),
        ),
        (Chore::MergeForSpace, has_time && needs.is_full),
        (Chore::GiftAfterOutage, needs.gift && needs.is_failing),
        (Chore::UrgentMerge, has_time && needs.merge),
        (Chore::Flush, needs.flush && !needs.is_interrupted),
        (Chore::Import, has_time && needs.import),
        (Chore::Filters, has_time && needs.filters),
        (Chore::Merge, has_time && needs.merge),
        (Chore::Sweep, has_time && needs.sweep),
    ];
    order.into_iter().find(|(chore, is_due)| *is_due && Some(*chore) > last).map(|(chore, _)| chore)
}

#[cfg(test)]
mod tests {
    use super::Chore::*;
    use super::*;

    /// A turn during which all needs remain.
    fn turn(needs: Needs) -> Vec<Chore> {
        std::iter::successors(next(&needs, None), |last| next(&needs, Some(*last))).collect()
    }

    #[test]
    fn chores_have_these_priorities() {
        let idle = Needs::default();
        let load = Needs { flush: true, merge: true, sweep: true, ..idle };
        let split = Needs { gift: true, removal: true, ..load };
        let full = Needs { is_failing: true, is_full: true, ..split };
        for (needs, chores) in [
            (idle, &[][..]),
            (Needs { compaction: true, ..idle }, &[Compaction]),
            (load, &[UrgentMerge, Flush, Merge, Sweep]),
            (split, &[Removal, Gift, UrgentMerge, Flush, Merge, Sweep]),
            (Needs { filters: true, ..load }, &[UrgentMerge, Flush, Filters]),
            (Needs { import: true, filters: true, ..load }, &[UrgentMerge, Flush, Import]),
            (
                Needs { has_damaged_pages: true, merge: false, ..load },
                &[SweepForSpace, Flush, Sweep],
            ),
            (
                Needs { merge: false, ..full },
                &[Removal, SweepForSpace, MergeForSpace, GiftAfterOutage, Flush, Sweep],
            ),
            (Needs { is_interrupted: true, ..split }, &[Removal, Gift]),
            (Needs { is_stopping: true, import: true, ..full }, &[Removal, GiftAfterOutage, Flush]),
        ] {
            assert_eq!(turn(needs), chores, "{needs:?}");
        }
    }

    #[test]
    fn no_request_starves_and_only_finite_work_delays_the_rest() {
        for bits in 0..1 << 10 {
            let [
                removal,
                gift,
                flush,
                import,
                filters,
                merge,
                sweep,
                is_failing,
                is_full,
                has_damaged_pages,
            ] = std::array::from_fn(|bit| bits >> bit & 1 == 1);
            let needs = Needs {
                removal,
                gift,
                flush,
                import,
                filters,
                merge,
                sweep,
                is_failing,
                is_full,
                has_damaged_pages,
                ..Needs::default()
            };
            let has = |chore| turn(needs).contains(&chore);
            assert_eq!(
                [Removal, Flush, Import, UrgentMerge].map(has),
                [removal, flush, import, merge]
            );
            assert_eq!(has(Gift) || has(GiftAfterOutage), gift);
            assert!(has(Import) || has(Filters) || [Merge, Sweep].map(has) == [merge, sweep]);
        }
    }
}
