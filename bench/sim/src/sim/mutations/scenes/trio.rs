//! Three replicas of a group: the production core with fast disks, a clock for each replica, and
//! messages that the scene delivers.
//!
//! What is absent: randomness.

use std::time::Duration;

use bytes::Bytes;
use flotilla_shard::raft::{
    Configuration, Event, HardState, Index, Leases, Limits, Message, Options, Position, Raft,
    ReadId, Recovered, ReplicaId, Role, Term, Time,
};

/// The election timeout of the three replicas.
pub const TIMEOUT: Duration = Duration::from_millis(1000);

/// How far the clocks of the three replicas may drift, in parts per million.
pub const DRIFT_PPM: u32 = 200_000;

/// All connections between the three replicas, as pairs of sender and receiver.
pub const EVERYWHERE: [(usize, usize); 6] = [(1, 2), (2, 1), (1, 3), (3, 1), (2, 3), (3, 2)];

/// One of the three replicas.
struct Member {
    raft: Raft,
    hard_state: HardState,
    /// The terms of the replica's log entries, from index 1.
    log: Vec<u64>,
    applied: Index,
    /// The reads that were confirmed, in order, each with its index.
    confirmed: Vec<(ReadId, Index)>,
    now: Time,
}

/// Three replicas, named 1 to 3.
pub struct Trio {
    members: Vec<Member>,
    /// Messages in flight, in order: from, to.
    mail: Vec<(usize, usize, Message)>,
    leases: Option<Leases>,
}

/// First byte of a payload with a configuration: then the voters, the outgoing ones and the learners,
/// each as a number of ids and one byte for each id.
const MEMBERS: u8 = b'm';

fn configuration_in(payload: &[u8]) -> Option<Configuration> {
    let mut rest = payload.strip_prefix(&[MEMBERS])?;
    let mut ids = || {
        let (count, more) = rest.split_first()?;
        let (ids, more) = more.split_at_checked(usize::from(*count))?;
        rest = more;
        Some(ids.iter().map(|id| ReplicaId(u64::from(*id))).collect())
    };
    Configuration::new(ids()?, ids()?, ids()?).ok()
}

fn payload(configuration: &Configuration) -> Bytes {
    let mut payload = vec![MEMBERS];
    for ids in [configuration.voters(), configuration.outgoing(), configuration.learners()] {
        payload.push(ids.len() as u8);
        payload.extend(ids.iter().map(|id| id.0 as u8));
    }
    payload.into()
}

/// The Raft options of replica `id`.
pub fn options(id: usize, leases: Option<Leases>) -> Options {
    Options {
        id: ReplicaId(id as u64),
        voters: [1, 2, 3].map(ReplicaId).to_vec(),
        configuration_in,
        election_timeout: TIMEOUT,
        heartbeat_interval: Duration::from_millis(100),
        seed: 1,
        suspect: false,
        campaign_from: Term(0),
        pre_vote: false,
        check_quorum: false,
        disk_stall_max: TIMEOUT,
        may_lead: true,
        leases,
        limits: Limits::default(),
    }
}

impl Trio {
    /// Three replicas that have never run. `leases`: the leader may read by its lease.
    pub fn new(leases: bool) -> Trio {
        let leases = leases.then_some(Leases { reads: true, clock_drift_max_ppm: DRIFT_PPM });
        let members = (1..=3).map(|id| Member {
            raft: Raft::new(options(id, leases), Recovered::default(), Time(1)),
            hard_state: HardState::default(),
            log: Vec::new(),
            applied: Index(0),
            confirmed: Vec::new(),
            now: Time(1),
        });
        Trio { members: members.collect(), mail: Vec::new(), leases }
    }

    /// Three replicas that use pre-votes.
    pub fn with_pre_votes() -> Trio {
        let mut trio = Trio::new(false);
        for (member, id) in trio.members.iter_mut().zip(1..) {
            let options = Options { pre_vote: true, ..options(id, None) };
            member.raft = Raft::new(options, Recovered::default(), member.now);
        }
        trio
    }

    fn member(&mut self, id: usize) -> &mut Member {
        &mut self.members[id - 1]
    }

    /// Calls `work` with a replica and its local time, without running a turn afterwards.
    pub fn with<T>(&mut self, id: usize, work: impl FnOnce(&mut Raft, Time) -> T) -> T {
        let member = self.member(id);
        work(&mut member.raft, member.now)
    }

    /// Advances a replica's clock.
    pub fn wait(&mut self, id: usize, duration: Duration) {
        let member = self.member(id);
        member.now = member.now + duration;
    }

    /// Passes an event to a replica, lets it take its turns, and queues its messages.
    pub fn step(&mut self, id: usize, event: Event) {
        let member = self.member(id);
        member.raft.step(member.now, event);
        self.turn(id);
    }

    /// Lets a replica take its turns.
    fn turn(&mut self, id: usize) {
        let member = &mut self.members[id - 1];
        loop {
            let ready = member.raft.ready(member.now);
            let is_done = ready.is_empty();
            for envelope in ready.messages {
                self.mail.push((id, envelope.to.0 as usize, envelope.message));
            }
            for outcome in ready.reads {
                if let Ok(index) = outcome.result {
                    member.confirmed.push((outcome.id, index));
                }
            }
            if let Some(next) = ready.leaves_joint {
                let proposed = member.raft.propose(member.now, payload(&next));
                proposed.expect("a leader ends joint consensus");
            }
            if let Some(entry) = ready.apply.last() {
                member.applied = entry.index;
            }
            if let Some(persist) = ready.persist {
                member.hard_state = persist.hard_state.unwrap_or(member.hard_state);
                for entry in &persist.entries {
                    member.log.truncate(entry.index.0 as usize - 1);
                    member.log.push(entry.term.0);
                }
                member.raft.step(member.now, Event::Persisted(persist.ticket));
            } else if is_done {
                return;
            }
        }
    }

    /// Delivers the messages between the pairs of replicas in `among`, including messages sent in
    /// response, until none is left. Other messages stay queued.
    pub fn deliver(&mut self, among: &[(usize, usize)]) {
        while let Some(at) =
            self.mail.iter().position(|(from, to, _)| among.contains(&(*from, *to)))
        {
            let (from, to, message) = self.mail.remove(at);
            self.step(to, Event::Receive { from: ReplicaId(from as u64), message });
        }
    }

    /// Delivers all messages.
    pub fn deliver_all(&mut self) {
        self.deliver(&EVERYWHERE);
    }

    /// Drops the messages from `from` to `to`.
    pub fn lose(&mut self, from: usize, to: usize) {
        self.mail.retain(|(sender, receiver, _)| (*sender, *receiver) != (from, to));
    }

    /// Proposes a command at the leader `id`.
    pub fn propose(&mut self, id: usize) {
        let member = self.member(id);
        let now = member.now;
        let proposed = member.raft.propose(now, Bytes::from_static(b"command"));
        proposed.expect("a leader accepts commands");
        self.turn(id);
    }

    /// Proposes other members at the leader `id`: voters, outgoing voters, learners.
    pub fn propose_members(&mut self, id: usize, members: [&[u64]; 3]) {
        let [voters, outgoing, learners] =
            members.map(|ids| ids.iter().copied().map(ReplicaId).collect());
        let next = Configuration::new(voters, outgoing, learners).expect("it is valid");
        let member = self.member(id);
        let now = member.now;
        member.raft.propose(now, payload(&next)).expect("the members may change");
        self.turn(id);
    }

    /// Starts a read at the leader `id`.
    pub fn read(&mut self, id: usize) -> ReadId {
        let member = self.member(id);
        let now = member.now;
        let read = member.raft.read(now).expect("a leader accepts reads");
        self.turn(id);
        read
    }

    /// The index at which `id` may read by its lease now.
    pub fn lease_read(&mut self, id: usize) -> Option<Index> {
        let member = self.member(id);
        member.raft.lease_read(member.now)
    }

    /// Removes and returns the reads of `id` that were confirmed since the last call.
    pub fn confirmed(&mut self, id: usize) -> Vec<(ReadId, Index)> {
        std::mem::take(&mut self.member(id).confirmed)
    }

    /// The commit index of `id`.
    pub fn commit(&self, id: usize) -> Index {
        self.members[id - 1].raft.commit()
    }

    /// The hard state that `id` has stored.
    pub fn hard_state(&self, id: usize) -> HardState {
        self.members[id - 1].hard_state
    }

    /// True if `id` considers itself leader.
    pub fn leads(&self, id: usize) -> bool {
        self.members[id - 1].raft.role() == Role::Leader
    }

    /// Restarts a replica from its disk.
    pub fn restart(&mut self, id: usize) {
        self.restart_with(id, Term(0));
    }

    fn restart_with(&mut self, id: usize, campaign_from: Term) {
        let leases = self.leases;
        let member = self.member(id);
        let mut term_starts: Vec<Position> = Vec::new();
        for (at, term) in member.log.iter().enumerate() {
            if term_starts.last().is_none_or(|last| last.term.0 != *term) {
                term_starts.push(Position::new(at as u64 + 1, *term));
            }
        }
        let restored = Recovered {
            hard_state: member.hard_state,
            term_starts,
            last_index: Index(member.log.len() as u64),
            applied: member.applied,
            ..Recovered::default()
        };
        let options = Options { campaign_from, ..options(id, leases) };
        member.raft = Raft::new(options, restored, member.now);
        self.turn(id);
    }

    /// Restarts a replica from a copy of its disk whose log has `entries` entries.
    pub fn restore(&mut self, id: usize, entries: usize) {
        self.truncate(id, entries);
        self.restart(id);
    }

    /// As [`Trio::restore`], and the operator accepts that the copy is old.
    pub fn accept_old_copy(&mut self, id: usize, entries: usize) {
        self.truncate(id, entries);
        self.restart_with(id, Term(1000));
    }

    fn truncate(&mut self, id: usize, entries: usize) {
        let (member, last) = (self.member(id), Index(entries as u64));
        member.log.truncate(entries);
        member.applied = member.applied.min(last);
        member.hard_state.commit = member.hard_state.commit.min(last);
    }

    /// A trio in which replica 1 leads, and has replicated `commands` commands to all replicas.
    pub fn under_1(leases: bool, commands: u64) -> Trio {
        let mut trio = Trio::new(leases);
        trio.step(1, Event::Campaign);
        trio.deliver_all();
        for _ in 0..commands {
            trio.propose(1);
            trio.deliver_all();
        }
        trio.heartbeat(1);
        trio.deliver_all();
        trio
    }

    /// Advances the clock of the leader `id` by a heartbeat interval, and lets it send its
    /// heartbeats.
    pub fn heartbeat(&mut self, id: usize) {
        self.wait(id, Duration::from_millis(100));
        self.step(id, Event::Tick);
    }

    /// Lets replica `id` campaign up to three times until it leads, delivering only the messages
    /// `among` these pairs.
    pub fn campaign_until_it_leads(&mut self, id: usize, among: &[(usize, usize)]) {
        for _ in 0..3 {
            if !self.leads(id) {
                self.step(id, Event::Campaign);
                self.deliver(among);
            }
        }
    }
}

impl Trio {
    /// Delivers the messages from `from` to `to`, but drops those with entries.
    pub fn deliver_but_appends(&mut self, from: usize, to: usize) {
        self.mail.retain(|(sender, receiver, message)| {
            (*sender, *receiver) != (from, to) || !matches!(message, Message::Append { .. })
        });
        self.deliver(&[(from, to)]);
    }
}
