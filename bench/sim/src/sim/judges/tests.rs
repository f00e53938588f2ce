//! Each judge must accept a valid history and reject invalid ones.

use super::*;

const GROUP: Group = Group(7);
const A: Replica = Replica(1);
const B: Replica = Replica(2);
const C: Replica = Replica(3);

/// Reports observations of one group with three replicas to the judges.
struct Observer {
    judges: Judges,
    tickets: BTreeMap<Replica, u64>,
}

impl Observer {
    fn new() -> Observer {
        let mut judges = Judges::new();
        judges.members(GROUP, &[A, B, C]);
        Observer { judges, tickets: BTreeMap::new() }
    }

    /// The command of an entry; the same position always has the same command.
    fn hash(index: u64, term: u64) -> u64 {
        index * 1000 + term
    }

    fn writes(&mut self, replica: Replica, entries: &[(u64, u64)]) -> u64 {
        for &(index, term) in entries {
            self.judges.entry(GROUP, replica, index, term, Observer::hash(index, term));
        }
        let ticket = self.tickets.entry(replica).or_default();
        *ticket += 1;
        self.judges.wrote(GROUP, replica, *ticket);
        *ticket
    }

    fn has(&mut self, replica: Replica, entries: &[(u64, u64)]) {
        let ticket = self.writes(replica, entries);
        self.judges.synced(GROUP, replica, ticket);
    }

    fn applies(&mut self, replica: Replica, index: u64, term: u64) {
        self.judges.applied(GROUP, replica, index, term, Observer::hash(index, term));
    }

    /// Three replicas with entries 1 and 2 of term 1 committed and applied; A leads.
    fn with_a_leader() -> Observer {
        let mut observer = Observer::new();
        for replica in [A, B, C] {
            observer.judges.hard_state(GROUP, replica, 1, Some(1));
            observer.judges.term(GROUP, replica, 1);
        }
        observer.judges.leads(GROUP, A, 1);
        for replica in [A, B] {
            observer.has(replica, &[(1, 1), (2, 1)]);
        }
        observer.judges.acknowledged(GROUP, B, 1, 2);
        observer.judges.committed(GROUP, A, 2, 1);
        observer.has(C, &[(1, 1), (2, 1)]);
        for replica in [A, B, C] {
            observer.judges.committed(GROUP, replica, 2, 1);
            observer.applies(replica, 1, 1);
            observer.applies(replica, 2, 1);
        }
        observer.well()
    }

    fn well(self) -> Observer {
        assert_eq!(self.judges.verdict(), Ok(()));
        self
    }

    fn reopens(&mut self, replica: Replica, entries: &[(u64, u64)], damaged: bool, suspect: bool) {
        let entries: Vec<(u64, u64)> =
            entries.iter().map(|&(index, term)| (term, Observer::hash(index, term))).collect();
        let found = ReopenedState {
            term: 1,
            vote: Some(1),
            base: Position::default(),
            entries: &entries,
            suspect,
            damaged,
        };
        self.judges.reopened(GROUP, replica, &found);
        self.tickets.remove(&replica);
    }

    fn breaks(&self, rule: Rule, words: &str) {
        let violation = self.judges.verdict().expect_err("the judges must object");
        assert_eq!(violation.rule, rule, "{violation}");
        assert!(violation.text.contains(words), "{violation}");
    }
}

#[test]
fn a_group_that_keeps_the_rules_passes() {
    let mut observer = Observer::with_a_leader();
    // B wins term 2 and overwrites uncommitted entries of A.
    observer.has(A, &[(3, 1), (4, 1)]);
    for replica in [B, C] {
        observer.judges.hard_state(GROUP, replica, 2, Some(2));
        observer.judges.term(GROUP, replica, 2);
    }
    observer.judges.voted(GROUP, C, 2, B);
    observer.judges.leads(GROUP, B, 2);
    observer.judges.leads(GROUP, A, 1);
    observer.has(B, &[(3, 2)]);
    observer.has(C, &[(3, 2)]);
    observer.judges.acknowledged(GROUP, C, 2, 3);
    observer.judges.committed(GROUP, B, 3, 2);
    observer.applies(B, 3, 2);
    observer.judges.term(GROUP, A, 2);
    observer.judges.truncated(GROUP, A, 3);
    observer.has(A, &[(3, 2)]);
    observer.judges.committed(GROUP, A, 3, 2);
    observer.applies(A, 3, 2);
    for replica in [A, B] {
        observer.judges.contents(GROUP, replica, 3, 99);
        observer.judges.compacted(GROUP, replica, 2, 1);
    }
    // Replica C restarts with the entries that it had synced, and catches up by a snapshot.
    observer.judges.hard_state(GROUP, C, 2, Some(2));
    let entries = [(1, Observer::hash(1, 1)), (1, Observer::hash(2, 1)), (2, Observer::hash(3, 2))];
    let found = ReopenedState {
        term: 2,
        vote: Some(2),
        base: Position::default(),
        entries: &entries,
        suspect: false,
        damaged: false,
    };
    observer.judges.reopened(GROUP, C, &found);
    observer.judges.restored(GROUP, C, 2, 1);
    observer.judges.restored(GROUP, C, 3, 2);
    observer.judges.contents(GROUP, C, 3, 99);
    observer.judges.must_be_caught_up(GROUP, &[A, B, C]);
    observer.well();
}

#[test]
fn two_leaders_of_a_term_are_one_too_many() {
    let mut observer = Observer::with_a_leader();
    observer.judges.leads(GROUP, C, 1);
    observer.breaks(Rule::OneLeader, "in which replica 1 leads");
    let mut elsewhere = Observer::with_a_leader();
    elsewhere.judges.leads(Group(8), C, 1);
    elsewhere.well();
}

#[test]
fn a_position_has_one_command_and_one_past() {
    let mut observer = Observer::with_a_leader();
    observer.judges.entry(GROUP, A, 3, 1, 5);
    observer.judges.entry(GROUP, B, 3, 1, 6);
    observer.breaks(Rule::LogMatching, "another command");

    let mut observer = Observer::with_a_leader();
    observer.writes(A, &[(3, 1), (4, 3)]);
    observer.writes(B, &[(3, 2), (4, 3)]);
    observer.breaks(Rule::LogMatching, "follows one of term 2");

    let mut observer = Observer::with_a_leader();
    observer.writes(A, &[(4, 1)]);
    observer.breaks(Rule::LogMatching, "ends at 2");

    let mut observer = Observer::with_a_leader();
    observer.writes(A, &[(3, 5), (4, 4)]);
    observer.breaks(Rule::LogMatching, "later term 5");
}

#[test]
fn a_leader_lacks_nothing_that_was_committed_before() {
    let mut observer = Observer::new();
    observer.judges.leads(GROUP, A, 1);
    observer.has(A, &[(1, 1), (2, 1)]);
    observer.has(B, &[(1, 1), (2, 1)]);
    observer.has(C, &[(1, 1)]);
    observer.judges.committed(GROUP, A, 2, 1);
    let mut observer = observer.well();
    observer.judges.leads(GROUP, C, 2);
    observer.breaks(Rule::LeaderCompleteness, "without the entry 2 of term 1");
}

/// Votes and acknowledgements may arrive late: the order of their observation means nothing.
#[test]
fn a_leader_that_was_elected_late_in_an_early_term_needs_nothing_of_later_ones() {
    let mut observer = Observer::with_a_leader();
    observer.judges.leads(GROUP, B, 5);
    observer.has(B, &[(3, 5)]);
    observer.has(A, &[(3, 5)]);
    observer.judges.committed(GROUP, B, 3, 5);
    observer.judges.leads(GROUP, C, 4);
    observer.well();
}

#[test]
fn what_is_committed_late_must_be_with_the_leaders_of_later_terms() {
    let mut observer = Observer::with_a_leader();
    observer.has(A, &[(3, 1)]);
    observer.judges.leads(GROUP, C, 2);
    observer.has(B, &[(3, 1)]);
    observer.judges.committed(GROUP, A, 3, 1);
    observer.breaks(Rule::LeaderCompleteness, "replica 3");
}

#[test]
fn nobody_applies_or_commits_something_else() {
    let mut observer = Observer::with_a_leader();
    observer.has(A, &[(3, 1)]);
    observer.has(B, &[(3, 1)]);
    observer.has(C, &[(3, 2)]);
    observer.judges.committed(GROUP, A, 3, 1);
    observer.judges.committed(GROUP, C, 3, 2);
    observer.breaks(Rule::StateMachineSafety, "replica 1 committed one of term 1");

    let mut observer = Observer::with_a_leader();
    observer.has(A, &[(3, 1)]);
    observer.applies(A, 3, 1);
    observer.breaks(Rule::StateMachineSafety, "only that 2 is committed");

    let mut observer = Observer::with_a_leader();
    observer.applies(A, 2, 1);
    observer.breaks(Rule::StateMachineSafety, "applies 2 after 2");

    let mut observer = Observer::with_a_leader();
    observer.judges.committed(GROUP, A, 3, 1);
    observer.breaks(Rule::StateMachineSafety, "ends at 2");

    let mut observer = Observer::with_a_leader();
    observer.judges.restored(GROUP, A, 9, 1);
    observer.breaks(Rule::StateMachineSafety, "only 2 is committed anywhere");
}

#[test]
fn committed_means_on_the_disks_of_a_quorum() {
    let mut observer = Observer::with_a_leader();
    observer.writes(A, &[(3, 1)]);
    observer.has(B, &[(3, 1)]);
    observer.judges.committed(GROUP, A, 3, 1);
    observer.breaks(Rule::CommittedIsKept, "1 of 3 disks");

    // The leader's own disk may be the slowest.
    let mut observer = Observer::with_a_leader();
    observer.writes(A, &[(3, 1)]);
    observer.has(B, &[(3, 1)]);
    observer.has(C, &[(3, 1)]);
    observer.judges.committed(GROUP, A, 3, 1);
    observer.well();
}

#[test]
fn a_leader_counts_for_its_own_term_only() {
    let later = |term| {
        let mut observer = Observer::with_a_leader();
        observer.has(A, &[(3, 1)]);
        observer.has(C, &[(3, 1)]);
        observer.judges.term(GROUP, C, 2);
        observer.judges.leads(GROUP, C, 2);
        observer.judges.term(GROUP, C, 2);
        if term == 2 {
            observer.has(A, &[(4, 2)]);
            observer.has(C, &[(4, 2)]);
            observer.judges.committed(GROUP, C, 4, 2);
        } else {
            observer.judges.committed(GROUP, C, 3, 1);
        }
        observer.judges.leads(GROUP, C, 2);
        observer
    };
    later(2).well();
    later(1).breaks(Rule::OwnTerm, "commits 3 of term 1");
}

#[test]
fn nobody_refuses_what_lies_before_its_base() {
    let mut observer = Observer::with_a_leader();
    observer.judges.refused(GROUP, B, 3, 2);
    let mut observer = observer.well();
    observer.judges.refused(GROUP, B, 1, 2);
    observer.breaks(Rule::LogMatching, "because of its entry 2");
}

/// A write that was overwritten before it completed proves nothing about its replacement.
#[test]
fn a_late_sync_of_overwritten_entries_does_not_count() {
    let mut observer = Observer::with_a_leader();
    let old = observer.writes(C, &[(3, 1), (4, 1)]);
    observer.judges.term(GROUP, C, 2);
    observer.writes(C, &[(3, 2), (4, 2)]);
    observer.judges.synced(GROUP, C, old);
    observer.judges.acknowledged(GROUP, C, 2, 4);
    observer.breaks(Rule::Promises, "durable up to 2");
}

#[test]
fn committed_entries_are_not_cut_off() {
    let mut observer = Observer::with_a_leader();
    observer.judges.truncated(GROUP, A, 2);
    observer.breaks(Rule::CommittedIsKept, "cuts its log at 2");

    let mut observer = Observer::with_a_leader();
    observer.has(A, &[(3, 1)]);
    observer.judges.compacted(GROUP, A, 3, 1);
    observer.breaks(Rule::CommittedIsKept, "having applied only 2");
}

#[test]
fn what_was_acknowledged_stays_for_the_term() {
    let mut observer = Observer::with_a_leader();
    observer.has(B, &[(3, 1), (4, 1)]);
    observer.judges.acknowledged(GROUP, B, 1, 4);
    observer.judges.truncated(GROUP, B, 4);
    observer.breaks(Rule::Promises, "the leader counts on");

    let mut observer = Observer::with_a_leader();
    observer.has(B, &[(3, 1), (4, 1)]);
    observer.judges.acknowledged(GROUP, B, 1, 4);
    observer.judges.term(GROUP, B, 2);
    observer.judges.truncated(GROUP, B, 4);
    observer.well();
}

#[test]
fn votes_and_terms_do_not_go_back() {
    let mut observer = Observer::with_a_leader();
    observer.judges.hard_state(GROUP, B, 1, Some(3));
    observer.breaks(Rule::HardState, "from replica 1 to replica 3");

    let mut observer = Observer::with_a_leader();
    observer.judges.hard_state(GROUP, B, 1, None);
    observer.breaks(Rule::HardState, "to none");

    let mut observer = Observer::with_a_leader();
    observer.judges.hard_state(GROUP, B, 3, None);
    observer.judges.hard_state(GROUP, B, 2, None);
    observer.breaks(Rule::HardState, "from term 3 to 2");

    let mut observer = Observer::with_a_leader();
    observer.judges.hard_state(GROUP, B, 3, None);
    observer.judges.hard_state(GROUP, B, 3, Some(3));
    observer.well();
}

#[test]
fn a_vote_leaves_when_it_is_durable() {
    let mut observer = Observer::with_a_leader();
    observer.judges.voted(GROUP, B, 2, C);
    observer.breaks(Rule::Promises, "its disk says term 1");

    let mut observer = Observer::with_a_leader();
    observer.judges.hard_state(GROUP, B, 2, Some(3));
    observer.judges.voted(GROUP, B, 2, C);
    observer.judges.hard_state(GROUP, B, 3, None);
    observer.judges.voted(GROUP, B, 2, C);
    observer.well();
}

#[test]
fn a_suspect_promises_nothing() {
    let mut observer = Observer::with_a_leader();
    observer.judges.hard_state(GROUP, B, 2, Some(3));
    observer.judges.suspects(GROUP, B);
    observer.judges.voted(GROUP, B, 2, C);
    observer.breaks(Rule::Promises, "may have lost");

    let mut observer = Observer::with_a_leader();
    observer.judges.suspects(GROUP, B);
    observer.judges.acknowledged(GROUP, B, 1, 2);
    observer.breaks(Rule::Promises, "may have lost");

    let mut observer = Observer::with_a_leader();
    observer.judges.suspects(GROUP, B);
    observer.judges.leads(GROUP, B, 2);
    observer.breaks(Rule::Promises, "leads in term 2");
}

#[test]
fn a_disk_returns_what_it_had_synced() {
    let mut observer = Observer::with_a_leader();
    observer.reopens(B, &[(1, 1)], false, false);
    observer.breaks(Rule::DurableLog, "synced up to 2 and returns up to 1");

    let mut observer = Observer::with_a_leader();
    observer.reopens(B, &[(1, 1), (2, 0)], false, false);
    observer.breaks(Rule::DurableLog, "another one");

    let mut observer = Observer::with_a_leader();
    observer.reopens(B, &[(1, 1), (2, 1)], false, true);
    observer.breaks(Rule::DurableLog, "was not damaged");

    // Unsynced data may survive or not.
    for kept in [2, 3] {
        let mut observer = Observer::with_a_leader();
        observer.writes(B, &[(3, 1), (4, 1)]);
        observer.reopens(B, &[(1, 1), (2, 1), (3, 1)][..kept], false, false);
        observer.judges.restored(GROUP, B, 0, 0);
        observer.judges.committed(GROUP, B, 2, 1);
        observer.applies(B, 1, 1);
        observer.well();
    }
}

#[test]
fn committed_entries_survive_what_one_disk_loses_but_not_what_two_lose() {
    let mut observer = Observer::with_a_leader();
    observer.reopens(A, &[], true, true);
    observer.reopens(B, &[], true, true);
    let mut observer = observer.well();
    observer.reopens(A, &[], true, false);
    observer.reopens(B, &[], true, false);
    observer.breaks(Rule::CommittedIsKept, "replica 1, replica 2 can elect");
}

/// Members with these voters and outgoing voters, in a group that has given out ten ids.
fn members(voters: &[Replica], outgoing: &[Replica]) -> Configuration {
    let (voters, outgoing) = (voters.to_vec(), outgoing.to_vec());
    Configuration { voters, outgoing, learners: Vec::new(), next_replica: 11 }
}

const D: Replica = Replica(4);

/// A has an entry that replaces C by D. The replicas in `holders` have that entry too.
fn replacing(holders: &[Replica]) -> Observer {
    let mut observer = Observer::with_a_leader();
    observer.has(A, &[(3, 1)]);
    observer.judges.configured(GROUP, A, 3, members(&[A, B, D], &[A, B, C]));
    for holder in holders {
        observer.judges.restored(GROUP, *holder, 2, 1);
        observer.has(*holder, &[(3, 1)]);
    }
    observer.judges.term(GROUP, A, 1);
    observer.judges.committed(GROUP, A, 3, 1);
    observer
}

#[test]
fn old_and_new_voters_must_have_what_is_committed() {
    replacing(&[B]).well();
    replacing(&[C, D]).well();
    replacing(&[C]).breaks(Rule::CommittedIsKept, "1 of 3 disks");
    replacing(&[D]).breaks(Rule::CommittedIsKept, "1 of 3 disks");
}

#[test]
fn members_change_so_that_quorums_overlap() {
    let mut observer = Observer::with_a_leader();
    observer.has(A, &[(3, 1)]);
    observer.judges.configured(GROUP, A, 3, members(&[A, D], &[]));
    observer.breaks(Rule::Quorums, "decide apart");
}

#[test]
fn a_leader_has_the_votes_of_a_quorum() {
    let mut observer = Observer::with_a_leader();
    observer.judges.hard_state(GROUP, C, 2, Some(2));
    observer.judges.voted(GROUP, C, 2, B);
    observer.judges.leads(GROUP, B, 2);
    let mut observer = observer.well();
    observer.judges.term(GROUP, A, 3);
    observer.judges.leads(GROUP, A, 3);
    observer.breaks(Rule::Quorums, "the votes of 1 of 3");
}

#[test]
fn an_id_lives_once_and_after_its_predecessor() {
    let born = |listed: bool| {
        let mut observer = Observer::with_a_leader();
        if listed {
            observer.judges.listed(GROUP, D, false);
        }
        observer.judges.born(GROUP, D, 4);
        observer
    };
    born(false).breaks(Rule::OneLife, "before the list there contains it");
    let mut observer = born(true).well();
    observer.judges.born(GROUP, D, 4);
    observer.breaks(Rule::OneLife, "having lived on node 4");

    let successor = |is_over: bool| {
        let mut observer = born(true);
        observer.judges.journal_is_free(GROUP, 4);
        if is_over {
            observer.judges.store_is_free(GROUP, 4);
        }
        observer.judges.listed(GROUP, Replica(5), false);
        observer.judges.born(GROUP, Replica(5), 4);
        observer
    };
    successor(true).well();
    successor(false).breaks(Rule::OneLife, "where data of replica 4 are left");

    let mut observer = born(true).well();
    observer.judges.listed(GROUP, D, true);
    observer.judges.listed(GROUP, D, false);
    observer.breaks(Rule::OneLife, "living after its end");
}

#[test]
fn a_replica_ends_when_its_removal_is_final() {
    let mut observer = replacing(&[B]).well();
    observer.judges.dies(GROUP, C, 3);
    observer.breaks(Rule::Removal, "may still need it");

    let ended = |without_rows: &[Replica]| {
        let mut observer = replacing(&[B]).well();
        for replica in [A, B, C] {
            observer.has(replica, if replica == C { &[(3, 1), (4, 1)] } else { &[(4, 1)] });
            observer.judges.configured(GROUP, replica, 4, members(&[A, B, D], &[]));
        }
        observer.judges.committed(GROUP, A, 4, 1);
        // A voter may find at any moment that its rows are damaged.
        for replica in without_rows {
            observer.judges.lacks_rows(GROUP, *replica, true);
        }
        observer.judges.dies(GROUP, C, 3);
        observer
    };
    ended(&[A, B, D]).breaks(Rule::Removal, "no voter has the rows");
    let mut observer = ended(&[A, B]).well();
    observer.judges.acknowledged(GROUP, C, 1, 4);
    observer.breaks(Rule::Removal, "acknowledges entries although");
}

#[test]
fn a_key_has_one_owner_at_an_epoch() {
    let keys = |start: &str, end: Option<&str>| Keys {
        start: start.as_bytes().to_vec(),
        end: end.map(|end| end.as_bytes().to_vec()),
    };
    let mut observer = Observer::new();
    for node in 1..4 {
        observer.judges.owns(node, Group(1), 1, &keys("", Some("m")));
        observer.judges.owns(node, Group(2), 1, &keys("m", None));
        observer.judges.owns(node, Group(1), 2, &keys("", Some("k")));
        observer.judges.owns(node, Group(3), 3, &keys("k", Some("m")));
    }
    let mut observer = observer.well();
    observer.judges.owns(3, Group(4), 1, &keys("l", Some("n")));
    observer.breaks(Rule::OneOwner, "which group 1 owns");

    let mut observer = Observer::new();
    observer.judges.owns(1, Group(1), 1, &keys("", Some("m")));
    observer.judges.owns(2, Group(1), 1, &keys("", Some("n")));
    observer.breaks(Rule::OneOwner, "other keys than node 1");

    let mut observer = Observer::new();
    observer.judges.owns(1, Group(1), 1, &keys("", Some("m")));
    observer.judges.owns(2, Group(3), 2, &keys("k", Some("m")));
    observer.breaks(Rule::OneOwner, "which group 1 has not given");
}

#[test]
fn equal_progress_means_equal_rows() {
    let mut observer = Observer::with_a_leader();
    observer.judges.contents(GROUP, A, 2, 1);
    observer.judges.contents(GROUP, B, 1, 2);
    observer.judges.contents(GROUP, C, 2, 1);
    let mut observer = observer.well();
    observer.judges.contents(GROUP, B, 2, 2);
    observer.breaks(Rule::SameContents, "differ from those of replica 1");
}

#[test]
fn increments_count_once() {
    let counted = || {
        let mut observer = Observer::new();
        for _ in 0..5 {
            observer.judges.increment_asked(b"k");
        }
        observer.judges.increment_answered(b"k", 1);
        observer.judges.increment_answered(b"k", 3);
        observer.judges.increment_refused(b"k");
        observer.well()
    };
    for right in [3, 4] {
        let mut observer = counted();
        observer.judges.counter_ended_at(b"k", right);
        observer.well();
    }
    let mut observer = counted();
    observer.judges.counter_ended_at(b"k", 5);
    observer.breaks(Rule::ExactlyOnce, "only 4 can have counted");
    let mut observer = counted();
    observer.judges.counter_ended_at(b"k", 2);
    observer.breaks(Rule::ExactlyOnce, "2 increments were answered, up to 3");
    let mut observer = counted();
    observer.judges.increment_answered(b"k", 3);
    observer.breaks(Rule::ExactlyOnce, "two increments were answered with 3");
    let mut observer = counted();
    observer.judges.increment_answered(b"k", 6);
    observer.breaks(Rule::ExactlyOnce, "gave 6");
}

#[test]
fn a_backup_is_of_one_moment() {
    let judged = |a: u64, b: u64| {
        let mut observer = Observer::new();
        // Counter `a` is incremented to 1 and then to 2, before counter `b` is incremented to 1.
        observer.judges.increment_lasted(b"a", 1, 10, 20);
        observer.judges.increment_lasted(b"a", 2, 30, 40);
        observer.judges.increment_lasted(b"b", 1, 50, 60);
        let shown = [(b"a".to_vec(), a), (b"b".to_vec(), b)];
        observer.judges.backed_up(25, 70, &shown.into_iter().filter(|(_, is)| *is > 0).collect());
        observer
    };
    for (a, b) in [(1, 0), (2, 0), (2, 1)] {
        judged(a, b).well();
    }
    judged(1, 1)
        .breaks(Rule::OneMoment, "shows counter b at 1, from after 50, but not counter a at 2");
    judged(0, 0).breaks(Rule::OneMoment, "shows its begin, from after 25, but not counter a at 1");
}

#[test]
fn everything_ends() {
    let mut observer = Observer::with_a_leader();
    observer.judges.request_began(1, 10);
    observer.judges.request_began(2, 20);
    observer.judges.request_ended(1);
    let mut observer = observer.well();
    observer.judges.must_have_ended();
    observer.breaks(Rule::Liveness, "the oldest, 2, was asked at 20 ms");

    let mut observer = Observer::with_a_leader();
    observer.judges.request_ended(1);
    observer.breaks(Rule::Liveness, "ended twice");

    let mut observer = Observer::with_a_leader();
    observer.has(A, &[(3, 1)]);
    observer.has(B, &[(3, 1)]);
    observer.judges.committed(GROUP, A, 3, 1);
    observer.applies(A, 3, 1);
    observer.judges.must_be_caught_up(GROUP, &[A]);
    let mut observer = observer.well();
    observer.judges.must_be_caught_up(GROUP, &[A, B]);
    observer.breaks(Rule::Liveness, "has applied 2 of 3");
}

/// The judges' memory grows only with the log entries that a group's replicas have not compacted.
#[test]
fn what_all_have_compacted_is_forgotten() {
    let mut observer = Observer::new();
    observer.judges.leads(GROUP, A, 1);
    for index in 1..=10_000 {
        for replica in [A, B, C] {
            observer.has(replica, &[(index, 1)]);
        }
        for replica in [A, B, C] {
            observer.judges.committed(GROUP, replica, index, 1);
            observer.applies(replica, index, 1);
            if index % 100 == 0 {
                observer.judges.compacted(GROUP, replica, index - 50, 1);
            }
        }
    }
    let observer = observer.well();
    let case = &observer.judges.cases[&GROUP];
    assert!(case.remembered() < 1_000, "{} are remembered", case.remembered());
}

#[test]
fn the_first_violation_stays() {
    let mut observer = Observer::with_a_leader();
    observer.judges.found(Violation::new(Rule::Linearizability, "key x has no order"));
    observer.judges.leads(GROUP, C, 1);
    observer.breaks(Rule::Linearizability, "key x");
    assert!(observer.judges.observations() > 20);
}

fn keys(start: &str, end: &str) -> Keys {
    Keys { start: start.into(), end: (!end.is_empty()).then(|| end.into()) }
}

#[test]
fn a_key_has_one_owner_also_between_two_entries_of_one_turn() {
    let mut observer = Observer::new();
    observer.judges.owns(1, GROUP, 1, &keys("", "m"));
    observer.judges.owns(1, Group(8), 1, &keys("m", ""));
    let mut observer = observer.well();
    observer.judges.owns(1, Group(8), 2, &keys("k", ""));
    observer.judges.owns(1, Group(8), 3, &keys("m", ""));
    observer.breaks(Rule::OneOwner, "has not given");
}

#[test]
fn stale_ranges_may_overlap_only_until_they_are_mended() {
    let mended = |border| {
        let mut observer = Observer::new();
        observer.judges.history_is_lost();
        observer.judges.owns(1, GROUP, 1, &keys("", ""));
        observer.judges.owns(2, Group(8), 3, &keys("m", ""));
        let owners = [(GROUP, (9, keys("", border))), (Group(8), (9, keys("m", "")))];
        observer.judges.ranges_are_mended(owners.into());
        // A new replica applies the whole log.
        observer.judges.owns(3, GROUP, 1, &keys("", ""));
        observer
    };
    mended("n").breaks(Rule::OneOwner, "after the recovery");
    let mut observer = mended("m").well();
    observer.judges.owns(1, GROUP, 10, &keys("", "n"));
    observer.breaks(Rule::OneOwner, "has not given");
}

#[test]
fn no_lock_lies_outside_the_range_of_its_shard() {
    for outside in [Keys::only(b"a"), Keys::only(b"t"), keys("s", "u"), keys("s", "")] {
        let (mut observer, range) = (Observer::new(), keys("m", "t"));
        observer.judges.locks(GROUP, 4, &range, &[Keys::only(b"m"), keys("n", "t")]);
        let mut observer = observer.well();
        observer.judges.locks(GROUP, 5, &range, &[Keys::only(b"m"), outside]);
        observer.breaks(Rule::LocksInRange, "after entry 5");
    }
}

#[test]
fn a_commit_needs_the_lock_of_its_anchor() {
    let mut observer = Observer::new();
    observer.judges.commit_took_effect(GROUP, 4, b"a", &[Keys::only(b"n"), Keys::only(b"a")]);
    observer.judges.commit_took_effect(GROUP, 5, b"a", &[keys("a", "c")]);
    let mut observer = observer.well();
    observer.judges.commit_took_effect(GROUP, 6, b"a", &[Keys::only(b"n"), Keys::only(b"aa")]);
    observer.breaks(Rule::AnchorLock, "entry 6");
}

#[test]
fn a_living_head_has_all_its_pages() {
    // The root refers to page 1, and that to the leaves 2 and 300.
    let root: &[u8] = &[2, 0, 3, 1, 0, 0];
    let head = [&[0x80; 17], &[0xac, 2, 0, 6][..], root].concat().into();
    let inner: &[u8] = &[1, 0, 3, 2, 0, 0, 1, b'm', 4, 0xac, 2, 0, 0];
    let pages = [(0, &b"list"[..]), (1, inner), (2, &[0, 0, 1, 9]), (300, &[0])];
    let pages = pages.into_iter().map(|(page, bytes)| (page, Bytes::from(bytes))).collect();
    let whole = Collection { key: "list".into(), head, pages };
    let judged = |collection: &Collection| {
        let mut observer = Observer::new();
        observer.judges.collection(GROUP, 4, collection);
        observer
    };
    judged(&whole).well();
    for page in [0, 1, 300] {
        let mut broken = whole.clone();
        broken.pages.remove(&page);
        judged(&broken).breaks(Rule::WholeCollections, &format!("page {page}"));
    }
    let mut cut = whole.clone();
    cut.pages.insert(7, Bytes::from_static(&[0]));
    judged(&cut).breaks(Rule::WholeCollections, "page 7");
    // The litter lists the leaves 7 and 8, of which the second is missing.
    let litter: &[u8] = &[0, 13, 0, 0, 4, 0, 7, 0, 0, 0, 4, 0, 8, 0, 0, 0];
    cut.head = [&whole.head[..], litter].concat().into();
    judged(&cut).well();
    judged(&Collection { key: "renamed".into(), ..whole }).breaks(Rule::WholeCollections, "page 0");
}

#[test]
fn a_lasting_key_is_owed_if_it_was_acknowledged() {
    let mut observer = Observer::new();
    observer.judges.lasting_key_written("a".into());
    observer.judges.all_keys_read(&["a".into(), "b".into()].into());
    let mut observer = observer.well();
    observer.judges.all_keys_read(&["b".into()].into());
    observer.breaks(Rule::KeysLast, "key a");
}

#[test]
fn after_a_loss_the_keys_of_the_newest_surviving_copies_are_owed() {
    let copy =
        |node, applied, key: &'static str| SurvivingCopy { node, applied, keys: vec![key.into()] };
    let mut observer = Observer::new();
    observer.judges.lasting_key_written("lost".into());
    observer.judges.history_is_lost();
    observer.judges.copy_survives(GROUP, copy(1, 9, "kept"));
    observer.judges.copy_survives(GROUP, copy(2, 5, "given"));
    observer.judges.copy_survives(Group(8), copy(2, 3, "merged"));
    observer.judges.all_keys_read(&["kept".into(), "merged".into()].into());
    let mut observer = observer.well();
    observer.judges.all_keys_read(&["kept".into()].into());
    observer.breaks(Rule::KeysLast, "key merged");
}
