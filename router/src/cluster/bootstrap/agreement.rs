//! One node's state machine for the bootstrap: processes the views of other nodes, and persists its
//! own steps. No network.
//!
//! When two nodes contradict each other, the one in the earlier state gives up, or the one with the higher
//! id if the states are equal. So the coordinator never gives up because of another blank node, the error
//! appears where the mistake most likely is, and the other nodes wait for the correction.

use super::check::{check_options, check_record, describe_shards, list, other_addresses};
use super::error::BootstrapError;
use super::{BootstrapOptions, BootstrapStore};
use crate::metadata::bootstrap_record::{
    BootstrapNode, BootstrapRecord, BootstrapState, FORMAT_VERSION, FounderTraits,
};
use crate::transport::node_name;
use crate::transport::wire::bootstrap_view::View;
use bytes::Bytes;
use flotilla_shard::{FORMAT_20, Format, NodeId};
use std::collections::BTreeMap;

/// How a view reached this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// As a response from the address listed for the given node, so the sender is certainly that
    /// node.
    Dialed(NodeId),
    /// As a request from a node that dialed this one.
    Called,
}

/// Result of processing a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ViewOutcome {
    Nothing,
    /// This node's state changed; the other nodes should learn of it now.
    Advanced,
    /// The sender of the view uses a node id that belongs to another process: this node, or the
    /// process at the id's listed address.
    Duplicate,
}

/// Whether a view that came as a request can be attributed to a listed node.
enum Trust {
    Full,
    /// The sender is unclear: the node may have a new directory, or another process may use its id.
    /// Dial the listed address to find out.
    None,
    Impostor,
}

pub(super) struct Agreement<'a> {
    options: BootstrapOptions,
    traits: Option<FounderTraits>,
    store: &'a mut dyn BootstrapStore,
    state: BootstrapState,
    others: BTreeMap<NodeId, OtherNode>,
}

/// This node's record of another node's bootstrap state.
#[derive(Default)]
struct OtherNode {
    /// The incarnation that responded at the other node's listed address.
    incarnation: Option<u64>,
    /// The incarnation of a caller that used this node id, if it differs from `incarnation`.
    doubt: Option<u64>,
    /// The incarnation of a caller that still differed after the listed address was dialed again.
    /// Two processes run with this node id.
    impostor: Option<u64>,
    rank: u8,
    /// The traits in the last response; `None` from a release that cannot read cells.
    traits: Option<FounderTraits>,
    split_keys: Option<Vec<Bytes>>,
    /// The node was informed that the bootstrap is complete, or could not be reached for that.
    farewell: bool,
    trouble: Option<String>,
    /// True once the other node's list of addresses was compared with the local list.
    is_compared: bool,
}

impl<'a> Agreement<'a> {
    pub(super) fn new(
        options: BootstrapOptions,
        traits: Option<FounderTraits>,
        store: &'a mut dyn BootstrapStore,
    ) -> Result<Agreement<'a>, BootstrapError> {
        check_options(&options)?;
        let state =
            store.load().map_err(|source| BootstrapError::Store { action: "read", source })?;
        if let Some(record) = state.record() {
            check_record(&options, record, "this node's data directory".to_owned())?;
        }
        let others = options.peers.keys().filter(|node| **node != options.me);
        let others = others.map(|node| (*node, OtherNode::default())).collect();
        let mut agreement = Agreement { options, traits, store, state, others };
        agreement.advance()?;
        Ok(agreement)
    }

    pub(super) fn others(&self) -> Vec<(NodeId, String)> {
        self.others.keys().map(|node| (*node, self.options.peers[node].clone())).collect()
    }

    /// The committed record, if any.
    pub(super) fn committed(&self) -> Option<&BootstrapRecord> {
        match &self.state {
            BootstrapState::Committed(record) => Some(record),
            _ => None,
        }
    }

    fn coordinator(&self) -> NodeId {
        *self.options.peers.keys().next().expect("the list contains this node")
    }

    fn is_coordinator(&self) -> bool {
        self.coordinator() == self.options.me
    }

    /// This node's view.
    pub(super) fn view(&self) -> View {
        View {
            cluster_name: self.options.cluster_name.clone(),
            from: self.options.me,
            incarnation: self.options.incarnation,
            members: self.options.peers.clone(),
            split_keys: self.options.split_keys.clone(),
            state: self.state.clone(),
            traits: None,
        }
    }

    /// This node's view for a caller that `reads` this format.
    pub(super) fn response(&self, reads: Format) -> View {
        View { traits: self.traits.clone().filter(|_| reads >= FORMAT_20), ..self.view() }
    }

    /// Processes the view of another node.
    ///
    /// # Errors
    ///
    /// If this node has to give up: the view was a response and takes precedence over this node's, or the
    /// store failed.
    pub(super) fn learn(
        &mut self,
        view: &View,
        source: Source,
    ) -> Result<ViewOutcome, BootstrapError> {
        let who = match source {
            Source::Dialed(listed) if listed != view.from => {
                format!("{} (at the address of node {listed})", node_name(view.from))
            }
            _ => node_name(view.from),
        };
        let contradiction = match self.contradiction(view, &who) {
            Some(contradiction) => Some(contradiction),
            None => self.misplaced(view, source),
        };
        if let Some(error) = contradiction {
            if let Source::Dialed(_) = source
                && (self.yields_to(view) || matches!(error, BootstrapError::WrongAddress { .. }))
            {
                return Err(error);
            }
            let listed = if let Source::Dialed(listed) = source { listed } else { view.from };
            self.contradicted(listed, contradiction_from_here(&error, view));
            return Ok(ViewOutcome::Nothing);
        }
        if view.from == self.options.me {
            // A caller has this node's id: either this node reached itself, which the dialing side detects,
            // or there are two nodes with one id.
            let oneself = view.incarnation == self.options.incarnation;
            return Ok(if oneself { ViewOutcome::Nothing } else { ViewOutcome::Duplicate });
        }
        match self.remember(view, source) {
            Trust::Full => {
                self.compare_addresses(view);
                self.follow(view)
            }
            Trust::None => Ok(ViewOutcome::Nothing),
            Trust::Impostor => Ok(ViewOutcome::Duplicate),
        }
    }

    /// Warns, once per node, about addresses that the sender of `view` lists differently. This is
    /// not an error: a node may have several addresses, and they may change.
    fn compare_addresses(&mut self, view: &View) {
        let Some(other) = self.others.get_mut(&view.from) else { return };
        if std::mem::replace(&mut other.is_compared, true) {
            return;
        }
        for (node, mine, theirs) in other_addresses(&self.options.peers, &view.members) {
            tracing::warn!(
                node = node.0,
                here = mine,
                there = theirs,
                "{} lists another address for node {node} than this node: make sure that both reach \
                 it",
                node_name(view.from)
            );
        }
    }

    /// The contradiction between this node and the sender of `view`, if any, from this node's point of
    /// view.
    fn contradiction(&self, view: &View, who: &str) -> Option<BootstrapError> {
        let who = who.to_owned();
        let options = &self.options;
        if view.cluster_name != options.cluster_name {
            return Some(BootstrapError::OtherCluster {
                mine: options.cluster_name.clone(),
                theirs: view.cluster_name.clone(),
                who,
            });
        }
        if let (Some(mine), Some(theirs)) = (self.state.record(), view.state.record())
            && mine != theirs
        {
            let (mine, theirs) = (mine.cluster_id, theirs.cluster_id);
            return Some(BootstrapError::OtherClusterId { mine, theirs, who });
        }
        if let Some(theirs) = view.state.record()
            && let Err(error) = check_record(options, theirs, who.clone())
        {
            return Some(error);
        }
        let same_peers = view.members.keys().eq(options.peers.keys());
        if !same_peers || !options.peers.contains_key(&view.from) {
            return Some(BootstrapError::OtherPeers {
                mine: list(options.peers.keys()),
                theirs: list(view.members.keys()),
                who,
            });
        }
        if let Some(mine) = self.state.record()
            && let Some(known) = mine.nodes.get(&view.from)
            && known.incarnation != view.incarnation
        {
            return Some(BootstrapError::OtherIncarnation {
                me: view.from,
                mine: view.incarnation,
                known: known.incarnation,
                who: node_name(options.me),
            });
        }
        let is_forgotten = self.state == BootstrapState::Blank
            && match &view.state {
                BootstrapState::Blank => false,
                BootstrapState::Prepared(_) => self.is_coordinator(),
                BootstrapState::Committed(_) => true,
            };
        if is_forgotten {
            return Some(BootstrapError::RecordLost { me: options.me, who });
        }
        self.other_shards(view, who)
    }

    /// Compares the split keys. A difference is a contradiction only if one of the two nodes is the
    /// coordinator or has a bootstrap record.
    fn other_shards(&self, view: &View, who: String) -> Option<BootstrapError> {
        let decided = |state: &'_ BootstrapState, keys: &Option<Vec<Bytes>>| match state.record() {
            Some(record) => Some(record.borders().to_vec()),
            None => keys.clone(),
        };
        let one_decides = self.is_coordinator()
            || view.from == self.coordinator()
            || self.state.record().is_some()
            || view.state.record().is_some();
        let mine = decided(&self.state, &self.options.split_keys)?;
        let theirs = decided(&view.state, &view.split_keys)?;
        (one_decides && mine != theirs).then(|| BootstrapError::OtherShards {
            mine: describe_shards(&mine),
            theirs: describe_shards(&theirs),
            who,
        })
    }

    /// True if this node must back down when its state contradicts that of the sender of `view`.
    fn yields_to(&self, view: &View) -> bool {
        let (mine, theirs) = (self.state.rank(), view.state.rank());
        mine < theirs || (mine == theirs && self.options.me >= view.from)
    }

    /// The error if the responding node is not the one that is listed for the address.
    fn misplaced(&self, view: &View, source: Source) -> Option<BootstrapError> {
        match source {
            Source::Dialed(listed) if listed != view.from => {
                let oneself =
                    view.from == self.options.me && view.incarnation == self.options.incarnation;
                Some(BootstrapError::WrongAddress {
                    address: self.options.peers[&listed].clone(),
                    listed,
                    found: if oneself { "this node itself".into() } else { node_name(view.from) },
                })
            }
            _ => None,
        }
    }

    /// Stores the state of the node whose view this is.
    fn remember(&mut self, view: &View, source: Source) -> Trust {
        let other = self.others.get_mut(&view.from).expect("both lists name the same nodes");
        match source {
            Source::Dialed(_) => {
                // The node at the listed address is the real one; a caller with another incarnation is not.
                let doubt = other.doubt.take().or(other.impostor);
                other.impostor = doubt.filter(|doubt| *doubt != view.incarnation);
                other.incarnation = Some(view.incarnation);
                other.traits.clone_from(&view.traits);
            }
            Source::Called if other.impostor == Some(view.incarnation) => return Trust::Impostor,
            Source::Called => {
                if other.incarnation.is_some_and(|known| known != view.incarnation) {
                    other.doubt = Some(view.incarnation);
                    return Trust::None;
                }
            }
        }
        other.rank = view.state.rank();
        other.split_keys = view.split_keys.clone();
        other.trouble = None;
        Trust::Full
    }

    /// Advances to prepared or committed, if a `view` without contradictions allows it.
    fn follow(&mut self, view: &View) -> Result<ViewOutcome, BootstrapError> {
        let before = self.state.rank();
        match (&self.state, &view.state) {
            (BootstrapState::Blank, BootstrapState::Prepared(record))
                if view.from == self.coordinator() && record.coordinator() == view.from =>
            {
                self.prepare(record.clone())?;
            }
            (BootstrapState::Prepared(mine), BootstrapState::Committed(_)) => {
                let record = mine.clone();
                self.commit(record)?;
            }
            _ => {}
        }
        self.advance()?;
        Ok(if self.state.rank() > before { ViewOutcome::Advanced } else { ViewOutcome::Nothing })
    }

    /// Takes the coordinator's steps that are due.
    fn advance(&mut self) -> Result<(), BootstrapError> {
        if !self.is_coordinator() {
            return Ok(());
        }
        if self.state == BootstrapState::Blank {
            let known = |other: &OtherNode| other.incarnation.is_some() && other.doubt.is_none();
            if !self.others.values().all(known) {
                return Ok(());
            }
            let record = self.propose();
            self.prepare(record)?;
        }
        if let BootstrapState::Prepared(record) = &self.state
            && self.others.values().all(|other| other.rank >= 1)
        {
            let record = record.clone();
            self.commit(record)?;
        }
        Ok(())
    }

    fn propose(&self) -> BootstrapRecord {
        let options = &self.options;
        let nodes = options.peers.iter().map(|(node, address)| {
            let incarnation = match self.others.get(node) {
                Some(other) => {
                    other.incarnation.expect("all incarnations are known before the proposal")
                }
                None => options.incarnation,
            };
            (*node, BootstrapNode { incarnation, address: address.clone() })
        });
        let others = self.others.iter().map(|(node, other)| (*node, &other.traits));
        let founders = others.chain([(options.me, &self.traits)]);
        let founders: Option<_> = founders.map(|(node, it)| Some((node, it.clone()?))).collect();
        let said = self.others.values().find_map(|other| other.split_keys.clone());
        let split_keys = options.split_keys.clone().or(said).unwrap_or_default();
        let cells = founders.map(|founders| FounderTraits::cells(&founders, split_keys.len() + 1));
        BootstrapRecord {
            format_version: FORMAT_VERSION,
            cluster_name: options.cluster_name.clone(),
            cluster_id: BootstrapRecord::new_cluster_id(),
            nodes: nodes.collect(),
            split_keys,
        }
        .with_cells(cells.unwrap_or_default())
    }

    fn prepare(&mut self, record: BootstrapRecord) -> Result<(), BootstrapError> {
        assert_eq!(self.state, BootstrapState::Blank, "a bootstrap record was prepared twice");
        self.store
            .save_prepared(&record)
            .map_err(|source| BootstrapError::Store { action: "written", source })?;
        self.state = BootstrapState::Prepared(record);
        Ok(())
    }

    fn commit(&mut self, record: BootstrapRecord) -> Result<(), BootstrapError> {
        assert_eq!(self.state.record(), Some(&record), "the committed record was not prepared");
        self.store
            .save_committed(&record)
            .map_err(|source| BootstrapError::Store { action: "written", source })?;
        self.state = BootstrapState::Committed(record);
        Ok(())
    }

    /// True once the bootstrap is committed here and no further exchange with `node` is needed.
    pub(super) fn is_done_with(&self, node: NodeId) -> bool {
        let other = &self.others[&node];
        self.committed().is_some() && (!self.is_coordinator() || other.rank == 2 || other.farewell)
    }

    /// True if `node` has not responded at its listed address, or its incarnation is in doubt.
    pub(super) fn is_due(&self, node: NodeId) -> bool {
        let other = self.others.get(&node);
        other.is_some_and(|other| other.incarnation.is_none() || other.doubt.is_some())
    }

    /// Notes that `node` could not be reached. Once the bootstrap is complete, nothing waits for it.
    pub(super) fn failed(&mut self, node: NodeId, error: String) {
        let is_over = self.committed().is_some();
        if let Some(other) = self.others.get_mut(&node) {
            other.farewell |= is_over;
            // The node may return with another directory, and a proposal needs its current
            // incarnation.
            other.incarnation = None;
            other.trouble = Some(error);
        }
    }

    fn contradicted(&mut self, node: NodeId, text: String) {
        if let Some(other) = self.others.get_mut(&node)
            && other.trouble.as_ref() != Some(&text)
        {
            tracing::warn!(peer = %node, text, "cluster bootstrap is blocked by a contradiction between nodes");
            other.trouble = Some(text);
        }
    }

    /// The nodes that this one waits for, each with the reason.
    pub(super) fn waiting_for(&self) -> Vec<String> {
        let rank = self.state.rank();
        let is_missing = |other: &OtherNode| {
            other.trouble.is_some() || other.incarnation.is_none() || (rank == 1 && other.rank == 0)
        };
        let mut missing: Vec<String> = self
            .others
            .iter()
            .filter(|(_, other)| is_missing(other))
            .map(|(node, other)| {
                let address = &self.options.peers[node];
                let why = other.trouble.as_deref().unwrap_or("not reached yet");
                format!("node {node} at {address} ({why})")
            })
            .collect();
        if missing.is_empty() && !self.is_coordinator() {
            missing.push(format!("node {}, the coordinator", self.coordinator()));
        }
        missing
    }
}

/// Describes a contradiction that the other node has to resolve.
fn contradiction_from_here(error: &BootstrapError, view: &View) -> String {
    match error {
        BootstrapError::OtherIncarnation { me, .. } if *me == view.from => {
            format!("it runs on another data directory than the cluster knows: {error}")
        }
        _ => format!("it contradicts this node: {error}"),
    }
}
