//! Quiescence: groups whose followers are covered by the caller's shared heartbeats.

use std::time::Duration;

use bytes::Bytes;
use flotilla_consensus::{
    Event, Index, Limits, Message, Options, Raft, Recovered, ReplicaId, Round, Term, Time,
};

const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

fn options(id: u64) -> Options {
    Options {
        id: ReplicaId(id),
        voters: [1, 2, 3].map(ReplicaId).to_vec(),
        configuration_in: |_| None,
        election_timeout: ELECTION_TIMEOUT,
        heartbeat_interval: Duration::from_millis(100),
        seed: 1,
        suspect: false,
        campaign_from: Term(0),
        pre_vote: true,
        check_quorum: true,
        disk_stall_max: Duration::from_secs(1),
        may_lead: true,
        leases: None,
        limits: Limits::default(),
    }
}

/// Each contact draws a new deadline. If the latest deadline were kept, all replicas would end up
/// with the longest timeout and campaign together.
#[test]
fn deadlines_stay_random_after_many_contacts() {
    let mut now = Time(1);
    let mut raft = Raft::new(options(1), Recovered::default(), now);
    let (term, commit, round, answered) = (Term(1), Index(0), Round(1), Round(0));
    let message = Message::Heartbeat { term, commit, round, answered };
    raft.step(now, Event::Receive { from: ReplicaId(2), message });
    let waits: Vec<Duration> = (0..1000)
        .map(|_| {
            now = now + Duration::from_millis(1);
            raft.record_leader_contact(term, now);
            raft.next_tick().since(now)
        })
        .collect();
    assert!(waits.iter().all(|wait| (ELECTION_TIMEOUT..ELECTION_TIMEOUT * 2).contains(wait)));
    let short = waits.iter().filter(|wait| **wait < ELECTION_TIMEOUT * 3 / 2).count();
    assert!((400..600).contains(&short), "{short} of 1000 in the first half");
}

/// Delivers all messages and completes all writes at `now`, and returns the number of heartbeats.
fn settle(rafts: &mut [Raft], now: Time) -> usize {
    let (mut heartbeats, mut idle) = (0, 0);
    while idle < rafts.len() {
        idle = 0;
        for from in 0..rafts.len() {
            let ready = rafts[from].ready(now);
            idle += usize::from(ready.is_empty());
            if let Some(persist) = ready.persist {
                rafts[from].step(now, Event::Persisted(persist.ticket));
            }
            for envelope in ready.messages {
                heartbeats += usize::from(matches!(envelope.message, Message::Heartbeat { .. }));
                let from = ReplicaId(from as u64 + 1);
                let to = &mut rafts[envelope.to.0 as usize - 1];
                to.step(now, Event::Receive { from, message: envelope.message });
            }
        }
    }
    heartbeats
}

/// The commit index travels with the appends: only a group that stops writing sends it separately.
#[test]
fn a_covered_group_that_writes_sends_no_heartbeats() {
    let mut now = Time(1);
    let new = |id| Raft::new(options(id), Recovered::default(), now);
    let mut rafts: Vec<Raft> = (1..=3).map(new).collect();
    rafts[0].step(now, Event::Campaign);
    settle(&mut rafts, now);
    for follower in [2, 3] {
        rafts[0].set_covered(ReplicaId(follower), true);
    }
    rafts[0].step(now, Event::Tick);
    settle(&mut rafts, now);

    let mut heartbeats = |writes: bool| {
        let mut sent = 0;
        for ms in 0..1100 {
            now = now + Duration::from_millis(1);
            for follower in [2, 3] {
                rafts[0].record_follower_contact(ReplicaId(follower), now, now);
            }
            if writes && ms % 50 == 0 {
                rafts[0].propose(now, Bytes::from_static(b"write")).expect("it leads");
            }
            if rafts[0].next_tick() <= now {
                rafts[0].step(now, Event::Tick);
            }
            sent += settle(&mut rafts, now);
        }
        sent
    };
    assert_eq!(heartbeats(true), 0);
    assert_eq!(heartbeats(false), 2, "the last commit index, to each follower");
}
