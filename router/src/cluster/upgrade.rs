//! Agreement of a cluster's nodes on a newer data format.
//!
//! Every second, and more often while anything changes, a node sends a [`Report`] to its peers: the
//! format that its release reads, the format mark of its data directory, and the format that it is
//! upgraded to. Based on the reports of all nodes it takes two steps, each durable before the next:
//!
//! 1. When all members have supported a format for long enough, or an operator orders `finish`, the
//!    node **marks** its directory. Older releases then refuse to open the directory.
//! 2. When all members have marked their directories, the node **upgrades** (`risen` in the code):
//!    the shards that it leads switch to the format by an entry in their logs.
//!
//! Until the second step a node can roll back. It withdraws its mark, waits until every other
//! member has acknowledged this without having upgraded, and then removes the mark from the
//! directory.
//!
//! Invariants:
//!
//! * If any member has upgraded to a format, the directories of all members are marked with that
//!   format.
//! * A report contains only what the directory holds durably: after a decision of
//!   [`Upgrade::next`], no report is sent until the marks are written.
//! * A report that is older than the last one is ignored, so that a late report cannot undo a
//!   withdrawal.
//!
//! What is absent: the directory (see the engine), the log entries (see the shards), and changes of
//! membership.

pub use crate::metadata::format_report::Report;

use flotilla_mutation::{Mutation, planted};
use flotilla_shard::{FORMAT_OLDEST, Format, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Format marks of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marks {
    /// Releases that do not read this format refuse the directory.
    pub marked: Format,
    /// The format to which the node is upgraded. The directory may contain shards of this format.
    pub risen: Format,
    /// True if an operator holds the node at its present format.
    pub is_held: bool,
}

impl Default for Marks {
    fn default() -> Self {
        Marks { marked: FORMAT_OLDEST, risen: FORMAT_OLDEST, is_held: false }
    }
}

/// A member other than this node.
#[derive(Clone, Copy, Debug, Default)]
struct Member {
    /// The highest format of logs and stores that the member reads, from its last handshake. `None`
    /// before the first handshake.
    speaks: Option<Format>,
    is_connected: bool,
    report: Option<Report>,
}

/// Why a node is not yet upgraded to the newest format that its release reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Waiting {
    /// The node is upgraded.
    Nothing,
    /// An operator holds this node at its present format.
    Held,
    /// An operator holds these members at their present format.
    HeldBy(Vec<NodeId>),
    /// The node is rolling back, and these members have not acknowledged that yet.
    Back(Vec<NodeId>),
    /// These members have not been connected since this node started.
    Unknown(Vec<NodeId>),
    /// These members run releases that read only older formats: node and format.
    Older(Vec<(NodeId, Format)>),
    /// The remaining delay before the automatic upgrade.
    Time(Duration),
    /// These members have not marked their directories yet.
    Unmarked(Vec<NodeId>),
}

/// The node cannot roll back, because the cluster is already upgraded to this format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "too late: the cluster was upgraded to format {0}, which older releases cannot read; keep this release"
)]
pub struct TooLate(pub Format);

/// One node's state machine for the agreement on a format upgrade.
#[derive(Debug)]
pub struct Upgrade {
    newest: Format,
    /// How long all members must have supported a format before it is used.
    after: Duration,
    /// The marks of the directory, including those that are being written.
    marks: Marks,
    /// The first report serial after the mark was withdrawn.
    withdrawn: Option<u64>,
    wanted: Format,
    /// True if the cluster was bootstrapped in this run of the node, so that there is no older release to
    /// go back to.
    is_new: bool,
    serial: u64,
    changes: u64,
    others: BTreeMap<NodeId, Member>,
    /// The format that all members read, and since when.
    all_read: Option<(Format, Duration)>,
    /// The highest format of a replica on this node.
    hosted: Format,
}

impl Upgrade {
    /// Creates the state of a node whose release reads formats up to `newest`. Its directory has
    /// `marks` and was opened `boot` times. `others` are the other members. `is_new` means that the
    /// cluster was bootstrapped in this run of the node, so it upgrades immediately if all members
    /// can.
    pub fn new(
        newest: Format,
        after: Duration,
        marks: Marks,
        boot: u64,
        is_new: bool,
        others: impl IntoIterator<Item = NodeId>,
    ) -> Upgrade {
        Upgrade {
            newest,
            after,
            marks,
            withdrawn: None,
            wanted: 0,
            is_new: is_new && !marks.is_held,
            serial: boot << 32,
            changes: 0,
            others: others.into_iter().map(|node| (node, Member::default())).collect(),
            all_read: None,
            hosted: FORMAT_OLDEST,
        }
    }

    /// Replaces the list of the other members: nodes have joined or were removed.
    pub fn set_others(&mut self, others: impl IntoIterator<Item = NodeId>) {
        let known = std::mem::take(&mut self.others);
        let keep = |node| (node, known.get(&node).copied().unwrap_or_default());
        self.others = others.into_iter().map(keep).collect();
    }

    /// Updates the state of the connection to a member. `speaks` comes from its last handshake.
    pub fn observe(&mut self, node: NodeId, speaks: Option<Format>, is_connected: bool) {
        let Some(member) = self.others.get_mut(&node) else { return };
        let speaks = speaks.or(member.speaks);
        self.changes += u64::from((is_connected, speaks) != (member.is_connected, member.speaks));
        (member.is_connected, member.speaks) = (is_connected, speaks);
        // The member runs another release now, so its last report is stale.
        if member.report.is_some_and(|report| Some(report.speaks) != member.speaks) {
            member.report = None;
        }
    }

    /// Records that a local replica has `format`. This proves that some member has upgraded to it,
    /// perhaps a member that left before it could report.
    pub fn hosts(&mut self, format: Format) {
        self.hosted = self.hosted.max(format);
    }

    /// Processes a report from the member `from`.
    pub fn receive(&mut self, from: NodeId, report: Report) {
        let Some(member) = self.others.get_mut(&from) else { return };
        if member.report.is_some_and(|known| known.serial > report.serial) {
            return;
        }
        let steps = |report: Report| (report.marked, report.risen, report.wanted, report.is_held);
        self.changes += u64::from(member.report.map(steps) != Some(steps(report)));
        member.speaks = Some(report.speaks);
        member.report = Some(report);
        if !self.marks.is_held {
            self.wanted = self.wanted.max(report.wanted.min(self.newest));
        }
    }

    /// The report to send to the member `to`.
    pub fn report_for(&self, to: NodeId) -> Report {
        let last = self.others.get(&to).and_then(|member| member.report);
        let Marks { marked, risen, is_held } = self.marks;
        Report {
            serial: self.serial,
            acknowledged: last.map_or(0, |report| report.serial),
            speaks: self.newest,
            marked: if is_held { risen } else { marked },
            risen,
            wanted: self.wanted,
            is_held,
        }
    }

    /// Decides the next step at `now`, a time that never decreases. `Some`: the directory must hold these
    /// marks before any other method is called. If they cannot be written, call [`Upgrade::not_written`].
    pub fn next(&mut self, now: Duration) -> Option<Marks> {
        self.serial += 1;
        let reported = self.others.values().filter_map(|member| Some(member.report?.risen)).max();
        let reported = reported.unwrap_or(FORMAT_OLDEST).max(self.hosted).min(self.newest);
        if reported > self.marks.risen {
            // That upgrade required marks in all directories, so no member relies on the
            // withdrawal.
            self.withdrawn = None;
            return self.change(Marks {
                marked: self.marks.marked.max(reported),
                risen: reported,
                ..self.marks
            });
        }
        if self.marks.is_held {
            if !self.is_going_back() || !self.unaware().is_empty() {
                return None;
            }
            return self.change(Marks { marked: self.marks.risen, ..self.marks });
        }
        let target = self.all_read(now);
        if target > self.marks.marked && self.is_due(target, now) {
            // Request the format from all members. Otherwise members that restarted meanwhile would
            // wait for the full delay again.
            self.wanted = self.wanted.max(target);
            return self.change(Marks { marked: target, ..self.marks });
        }
        let all_marked = self.others.values().map(|member| member.marked()).min();
        let mut all_marked = all_marked.unwrap_or(self.newest).min(self.marks.marked);
        if planted(Mutation::RaiseBeforeMarks) {
            all_marked = self.marks.marked;
        }
        if all_marked <= self.marks.risen {
            return None;
        }
        self.change(Marks { risen: all_marked, ..self.marks })
    }

    /// Records that the last marks could not be written, so the directory's content is unknown. The
    /// directory must hold `marks`, the previous marks, before any other method is called.
    pub fn not_written(&mut self, marks: Marks) {
        self.serial += 1;
        self.marks = marks;
        if !marks.is_held {
            self.withdrawn = None;
        }
    }

    /// True while a withdrawn mark is still in the directory.
    fn is_going_back(&self) -> bool {
        self.withdrawn.is_some() && self.marks.marked > self.marks.risen
    }

    fn change(&mut self, marks: Marks) -> Option<Marks> {
        self.marks = marks;
        self.changes += 1;
        Some(marks)
    }

    /// The highest format that all members read. Records the time whenever that changes.
    fn all_read(&mut self, now: Duration) -> Format {
        let others = self.others.values().map(|member| member.speaks.unwrap_or(FORMAT_OLDEST));
        let format = others.min().unwrap_or(self.newest).min(self.newest);
        self.is_new &=
            !self.others.values().any(|member| member.speaks.is_some_and(|it| it < self.newest));
        if self.all_read.is_none_or(|(known, _)| known != format) {
            self.all_read = Some((format, now));
        }
        format
    }

    fn is_due(&self, format: Format, now: Duration) -> bool {
        let since = self.all_read.map_or(now, |(_, since)| since);
        self.wanted >= format || self.is_new || now.saturating_sub(since) >= self.after
    }

    /// Members that may still rely on a withdrawn mark.
    fn unaware(&self) -> Vec<NodeId> {
        let Some(withdrawn) = self.withdrawn else { return Vec::new() };
        let is_aware = |member: &Member| match member.report {
            Some(report) => report.acknowledged >= withdrawn && member.is_connected,
            // A release without reports takes no part in the decision.
            None => member.is_connected && member.speaks == Some(FORMAT_OLDEST),
        };
        let unaware = self.others.iter().filter(|(_, member)| !is_aware(member));
        unaware.map(|(node, _)| *node).collect()
    }

    /// Orders the upgrade to the newest format as soon as all members read it, and ends a hold.
    pub fn finish(&mut self) -> Marks {
        self.wanted = self.newest;
        self.withdrawn = None;
        self.serial += 1;
        self.marks.is_held = false;
        self.marks
    }

    /// Holds this node, and with it the cluster, at the present format until `finish`.
    ///
    /// # Errors
    ///
    /// [`TooLate`] if the cluster is already upgraded to the newest format.
    pub fn hold(&mut self) -> Result<Marks, TooLate> {
        if self.marks.risen >= self.newest {
            return Err(TooLate(self.marks.risen));
        }
        self.serial += 1;
        self.wanted = 0;
        self.marks.is_held = true;
        Ok(self.marks)
    }

    /// Rolls back: holds the node, and removes its mark once all members have acknowledged that.
    /// Then every release that reads the cluster's current format can open the directory again.
    ///
    /// # Errors
    ///
    /// [`TooLate`] if the cluster is already upgraded to the newest format, which no earlier
    /// release reads.
    pub fn back(&mut self) -> Result<Marks, TooLate> {
        let marks = self.hold()?;
        if marks.marked > marks.risen {
            self.withdrawn.get_or_insert(self.serial);
        }
        Ok(marks)
    }

    /// True if the cluster was bootstrapped in this run of the node, and no member of an earlier release is known.
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// True if this node knows for certain to which format the cluster is upgraded. After a join,
    /// or a restart during an upgrade, it first needs a report from a member.
    pub fn is_informed(&self) -> bool {
        // Older releases send no report, and they prevent the upgrade.
        let tells = |member: &Member| {
            member.report.is_some() || member.speaks.is_some_and(|speaks| speaks < self.newest)
        };
        self.marks.risen >= self.newest || self.others.is_empty() || self.others.values().any(tells)
    }

    /// A counter that increases whenever this node's state or its view of another member changes.
    /// The next step may then follow soon.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// The marks of the directory.
    pub fn marks(&self) -> Marks {
        self.marks
    }

    /// The highest format that this release reads.
    pub fn newest(&self) -> Format {
        self.newest
    }

    /// The highest format that each other member reads; `None` if unknown.
    pub fn members(&self) -> Vec<(NodeId, Option<Format>)> {
        self.others.iter().map(|(node, member)| (*node, member.speaks)).collect()
    }

    /// The reason why the next step has to wait.
    pub fn waiting(&self, now: Duration) -> Waiting {
        let nodes = |is_meant: &dyn Fn(&Member) -> bool| -> Vec<NodeId> {
            let meant = self.others.iter().filter(|(_, member)| is_meant(member));
            meant.map(|(node, _)| *node).collect()
        };
        let older = |(node, member): (&NodeId, &Member)| {
            member.speaks.filter(|speaks| *speaks < self.newest).map(|speaks| (*node, speaks))
        };
        let older: Vec<(NodeId, Format)> = self.others.iter().filter_map(older).collect();
        let unknown = nodes(&|member| member.speaks.is_none());
        let unmarked = nodes(&|member| member.marked() < self.newest);
        let held = nodes(&|member| member.report.is_some_and(|report| report.is_held));
        if self.marks.risen >= self.newest {
            Waiting::Nothing
        } else if self.is_going_back() {
            Waiting::Back(self.unaware())
        } else if self.marks.is_held {
            Waiting::Held
        } else if !older.is_empty() {
            Waiting::Older(older)
        } else if !unknown.is_empty() {
            Waiting::Unknown(unknown)
        } else if !held.is_empty() {
            Waiting::HeldBy(held)
        } else if self.marks.marked < self.newest {
            let since = self.all_read.map_or(now, |(_, since)| since);
            Waiting::Time(self.after.saturating_sub(now.saturating_sub(since)))
        } else {
            Waiting::Unmarked(unmarked)
        }
    }
}

impl Member {
    fn marked(&self) -> Format {
        self.report.map_or(FORMAT_OLDEST, |report| report.marked)
    }
}
