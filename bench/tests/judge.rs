//! Tests writers and verification against small servers, correct and faulty ones.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flotilla_bench::clients::rotation::Servers;
use flotilla_bench::clients::verify::verify;
use flotilla_bench::clients::writers::{RunningWriters, Writer, WriterCounts, counts};
use flotilla_bench::judge::register::Register;
use flotilla_testkit::eventually_async;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

const WRITERS: u32 = 8;
const SHARDS: u32 = 4;

/// The fault that a server applies to every hundredth write.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum ServerFault {
    #[default]
    Honest,
    /// The server acknowledges the write, but drops it.
    Forgets,
    /// The server replies that the write had no effect, but applies it.
    LiesAboutRefusal,
    /// Applies the write, and closes the connection instead of replying.
    ClosesAfter,
    /// Drops the write, and closes the connection.
    ClosesBefore,
    /// The server reports an unknown outcome, and applies the write much later, when this fault
    /// next occurs.
    Late,
}

#[derive(Default)]
struct Store {
    server_fault: ServerFault,
    values: HashMap<Vec<u8>, Vec<u8>>,
    writes: u64,
    late: Option<(Vec<u8>, Vec<u8>)>,
    /// The keys whose last write was forgotten, or applied although refused.
    wrong_keys: HashSet<Vec<u8>>,
    /// True once a client has read one of `wrong_keys`. Until then no checker can detect the fault,
    /// since the next write of the key hides it.
    has_shown_fault: bool,
}

impl ServerFault {
    fn is_faulty(self) -> bool {
        matches!(self, ServerFault::Forgets | ServerFault::LiesAboutRefusal)
    }
}

impl Store {
    /// The reply; `None` closes the connection.
    fn set(&mut self, key: Vec<u8>, value: Vec<u8>) -> Option<&'static [u8]> {
        self.writes += 1;
        let server_fault =
            if self.writes.is_multiple_of(100) { self.server_fault } else { ServerFault::Honest };
        if !matches!(
            server_fault,
            ServerFault::Forgets | ServerFault::ClosesBefore | ServerFault::Late
        ) {
            self.values.insert(key.clone(), value.clone());
        }
        if server_fault.is_faulty() {
            self.wrong_keys.insert(key.clone());
        } else {
            self.wrong_keys.remove(&key);
        }
        match server_fault {
            ServerFault::Honest | ServerFault::Forgets => Some(b"+OK\r\n"),
            ServerFault::LiesAboutRefusal => Some(b"-TRYAGAIN without effect\r\n"),
            ServerFault::ClosesAfter | ServerFault::ClosesBefore => None,
            ServerFault::Late => {
                if let Some((key, value)) = self.late.replace((key, value)) {
                    self.values.insert(key, value);
                }
                Some(b"-INDOUBT timed out\r\n")
            }
        }
    }

    fn get(&mut self, key: &[u8]) -> Option<&Vec<u8>> {
        self.has_shown_fault |= self.wrong_keys.contains(key);
        self.values.get(key)
    }
}

async fn serve(listener: TcpListener, store: Arc<Mutex<Store>>) {
    while let Ok((stream, _)) = listener.accept().await {
        let store = Arc::clone(&store);
        tokio::spawn(async move {
            // Errors of a client that has disconnected do not matter here.
            let _ = serve_client(stream, &store).await;
        });
    }
}

async fn serve_client(stream: TcpStream, store: &Mutex<Store>) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let parts = number(&mut stream).await?;
        let mut command = Vec::new();
        for _ in 0..parts {
            let mut part = vec![0; number(&mut stream).await? + 2];
            stream.read_exact(&mut part).await?;
            part.truncate(part.len() - 2);
            command.push(part);
        }
        let reply = match &command[..] {
            [_, key, value] => {
                let reply = store.lock().unwrap().set(key.clone(), value.clone());
                let Some(reply) = reply else { return Ok(()) };
                reply.to_vec()
            }
            [_, key] => match store.lock().unwrap().get(key) {
                None => b"$-1\r\n".to_vec(),
                Some(value) => {
                    [format!("${}\r\n", value.len()).as_bytes(), value, b"\r\n"].concat()
                }
            },
            other => panic!("the writers only set and get: {other:?}"),
        };
        stream.get_mut().write_all(&reply).await?;
    }
}

/// The number in a line such as `*3` or `$16`.
async fn number(stream: &mut BufReader<TcpStream>) -> std::io::Result<usize> {
    let mut line = String::new();
    if stream.read_line(&mut line).await? == 0 {
        return Err(std::io::ErrorKind::UnexpectedEof.into());
    }
    Ok(line[1..].trim_end().parse().unwrap())
}

/// Writes until a thousand writes are acknowledged and a faulty server has returned a wrong value. Then reads all keys,
/// and counts violations.
async fn judge(server_fault: ServerFault) -> (usize, WriterCounts) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address: SocketAddr = listener.local_addr().unwrap();
    let store = Arc::new(Mutex::new(Store { server_fault, ..Store::default() }));
    let server = tokio::spawn(serve(listener, Arc::clone(&store)));

    let writers = Writer::spread(WRITERS, SHARDS, 128);
    let writing = RunningWriters::start(writers, &Servers::new(&[address]), SHARDS);
    eventually_async("a thousand writes are acknowledged, and a fault has been read", async || {
        writing.acknowledged().iter().sum::<u64>() >= 1_000
            && store.lock().unwrap().has_shown_fault == server_fault.is_faulty()
    })
    .await;
    let mut writers = writing.stop().await.unwrap();

    let mut violations: usize = writers.iter().map(|writer| writer.violations.len()).sum();
    let mut registers: Vec<&mut Register> =
        writers.iter_mut().flat_map(Writer::registers_mut).collect();
    let verification =
        verify(address, &mut registers, Duration::from_secs(60), None).await.unwrap();
    assert_eq!(verification.read, registers.len());
    violations += verification.violations.len();
    server.abort();
    (violations, counts(&writers))
}

#[tokio::test]
async fn an_honest_server_passes() {
    let (violations, counts) = judge(ServerFault::Honest).await;
    assert_eq!(violations, 0);
    assert!(counts.acknowledged >= 1_000 && counts.reads > 0, "{counts:?}");
    assert_eq!((counts.refused, counts.unknown), (0, 0));
}

#[tokio::test]
async fn unknown_outcomes_pass_whatever_became_of_them() {
    for server_fault in [ServerFault::ClosesAfter, ServerFault::ClosesBefore, ServerFault::Late] {
        let (violations, counts) = judge(server_fault).await;
        assert_eq!(violations, 0);
        assert!(counts.unknown > 0, "{counts:?}");
    }
}

#[tokio::test]
async fn a_server_that_forgets_is_found() {
    let (violations, _) = judge(ServerFault::Forgets).await;
    assert!(violations > 0);
}

#[tokio::test]
async fn a_server_that_lies_about_refusals_is_found() {
    let (violations, counts) = judge(ServerFault::LiesAboutRefusal).await;
    assert!(violations > 0 && counts.refused > 0, "{counts:?}");
}
