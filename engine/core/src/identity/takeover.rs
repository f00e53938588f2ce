//! Lets an engine take over the directory and port of a predecessor that is still stopping.
//!
//! A stopping engine keeps its data directory and its port for a moment. It announces this in the
//! directory's lock file, for every process, and in a list of ports, for engines of this process with other
//! directories. The successor waits while the announcement stands. Without one it waits briefly, because
//! the operating system takes a moment to release the resources of a killed process.
//!
//! The text in the lock file is a hint, not a lock. Releases before 0.2 neither write nor read it.

use flotilla_storage::fs::{
    DirectoryLock, FileSystem, LOCK_FILE, LockError, RealFs, read_exact_at,
};
use parking_lot::Mutex;
use std::io;
use std::net::{TcpListener, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Longest wait for a stopping engine. It takes up to three seconds to transfer its leaderships and
/// drain, and then as long as its last checkpoint needs.
const ENDING_AWAITED_MAX: Duration = Duration::from_secs(15);

/// Longest wait for an engine that is not, or no longer, announced as stopping.
const HOLDER_AWAITED_MAX: Duration = Duration::from_millis(250);

const PAUSE: Duration = Duration::from_millis(5);

/// Lock file content of a stopping engine. `NOT_ENDING` has the same length, because on a full disk
/// a file can be overwritten but cannot grow.
const ENDING: &[u8] = b"ending\n";
const NOT_ENDING: &[u8] = b"      \n";

/// Directories and ports of the nodes of this process that are stopping, once per announcement.
static ENDING_HERE: Mutex<Vec<(PathBuf, Option<u16>)>> = Mutex::new(Vec::new());

/// The announcement that a node is stopping. Dropping it withdraws the announcement.
pub struct ShutdownNotice {
    place: (PathBuf, Option<u16>),
}

impl ShutdownNotice {
    /// Announces that this directory and port will be free soon.
    pub fn announce(directory: &Path, port: Option<u16>) -> ShutdownNotice {
        let place = (directory.to_owned(), port);
        ENDING_HERE.lock().push(place.clone());
        write_state(&RealFs, directory, ENDING);
        ShutdownNotice { place }
    }
}

impl Drop for ShutdownNotice {
    fn drop(&mut self) {
        let mut ending = ENDING_HERE.lock();
        if let Some(at) = ending.iter().position(|place| *place == self.place) {
            ending.swap_remove(at);
        }
        let (directory, _) = &self.place;
        if !ending.iter().any(|(other, _)| other == directory) {
            // The next engine may already hold the lock; it writes the same content.
            write_state(&RealFs, directory, NOT_ENDING);
        }
    }
}

/// Locks a data directory. Blocks while the engine that uses it is stopping.
///
/// # Errors
///
/// As [`FileSystem::try_lock`].
pub(crate) fn lock(fs: &dyn FileSystem, directory: &Path) -> Result<DirectoryLock, LockError> {
    let lock = take_over(
        || fs.try_lock(directory),
        |error| matches!(error, LockError::Held { .. }),
        || is_announced(fs, directory),
    )?;
    write_state(fs, directory, NOT_ENDING);
    Ok(lock)
}

/// Listens on an address for the engine of `directory`. Blocks while a stopping engine may have the port:
/// the predecessor in this directory, or any engine of this process.
///
/// # Errors
///
/// As [`TcpListener::bind`].
pub fn bind(directory: &Path, address: impl ToSocketAddrs + Copy) -> io::Result<TcpListener> {
    take_port(directory, address, || TcpListener::bind(address))
}

/// As [`bind`], with a function `take` that binds the port of `address`.
///
/// # Errors
///
/// The errors of `take`.
pub fn take_port<T>(
    directory: &Path,
    address: impl ToSocketAddrs,
    take: impl Fn() -> io::Result<T>,
) -> io::Result<T> {
    let ends_here = || {
        let mut addresses = address.to_socket_addrs().into_iter().flatten();
        addresses.any(|address| is_ending_here(address.port()))
    };
    take_over(
        take,
        |error| error.kind() == io::ErrorKind::AddrInUse,
        || ends_here() || is_announced(&RealFs, directory),
    )
}

fn is_ending_here(port: u16) -> bool {
    ENDING_HERE.lock().iter().any(|(_, ending)| *ending == Some(port))
}

/// Calls `take` repeatedly while the present owner is stopping.
fn take_over<T, E>(
    take: impl Fn() -> Result<T, E>,
    is_taken: impl Fn(&E) -> bool,
    is_ending: impl Fn() -> bool,
) -> Result<T, E> {
    let begun = Instant::now();
    let mut last_ending = begun;
    loop {
        match take() {
            Err(error) if is_taken(&error) => {
                if is_ending() {
                    if last_ending == begun {
                        tracing::info!("waiting for the previous engine, which is stopping");
                    }
                    last_ending = Instant::now();
                }
                if last_ending.elapsed() >= HOLDER_AWAITED_MAX
                    || begun.elapsed() >= ENDING_AWAITED_MAX
                {
                    return Err(error);
                }
                std::thread::sleep(PAUSE);
            }
            taken => return taken,
        }
    }
}

/// Writes the shutdown hint into the lock file. On a full disk this may fail; the next engine then
/// gives up sooner.
fn write_state(fs: &dyn FileSystem, directory: &Path, words: &[u8]) {
    let written = fs.open(&directory.join(LOCK_FILE)).and_then(|file| file.write_all_at(words, 0));
    if let Err(error) = written {
        tracing::debug!(directory = %directory.display(), %error, "the lock file cannot be written");
    }
}

fn is_announced(fs: &dyn FileSystem, directory: &Path) -> bool {
    let mut words = [0; ENDING.len()];
    let file = fs.open(&directory.join(LOCK_FILE));
    file.and_then(|file| read_exact_at(&*file, &mut words, 0)).is_ok() && words == ENDING
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stopping_owner_is_awaited() {
        // The owner leaves after twice `HOLDER_AWAITED_MAX`. That time is counted in retry pauses,
        // which a busy machine can only lengthen.
        let pauses = 2 * HOLDER_AWAITED_MAX.as_micros() / PAUSE.as_micros();
        let attempts = std::cell::Cell::new(0);
        let take = || if attempts.replace(attempts.get() + 1) < pauses { Err(()) } else { Ok(()) };
        assert_eq!(take_over(take, |()| true, || false), Err(()), "it stays");
        attempts.set(0);
        assert_eq!(take_over(take, |()| true, || true), Ok(()));
        assert_eq!(take_over(|| Err::<(), _>(()), |()| false, || true), Err(()), "not taken");
    }

    #[test]
    fn the_lock_file_shows_whether_its_owner_is_stopping() {
        let dir = tempfile::tempdir().unwrap();
        let held = lock(&RealFs, dir.path()).unwrap();
        assert!(!is_announced(&RealFs, dir.path()));
        let endings = [Some(1), None].map(|port| ShutdownNotice::announce(dir.path(), port));
        drop(held);
        for ending in endings {
            assert!(is_announced(&RealFs, dir.path()));
            assert_eq!(is_ending_here(1), ending.place.1.is_some());
        }
        assert!(!is_announced(&RealFs, dir.path()));

        // The state that a process leaves if it is killed while stopping.
        write_state(&RealFs, dir.path(), ENDING);
        let _held = lock(&RealFs, dir.path()).unwrap();
        assert!(!is_announced(&RealFs, dir.path()), "the new one stays");
    }
}
