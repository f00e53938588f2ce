//! What programs do besides applying commands: they send nonsense, spawn tasks, query under load, and end soon.

use super::{List, Plain, numbers, open, push, soon};
use crate::kit::{DEADLINE, eventually_async, start_engine, temporary_builder};
use flotilla::typed::Value;
use flotilla::{Error, KeyRange, StateMachine};
use futures_util::FutureExt;
use std::io::{self, Read, Write};
use std::sync::mpsc;
use std::time::Duration;

/// Only even numbers can be decoded.
struct Even(u8);

impl Value for Even {
    fn encode(&self) -> Vec<u8> {
        vec![self.0]
    }

    fn decode(bytes: &[u8]) -> Result<Even, String> {
        if bytes[0] & 1 == 0 { Ok(Even(bytes[0])) } else { Err("odd".to_owned()) }
    }
}

/// Sends each command from a task.
struct Spawner(mpsc::Sender<u8>);

impl StateMachine for Spawner {
    type Command = Even;
    type Output = u64;

    fn apply(&mut self, index: u64, Even(number): Even) -> u64 {
        let sender = self.0.clone();
        tokio::spawn(tokio::time::timeout(DEADLINE, async move { sender.send(number) }));
        index
    }

    fn snapshot(&self, _: &mut dyn Write) -> io::Result<()> {
        Ok(())
    }

    fn restore(&mut self, _: u64, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn a_command_that_its_sender_cannot_decode_is_not_appended() {
    let db = start_engine(temporary_builder()).await;
    let copy = db.replicated("m", Spawner(mpsc::channel().0)).await.unwrap();
    for refusal in [copy.start(&Even(1)).await, copy.execute(&Even(3)).await] {
        assert!(
            matches!(&refusal, Err(Error::InvalidArgument(why)) if why.contains("odd")),
            "{refusal:?}"
        );
    }
    assert_eq!(copy.execute(&Even(2)).await, Ok(1));
}

#[test]
fn tasks_of_apply_run_with_and_without_a_runtime_of_the_program() {
    let (db, (sender, sent)) = (temporary_builder().start_blocking().unwrap(), mpsc::channel());
    db.replicated("a", Spawner(sender.clone())).unwrap().execute(&Even(2)).unwrap();
    assert_eq!(sent.recv_timeout(DEADLINE), Ok(2));

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let copy = runtime.block_on(db.engine().replicated("b", Spawner(sender))).unwrap();
    let tasks = runtime.metrics().num_alive_tasks();
    db.replicated("b", Spawner(mpsc::channel().0)).unwrap().start(&Even(4)).unwrap();
    crate::kit::eventually("the command is applied", || copy.applied() == 1);
    assert_eq!(runtime.metrics().num_alive_tasks(), tasks + 1);
    assert_eq!(runtime.block_on(eventually_async("the task runs", async || sent.try_recv())), 4);

    drop(runtime);
    db.replicated("b", Spawner(mpsc::channel().0)).unwrap().start(&Even(6)).unwrap();
    assert_eq!(sent.recv_timeout(DEADLINE), Ok(6));
}

#[tokio::test]
async fn programs_that_open_execute_and_end_trim_the_log() {
    let db = start_engine(temporary_builder()).await;
    for (name, closes) in [("closed", true), ("dropped", false)] {
        for number in 0..40 {
            let copy = db.replicated(name, List::<300>::default()).await.unwrap();
            copy.execute(&number.to_string()).await.unwrap();
            if closes {
                copy.close().await;
            }
        }
        let records = db.count(KeyRange::prefix(format!("{name}/log/"))).await.unwrap();
        assert!(records <= 20, "{name}: {records}");
        assert_eq!(numbers(&open(&db, name).await).await, Vec::from_iter(0..40));
    }
}

#[tokio::test]
async fn a_query_gets_its_turn_within_a_record() {
    let db = start_engine(temporary_builder()).await;
    let list = open(&db, "m").await;
    let (arrived, resume) = list.local(|state| state.in_apply.close()).await.unwrap();
    let mut batch = flotilla::WriteBatch::new();
    batch.put("m/head", super::row(&[2, 1, 68], b""));
    batch.put("m/log/fffffffffffffffd", super::row(&[2, 1, 68, 0], b"\0\0\0\x015\0\0\0\x016"));
    db.write(batch).await.unwrap();
    soon(arrived).await.unwrap();
    let mut query = Box::pin(list.local(|state: &Plain| state.numbers.clone()));
    assert!((&mut query).now_or_never().is_none());
    // The first command must outlast a slice of time.
    tokio::time::sleep(Duration::from_millis(10)).await;
    drop(resume);
    assert_eq!(query.await, Ok(vec![5]));
    assert_eq!(numbers(&list).await, [5, 6]);
}

#[tokio::test]
async fn a_query_does_not_wait_for_a_snapshot() {
    let db = start_engine(temporary_builder()).await;
    let list = db
        .with_timeout(Duration::from_secs(20))
        .replicated("m", List::<1>::default())
        .await
        .unwrap();
    let (arrived, _resume) = list.local(|state| state.in_snapshot.close()).await.unwrap();
    push(&list, [1]).await;
    soon(arrived).await.unwrap();
    for number in 2..20 {
        push(&list, [number]).await;
        assert_eq!(list.local(|state| state.numbers.len()).await, Ok(1));
    }
}
