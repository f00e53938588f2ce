//! The program's own state machines, replicated through a log that consists of ordinary rows.
//!
//! The shard that holds the rows replicates them, so moves, backups and repair need nothing of their own. Each
//! [`Replicated`] is one copy of the state, and runs its loops in one task. `docs/internals/state-machines.md`
//! describes the protocol and the rows.
//!
//! | file | subject |
//! | --- | --- |
//! | `format`, `log`, `chunks` | the keys and values of the rows; reading and writing them; those of snapshots |
//! | `identity` | creating a log, and telling it from earlier ones |
//! | `state` | a copy's state and progress, and all calls of the program's code |
//! | `append` | the loop that appends commands in batches, and its procedure |
//! | `follow` | the loop that applies the log, and restores snapshots |
//! | `trim` | the loop that stores snapshots, and deletes old records |
//! | `repair`, `salvage` | rows that no longer fit together; giving up commands that cannot be reached |
//! | `lag` | the loop that measures the lag |
//!
//! Invariants:
//!
//! * Indexes are dense. A copy applies each command once and in order, or restores a snapshot that includes it, or
//!   stops for good.
//! * A record is deleted only after a snapshot that includes it is published.
//! * The methods of a [`StateMachine`] never run on a lane.
//!
//! What is absent: a list of the copies. Nobody waits for a copy, however far it is behind.

mod append;
mod chunks;
mod follow;
mod format;
mod identity;
mod lag;
mod log;
mod repair;
mod salvage;
mod state;
mod trim;

use self::append::Submission;
use self::log::Log;
use self::state::LocalState;
use crate::background::{Task, within};
use crate::engine::Engine;
use crate::error::Error;
use crate::typed::Value;
pub(crate) use append::Append;
use futures_util::future::join3;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};

/// The most commands that are queued for the next append. Further callers wait.
const QUEUED_MAX: usize = 1024;

/// Opening waits this long for a trim that is due, and four times as long as it took to catch up. Otherwise a program that ends
/// soon would never trim.
const FIRST_TRIM_WAIT: Duration = Duration::from_secs(2);

/// A deterministic state machine that [`Engine::replicated`] keeps equal in any number of processes.
///
/// `apply`, `snapshot` and `restore` may block. They run on a pool of up to 16 threads that all state machines of the
/// process share, so they must not wait for another state machine. Tasks that they start with `tokio::spawn` run on the
/// runtime that opened the copy, or else on one that has timers, but no IO.
///
/// ```
/// # use flotilla_engine as flotilla;
/// struct Sum(u64);
///
/// impl flotilla::StateMachine for Sum {
///     type Command = u64;
///     type Output = u64;
///
///     fn apply(&mut self, _index: u64, number: u64) -> u64 {
///         self.0 = self.0.wrapping_add(number);
///         self.0
///     }
///
///     fn snapshot(&self, to: &mut dyn std::io::Write) -> std::io::Result<()> {
///         write!(to, "{}", self.0)
///     }
///
///     fn restore(&mut self, _index: u64, from: &mut dyn std::io::Read) -> std::io::Result<()> {
///         self.0 = std::io::read_to_string(from)?.parse().map_err(std::io::Error::other)?;
///         Ok(())
///     }
/// }
///
/// # tokio::runtime::Runtime::new().unwrap().block_on(async {
/// # let db = flotilla::Engine::temporary().await?;
/// let sum = db.replicated("sum", Sum(0)).await?;
/// assert_eq!(sum.start(&5).await?, 1);
/// assert_eq!(sum.execute(&2).await?, 7);
/// assert_eq!(sum.local(|state| state.0).await?, 7);
///
/// let copy = db.replicated("sum", Sum(0)).await?; // Usually in another process.
/// assert_eq!((copy.read(|state| state.0).await?, copy.applied()), (7, 2));
/// # db.shutdown().await
/// # }).unwrap();
/// ```
pub trait StateMachine: Send + Sync + 'static {
    /// What the log stores. A command that its sender cannot decode is refused. Another copy that cannot decode it stops.
    type Command: Value;

    /// The result of a command, for [`Replicated::execute`]. It is neither stored nor sent.
    type Output: Send + 'static;

    /// A snapshot is taken when the log has grown by this many bytes, and by the size of the last snapshot, and
    /// if another copy lacks one. With `u64::MAX` this copy takes none.
    const SNAPSHOT_AFTER_BYTES: u64 = 16 << 20;

    /// Raise this whenever the state or a command gains something that the previous program would overlook. Once a copy has
    /// appended a command or taken a snapshot, copies of lower versions publish no snapshots, and they stop rather than restore one
    /// of a higher version. So a rollback erases nothing.
    const SNAPSHOT_VERSION: u32 = 0;

    /// Applies the command with this index. Indexes count from 1, without gaps. The new state must depend only on
    /// the old state and the arguments. A panic stops this copy.
    fn apply(&mut self, index: u64, command: Self::Command) -> Self::Output;

    /// Writes the whole state. This copy applies no commands meanwhile.
    ///
    /// # Errors
    ///
    /// An error is logged, and the snapshot is tried again later.
    fn snapshot(&self, to: &mut dyn io::Write) -> io::Result<()>;

    /// Replaces the whole state by a snapshot that some copy took after the command `index`.
    ///
    /// # Errors
    ///
    /// An error stops this copy.
    fn restore(&mut self, index: u64, from: &mut dyn io::Read) -> io::Result<()>;

    /// As [`StateMachine::restore`], which it calls by default, for a snapshot of a lower [`StateMachine::SNAPSHOT_VERSION`].
    ///
    /// # Errors
    ///
    /// An error stops this copy.
    fn restore_older(
        &mut self,
        _version: u32,
        index: u64,
        from: &mut dyn io::Read,
    ) -> io::Result<()> {
        self.restore(index, from)
    }

    /// The index of the last command that the initial state includes; asked once, when the copy is opened.
    ///
    /// Implement it, and [`StateMachine::applied_id`], if the program stores the state itself, atomically with both numbers.
    fn applied(&self) -> u64 {
        0
    }

    /// The id that was stored with [`StateMachine::applied`]; 0 if there is none. It shows whether that index still stands for the
    /// same command, so that a state of another log or [`StateMachine::SNAPSHOT_VERSION`] is refused.
    ///
    /// Discard a state without an id after a restored backup or a forced recovery. If the machine was deleted and created again,
    /// such a state is rebuilt by `restore` whenever it is opened.
    fn applied_id(&self) -> u64 {
        0
    }

    /// Called before each `apply` and `restore`, with the id to store together with the index of that call. Only keep it in
    /// memory here.
    fn set_applied_id(&mut self, _id: u64) {}
}

/// One copy of a [`StateMachine`], which follows the machine's log in the background; see there for an example.
///
/// Clones share the copy, and count as handles of its engine. The copy ends when the last clone is dropped, or the
/// engine is shut down. A method of the state that is running then completes first, in the background;
/// [`Replicated::close`] waits for it.
pub struct Replicated<S: StateMachine> {
    _task: Arc<Task>,
    queue: mpsc::Sender<Submission<S::Output>>,
    state: Arc<LocalState<S>>,
    log: Log,
}

impl Engine {
    /// Opens a copy of the [`StateMachine`] `name`, and brings it up to date. The first call creates the machine, which
    /// takes the whole [keyspace](Engine::keyspace) `name`. All copies must begin with the same `initial` state.
    ///
    /// # Errors
    ///
    /// [`Error::StateMachine`] if the keyspace holds other rows, or the state cannot follow the log;
    /// [`Error::InvalidKey`] if the name is too long; or another [`Error`]. The call can then be repeated.
    pub async fn replicated<S: StateMachine>(
        &self,
        name: &str,
        initial: S,
    ) -> Result<Replicated<S>, Error> {
        let (log, begun) = (Log::new(self, name)?, Instant::now());
        let state = Arc::new(LocalState::new(name, initial, self.machine_metrics()));
        let stop = StopOnDrop(state.clone());
        Box::pin(open(&log, &state)).await.inspect_err(|error| {
            if matches!(error, Error::StateMachine { .. }) {
                state.stop(error.clone());
            }
        })?;
        let (queue, submissions) = mpsc::channel(QUEUED_MAX);
        let (first_trim, trimmed) = oneshot::channel();
        let task = Task::spawn(self.runtimes(), run(log.clone(), stop, submissions, first_trim));
        within(self.runtimes(), FIRST_TRIM_WAIT + 4 * begun.elapsed(), trimmed).await;
        Ok(Replicated { _task: Arc::new(task), queue, state, log })
    }
}

async fn open<S: StateMachine>(log: &Log, state: &Arc<LocalState<S>>) -> Result<(), Error> {
    identity::establish(log).await?;
    follow::verify_stored_state(log, state).await?;
    follow::catch_up(log, state).await
}

/// Stops a copy when its task ends.
struct StopOnDrop<S: StateMachine>(Arc<LocalState<S>>);

impl<S: StateMachine> Drop for StopOnDrop<S> {
    fn drop(&mut self) {
        self.0.stop(Error::Shutdown);
    }
}

async fn run<S: StateMachine>(
    log: Log,
    stop: StopOnDrop<S>,
    submissions: mpsc::Receiver<Submission<S::Output>>,
    first_trim: oneshot::Sender<()>,
) {
    let state = &stop.0;
    let until_stopped = async {
        tokio::select! {
            _ = join3(follow::run(&log, state), lag::run(&log, state), identity::run(&log)) => {}
            _ = state.wait_for(|_| false) => {}
        }
    };
    // An append or a trim that has begun is completed.
    join3(append::run(&log, state, submissions), trim::run(&log, state, first_trim), until_stopped)
        .await;
}

impl<S: StateMachine> Replicated<S> {
    /// Appends `command` to the log, and returns its index. The command is then committed, and every copy will
    /// include it. Concurrent calls share their commits.
    ///
    /// A call may wait one request timeout each for earlier calls, for a check of the log, and for its commit. Dropping the future
    /// does not cancel the command; see [Dropping a future](Engine#dropping-a-future).
    ///
    /// # Errors
    ///
    /// [`Error::TooLarge`] for a command that does not fit into a value, [`Error::InvalidArgument`] for one whose bytes cannot be
    /// decoded, [`Error::StateMachine`] if this copy has stopped, or another [`Error`], which says whether the command may be committed.
    pub async fn start(&self, command: &S::Command) -> Result<u64, Error> {
        self.submit(command.encode(), None).await
    }

    /// As [`Replicated::start`], but also waits until this copy has applied the command, and returns its output.
    ///
    /// # Errors
    ///
    /// As [`Replicated::start`]. [`Error::Skipped`] if the command is committed, but this copy has no output: it
    /// restored a snapshot that includes the command, stopped, or did not get there within the request timeout.
    pub async fn execute(&self, command: &S::Command) -> Result<S::Output, Error> {
        let (sender, mut output) = oneshot::channel();
        let index = self.submit(command.encode(), Some(sender)).await?;
        // Other errors would tell the caller that the command had no effect.
        let _ = self.await_applied(index, self.log.engine.deadline(None)).await;
        output.try_recv().map_err(|_| Error::Skipped { index })
    }

    /// Runs `query` on a state that includes every command that was committed before this call: a linearizable
    /// read. It writes nothing to the log. This copy applies no commands while `query` runs.
    ///
    /// # Errors
    ///
    /// As [`Replicated::local`] and [`Engine::get`].
    pub async fn read<T>(&self, query: impl FnOnce(&S) -> T) -> Result<T, Error> {
        let deadline = self.log.engine.deadline(None);
        let head = follow::checked(&self.state, self.log.head()).await?;
        self.await_applied(head.index, deadline).await?;
        self.query(query, deadline).await
    }

    /// Runs `query` on this copy's present state, which may be stale. It needs no other node.
    ///
    /// # Errors
    ///
    /// [`Error::StateMachine`] or [`Error::Shutdown`] if this copy has stopped; [`Error::Timeout`] if the state's own
    /// methods occupy it for the whole request timeout.
    pub async fn local<T>(&self, query: impl FnOnce(&S) -> T) -> Result<T, Error> {
        self.query(query, self.log.engine.deadline(None)).await
    }

    /// The index of the last command that this copy includes.
    pub fn applied(&self) -> u64 {
        self.state.applied().index
    }

    /// Ends the copy for all clones, and waits until no method of the state runs and its trim is complete. If you store the state
    /// yourself, call this before you open it again.
    pub async fn close(&self) {
        self.state.close().await;
    }

    async fn submit(
        &self,
        command: Vec<u8>,
        output: Option<oneshot::Sender<S::Output>>,
    ) -> Result<u64, Error> {
        self.state.check_running()?;
        let engine = &self.log.engine;
        let overhead = (self.log.layout.overhead_bytes() + format::LENGTH_BYTES) as u64;
        let bytes_max =
            engine.limits().value_bytes_max.min(append::COMMAND_BYTES_MAX).saturating_sub(overhead);
        if command.len() as u64 > bytes_max {
            return Err(Error::TooLarge { bytes: command.len() as u64, bytes_max });
        }
        <S::Command as Value>::decode(&command).map_err(|why| {
            Error::InvalidArgument(format!(
                "the command was not appended, because `decode` refuses what `encode` made of it: {why}"
            ))
})?;
        let (index, committed) = oneshot::channel();
        let submission = Submission { command, deadline: engine.deadline(None), index, output };
        self.queue.send(submission).await.map_err(|_| Error::Shutdown)?;
        // The channel closes if the engine ends during the append.
        committed.await.unwrap_or(Err(Error::Timeout { maybe_committed: true }))
    }

    async fn await_applied(&self, index: u64, deadline: Instant) -> Result<(), Error> {
        self.until(deadline, self.state.wait_for(move |applied| applied.index >= index)).await
    }

    async fn query<T>(&self, query: impl FnOnce(&S) -> T, deadline: Instant) -> Result<T, Error> {
        let state = self.until(deadline, self.state.read()).await?;
        Ok(query(&state))
    }

    async fn until<T>(
        &self,
        deadline: Instant,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let time = deadline.saturating_duration_since(Instant::now());
        let result = within(self.log.engine.runtimes(), time, work).await;
        result.unwrap_or(Err(Error::Timeout { maybe_committed: false }))
    }
}

impl<S: StateMachine> Clone for Replicated<S> {
    fn clone(&self) -> Self {
        Replicated {
            _task: self._task.clone(),
            queue: self.queue.clone(),
            state: self.state.clone(),
            log: self.log.clone(),
        }
    }
}

impl<S: StateMachine> std::fmt::Debug for Replicated<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replicated")
            .field("name", &self.log.name)
            .field("applied", &self.applied())
            .finish_non_exhaustive()
    }
}
