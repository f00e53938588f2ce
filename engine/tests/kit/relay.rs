//! A link that loses chosen messages.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

/// Passes connections on to a server, for as long as the test program runs.
pub struct Relay {
    pub address: String,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    marker: Option<&'static [u8]>,
    cuts: u64,
}

impl Relay {
    pub fn to(server: &str) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let relay =
            Relay { address: listener.local_addr().unwrap().to_string(), state: Arc::default() };
        let (server, state) = (server.to_owned(), relay.state.clone());
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect(&server) else { continue };
                for ends in [[&client, &server], [&server, &client]] {
                    let (ends, state) = (ends.map(|it| it.try_clone().unwrap()), state.clone());
                    std::thread::spawn(move || pass(ends, &state));
                }
            }
        });
        relay
    }

    /// From now on a connection is cut before it delivers `marker`.
    pub fn cut_at(&self, marker: Option<&'static [u8]>) {
        *self.state.lock().unwrap() = State { marker, cuts: 0 };
    }

    pub fn has_cut(&self) -> bool {
        self.state.lock().unwrap().cuts > 0
    }
}

fn pass([mut from, mut to]: [TcpStream; 2], state: &Mutex<State>) {
    let _ = to.set_nodelay(true);
    let mut buffer = vec![0; 1 << 16];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        let (bytes, mut state) = (&buffer[..count], state.lock().unwrap());
        if state.marker.is_some_and(|marker| bytes.windows(marker.len()).any(|it| it == marker)) {
            state.cuts += 1;
            break;
        }
        drop(state);
        if to.write_all(bytes).is_err() {
            break;
        }
    }
    let _ = [from, to].map(|end| end.shutdown(Shutdown::Both));
}
