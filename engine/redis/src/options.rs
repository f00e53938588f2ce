//! Limits of one server.

use crate::codec::DecoderLimits;
use flotilla_shard::process::long_wait::LongWait;
use std::time::Duration;

/// Idle time after which the kernel sends keepalive probes to a client.
pub const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);

/// How long a client may take to log in.
pub(crate) const LOGIN_TIME: LongWait = LongWait::from_secs(10);

/// Maximum number of clients that have not logged in. Beyond it, new connections evict older ones.
pub(crate) const UNAUTHENTICATED_MAX: usize = 1024;

/// The time that an unauthenticated client has to log in before it can be evicted: enough for the
/// TLS handshakes of `UNAUTHENTICATED_MAX` clients.
pub(crate) const LOGIN_GRACE: Duration = Duration::from_secs(1);

/// Maximum length of a request before the login, as in Redis.
pub(crate) const LOGIN_BYTES_MAX: usize = 16 << 10;

/// Maximum number of arguments of a request before the login, as in Redis.
const LOGIN_ARGUMENTS_MAX: usize = 10;

/// Limits and timeouts of a RESP server.
#[derive(Clone, Debug)]
pub struct RespOptions {
    /// Connections beyond this many are refused.
    pub connections_max: usize,
    /// Maximum length of a key.
    pub key_bytes_max: usize,
    /// Maximum length of a value.
    pub value_bytes_max: usize,
    /// Maximum length of a request, with its keys, values and framing.
    pub request_bytes_max: usize,
    /// Maximum number of arguments of one request.
    pub arguments_max: usize,
    /// Maximum total length of the queued commands of one transaction.
    pub transaction_bytes_max: usize,
    /// Maximum total length of the values in one reply to `MGET`, `KEYS` or `EXEC`.
    pub reply_bytes_max: usize,
    /// Maximum number of requests in flight on one connection.
    pub pipeline_requests_max: usize,
    /// Maximum number of bytes in flight on one connection: of requests, and of replies that are
    /// expected (as large as earlier ones) or not yet read by the client. A single request is
    /// always admitted.
    pub pipeline_bytes_max: usize,
    /// Maximum number of reads in flight on one connection while the size of their values is
    /// unknown.
    pub pipeline_reads_max: usize,
    /// Unread reply bytes at which the server stops executing further requests of the connection.
    pub unread_bytes_max: usize,
    /// How long a client may read none of its replies while their buffer is full, before its
    /// connection is closed.
    pub unread_timeout: Duration,
    /// How long a client may read none of its replies while no more requests can be buffered,
    /// before further requests are dropped and answered with an error.
    pub shed_after: Duration,
    /// Maximum number of scan positions that are stored.
    pub cursors_max: usize,
    /// Timeout of a request.
    pub request_timeout: Duration,
    /// How long a stopping server waits for requests in flight.
    pub shutdown_grace: Duration,
}

impl Default for RespOptions {
    fn default() -> Self {
        RespOptions {
            connections_max: 10_000,
            key_bytes_max: 4096,
            value_bytes_max: 8 << 20,
            request_bytes_max: 32 << 20,
            arguments_max: 1 << 20,
            transaction_bytes_max: 40 << 20,
            reply_bytes_max: 64 << 20,
            pipeline_requests_max: 1024,
            pipeline_bytes_max: 16 << 20,
            pipeline_reads_max: 128,
            unread_bytes_max: 1 << 20,
            unread_timeout: Duration::from_secs(60),
            shed_after: Duration::from_millis(1500),
            cursors_max: 4096,
            request_timeout: Duration::from_secs(5),
            shutdown_grace: Duration::from_secs(5),
        }
    }
}

impl RespOptions {
    /// The decoder's limits. An argument is kept if its length is valid for a value, so that every
    /// request up to the largest value gets a specific reply. If `needs_login`, the limits are just
    /// enough for a user name and a password.
    pub(crate) fn decoder_limits(&self, needs_login: bool) -> DecoderLimits {
        if needs_login {
            return DecoderLimits {
                bulk_bytes_max: LOGIN_BYTES_MAX as u64,
                argument_bytes_max: LOGIN_BYTES_MAX,
                request_bytes_max: LOGIN_BYTES_MAX,
                arguments_max: LOGIN_ARGUMENTS_MAX,
                line_bytes_max: LOGIN_BYTES_MAX,
            };
        }
        DecoderLimits {
            argument_bytes_max: self.value_bytes_max.max(self.key_bytes_max),
            request_bytes_max: self.request_bytes_max,
            arguments_max: self.arguments_max,
            ..DecoderLimits::default()
        }
    }
}

/// Size of a request besides its largest value: other arguments, and framing.
const REQUEST_SLACK_BYTES: usize = 24 << 20;

/// Upper bound for the limit on values: the decoder uses u32 offsets.
const VALUE_BYTES_MAX: u64 = 1 << 30;

impl RespOptions {
    /// The default options, adjusted to these limits on keys, values and connections.
    pub fn within(key_bytes_max: u64, value_bytes_max: u64, connections_max: usize) -> RespOptions {
        let value_bytes_max = value_bytes_max.min(VALUE_BYTES_MAX) as usize;
        RespOptions {
            connections_max,
            key_bytes_max: key_bytes_max.min(VALUE_BYTES_MAX) as usize,
            value_bytes_max,
            request_bytes_max: value_bytes_max + REQUEST_SLACK_BYTES,
            ..RespOptions::default()
        }
    }
}
