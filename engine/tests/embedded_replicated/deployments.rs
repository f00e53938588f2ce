//! Programs that are deployed again and rolled back, return with a stored state, or salvage a machine; and their metrics.

use super::recovery::{machine_with_a_past, set_back};
use super::trims::await_snapshot;
use super::{Plain, assert_stopped, numbers, open, push, row, soon, store_golden_rows};
use crate::kit::{eventually_async, start_engine, temporary_builder};
use flotilla::{Engine, KeyRange, StateMachine};
use std::io::{self, Read, Write};

/// A state that can be stored with its position. It takes snapshots after `BYTES`.
#[derive(Clone, Copy, Default)]
struct Sum<const VERSION: u32, const BYTES: u64 = { u64::MAX }> {
    sum: u64,
    index: u64,
    id: u64,
    restored_version: Option<u32>,
}

impl<const VERSION: u32, const BYTES: u64> StateMachine for Sum<VERSION, BYTES> {
    type Command = u64;
    type Output = u64;
    const SNAPSHOT_AFTER_BYTES: u64 = BYTES;
    const SNAPSHOT_VERSION: u32 = VERSION;

    fn apply(&mut self, index: u64, number: u64) -> u64 {
        (self.sum, self.index) = (self.sum + number, index);
        self.sum
    }

    fn snapshot(&self, to: &mut dyn Write) -> io::Result<()> {
        write!(to, "{}", self.sum)
    }

    fn restore(&mut self, index: u64, from: &mut dyn Read) -> io::Result<()> {
        self.restore_older(VERSION, index, from)
    }

    fn restore_older(&mut self, version: u32, index: u64, from: &mut dyn Read) -> io::Result<()> {
        (self.index, self.restored_version) = (index, Some(version));
        self.sum = io::read_to_string(from)?.parse().unwrap();
        Ok(())
    }

    fn applied(&self) -> u64 {
        self.index
    }

    fn applied_id(&self) -> u64 {
        self.id
    }

    fn set_applied_id(&mut self, id: u64) {
        self.id = id;
    }
}

fn metric(db: &Engine, name: &str) -> f64 {
    let text = prometheus::TextEncoder::new().encode_to_string(&db.registry().gather()).unwrap();
    let prefix = format!("flotilla_machine_{name} ");
    text.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
}

#[tokio::test]
async fn a_stored_id_is_checked_before_within_and_after_a_record() {
    let db = start_engine(temporary_builder()).await;
    store_golden_rows(&db).await;
    for (index, id, sum) in [(2, 0xaa, 87), (3, 0xbb, 80), (4, 0xbb, 0)] {
        let stored = Sum::<0> { index, id, ..Sum::default() };
        let copy = db.replicated("m", stored).await.unwrap();
        assert_eq!(copy.read(|it| (it.sum, it.id)).await, Ok((sum, 0xbb)));
        assert_stopped(db.replicated("m", Sum { id: 0xcc, ..stored }).await, "initial state");
        assert_stopped(
            db.replicated("m", Sum::<1> { index, id, ..Sum::default() }).await,
            "another version",
        );
    }
    assert_eq!(metric(&db, "stops_total"), 6.0);
}

#[tokio::test]
async fn only_the_state_of_the_deleted_log_is_refused() {
    let db = start_engine(temporary_builder()).await;
    let mut stored = Vec::new();
    for number in [1000, 1] {
        db.delete_range(KeyRange::whole()).await.unwrap();
        let copy = db.replicated("m", Sum::<0>::default()).await.unwrap();
        copy.execute(&number).await.unwrap();
        stored.push(copy.read(|it| *it).await.unwrap());
        copy.execute(&number).await.unwrap();
        copy.close().await;
    }
    assert_stopped(db.replicated("m", stored[0]).await, "initial state");
    let copy = db.replicated("m", stored[1]).await.unwrap();
    assert_eq!(copy.read(|it| (it.sum, it.restored_version)).await, Ok((2, None)));
}

#[tokio::test]
async fn an_older_program_neither_publishes_over_a_newer_one_nor_restores_its_snapshot() {
    let db = start_engine(temporary_builder()).await;
    let old = db.replicated("m", Sum::<0, 1>::default()).await.unwrap();
    for index in 1..=2 {
        old.execute(&1).await.unwrap();
        await_snapshot(&db, "m", index).await;
    }
    let before = db.get("m/snapshot").await.unwrap().unwrap();
    let new = db.replicated("m", Sum::<2>::default()).await.unwrap();
    assert_eq!(new.local(|it| it.restored_version).await, Ok(Some(0)));
    assert_eq!(new.execute(&10).await, Ok(12));
    drop(new);

    assert_eq!(old.execute(&1).await, Ok(13));
    eventually_async("its trim fails", async || metric(&db, "trim_failures_total") > 0.0).await;
    assert_eq!(
        db.get("m/snapshot").await.unwrap().unwrap(),
        [&before[..], b"\0\0\0\0\0\0\0\x02"].concat()
    );
    assert_stopped(db.salvage("m", Sum::<1>::default()).await, "run version 2");

    let _new = db.replicated("m", Sum::<2, 1>::default()).await.unwrap();
    await_snapshot(&db, "m", 4).await;
    assert_stopped(db.replicated("m", Sum::<1>::default()).await, "run version 2");
    assert_eq!((old.read(|it| it.sum).await, metric(&db, "trims_total")), (Ok(13), 3.0));
}

#[tokio::test]
async fn the_first_command_stores_the_version() {
    let db = start_engine(temporary_builder()).await;
    let copy = db.replicated("m", Sum::<7>::default()).await.unwrap();
    assert_eq!(db.get("m/snapshot").await, Ok(None));
    let trimmer = db.lock("m/trimmer", crate::kit::DEADLINE).await.unwrap();
    copy.execute(&1).await.unwrap();
    assert_eq!(db.get("m/snapshot").await.unwrap().unwrap(), row(&[], b"\0\0\0\x07"));
    let old = db.replicated("m", Sum::<0>::default()).await.unwrap();
    assert_eq!(old.execute(&1).await, Ok(2));
    assert_eq!(
        trimmer.release().await,
        Ok(false),
        "an older trimmer would have erased the version"
    );
    db.replicated("m", copy.read(|it| *it).await.unwrap()).await.unwrap();

    // A deletion has missed the version and a trimmer.
    drop((old, copy));
    let trimmer = db.lock("m/trimmer", crate::kit::DEADLINE).await.unwrap();
    db.delete_range("m/".."m/s").await.unwrap();
    let new = db.replicated("m", Sum::<7>::default()).await.unwrap();
    assert_eq!((new.execute(&1).await, trimmer.release().await), (Ok(1), Ok(false)));
}

#[tokio::test]
async fn a_salvage_gives_up_only_what_its_state_cannot_reach() {
    let salvage = async |stored: usize, kept: usize| {
        let db = start_engine(temporary_builder().split_at(["m/s"])).await;
        let (list, past) = machine_with_a_past(&db).await;
        let all = numbers(&list).await;
        list.close().await;
        set_back(&db, "m/s", "n", &past).await;
        assert_stopped(db.replicated("m", Plain::default()).await, "the commands 121 to 240");
        let state = Plain { numbers: all[..stored].to_vec(), ..Plain::default() };
        assert_eq!(db.salvage("m", state).await, Ok(240 - kept as u64));
        let list = open(&db, "m").await;
        push(&list, [1]).await;
        assert_eq!(db.salvage("m", Plain::default()).await, Ok(0));
        assert_eq!(numbers(&open(&db, "m").await).await, [&all[..kept], &[1]].concat());
    };
    tokio::join!(salvage(0, 120), salvage(150, 150), salvage(200, 240));
}

#[tokio::test]
async fn a_salvage_that_would_keep_nothing_deletes_nothing() {
    let db = start_engine(temporary_builder()).await;
    assert_stopped(db.salvage("m", Plain::default()).await, "check the name");
    store_golden_rows(&db).await;
    db.delete("m/snapshot").await.unwrap();
    assert_stopped(db.salvage("m", Plain::default()).await, "restore a backup");
    assert!(db.get("m/log/fffffffffffffffb").await.unwrap().is_some());
}

#[tokio::test]
async fn metrics_show_a_copy_that_lags_and_one_that_has_stopped() {
    let db = start_engine(temporary_builder()).await;
    let shows =
        async |name, value| eventually_async(name, async || metric(&db, name) == value).await;
    let list = open(&db, "m").await;
    let (arrived, resume) = list.local(|state| state.in_apply.close()).await.unwrap();
    push(&list, 1..=3).await;
    soon(arrived).await.unwrap();
    shows("lag_commands", 3.0).await;
    assert!(metric(&db, "lag_seconds") > 0.0 && metric(&db, "copies") == 1.0);
    drop(resume);
    shows("lag_commands", 0.0).await;
    shows("lag_seconds", 0.0).await;

    list.execute(&"one".to_owned()).await.unwrap_err();
    assert_stopped(list.local(|_| ()).await, "correct `apply` for command 4");
    assert_eq!(
        ["copies", "stopped_copies", "stops_total"].map(|it| metric(&db, it)),
        [0.0, 1.0, 1.0]
    );
    drop(list);
    shows("stopped_copies", 0.0).await;
}
