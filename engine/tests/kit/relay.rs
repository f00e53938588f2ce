//! A link that loses chosen messages.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Passes connections on to a server, for as long as the test program runs.
pub struct Relay {
    pub address: String,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    marker: Option<&'static [u8]>,
    cuts: bool,
    has_met_marker: bool,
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
        *self.state.lock().unwrap() = State { marker, cuts: true, has_met_marker: false };
    }

    /// From now on a connection stalls before it delivers `marker`, and loses it if its sender closes.
    pub fn hold_at(&self, marker: Option<&'static [u8]>) {
        *self.state.lock().unwrap() = State { marker, cuts: false, has_met_marker: false };
    }

    pub fn has_met_marker(&self) -> bool {
        self.state.lock().unwrap().has_met_marker
    }
}

fn pass([mut from, mut to]: [TcpStream; 2], state: &Mutex<State>) {
    let _ = to.set_nodelay(true);
    // Held bytes must go on even if their sender is silent.
    let _ = from.set_read_timeout(Some(Duration::from_millis(100)));
    let (mut buffer, mut held) = (vec![0; 1 << 16], Vec::new());
    loop {
        match from.read(&mut buffer).map_err(|error| error.kind()) {
            Ok(count @ 1..) => held.extend_from_slice(&buffer[..count]),
            Err(ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted) => {}
            _ => break,
        }
        let mut state = state.lock().unwrap();
        if state.marker.is_some_and(|marker| held.windows(marker.len()).any(|it| it == marker)) {
            state.has_met_marker = true;
            if state.cuts {
                break;
            }
            continue;
        }
        drop(state);
        if to.write_all(&std::mem::take(&mut held)).is_err() {
            break;
        }
    }
    let _ = [from, to].map(|end| end.shutdown(Shutdown::Both));
}
