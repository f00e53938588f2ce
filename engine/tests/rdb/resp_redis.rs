//! Moves all types from a real Redis or Valkey and back. `REDIS_SERVER` names the server, of any version since 6.2.

use super::contents::{self, COUNTERS, ask, assert_same};
use super::{dump, fill, restore, run_import};
use crate::kit::{Client, RealRedis, Served};
use std::path::Path;

#[test]
#[ignore = "needs a redis-server, named by REDIS_SERVER"]
fn all_types_move_in_by_a_file_and_by_migrate_and_back_by_restore() {
    let (redis, served) = (RealRedis::start(), Served::in_memory(&["m"]));
    let (mut there, mut here) = (Client::connect(&redis.address), served.client());
    let is_redis_6 = there.ask("INFO server").contains("redis_version:6.");
    let more = if is_redis_6 { &[] } else { COUNTERS };
    fill(&mut there);
    let expected = contents::all(&mut there, more);

    there.check("SAVE", "+OK\r\n");
    let setting = there.ask("CONFIG GET dir");
    let file = Path::new(setting.lines().last().unwrap()).join("dump.rdb");
    let ended = run_import(&served, &file, &[]);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert_same(&contents::all(&mut here, more), &expected);

    here.check("FLUSHDB", "+OK\r\n");
    let (keys, port) = (ask(&mut there, &[b"KEYS", b"*"]), served.address().port().to_string());
    let keys = Vec::from_iter(keys.items().iter().map(|key| key.bytes()));
    let migrate: [&[u8]; 7] =
        [b"MIGRATE", b"127.0.0.1", port.as_bytes(), b"", b"0", b"60000", b"KEYS"];
    ask(&mut there, &[&migrate[..], &keys].concat());
    assert_same(&contents::all(&mut here, more), &expected);

    // Servers disagree about the encoding of this one length, and `DUMP` follows Redis 7.0.
    if !there.ask("INFO server").contains("redis_version:7.0.") {
        here.check("XDEL stream:wide 16378", ":1\r\n");
    }
    there.check("CONFIG SET sanitize-dump-payload yes", "+OK\r\n");
    for key in keys.into_iter().filter(|key| !is_redis_6 || !key.starts_with(b"stream")) {
        assert_eq!(
            restore(&mut there, key, &dump(&mut here, key)),
            "+OK",
            "{}",
            key.escape_ascii()
        );
        assert_eq!(contents::value(&mut there, key, more), contents::value(&mut here, key, more));
    }
    served.stop();
}
