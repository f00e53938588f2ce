//! Tells a client why it is not served, in a way that it can read, and closes its connection.

use flotilla_router::transport::tls::{Callers, Stream, Tls};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The reply to a client beyond the limit on connections, as in Redis.
pub(super) const TOO_MANY: &[u8] = b"-ERR max number of clients reached\r\n";

/// The reply to a client that sends plain text where it is not permitted.
pub(super) const PLAIN_REFUSED: &[u8] =
    b"-ERR this port takes only TLS: use an address that begins with rediss://, redis-cli --tls, or flotilla --certs DIR\r\n";

/// How many clients beyond the connection limit get a TLS handshake at a time, and the minimum time
/// that each has while others wait.
pub(super) const HANDSHAKES_MAX: usize = 32;
pub(super) const HANDSHAKE_GRACE: Duration = Duration::from_millis(250);

/// How long a client may take for its first byte, and to read its refusal.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Tells a client of a TLS port that the connection limit is reached. If it speaks TLS, the
/// handshake comes first, since it could not read plain text.
pub(super) async fn refuse_surplus(stream: TcpStream, tls: &Tls) -> io::Result<()> {
    let stream =
        match timeout(REFUSAL_TIMEOUT, tls.is_called(&stream)).await.unwrap_or(Ok(false))? {
            true => tls.shake_hands(stream, Callers::Clients).await?,
            false => Stream::Plain(stream),
        };
    refuse(stream, TOO_MANY).await;
    Ok(())
}

/// Sends `reply` and closes the connection. Errors are ignored: the client notices the close
/// anyway.
pub(super) async fn refuse(mut stream: Stream, reply: &[u8]) {
    let sending = async {
        stream.write_all(reply).await?;
        stream.shutdown().await?;
        // Closing a socket with unread bytes would make the kernel drop the reply.
        tokio::io::copy(&mut stream.take(1 << 16), &mut tokio::io::sink()).await
    };
    let _ = timeout(REFUSAL_TIMEOUT, sending).await;
}
