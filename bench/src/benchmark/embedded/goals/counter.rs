//! Many tasks read one counter, add one and write it back: in Lua, by a procedure, or by a closure.

use std::net::TcpListener;
use std::sync::Arc;

use anyhow::{anyhow, ensure};
use bytes::{Bytes, BytesMut};
use flotilla::server::resp::RespServer;
use flotilla::{Abort, Engine, Procedure, Rows, Transaction};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::Mutex;

use super::drive::{Done, Trial, number, start};
use crate::benchmark::embedded::stores::increment;
use crate::load::resp::put_command;

const TASKS: u64 = 64;
const KEY: &[u8] = b"counter";
const SCRIPT: &[u8] = b"return redis.call('SET', KEYS[1], redis.call('GET', KEYS[1]) + 1)";

#[derive(Clone, Copy)]
pub(super) enum Method {
    Lua,
    Procedure,
    Closure,
}

struct Increment;

impl Procedure for Increment {
    const NAME: &'static str = "increment/1";
    type Input = ();
    type Output = ();
    type Error = ();

    fn keys(_: &()) -> Vec<Bytes> {
        vec![Bytes::from_static(KEY)]
    }

    fn run(rows: &mut Rows<'_>, (): ()) -> Result<(), Abort<()>> {
        let next = increment(rows.get(KEY)?.as_deref());
        Ok(rows.put(KEY, next)?)
    }
}

pub(super) async fn measure(trial: &Trial, method: Method) -> anyhow::Result<f64> {
    let db = start(trial.builder().procedure::<Increment>()).await?;
    db.put(KEY, "0").await?;
    let engine = db.clone();
    let done = match method {
        Method::Lua => by_scripts(trial, engine).await?,
        Method::Procedure => {
            trial.on_tasks(TASKS, move |_, _| by_procedure(engine.clone())).await?
        }
        Method::Closure => trial.on_tasks(TASKS, move |_, _| by_closure(engine.clone())).await?,
    };
    let found = number(db.get(KEY).await?.as_deref())?;
    ensure!(found == done.count as i64, "the counter is {found} instead of {}", done.count);
    db.shutdown().await?;
    Ok(done.per_second)
}

async fn by_procedure(db: Engine) -> anyhow::Result<()> {
    db.call::<Increment>(&()).await?.map_err(|()| anyhow!("the procedure has aborted"))
}

async fn by_closure(db: Engine) -> anyhow::Result<()> {
    let add = |tx: Transaction| async move {
        let value = tx.get(KEY).await?;
        tx.put(KEY, increment(value.as_deref()));
        Ok::<(), flotilla::Error>(())
    };
    Ok(db.transaction(add).await?)
}

/// Scripts have no embedded API, so each task has a connection to a Redis server in this process.
async fn by_scripts(trial: &Trial, db: Engine) -> anyhow::Result<Done> {
    let server = RespServer::start(db.clone(), TcpListener::bind("127.0.0.1:0")?, 1_000)?;
    let mut connections = Vec::new();
    for _ in 0..TASKS {
        let stream = TcpStream::connect(server.address()).await?;
        stream.set_nodelay(true)?;
        connections.push(Arc::new(Mutex::new(BufReader::new(stream))));
    }
    // The first run stores and compiles the script.
    eval(connections[0].clone()).await?;
    db.put(KEY, "0").await?;
    let done = trial.on_tasks(TASKS, move |task, _| eval(connections[task as usize].clone())).await;
    server.shutdown().await;
    done
}

async fn eval(connection: Arc<Mutex<BufReader<TcpStream>>>) -> anyhow::Result<()> {
    let (mut request, mut reply) = (BytesMut::new(), String::new());
    put_command(&mut request, &[b"EVAL", SCRIPT, b"1", KEY]);
    let mut connection = connection.lock().await;
    connection.write_all(&request).await?;
    connection.read_line(&mut reply).await?;
    ensure!(reply == "+OK\r\n", "the script has replied {reply:?}");
    Ok(())
}
