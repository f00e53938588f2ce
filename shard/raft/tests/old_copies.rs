//! Elections of a replica that was started from an old copy of its data, among voters whose logs
//! may be newer.

use flotilla_consensus::{
    Configuration, Entry, Event, HardState, Index, Limits, Message, Options, Position, Raft,
    Recovered, ReplicaId, Role, Round, Term, Time,
};
use std::time::Duration;

/// The first term in which the old copy may campaign.
const CAMPAIGN_FROM: Term = Term(1000);

/// Replica 1 of three, started from an old copy, with the answers of voters 2 and 3 to its
/// pre-votes. `None`: no answer.
struct OldCopy {
    raft: Raft,
    answers: [Option<bool>; 2],
    /// The term that rejections name: the voter's own.
    rejected_in: Term,
    ms: u64,
}

/// A replica of three that was started from an old copy, whose log ends at `last`.
fn old_copy(id: u64, last: u64, seed: u64) -> Raft {
    old_copy_with(id, last, seed, Vec::new())
}

/// Like [`old_copy`], with `configurations` in its log. The initial voters are 1, 2 and 3.
fn old_copy_with(
    id: u64,
    last: u64,
    seed: u64,
    configurations: Vec<(Index, Configuration)>,
) -> Raft {
    let options = Options {
        id: ReplicaId(id),
        voters: [1, 2, 3].map(ReplicaId).to_vec(),
        configuration_in: |_| None,
        election_timeout: Duration::from_millis(100),
        heartbeat_interval: Duration::from_millis(20),
        seed,
        suspect: false,
        campaign_from: CAMPAIGN_FROM,
        pre_vote: true,
        check_quorum: true,
        disk_stall_max: Duration::from_secs(1),
        may_lead: true,
        leases: None,
        limits: Limits::default(),
    };
    let restored = Recovered {
        hard_state: HardState { term: Term(3), commit: Index(6), ..HardState::default() },
        term_starts: vec![Position::new(1, 3)],
        last_index: Index(last),
        applied: Index(6),
        configurations,
        ..Recovered::default()
    };
    Raft::new(options, restored, Time(0))
}

impl OldCopy {
    fn start(answers: [Option<bool>; 2]) -> OldCopy {
        OldCopy { raft: old_copy(1, 6, 1), answers, rejected_in: Term(3), ms: 0 }
    }

    fn step(&mut self, event: Event) {
        self.raft.step(Time(self.ms * 1_000_000), event);
    }

    fn receive(&mut self, from: u64, message: Message) {
        self.step(Event::Receive { from: ReplicaId(from), message });
    }

    /// Runs until this replica campaigns in a term of its own, at most for `longest_ms`. Returns the elapsed time.
    fn campaigns_within(&mut self, longest_ms: u64) -> Option<u64> {
        let begun = self.ms;
        while self.ms < begun + longest_ms {
            self.ms += 1;
            self.step(Event::Tick);
            let ready = self.raft.ready(Time(self.ms * 1_000_000));
            if let Some(persist) = ready.persist {
                self.step(Event::Persisted(persist.ticket));
            }
            for envelope in ready.messages {
                let Message::RequestVote { term, pre: true, .. } = envelope.message else {
                    continue;
                };
                if let Some(granted) = self.answers[envelope.to.0 as usize - 2] {
                    let term = if granted { term } else { self.rejected_in };
                    self.receive(envelope.to.0, Message::Vote { term, pre: true, granted });
                }
            }
            if self.raft.role() == Role::Candidate {
                return Some(self.ms - begun);
            }
        }
        None
    }
}

/// An old copy must campaign in a term that has never had another leader.
#[test]
fn it_campaigns_beyond_the_terms_that_it_may_have_forgotten() {
    let mut old = OldCopy::start([Some(true), Some(true)]);
    assert!(old.campaigns_within(200).is_some(), "all voters agree");
    assert_eq!(old.raft.term(), CAMPAIGN_FROM);
}

/// A leader of an earlier term counts acknowledgements that the old copy has forgotten. The next
/// leader probes each replica again.
#[test]
fn a_leader_of_an_earlier_term_steps_down() {
    let mut old = OldCopy::start([None, None]);
    let ticket = old.raft.ready(Time(0)).persist.expect("the new term").ticket;
    old.step(Event::Persisted(ticket));
    let heartbeat =
        |term| Message::Heartbeat { term, commit: Index(6), round: Round(1), answered: Round(0) };
    old.receive(2, heartbeat(Term(3)));
    let answers = old.raft.ready(Time(0)).messages;
    assert!(answers.iter().any(|it| it.message.term().next() == CAMPAIGN_FROM), "{answers:?}");
    assert_eq!(old.raft.leader(), None);
}

/// An old copy may have voted in a term that it has forgotten. That holds even if its data shows it
/// as a learner, since the data may predate its promotion.
#[test]
fn it_votes_in_no_term_that_it_may_have_forgotten() {
    let ids = |ids: &[u64]| ids.iter().copied().map(ReplicaId).collect::<Vec<_>>();
    let of = |voters: &[u64], outgoing: &[u64], learners: &[u64]| {
        Configuration::new(ids(voters), ids(outgoing), ids(learners)).unwrap()
    };
    let first = vec![(Index(5), of(&[1, 2, 3], &[], &[4]))];
    let entering = [&first[..], &[(Index(7), of(&[1, 2, 4], &[1, 2, 3], &[]))]].concat();
    let entered = [&entering[..], &[(Index(8), of(&[1, 2, 4], &[], &[]))]].concat();
    for (id, known) in [(1, vec![]), (4, entered.clone()), (4, entering), (4, first), (3, entered)]
    {
        let mut raft = old_copy_with(id, 9, 1, known.clone());
        let granted = [Term(4), CAMPAIGN_FROM].map(|term| {
            let last = Position::new(20, 3);
            let message = Message::RequestVote { term, pre: false, transfer: false, last };
            raft.step(Time(0), Event::Receive { from: ReplicaId(2), message });
            let ticket = raft.ready(Time(0)).persist.expect("the new term").ticket;
            raft.step(Time(0), Event::Persisted(ticket));
            let sent = raft.ready(Time(0)).messages;
            sent.iter().any(|it| matches!(it.message, Message::Vote { granted: true, .. }))
        });
        assert_eq!(granted, [false, true], "replica {id} with {known:?}");
    }
}

/// A leader elected by a majority of old copies could lose entries that a single other voter still
/// has.
#[test]
fn one_rejection_outweighs_a_majority() {
    for answers in [[Some(true), Some(false)], [Some(false), Some(true)]] {
        let mut old = OldCopy::start(answers);
        old.step(Event::Campaign);
        assert_eq!(old.campaigns_within(60_000), None);
        assert_eq!(old.raft.term().next(), CAMPAIGN_FROM);
        // The voter with the newer log falls silent. It may only be restarting.
        old.answers = answers.map(|answer| answer.filter(|granted| *granted));
        assert_eq!(old.campaigns_within(6000), None);
        assert!(old.campaigns_within(1000).is_some());
    }
}

/// The old copy may have a higher term, from failed elections, than the voter with the newest log.
#[test]
fn a_rejection_by_a_voter_that_has_missed_terms_counts() {
    let mut old = OldCopy::start([Some(true), Some(false)]);
    old.rejected_in = Term(2);
    assert_eq!(old.campaigns_within(60_000), None);
}

/// The leader still counts the entries that the replica acknowledged before its data was replaced
/// by the old copy.
#[test]
fn it_does_not_take_over_before_it_has_caught_up() {
    let term = CAMPAIGN_FROM;
    for is_complete in [false, true] {
        let mut old = OldCopy::start([Some(true), None]);
        if is_complete {
            let commit = Index(7);
            let entries = vec![Entry { index: commit, term, payload: b"a".as_slice().into() }];
            old.receive(2, Message::Append { term, prev: Position::new(6, 3), commit, entries });
            let ticket = old.raft.ready(Time(0)).persist.expect("an entry").ticket;
            old.step(Event::Persisted(ticket));
            old.receive(
                2,
                Message::Heartbeat { term, commit, round: Round(1), answered: Round(0) },
            );
        }
        old.receive(2, Message::TimeoutNow { term });
        assert_eq!(old.raft.role() == Role::Candidate, is_complete);
    }
}

#[test]
fn a_silent_voter_delays_an_election_but_does_not_prevent_it() {
    let mut old = OldCopy::start([Some(true), None]);
    assert_eq!(old.campaigns_within(6300), None, "it may not have been reached yet");
    assert!(old.campaigns_within(300).is_some(), "it counts as lost");
    assert_eq!(old.raft.term(), CAMPAIGN_FROM);
    let mut alone = OldCopy::start([None, None]);
    assert_eq!(alone.campaigns_within(60_000), None, "without a majority");
}

/// An old copy that has caught up has every committed entry, whatever else it has forgotten.
#[test]
fn after_it_has_caught_up_with_a_leader_a_majority_is_enough() {
    for is_complete in [true, false] {
        let mut old = OldCopy::start([Some(true), None]);
        let (term, commit) = (CAMPAIGN_FROM, Index(if is_complete { 7 } else { 8 }));
        let entries = vec![Entry { index: Index(7), term, payload: b"a".as_slice().into() }];
        old.receive(2, Message::Append { term, prev: Position::new(6, 3), commit, entries });
        let ticket = old.raft.ready(Time(0)).persist.expect("an entry").ticket;
        old.step(Event::Persisted(ticket));
        old.receive(2, Message::Heartbeat { term, commit, round: Round(1), answered: Round(0) });
        assert_eq!(old.campaigns_within(1000).is_some(), is_complete);
    }
}

/// Runs voters 1 and 2 while voter 3 is lost. Returns the elected leader and the elapsed
/// milliseconds.
fn elected(mut two: [Raft; 2]) -> Option<(u64, u64)> {
    let mut mail: Vec<(u64, u64, Message)> = Vec::new();
    for ms in 1..60_000 {
        let now = Time(ms * 1_000_000);
        for (from, to, message) in std::mem::take(&mut mail) {
            two[to as usize - 1].step(now, Event::Receive { from: ReplicaId(from), message });
        }
        for (id, raft) in (1..).zip(&mut two) {
            raft.step(now, Event::Tick);
            let ready = raft.ready(now);
            if let Some(persist) = ready.persist {
                raft.step(now, Event::Persisted(persist.ticket));
            }
            let reached = ready.messages.into_iter().filter(|envelope| envelope.to != ReplicaId(3));
            mail.extend(reached.map(|envelope| (id, envelope.to.0, envelope.message)));
            if raft.role() == Role::Leader {
                return Some((id, ms));
            }
        }
    }
    None
}

/// The older of two copies cannot win the election, and must not keep the newer copy from winning.
#[test]
fn the_newer_of_two_copies_leads_if_the_third_voter_is_lost() {
    for seed in 0..50 {
        let (id, ms) = elected([old_copy(1, 6, seed), old_copy(2, 9, seed)]).expect("a leader");
        assert_eq!(id, 2);
        assert!((6400..6800).contains(&ms), "after {ms} ms");
        assert!(elected([old_copy(1, 6, seed), old_copy(2, 6, seed)]).is_some(), "equal copies");
    }
}
