//! Transfers under loss, crashes and stale messages: in the end the follower has the leader's rows,
//! and neither end keeps anything else.

use super::message::{AbortReason, DeclineReason, SnapshotMessage};
use super::test_network::{CHUNK, Content, TERM, TestNetwork, Tweak};
use crate::descriptor::NodeId;
use crate::snapshot::SnapshotOptions;
use crate::snapshot::handle::Command;
use flotilla_raft::{ReplicaId, Term};
use flotilla_storage::GroupId;
use std::sync::atomic::Ordering;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const USUAL: Tweak = |_| {};

/// Node 1 leads group 5 with some chunks, node 2 needs them.
fn pair(seed: u64, chunks: usize) -> TestNetwork {
    let mut network = TestNetwork::new(seed, 2, USUAL);
    network.node(1).shards.insert(GroupId(5), Content::new(9, chunks));
    network
}

fn assert_same(network: &TestNetwork, group: u64) {
    let content = |node| &network.nodes[&NodeId(node)].shards[&GroupId(group)];
    assert_eq!(content(1), content(2), "the follower's rows differ from the leader's");
}

fn count(network: &TestNetwork, node: u64, event: &str) -> usize {
    network.nodes[&NodeId(node)].events.iter().filter(|known| **known == event).count()
}

#[test]
fn a_follower_gets_what_the_leader_has() {
    for chunks in [0, 1, 4, 5, 40] {
        let mut network = pair(1, chunks);
        network.want(1, 2, 5);
        network.settle();
        assert_same(&network, 5);
        assert_eq!(count(&network, 1, "sent"), 1);
        assert_eq!(count(&network, 2, "installed"), 1);
        assert!(network.now < SECOND, "no timeout was needed");
    }
}

/// The number of unwritten chunks never exceeds the window.
#[test]
fn the_window_bounds_the_chunks_in_flight() {
    let mut network = pair(2, 40);
    network.want(1, 2, 5);
    let (mut most, mut sent, mut done) = (0, 0, 0);
    let mut seen = 0;
    while network.step() {
        for (_, _, message) in &network.sent[seen..] {
            match message {
                SnapshotMessage::Chunk { rows, .. } => sent += rows.len() / CHUNK,
                SnapshotMessage::ChunkDone { number, .. } => done = *number as usize + 1,
                _ => {}
            }
        }
        seen = network.sent.len();
        most = most.max(sent - done);
    }
    assert!((2..=4).contains(&most), "{most} chunks were in flight");
    network.settle();
}

/// The sender asks for the receiver's progress after each silent second, and the answers cross its next chunks.
#[test]
fn a_slow_link_carries_each_chunk_once() {
    let is_chunk = |message: &SnapshotMessage| matches!(message, SnapshotMessage::Chunk { .. });
    // The second chunk size stands for rows of 8 MiB, which take longer than the usual timeout.
    for (chunk_bytes, seconds) in [(CHUNK, 3), (32 * CHUNK, 100)] {
        let (mut network, link) = (pair(2, 12), (NodeId(1), NodeId(2)));
        let content = network.node(1).shards.get_mut(&GroupId(5)).unwrap();
        content.chunks.fill(vec![7; chunk_bytes].into());
        network.want(1, 2, 5);
        let mut in_transit = network.pipes.remove(&link).unwrap();
        while let Some(message) = in_transit.pop_front() {
            if is_chunk(&message) || matches!(message, SnapshotMessage::End { .. }) {
                (0..seconds).for_each(|_| network.pass(SECOND));
            }
            network.command(link.1, Command::Receive { from: link.0, messages: vec![message] });
            loop {
                in_transit.extend(network.pipes.remove(&link).unwrap_or_default());
                if !network.step() {
                    break;
                }
            }
            let chunks = network.sent.iter().filter(|(_, _, message)| is_chunk(message)).count();
            assert!(chunks <= 12, "{chunks} chunks of {chunk_bytes} bytes were sent");
        }
        assert!(!network.sent.iter().any(|it| matches!(it.2, SnapshotMessage::Abort { .. })));
        assert_same(&network, 5);
    }
}

/// The connection breaks once after each message of a transfer.
#[test]
fn a_broken_connection_anywhere_costs_no_new_export() {
    let whole = {
        let mut network = pair(3, 12);
        network.want(1, 2, 5);
        network.settle();
        network.delivered
    };
    for at in 0..whole {
        let mut network = pair(3, 12);
        network.want(1, 2, 5);
        while network.delivered < at && network.step() {}
        network.cut(1, 2);
        network.settle();
        assert_same(&network, 5);
        let first = network.sent[0].2.transfer();
        assert!(
            network.sent.iter().all(|(_, _, message)| message.transfer() == first),
            "cut after {at} messages: another transfer was begun"
        );
        assert_eq!(count(&network, 2, "installed"), 1);
    }
}

/// Only messages in one direction are lost, without an error.
#[test]
fn lost_messages_are_noticed_by_the_timeout() {
    let whole = 40;
    for at in 0..whole {
        for (from, to, chunks) in [(1, 2, 12), (2, 1, 12), (1, 2, 0), (2, 1, 0)] {
            let mut network = pair(4, chunks);
            network.want(1, 2, 5);
            while network.delivered < at && network.step() {}
            network.pipes.remove(&(NodeId(from), NodeId(to)));
            network.settle();
            assert_same(&network, 5);
            assert!(network.now < 5 * SECOND, "noticed after {:?}", network.now);
        }
    }
}

#[test]
fn a_crash_of_either_end_anywhere_is_harmless() {
    let whole = {
        let mut network = pair(5, 12);
        network.want(1, 2, 5);
        network.settle();
        network.delivered
    };
    for at in 0..=whole {
        for node in [1, 2] {
            let mut network = pair(5, 12);
            network.want(1, 2, 5);
            while network.delivered < at && network.step() {}
            network.crash(node);
            network.settle();
            assert_same(&network, 5);
        }
    }
}

/// Crashes, broken connections, silent loss and changing contents, at random.
#[test]
fn it_ends_well_whatever_happens_on_the_way() {
    for seed in 1..=300 {
        let mut network = TestNetwork::new(seed, 3, USUAL);
        for group in 1..=4 {
            let chunks = network.random(30);
            network.node(1).shards.insert(GroupId(group), Content::new(3, chunks));
            network.want(1, 2, group);
            network.want(1, 3, group);
        }
        for _ in 0..60 {
            for _ in 0..network.random(25) {
                network.step();
            }
            let node = 1 + network.random(3) as u64;
            let other = 1 + (node + network.random(2) as u64) % 3;
            match network.random(12) {
                0 => network.crash(node),
                1 | 2 => network.cut(node, other),
                3 => drop(network.pipes.remove(&(NodeId(node), NodeId(other)))),
                4 => {
                    let group = GroupId(1 + network.random(4) as u64);
                    let index = network.node(1).shards[&group].index + 1;
                    let chunks = network.random(30);
                    network.node(1).shards.insert(group, Content::new(index, chunks));
                }
                5 => {
                    let group = GroupId(1 + network.random(4) as u64);
                    network.command(NodeId(1), Command::Cancel { group });
                }
                6 => {
                    // Any earlier message is repeated.
                    let at = network.random(network.sent.len());
                    let (from, to, message) = network.sent[at].clone();
                    network.command(to, Command::Receive { from, messages: vec![message] });
                }
                _ => network.pass(Duration::from_millis(300)),
            }
        }
        // A transfer to the follower may have been given up while its leader was disconnected.
        for group in 1..=4 {
            network.want(1, 2, group);
            network.want(1, 3, group);
        }
        network.settle();
        for group in 1..=4 {
            let group = GroupId(group);
            let content = |node| &network.nodes[&NodeId(node)].shards[&group];
            assert!(content(2) == content(1), "seed {seed}, {group}");
            assert!(content(3) == content(1), "seed {seed}, {group}");
        }
    }
}

/// Delayed messages of an earlier transfer do not disturb the next one.
#[test]
fn stale_messages_change_nothing() {
    let mut old = pair(6, 6);
    old.want(1, 2, 5);
    old.settle();
    let stale = old.sent.clone();

    for at in 0..stale.len() {
        let mut network = pair(7, 12);
        network.crash(1);
        network.want(1, 2, 5);
        for _ in 0..at {
            network.step();
        }
        for (from, to, message) in &stale {
            network.command(*to, Command::Receive { from: *from, messages: vec![message.clone()] });
        }
        network.settle();
        assert_same(&network, 5);
        assert_eq!(network.node(2).shards[&GroupId(5)].chunks.len(), 12);
    }
}

#[test]
fn a_sender_takes_two_at_a_time_and_a_receiver_too() {
    let mut network = TestNetwork::new(8, 4, USUAL);
    for group in 1..=6 {
        network.node(1).shards.insert(GroupId(group), Content::new(2, 10));
        network.node(2).shards.insert(GroupId(group + 10), Content::new(2, 10));
        network.want(1, 4, group);
        network.want(2, 4, group + 10);
    }
    let mut most = 0;
    while network.step() {
        most = most.max(network.node(4).importing());
        assert!(network.node(1).pinned() <= 2);
    }
    assert_eq!(most, 2);
    network.settle();
    assert_eq!(count(&network, 4, "installed"), 12);
    let busy = |message: &SnapshotMessage| {
        matches!(message, SnapshotMessage::Decline { reason: DeclineReason::Busy, .. })
    };
    assert!(network.sent.iter().any(|(_, _, message)| busy(message)), "no transfer had to wait");
}

/// A sender that waits for a busy receiver pins no export.
#[test]
fn a_waiting_transfer_pins_nothing() {
    let mut network = TestNetwork::new(9, 2, |options| options.incoming_max = 0);
    network.node(1).shards.insert(GroupId(5), Content::new(2, 3));
    network.want(1, 2, 5);
    while network.step() {}
    assert_eq!(network.node(1).pinned(), 0);
    assert_eq!(count(&network, 1, "failed"), 0, "it retries without a new order");
    network.command(NodeId(1), Command::Cancel { group: GroupId(5) });
    network.node(1).wanted.clear();
    network.settle();
}

#[test]
fn the_end_of_a_leadership_ends_its_transfers() {
    let mut network = pair(10, 20);
    network.want(1, 2, 5);
    while network.node(2).importing() == 0 && network.step() {}
    network.node(1).wanted.clear();
    network.command(NodeId(1), Command::Cancel { group: GroupId(5) });
    assert_eq!(network.node(1).pinned(), 0);
    network.settle();
    assert_eq!(count(&network, 1, "failed"), 0, "it is no longer needed");
    assert_eq!(count(&network, 2, "installed"), 0);
}

/// The new leader's offer replaces the old one's.
#[test]
fn a_newer_leader_supersedes() {
    let mut network = TestNetwork::new(11, 3, USUAL);
    network.node(1).shards.insert(GroupId(5), Content::new(9, 20));
    network.node(3).shards.insert(GroupId(5), Content::new(12, 5));
    network.want(1, 2, 5);
    while network.node(2).importing() == 0 && network.step() {}
    network.node(1).wanted.clear();
    let send = Command::Send {
        group: GroupId(5),
        node: NodeId(2),
        to: ReplicaId(2),
        term: Term(TERM.0 + 1),
    };
    network.command(NodeId(3), send);
    network.settle();
    assert_eq!(network.node(2).shards[&GroupId(5)].index, 12);
    assert_eq!(count(&network, 1, "failed"), 1);
    assert_eq!(count(&network, 2, "installed"), 1);
}

#[test]
fn a_transfer_without_its_sender_is_given_up() {
    let mut network = pair(12, 20);
    network.want(1, 2, 5);
    while network.node(2).importing() == 0 && network.step() {}
    network.node(1).wanted.clear();
    // The node disappears without sending a message.
    network.nodes.remove(&NodeId(1));
    network.pipes.clear();
    network.pass(119 * SECOND);
    assert_eq!(network.node(2).importing(), 1, "it may return within the timeout");
    for _ in 0..3 {
        network.pass(SECOND);
    }
    assert_eq!(network.node(2).importing(), 0);
}

#[test]
fn a_transfer_without_its_receiver_is_given_up() {
    let mut network = pair(13, 20);
    network.want(1, 2, 5);
    while network.node(2).importing() == 0 && network.step() {}
    network.node(1).wanted.clear();
    for _ in 0..31 {
        network.pipes.clear();
        network.pass(SECOND);
    }
    assert_eq!(network.node(1).pinned(), 0);
    assert_eq!(count(&network, 1, "failed"), 1);
}

/// A receiver that replies but makes no progress does not pin rows forever.
#[test]
fn a_standstill_ends() {
    let mut network = pair(14, 20);
    network.want(1, 2, 5);
    while network.node(2).importing() == 0 && network.step() {}
    network.node(1).wanted.clear();
    // The receiver's store hangs: messages are exchanged, but no chunk is written.
    for _ in 0..310 {
        for ends in [(NodeId(1), NodeId(2)), (NodeId(2), NodeId(1))] {
            while network.pipes.get(&ends).is_some_and(|pipe| !pipe.is_empty()) {
                network.deliver(ends);
            }
        }
        network.pass(SECOND);
    }
    assert_eq!(network.node(1).pinned(), 0);
    assert_eq!(network.node(2).importing(), 0);
}

#[test]
fn a_full_disk_declines_and_aborts() {
    let mut network = pair(15, 20);
    network.node(2).free_bytes.store(1 << 20, Ordering::Relaxed);
    network.want(1, 2, 5);
    while network.step() {}
    let (_, _, last) = network.sent.last().unwrap();
    let full = DeclineReason::DiskFull;
    assert!(matches!(last, SnapshotMessage::Decline { reason, .. } if *reason == full), "{last:?}");
    assert_eq!(count(&network, 1, "failed"), 1);

    network.node(2).free_bytes.store(1 << 30, Ordering::Relaxed);
    network.pass(SECOND);
    while network.node(2).importing() == 0 && network.step() {}
    network.node(2).free_bytes.store(0, Ordering::Relaxed);
    while network.step() {}
    assert_eq!(network.node(2).importing(), 0, "what came before the disk was full is dropped");
    assert_eq!(count(&network, 1, "failed"), 2);

    network.node(2).free_bytes.store(1 << 30, Ordering::Relaxed);
    network.settle();
    assert_same(&network, 5);
}

#[test]
fn a_chunk_that_changed_on_the_way_ends_the_transfer() {
    let mut network = pair(16, 6);
    network.want(1, 2, 5);
    let ends = (NodeId(1), NodeId(2));
    let spoil = |message: &mut SnapshotMessage| match message {
        SnapshotMessage::Chunk { crc, .. } => {
            *crc ^= 1;
            true
        }
        _ => false,
    };
    loop {
        let pipe = network.pipes.get_mut(&ends);
        if pipe.is_some_and(|pipe| pipe.iter_mut().any(spoil)) {
            break;
        }
        assert!(network.step());
    }
    let reason = AbortReason::Corrupt;
    network.settle();
    assert!(network.sent.iter().any(|(_, _, message)| {
        matches!(message, SnapshotMessage::Abort { reason: sent, .. } if *sent == reason)
    }));
    assert_same(&network, 5);
}

/// The sender's summary differs from the received rows: nothing is installed.
#[test]
fn rows_that_differ_from_the_summary_are_not_installed() {
    let mut network = pair(17, 6);
    network.want(1, 2, 5);
    let ends = (NodeId(1), NodeId(2));
    loop {
        let ends_of = |message: &mut SnapshotMessage| match message {
            SnapshotMessage::End { summary, .. } => {
                summary.digest ^= 1;
                true
            }
            _ => false,
        };
        if network.pipes.get_mut(&ends).is_some_and(|pipe| pipe.iter_mut().any(ends_of)) {
            break;
        }
        assert!(network.step());
    }
    while network.step() {}
    assert_eq!(count(&network, 2, "received"), 0);
    assert_eq!(count(&network, 1, "failed"), 1);
    network.settle();
    assert_same(&network, 5);
}

#[test]
fn damaged_rows_are_reported() {
    let mut network = pair(18, 6);
    network.node(1).damaged.push(GroupId(5));
    network.want(1, 2, 5);
    while network.step() {}
    assert_eq!(count(&network, 1, "damaged"), 1);
    assert_eq!(count(&network, 1, "failed"), 1);
    assert_eq!((network.node(1).pinned(), network.node(2).importing()), (0, 0));
}

/// The replica decides after the import was dropped: it gets a reply and does not wait forever.
#[test]
fn a_request_to_install_a_dropped_snapshot_gets_a_reply() {
    let mut network = pair(19, 3);
    network.want(1, 2, 5);
    while count(&network, 2, "received") == 0 && network.step() {}
    network.node(1).wanted.clear();
    let install = network.node(2).orders.pop_back().expect("it requests the installation");
    network.pass(301 * SECOND);
    assert_eq!(network.node(2).importing(), 0);
    network.command(NodeId(2), install);
    assert_eq!(count(&network, 2, "install failed"), 1);
}

/// A replica is removed while a snapshot for it is ready, so it never asks for the installation.
#[test]
fn a_new_replica_does_not_wait_for_the_snapshot_of_the_one_before() {
    let mut network = pair(21, 3);
    network.want(1, 2, 5);
    while count(&network, 2, "received") == 0 && network.step() {}
    network.node(1).wanted.clear();
    network.node(2).orders.clear();
    network.want_for(1, 2, ReplicaId(7), 5);
    network.settle();
    assert_same(&network, 5);
    assert!(network.now < 60 * SECOND, "installed after {:?}", network.now);
}

/// After verification no action of the sender can end the transfer.
#[test]
fn verified_rows_are_installed_without_their_sender() {
    let mut network = pair(20, 3);
    network.want(1, 2, 5);
    while count(&network, 2, "received") == 0 && network.step() {}
    network.node(1).wanted.clear();
    network.command(NodeId(1), Command::Cancel { group: GroupId(5) });
    network.crash(1);
    network.settle();
    assert_same(&network, 5);
}

/// The receiver has the summary, and takes longer than the contact timeout for one of the steps that follow.
#[test]
fn a_slow_installation_costs_no_second_record() {
    let (out, back) = ((NodeId(1), NodeId(2)), (NodeId(2), NodeId(1)));
    let records = |network: &TestNetwork| {
        network.sent.iter().filter(|(_, _, it)| matches!(it, SnapshotMessage::End { .. })).count()
    };
    for (chunks, steps) in [0, 1, 6].into_iter().flat_map(|it| (0..12).map(move |at| (it, at))) {
        let mut network = pair(24, chunks);
        network.want(1, 2, 5);
        while records(&network) == 0 && network.step() {}
        for _ in 0..steps {
            network.step();
        }
        for _ in 0..60 {
            network.pass(SECOND);
            for ends in [out, back] {
                while network.pipes.get(&ends).is_some_and(|pipe| !pipe.is_empty()) {
                    network.deliver(ends);
                }
            }
        }
        network.settle();
        assert_same(&network, 5);
        assert_eq!(count(&network, 1, "failed"), 0, "{chunks} chunks, {steps} steps");
        assert_eq!(records(&network), 1, "{chunks} chunks, {steps} steps");
    }
}

/// Before 0.2.3, the snapshot of an empty shard had no chunk.
#[test]
fn a_sender_without_chunks_is_answered_during_the_installation() {
    let (mut network, link) = (pair(25, 0), (NodeId(1), NodeId(2)));
    network.want(1, 2, 5);
    let offer = network.pipes[&link][0].clone();
    while network.pipes[&link].len() < 2 && network.step() {}
    let end = network.pipes.remove(&link).unwrap().pop_back();
    let Some(SnapshotMessage::End { transfer, mut summary }) = end else { panic!("{end:?}") };
    summary.chunks = 0;
    let messages = vec![SnapshotMessage::End { transfer, summary }, offer];
    network.command(link.1, Command::Receive { from: link.0, messages });
    let answers = network.pipes.remove(&(link.1, link.0)).unwrap();
    assert_eq!(answers, [SnapshotMessage::Accept { transfer, from_chunk: 0 }]);
    while network.step() {}
    assert_same(&network, 5);
}

#[test]
fn a_node_that_stops_leaves_nothing_behind() {
    let mut network = pair(21, 20);
    network.want(1, 2, 5);
    while network.node(2).importing() == 0 && network.step() {}
    network.node(1).wanted.clear();
    network.command(NodeId(2), Command::Shutdown);
    assert_eq!(network.node(2).importing(), 0);
    network.command(NodeId(1), Command::Shutdown);
    network.settle();
}

/// The bytes sent per second are bounded by the rate, including repeated chunks.
#[test]
fn the_rate_bounds_the_sent_bytes() {
    fn slow(options: &mut SnapshotOptions) {
        options.bytes_per_second = 10 * CHUNK as u64;
    }
    let mut network = TestNetwork::new(22, 2, slow);
    network.node(1).shards.insert(GroupId(5), Content::new(9, 50));
    network.want(1, 2, 5);
    network.settle();
    assert_same(&network, 5);
    let took = network.now;
    assert!((4 * SECOND..7 * SECOND).contains(&took), "50 chunks at 10 a second took {took:?}");
}

/// After a reconnection both ends ask where to continue, so chunks are sent twice.
#[test]
fn a_repeated_chunk_on_a_full_disk_ends_nothing() {
    let chunk = |message: &SnapshotMessage| matches!(message, SnapshotMessage::Chunk { .. });
    for is_swapping in [true, false] {
        let mut network = pair(23, 3);
        network.want(1, 2, 5);
        while count(&network, 2, "received") == 0 && network.step() {}
        let install = network.node(2).orders.pop_back().expect("it requests the installation");
        let again = network.sent.iter().find(|(_, _, message)| chunk(message)).cloned();
        let (from, to, message) = again.expect("a chunk was sent");
        let again = Command::Receive { from, messages: vec![message] };
        network.node(2).free_bytes.store(0, Ordering::Relaxed);
        let orders = if is_swapping { [install, again] } else { [again, install] };
        orders.into_iter().for_each(|order| network.command(to, order));
        network.settle();
        assert_same(&network, 5);
    }
}
