//! A group in simulated time: each replica has a disk that writes one batch after the other, and
//! messages arrive a millisecond after they were sent, or are lost.

use std::{collections::VecDeque, time::Duration};

use flotilla_consensus::{
    Event, Leases, Limits, Message, Options, Raft, Recovered, ReplicaId, Role, Ticket, Time,
};

struct Member {
    raft: Raft,
    /// Duration of a write.
    write_ms: u64,
    /// The ticket that the next write makes durable.
    waiting: Option<Ticket>,
    /// The write in flight: its completion time and ticket.
    writing: Option<(u64, Ticket)>,
    is_dead: bool,
}

/// A group with the timeouts of the engine. The leader gets a proposal each 100 ms.
pub struct Timed {
    members: Vec<Member>,
    network: VecDeque<(u64, usize, usize, Message)>,
    /// Decides whether a message from one replica to another is lost.
    pub loses: fn(usize, usize, &Message) -> bool,
    ms: u64,
    /// Milliseconds in which some replica could serve lease reads.
    pub leased_ms: u64,
    /// Number of changes of leader.
    pub changes: u64,
    last_leader: Option<usize>,
}

impl Timed {
    /// Creates a group in which replica 1 leads and all disks are fast.
    pub fn new(count: u64, seed: u64) -> Timed {
        let member = |id| Member {
            raft: Raft::new(options(id, count, seed), Recovered::default(), Time(0)),
            write_ms: 1,
            waiting: None,
            writing: None,
            is_dead: false,
        };
        let mut group = Timed {
            members: (1..=count).map(member).collect(),
            network: VecDeque::new(),
            loses: |_, _, _| false,
            ms: 0,
            leased_ms: 0,
            changes: 0,
            last_leader: None,
        };
        group.step(1, Event::Campaign);
        group.run(1000);
        assert_eq!(group.leader(), Some(1));
        group
    }

    fn now(&self) -> Time {
        Time(self.ms * 1_000_000)
    }

    /// Sets the duration of writes for each replica.
    pub fn disks(&mut self, write_ms: &[u64]) {
        for (member, write_ms) in self.members.iter_mut().zip(write_ms) {
            member.write_ms = *write_ms;
        }
    }

    pub fn step(&mut self, id: usize, event: Event) {
        let now = self.now();
        self.members[id - 1].raft.step(now, event);
    }

    /// Stops a replica.
    pub fn kill(&mut self, id: usize) {
        self.members[id - 1].is_dead = true;
    }

    /// The leader of the highest term that has one.
    pub fn leader(&self) -> Option<usize> {
        let leaders = (1..=self.members.len()).filter(|id| {
            let member = &self.members[id - 1];
            member.raft.role() == Role::Leader && !member.is_dead
        });
        leaders.max_by_key(|id| self.members[id - 1].raft.term())
    }

    pub fn commit(&self) -> u64 {
        let alive = self.members.iter().filter(|member| !member.is_dead);
        alive.map(|member| member.raft.commit().0).max().expect("a replica is alive")
    }

    /// Runs until `is_so` holds, at most for `longest_ms`, and returns the elapsed milliseconds.
    pub fn run_until(&mut self, longest_ms: u64, is_so: impl Fn(&Timed) -> bool) -> u64 {
        let since = self.ms;
        while !is_so(self) && self.ms < since + longest_ms {
            self.run(10);
        }
        self.ms - since
    }

    /// Runs for `ms` milliseconds.
    pub fn run(&mut self, ms: u64) {
        for _ in 0..ms {
            self.ms += 1;
            let now = self.now();
            while self.network.front().is_some_and(|(at, ..)| *at <= self.ms) {
                let (_, from, to, message) = self.network.pop_front().expect("just seen");
                let from = ReplicaId(from as u64);
                self.members[to - 1].raft.step(now, Event::Receive { from, message });
            }
            for id in 1..=self.members.len() {
                if !self.members[id - 1].is_dead {
                    self.turn(id, now);
                }
            }
            let leased = |member: &Member| !member.is_dead && member.raft.lease_read(now).is_some();
            self.leased_ms += u64::from(self.members.iter().any(leased));
            let leader = self.leader();
            if leader.is_some() && leader != self.last_leader {
                self.changes += 1;
                self.last_leader = leader;
            }
        }
    }

    fn turn(&mut self, id: usize, now: Time) {
        let member = &mut self.members[id - 1];
        if let Some((until, ticket)) = member.writing
            && until <= self.ms
        {
            member.writing = None;
            member.raft.step(now, Event::Persisted(ticket));
        }
        if member.raft.next_tick() <= now {
            member.raft.step(now, Event::Tick);
        }
        if member.raft.role() == Role::Leader && self.ms.is_multiple_of(100) {
            // Ignore the result: proposals are refused during a leadership transfer.
            let _ = member.raft.propose(now, "command".into());
        }
        loop {
            let ready = member.raft.ready(now);
            if ready.is_empty() {
                break;
            }
            for envelope in ready.messages {
                let to = envelope.to.0 as usize;
                if !(self.loses)(id, to, &envelope.message) {
                    self.network.push_back((self.ms + 1, id, to, envelope.message));
                }
            }
            member.waiting = ready.persist.map(|persist| persist.ticket).or(member.waiting);
        }
        if member.writing.is_none() {
            member.writing = member.waiting.take().map(|it| (self.ms + member.write_ms, it));
        }
    }
}

fn options(id: u64, count: u64, seed: u64) -> Options {
    Options {
        id: ReplicaId(id),
        voters: (1..=count).map(ReplicaId).collect(),
        configuration_in: |_| None,
        election_timeout: Duration::from_millis(300),
        heartbeat_interval: Duration::from_millis(60),
        seed: seed * 7919 + id,
        suspect: false,
        campaign_from: flotilla_consensus::Term(0),
        pre_vote: true,
        check_quorum: true,
        disk_stall_max: Duration::from_secs(1),
        may_lead: true,
        leases: Some(Leases { reads: true, clock_drift_max_ppm: 10_000 }),
        limits: Limits::default(),
    }
}
