//! Many tasks repeatedly increment the same key. With redb and fjall, each task is a thread.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use flotilla::{Engine, Entry};
use futures_util::future::try_join_all;

use super::EmbeddedArgs;
use super::stores::{Kind, Store, increment};
use crate::load::scratch::scratch_directory;

const TASKS: [usize; 4] = [1, 16, 64, 256];
const DURATION: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
enum UpdateMethod {
    Add,
    Update,
    ReadModifyWrite,
    Blocking,
}

const ROWS: [(&str, Kind, UpdateMethod); 8] = [
    ("add", Kind::Flotilla, UpdateMethod::Add),
    ("update", Kind::Flotilla, UpdateMethod::Update),
    ("read_modify_write", Kind::Flotilla, UpdateMethod::ReadModifyWrite),
    ("update, threads", Kind::Flotilla, UpdateMethod::Blocking),
    ("add, 3 replicas", Kind::Flotilla3, UpdateMethod::Add),
    ("update, 3 replicas", Kind::Flotilla3, UpdateMethod::Update),
    ("redb", Kind::Redb, UpdateMethod::Blocking),
    ("fjall", Kind::Fjall, UpdateMethod::Blocking),
];

pub(super) async fn run(args: &EmbeddedArgs) -> anyhow::Result<()> {
    println!("Synced updates of one key a second. A failed or lost one ends the run.");
    println!("{:<20}{}", "tasks", TASKS.map(|tasks| format!("{tasks:>9}")).concat());
    for (name, kind, way) in ROWS {
        let directory = scratch_directory("flotilla-embedded-", args.dir.as_deref())?;
        let store = Arc::new(tokio::task::block_in_place(|| Store::open(kind, directory.path()))?);
        let mut figures = String::new();
        for tasks in TASKS {
            let (key, begun) = (tasks.to_be_bytes(), Instant::now());
            let until = begun + args.seconds.unwrap_or(DURATION);
            let start = |_| match (&*store, way) {
                (
                    Store::Flotilla(db),
                    UpdateMethod::Add | UpdateMethod::Update | UpdateMethod::ReadModifyWrite,
                ) => tokio::spawn(update(db.engine().clone(), way, key, until)),
                _ => {
                    let store = store.clone();
                    let all = move || {
                        until_end(until)
                            .try_fold(0, |count, ()| store.increment(&key).map(|()| count + 1))
                    };
                    tokio::task::spawn_blocking(all)
                }
            };
            let count: u64 = try_join_all((0..tasks).map(start))
                .await?
                .into_iter()
                .sum::<anyhow::Result<_>>()?;
            figures += &format!("{:>9.0}", count as f64 / begun.elapsed().as_secs_f64());
            let is_exact = store.get(&key, |value| value == count.to_string().as_bytes())?;
            ensure!(is_exact == Some(true), "{name}: the counter is not {count}");
        }
        println!("{name:<20}{figures}");
        tokio::task::block_in_place(|| Arc::into_inner(store).map_or(Ok(()), Store::close))?;
    }
    Ok(())
}

fn until_end(until: Instant) -> impl Iterator<Item = ()> {
    std::iter::from_fn(move || (Instant::now() < until).then_some(()))
}

async fn update(
    db: Engine,
    way: UpdateMethod,
    key: [u8; 8],
    until: Instant,
) -> anyhow::Result<u64> {
    let mut count = 0;
    for () in until_end(until) {
        let of_entry =
            |entry: Option<&Entry>| Some(increment(entry.map(|it| &it.value[..])).into());
        match way {
            UpdateMethod::Add => _ = db.add(key, 1).await?,
            UpdateMethod::ReadModifyWrite => _ = db.read_modify_write(key, of_entry).await?,
            UpdateMethod::Update | UpdateMethod::Blocking => {
                _ = db.update(key, |value| Some(increment(value).into())).await?
            }
        }
        count += 1;
    }
    Ok(count)
}
