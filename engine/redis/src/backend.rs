//! The storage interface of the Redis server.
//!
//! In a node the router implements it; tests use an in-memory map with arbitrary delays and
//! reordering.

use crate::error::CommandError;
use crate::lua::loaded;
use bytes::Bytes;
use flotilla_router::cluster::redis_rpc::CursorPositions;
use flotilla_router::cluster::redis_rpc::RedisRpcHandler;
use flotilla_router::cluster::users::Edit;
use flotilla_router::{Caller, Page, PageOptions, ParcelItem, Pending, RouteError, Router};
use flotilla_shard::admission::ReplyTurn;
use flotilla_shard::{Answer, Consistency, Entry, KeyRange, Operation, Origin};
use std::future::Future;
use std::sync::Arc;
use std::time::Instant;

/// Executes operations on keys, each as a separate future.
///
/// The methods start the work before they return; dropping the future does not undo it.
pub trait Backend: Clone + Send + Sync + 'static {
    /// The future of one operation's result.
    type Pending: Future<Output = Result<Answer, RouteError>> + Send + Unpin + 'static;

    /// Starts one operation: a read of keys of one shard, or a write.
    fn start(&self, operation: Operation, deadline: Instant) -> Self::Pending;

    /// Starts a call whose reply cannot be sent to the client before its turn.
    #[doc(hidden)]
    fn start_in_turn(&self, call: Operation, _turn: ReplyTurn, deadline: Instant) -> Self::Pending {
        self.start(call, deadline)
    }

    /// Starts an idempotent write: writes with the same request id `origin` take effect at most
    /// once, however often they are started.
    fn start_as(&self, origin: Origin, operation: Operation, deadline: Instant) -> Self::Pending;

    /// Starts an [`Operation::Wait`], which reserves nothing from the node's memory budget.
    fn start_wait(&self, operation: Operation, deadline: Instant) -> Self::Pending {
        self.start(operation, deadline)
    }

    /// Starts several operations concurrently; the futures are in the order of the operations.
    fn start_all(&self, operations: Vec<Operation>, deadline: Instant) -> Vec<Self::Pending>;

    /// Starts one of `count` concurrent operations in a parcel, or returns it to be started alone.
    #[doc(hidden)]
    #[expect(clippy::result_large_err, reason = "a box would cost each lone request an allocation")]
    fn join_parcel(
        &self,
        operation: Operation,
        _count: usize,
        _deadline: Instant,
    ) -> Result<ParcelItem, Operation> {
        Err(operation)
    }

    /// The next rows of `range`. A page may be empty although more rows follow.
    fn page(
        &self,
        range: KeyRange,
        options: PageOptions,
        deadline: Instant,
    ) -> impl Future<Output = Result<Page, RouteError>> + Send + 'static;

    /// The keys of the shard that holds `key`; `None` if it is not known here.
    fn shard_range(&self, _key: &[u8]) -> Option<KeyRange> {
        None
    }

    /// For watching keys, and for the settings of the cluster; `None`: there are no notifications, and no keys are tracked.
    fn router(&self) -> Option<&Router> {
        None
    }

    /// Makes the positions of cursors issued by this server available to other nodes.
    fn share_positions(&self, _positions: Arc<dyn CursorPositions>) {}

    /// Registers the handler for RPCs from the Redis servers of other nodes.
    fn answer_questions(&self, _answers: Arc<dyn RedisRpcHandler>) {}

    /// Sends an RPC to the Redis servers of all other connected nodes and collects their replies.
    /// The requests are sent before this returns.
    fn ask_others(
        &self,
        _question: Bytes,
        _deadline: Instant,
    ) -> impl Future<Output = Vec<Bytes>> + Send + 'static {
        std::future::ready(Vec::new())
    }

    /// The position of a cursor that another node, with these [`issuer_bits`], issued; `None` if no
    /// reachable node knows it.
    ///
    /// [`issuer_bits`]: flotilla_router::cluster::redis_rpc::issuer_bits
    fn position(
        &self,
        _cursor: u64,
        _issuer_bits: u64,
        _deadline: Instant,
    ) -> impl Future<Output = Option<Bytes>> + Send + 'static {
        std::future::ready(None)
    }

    /// As [`Backend::page`], but reads the closest replica without waiting for others, so the rows
    /// may be stale.
    fn page_nearby(
        &self,
        range: KeyRange,
        options: PageOptions,
        deadline: Instant,
    ) -> impl Future<Output = Result<Page, RouteError>> + Send + 'static {
        self.page(range, options, deadline)
    }

    /// The number of keys in `range`.
    fn count(
        &self,
        range: KeyRange,
        deadline: Instant,
    ) -> impl Future<Output = Result<u64, RouteError>> + Send + 'static;

    /// Removes every key of `range`.
    fn delete_range(
        &self,
        range: KeyRange,
        deadline: Instant,
    ) -> impl Future<Output = Result<(), RouteError>> + Send + 'static;

    /// The values of `keys`, in their order.
    fn get_many(
        &self,
        keys: Vec<Bytes>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<Option<Entry>>, RouteError>> + Send + 'static;

    /// As [`Backend::get_many`], but fails as too large if the values from one shard exceed
    /// `bytes_max` bytes in total. With `keys_only`, values may be omitted and do not count.
    fn get_within(
        &self,
        keys: Vec<Bytes>,
        _bytes_max: u64,
        _keys_only: bool,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<Option<Entry>>, RouteError>> + Send + 'static {
        self.get_many(keys, deadline)
    }

    /// The entries of `keys` with the versions that a transaction's guards need. Values may be
    /// missing.
    fn watch(
        &self,
        keys: Vec<Bytes>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<Option<Entry>>, RouteError>> + Send + 'static {
        self.get_many(keys, deadline)
    }

    /// Removes `keys` and returns how many existed; a repeated key counts once.
    fn delete_many(
        &self,
        keys: Vec<Bytes>,
        deadline: Instant,
    ) -> impl Future<Output = Result<u64, RouteError>> + Send + 'static;

    /// The source of the script with this SHA-1, if it was loaded at any node.
    fn loaded_script(
        &self,
        _digest: [u8; 20],
        _deadline: Instant,
    ) -> impl Future<Output = Result<Option<Bytes>, RouteError>> + Send + 'static {
        std::future::ready(Ok(None))
    }

    /// Stores a script for all nodes. Returns false if too many scripts are loaded.
    fn load_script(
        &self,
        _digest: [u8; 20],
        _source: Bytes,
        _deadline: Instant,
    ) -> impl Future<Output = Result<bool, RouteError>> + Send + 'static {
        std::future::ready(Ok(true))
    }

    /// Changes the users of the cluster.
    fn change_users(
        &self,
        _edit: Edit<CommandError>,
        _deadline: Instant,
    ) -> impl Future<Output = Result<Result<(), CommandError>, RouteError>> + Send + 'static {
        std::future::ready(Err(RouteError::NoLeader { group: None }))
    }

    /// Forgets all loaded scripts.
    fn forget_scripts(
        &self,
        _deadline: Instant,
    ) -> impl Future<Output = Result<(), RouteError>> + Send + 'static {
        std::future::ready(Ok(()))
    }
}

impl Backend for Router {
    type Pending = Pending;

    fn start(&self, operation: Operation, deadline: Instant) -> Pending {
        Router::start(self, operation, deadline).patient()
    }

    fn start_in_turn(&self, call: Operation, turn: ReplyTurn, deadline: Instant) -> Pending {
        Router::start_in_turn(self, call, turn, deadline).patient()
    }

    fn start_as(&self, origin: Origin, operation: Operation, deadline: Instant) -> Pending {
        Router::start_as(self, origin, operation, deadline).patient()
    }

    fn start_wait(&self, operation: Operation, deadline: Instant) -> Pending {
        Router::start_wait(self, operation, deadline)
    }

    fn start_all(&self, operations: Vec<Operation>, deadline: Instant) -> Vec<Pending> {
        Router::start_all(self, operations, deadline).into_iter().map(Pending::patient).collect()
    }

    fn join_parcel(
        &self,
        operation: Operation,
        count: usize,
        deadline: Instant,
    ) -> Result<ParcelItem, Operation> {
        Router::join_parcel(self, operation, Caller::Connection, count, deadline)
    }

    fn page(
        &self,
        range: KeyRange,
        options: PageOptions,
        deadline: Instant,
    ) -> impl Future<Output = Result<Page, RouteError>> + Send + 'static {
        Router::page(self, range, options, deadline)
    }

    fn shard_range(&self, key: &[u8]) -> Option<KeyRange> {
        self.map().lookup(key).map(|piece| piece.range.clone())
    }

    fn router(&self) -> Option<&Router> {
        Some(self)
    }

    fn share_positions(&self, positions: Arc<dyn CursorPositions>) {
        Router::share_positions(self, positions);
    }

    fn answer_questions(&self, answers: Arc<dyn RedisRpcHandler>) {
        Router::answer_questions(self, answers);
    }

    fn ask_others(
        &self,
        question: Bytes,
        deadline: Instant,
    ) -> impl Future<Output = Vec<Bytes>> + Send + 'static {
        Router::ask_others(self, question, deadline)
    }

    fn position(
        &self,
        cursor: u64,
        issuer_bits: u64,
        deadline: Instant,
    ) -> impl Future<Output = Option<Bytes>> + Send + 'static {
        Router::position(self, cursor, issuer_bits, deadline)
    }

    fn page_nearby(
        &self,
        range: KeyRange,
        options: PageOptions,
        deadline: Instant,
    ) -> impl Future<Output = Result<Page, RouteError>> + Send + 'static {
        Router::page_with(self, range, options, Consistency::Local, deadline)
    }

    fn count(
        &self,
        range: KeyRange,
        deadline: Instant,
    ) -> impl Future<Output = Result<u64, RouteError>> + Send + 'static {
        Router::count(self, range, deadline)
    }

    fn delete_range(
        &self,
        range: KeyRange,
        deadline: Instant,
    ) -> impl Future<Output = Result<(), RouteError>> + Send + 'static {
        Router::delete_range(self, range, deadline)
    }

    fn get_many(
        &self,
        keys: Vec<Bytes>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<Option<Entry>>, RouteError>> + Send + 'static {
        Router::get_many(self, keys, deadline)
    }

    fn get_within(
        &self,
        keys: Vec<Bytes>,
        bytes_max: u64,
        keys_only: bool,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<Option<Entry>>, RouteError>> + Send + 'static {
        Router::get_within(self, keys, bytes_max, keys_only, deadline)
    }

    fn watch(
        &self,
        keys: Vec<Bytes>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<Option<Entry>>, RouteError>> + Send + 'static {
        Router::watch(self, keys, deadline)
    }

    fn delete_many(
        &self,
        keys: Vec<Bytes>,
        deadline: Instant,
    ) -> impl Future<Output = Result<u64, RouteError>> + Send + 'static {
        Router::delete_many(self, keys, deadline)
    }

    fn loaded_script(
        &self,
        digest: [u8; 20],
        deadline: Instant,
    ) -> impl Future<Output = Result<Option<Bytes>, RouteError>> + Send + 'static {
        loaded::find(self.clone(), digest, deadline)
    }

    fn load_script(
        &self,
        digest: [u8; 20],
        source: Bytes,
        deadline: Instant,
    ) -> impl Future<Output = Result<bool, RouteError>> + Send + 'static {
        loaded::keep(self.clone(), digest, source, deadline)
    }

    fn change_users(
        &self,
        edit: Edit<CommandError>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Result<(), CommandError>, RouteError>> + Send + 'static {
        let router = self.clone();
        async move { Router::change_users(&router, edit, deadline).await }
    }

    fn forget_scripts(
        &self,
        deadline: Instant,
    ) -> impl Future<Output = Result<(), RouteError>> + Send + 'static {
        loaded::clear(self.clone(), deadline)
    }
}
