//! A directory with all that the meta group stores: users, loaded scripts, the setting for notifications, the pause of
//! the placement, the node list, and the groups that have ended.

use super::expected::{Expected, OK, bulk, integer, strings};
use super::node::Node;
use super::stored::Stored;
use super::writer::Writer;
use super::{CHECKPOINT, JOURNAL, check_archive, releases_with};
use crate::kit::{TestCluster, eventually_async, start_engine};
use crate::released::history::put;
use crate::released::write::{Folder, small};
use flotilla::{Builder, Engine, MemberState, NodeId, NodeOrder};
use flotilla_shard::META_GROUP;
use std::path::Path;

const NAME: &str = "meta-group";

/// Scripts with their SHA-1: one for the checkpoint, and one for the journal.
const SCRIPTS: [(&str, &str); 2] = [
    ("return ARGV[1]", "098e0f0d1448c0a81dafe820f66d460eb09263da"),
    ("return ARGV[2]", "bcdff5e20b3d665f7cd844350cdb0b0395946a66"),
];

/// The node that has joined and left.
const REMOVED: NodeId = NodeId(2);

const WRONG_PASSWORD: &str = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";

fn no_permission(to: &str) -> String {
    format!("-NOPERM this user has no permissions to {to}\r\n")
}

/// Creates the user `name`, who has two passwords and may read and write some keys, and a second,
/// disabled user.
pub async fn write_users(writer: &mut Writer, name: &str) {
    writer
        .write([put(format!("{name}/own"), "own"), put(format!("{name}-shared"), "shared")])
        .await;
    writer.run(|script| {
        let rights = format!("~{name}/* %R~{name}-shared &{name} +@read +set +publish -strlen");
        script.ask(format!("ACL SETUSER {name} on >{name}-first >{name}-second {rights}"), OK);
        script.ask(format!("ACL SETUSER {name}-disabled off >{name}-first ~* +@all"), OK);
    });
    let no_key = no_permission("access one of the keys used as arguments");
    let Expected { content, change, undo } = &mut writer.written.expected;
    content.ask(format!("AUTH {name} wrong"), WRONG_PASSWORD);
    content.ask(format!("AUTH {name}-disabled {name}-first"), WRONG_PASSWORD);
    content.ask(format!("AUTH {name} {name}-first"), OK);
    content.ask(format!("AUTH {name} {name}-second"), OK);
    content.ask(format!("GET {name}/own"), bulk("own"));
    content.ask(format!("SET {name}/own own"), OK);
    content.ask(format!("GET {name}-shared"), bulk("shared"));
    content.ask(format!("SET {name}-shared refused"), &no_key);
    content.ask("GET foreign", &no_key);
    content.ask(format!("STRLEN {name}/own"), no_permission("run the 'strlen' command"));
    content.ask(format!("DEL {name}/own"), no_permission("run the 'del' command"));
    content.ask(format!("PUBLISH {name} text"), integer(0));
    let no_channel = no_permission("access one of the channels used as arguments");
    content.ask("PUBLISH foreign text", no_channel).connect();
    // A change reads the list of users from the meta group. Logins use the node's own copy.
    change.ask(format!("ACL SETUSER {name} >{name}-third"), OK);
    undo.ask(format!("AUTH {name} {name}-third"), OK).connect();
}

/// Lets a node join and leave, because the meta group stores the node list only after it has
/// changed.
async fn join_and_leave(db: &Engine, joiner: Builder) {
    let joiner = start_engine(joiner).await;
    db.order_node(NodeOrder::Drain(REMOVED)).await.unwrap();
    eventually_async("the node is removed", async || {
        db.order_node(NodeOrder::Remove(REMOVED)).await
    })
    .await;
    joiner.shutdown().await.unwrap();
}

/// Gives the user `default` a password. This must be the last write.
fn require_login(writer: &mut Writer) {
    writer.run(|script| _ = script.ask("ACL SETUSER default >default-password", OK));
    let Expected { content, change, undo } = &mut writer.written.expected;
    for script in [&mut *content, change, undo] {
        script.log_in("default-password");
    }
    content.connect().ask("GET a", "-NOAUTH Authentication required.\r\n");
}

/// Asserts that the store has all rows from before the checkpoint, and no later ones.
fn assert_stored(stored: &Stored) {
    let meta = stored.group(META_GROUP).unwrap();
    for key in ["nodes", "groups", "placement", "config/notify-keyspace-events"] {
        assert!(meta.row(key).is_some(), "{key}");
    }
    let scripts = SCRIPTS.map(|(_, digest)| meta.row(format!("script/{digest}")).is_some());
    assert_eq!(scripts, [true, false]);
    let users = meta.row("users").unwrap().value.escape_ascii().to_string();
    assert_eq!([CHECKPOINT, JOURNAL].map(|name| users.contains(name)), [true, false]);
}

async fn write(name: &Path) {
    let cluster = TestCluster::new(1);
    let directory = cluster.dir(1);
    let builder = Node::builder(&directory).shards(1).listen(cluster.address(1).parse().unwrap());
    let mut writer = Writer::start(builder).await;
    let db = writer.node.db.clone();
    join_and_leave(&db, small(cluster.builder(REMOVED.0))).await;
    db.pause_placement().await.unwrap();
    let ended = db.split("z").await.unwrap();
    let first = writer.node.shard_of(b"a");
    // The shard with more keys stays.
    writer.write([put("a", "stays")]).await;
    assert_eq!(db.merge(first, ended).await.unwrap(), first);
    writer.run(|script| _ = script.ask("CONFIG SET notify-keyspace-events xE", OK));
    for (place, (source, digest)) in [CHECKPOINT, JOURNAL].into_iter().zip(SCRIPTS) {
        writer.run(|script| _ = script.ask(format!("SCRIPT LOAD \"{source}\""), bulk(digest)));
        let call = format!("EVALSHA {digest} 0 {CHECKPOINT} {JOURNAL}");
        writer.written.expected.content.ask(call, bulk(place));
        write_users(&mut writer, place).await;
        if place == CHECKPOINT {
            writer.node.checkpoint().await;
        }
    }
    // A node reads this setting in the background.
    let setting = strings(["notify-keyspace-events", "xE"]);
    let content = &mut writer.written.expected.content;
    content.ask_marked("CONFIG GET notify-keyspace-events", "<until", setting);
    require_login(&mut writer);
    let written = writer.halt().await;
    assert_stored(&Stored::of(&directory));
    written.save(&directory, name).await;
}

async fn check(release: &Path) {
    check_archive(&release.join(NAME), async |node| {
        assert!(node.db.placement_plan().await.unwrap().is_paused);
        let nodes = node.db.nodes().await.unwrap().nodes;
        assert!(
            nodes.iter().any(|it| it.id == REMOVED && it.state == MemberState::Removed),
            "{nodes:?}"
        );
        // Group 2 has ended, and the number of a group is never used again.
        assert_eq!(node.db.split("z").await.unwrap().0, 3);
    })
    .await;
}

#[tokio::test]
async fn is_written_and_opens() {
    let release = Folder::new();
    write(&release.join(NAME)).await;
    check(&release).await;
}

#[tokio::test]
async fn opens() {
    for release in releases_with("meta-group.tar.gz") {
        check(&release).await;
    }
}
