//! Watches the files of a running node, and tells its replicas and the other nodes when one is deleted or replaced.
//!
//! The node does not halt then, because its open files may be the last copy of the data. The watch has its own thread:
//! a stalled disk blocks it, and must not block the disk monitor, which reports the stall.
//!
//! What is absent: the writes and entries that replicas refuse (`flotilla_shard`).

use crate::background::wait_until;
use crate::data::needed_files::NeededFiles;
use crate::poller::Poller;
use bytes::{Bytes, BytesMut};
use flotilla_router::Router;
use flotilla_router::cluster::rpc::{Responder, RpcError, RpcHandler, Topic};
use flotilla_shard::diagnosis::EventKind;
use flotilla_shard::file_losses::FileLosses;
use flotilla_shard::{Codec, Lanes, NodeId, Reader, Writer};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Interval between two checks, and between two exchanges of reports.
const INTERVAL: Duration = Duration::from_millis(500);

/// Timeout of an exchange of reports.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts the watch.
pub(super) fn start(
    me: NodeId,
    mut files: NeededFiles,
    router: &Router,
    lanes: &Lanes,
) -> io::Result<Poller> {
    let exchange = Arc::new(ReportExchange { me, losses: lanes.file_losses().clone() });
    router.serve_rpc(Topic::Files, exchange.clone());
    let (router, lanes, halting) = (router.clone(), lanes.clone(), lanes.clone());
    let check = move || {
        if files.lost.get().is_none()
            && let Some(path) = files.find_lost()
        {
            declare_lost(me, &path, &lanes);
            files.lost.get_or_init(|| path);
        }
        if exchange.losses.is_any() {
            exchange.call_all(&router);
        }
    };
    Poller::start("file-watch", INTERVAL, check, move || {
        halting.halt("the watch of the files panicked")
    })
}

fn declare_lost(me: NodeId, path: &Path, lanes: &Lanes) {
    lanes.file_losses().update(|reports| drop(reports.insert(me, vec![me])));
    let loss = format!("{} was deleted or replaced", path.display());
    tracing::error!(
        "{loss}: this node stores no more writes, and may lose its data when it stops. Make a backup first: see \
         docs/operate/repair.md#deleted-files"
    );
    lanes.diagnosis().events.record(EventKind::Writes, None, format!("stores no writes: {loss}"));
    lanes.set_reluctant(true, "its files were deleted or replaced");
}

/// Both sides of [`Topic::Files`]. Request and response name their sender, and the nodes that it knows to have lost files.
struct ReportExchange {
    me: NodeId,
    losses: Arc<FileLosses>,
}

impl ReportExchange {
    fn report(&self) -> Bytes {
        let mut out = BytesMut::new();
        (self.me, self.losses.nodes()).encode(&mut Writer::new(&mut out));
        out.freeze()
    }

    fn receive(&self, report: Bytes) {
        if let Ok((node, lost)) = <(NodeId, Vec<NodeId>)>::decode(&mut Reader::new(report))
            && node != self.me
        {
            self.losses.update(|reports| drop(reports.insert(node, lost)));
        }
    }

    fn call_all(&self, router: &Router) {
        let deadline = Instant::now() + EXCHANGE_TIMEOUT;
        let calls = router.broadcast_rpc(Topic::Files, self.report(), deadline);
        // A router that has stopped no longer ends calls at their deadline.
        let Some(responses) = wait_until(calls, Some(deadline + EXCHANGE_TIMEOUT)) else { return };
        // A node that has left, or was restarted with an earlier release, cannot withdraw its report.
        let may_report = |node: &NodeId| {
            responses
                .iter()
                .any(|(called, it)| called == node && *it != Err(RpcError::EarlierRelease))
        };
        self.losses
            .update(|reports| reports.retain(|node, _| *node == self.me || may_report(node)));
        responses.into_iter().filter_map(|(_, it)| it.ok()).for_each(|report| self.receive(report));
    }
}

impl RpcHandler for ReportExchange {
    fn handle(&self, request: Bytes, responder: Responder<'_>) {
        self.receive(request);
        responder.send(Some(self.report()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_a_report_never_change() {
        let exchange = ReportExchange { me: NodeId(1), losses: Arc::default() };
        exchange.receive(Bytes::from_static(b"\x03\0\0\0\0\0\0\0\x01\0\0\0\x03\0\0\0\0\0\0\0"));
        assert_eq!(exchange.report()[..], *b"\x01\0\0\0\0\0\0\0\x01\0\0\0\x03\0\0\0\0\0\0\0");
    }
}
