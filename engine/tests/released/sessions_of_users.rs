//! Users' writes with request ids, across the upgrade that gives each user its own sessions.

use super::{archive, finish_upgrade};
use crate::kit::{Client, builder_in, serve_redis, start_engine};
use crate::resp_foreign_keys::log_in;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

fn now_ms() -> u128 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_is_applied_twice_across_the_upgrade() {
    let directory = tempfile::tempdir().unwrap();
    let release = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/631e5e29");
    archive::unpack(&release.join("one-replica.tar.gz"), directory.path());
    let once = |born_ms, session, key| format!("FLOTILLA.ONCE {session} {born_ms} 1 1 INCR {key}");
    let before = now_ms();
    for is_restarted in [false, true] {
        let db = start_engine(super::write::small(builder_in(&directory))).await;
        let server = serve_redis(&db, 10);
        let mut root = Client::connect(server.address());
        let mut ann = log_in(&mut root, Client::connect(server.address()), "ann", "~*");
        if !is_restarted {
            for _ in 0..2 {
                root.check(&once(before, 1, "of-root"), ":1\r\n");
                ann.check(&once(before, 2, "of-ann"), ":1\r\n");
            }
            // Before the upgrade, users share sessions: nodes of the earlier release would
            // deduplicate this as the same write.
            root.check(&once(before, 2, "of-ann"), ":1\r\n");
            finish_upgrade(&db).await;
        }
        root.check(&once(before, 1, "of-root"), ":1\r\n");
        let refused = ann.ask(&once(before, 2, "of-ann"));
        assert!(refused.starts_with("-INDOUBT the session has expired"), "{refused}");
        root.check("GET of-ann", "$1\r\n1\r\n");
        assert!(ann.ask(&once(now_ms() + 1, 2, "later")).starts_with(':'));
        drop(server);
        db.shutdown().await.unwrap();
    }
}
