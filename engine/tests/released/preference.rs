//! No leaders are preferred before the upgrade, since nodes of earlier releases would hand them back.

use super::{Kind, folder};
use crate::kit::{Node, await_success, run_with};

#[test]
fn a_preference_is_refused_until_the_upgrade_is_complete() {
    let cluster = Kind::OneNode.unpack(&folder("631e5e29"));
    let node = Node::serve(cluster.path(), &[]);
    node.await_ready();
    let prefer = ["placement", "prefer", "--node", "1", "--admin-addr", &node.admin];
    let ended = run_with(&prefer);
    assert!(ended.code == Some(1) && ended.stderr.contains("upgrade finish"), "{ended:?}");
    await_success(&["upgrade", "finish", "--admin-addr", &node.admin]);
    await_success(&prefer);
}
