//! The example services under load, killed and restarted. `cargo test` builds them only when it runs all tests.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::kit::{Process, eventually, http, promptly, such_that};

/// A running example program.
struct Service {
    program: PathBuf,
    directory: tempfile::TempDir,
    running: Mutex<Option<(Process, String)>>,
    /// Counts the requests that were answered.
    answered: AtomicU64,
}

impl Service {
    fn start(name: &str) -> Service {
        let tests = std::env::current_exe().unwrap();
        let service = Service {
            program: tests.ancestors().nth(2).unwrap().join("examples").join(name),
            directory: tempfile::tempdir().unwrap(),
            running: Mutex::default(),
            answered: AtomicU64::new(0),
        };
        service.restart();
        service
    }

    fn restart(&self) {
        let mut running = self.running.lock().unwrap();
        // This kills the process, and waits for its end.
        *running = None;
        assert!(self.program.exists(), "run `cargo build --examples`");
        let mut command = Command::new(&self.program);
        let mut process = Process::start(command.arg(self.directory.path()).arg("127.0.0.1:0"));
        let address =
            process.await_line(|line| line.strip_prefix("listening on ").map(str::to_owned));
        *running = Some((process, address));
    }

    /// Kills and restarts the service `count` times, each time after another `answers` responses.
    fn kill_again_and_again(&self, count: u64, answers: u64) {
        for round in 1..=count {
            promptly("more requests are answered", || {
                self.answered.load(SeqCst) >= round * answers
            });
            self.restart();
        }
    }

    /// Sends a request, and returns the HTTP status and the body; `None` if the outcome is unknown.
    fn try_ask(&self, request: &str) -> Option<(u16, Value)> {
        let address = self.running.lock().unwrap().as_ref()?.1.clone();
        let response =
            http::request(&address, request, &[], "work").ok().filter(|it| it.code != 503)?;
        self.answered.fetch_add(1, SeqCst);
        Some((response.code, serde_json::from_slice(&response.body).unwrap_or_default()))
    }

    fn ask(&self, request: &str) -> (u16, Value) {
        eventually(&format!("{request} is answered"), || self.try_ask(request))
    }

    fn stop_gracefully(&self) {
        let (process, _) = self.running.lock().unwrap().take().unwrap();
        assert_eq!(process.end_by(Signal::TERM).code, Some(0));
    }
}

const JOBS: u64 = 600;
const KILLS: u64 = 5;

/// Works off jobs until all have ended. Every fiftieth job always fails, and every seventh fails
/// once. Returns the jobs that this worker has completed, or may have.
fn work(queue: &Service) -> Vec<(u64, bool)> {
    let mut done = Vec::new();
    loop {
        let job = eventually("a job is due, or all have ended", || {
            such_that(queue.ask("POST /take").1, |job| {
                job["id"].is_u64() || queue.ask("GET /counts").1["ended_rows"] == JOBS
            })
        });
        let Some(id) = job["id"].as_u64() else { return done };
        assert_eq!(job["work"], "work");
        if id.is_multiple_of(50) || id.is_multiple_of(7) && job["attempt"] == 1 {
            queue.try_ask(&format!("POST /failed/{id}/{}", job["lease"]));
            continue;
        }
        match queue.try_ask(&format!("POST /done/{id}/{}", job["lease"])) {
            Some((409, _)) => {}
            Some((200, _)) => done.push((id, true)),
            None => done.push((id, false)),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
#[ignore = "needs the examples to be built"]
fn no_job_is_lost_or_done_twice() {
    let queue = &Service::start("job_queue");
    let reports: Vec<(u64, bool)> = std::thread::scope(|scope| {
        for first in 0..4 {
            scope.spawn(move || {
                (first..JOBS).step_by(4).for_each(|id| _ = queue.ask(&format!("PUT /jobs/{id}")))
            });
        }
        let workers: Vec<_> = (0..8).map(|_| scope.spawn(|| work(queue))).collect();
        queue.kill_again_and_again(KILLS, JOBS / 2);
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    let mut confirmed = BTreeSet::new();
    for (id, _) in reports.iter().filter(|(_, is_confirmed)| *is_confirmed) {
        assert!(confirmed.insert(id), "job {id} was done twice");
    }
    let tried: BTreeSet<_> = reports.iter().map(|(id, _)| id).collect();
    let (_, counts) = queue.ask("GET /counts");
    let done = counts["done"].as_u64().unwrap();
    assert!((confirmed.len()..=tried.len()).contains(&(done as usize)), "{counts}");
    // Kills may use up the attempts of a few other jobs.
    assert!((JOBS / 50..JOBS / 25).contains(&(JOBS - done)), "{counts}");
    assert_eq!(
        counts,
        json!({ "open": 0, "done": done, "dead": JOBS - done, "due_rows": 0, "ended_rows": JOBS })
    );
    println!("{KILLS} kills, {} jobs confirmed to their workers: {counts}", confirmed.len());
    queue.stop_gracefully();
}

/// Stores, moves and deletes files that no other client uses. Returns the volume and size of each
/// remaining file.
fn shuffle_files(store: &Service, client: u64) -> BTreeMap<u64, (&'static str, u64)> {
    let mut files = BTreeMap::new();
    for step in 0..150 {
        let (id, volume) =
            (client * 100 + step % 20, ["a", "b", "c", "d"][((step / 3 + client) % 4) as usize]);
        match (files.get_mut(&id), step % 7) {
            (Some(_), 0) => {
                store.ask(&format!("DELETE /files/{id}"));
                files.remove(&id);
            }
            (Some((place, _)), 1..5) => {
                assert_eq!(store.ask(&format!("POST /move/{id}/{volume}")).0, 200);
                *place = volume;
            }
            _ => {
                assert_eq!(store.ask(&format!("PUT /files/{volume}/{id}/{step}")).0, 200);
                files.insert(id, (volume, step));
            }
        }
        if step % 50 == client {
            assert_eq!(store.ask("GET /check").1["agree"], true);
        }
    }
    files
}

#[test]
#[ignore = "needs the examples to be built"]
fn files_index_and_counters_stay_in_step() {
    let store = &Service::start("file_store");
    let files: BTreeMap<_, _> = std::thread::scope(|scope| {
        let clients: Vec<_> =
            (0..8).map(|it| scope.spawn(move || shuffle_files(store, it))).collect();
        store.kill_again_and_again(KILLS, 200);
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    });
    for volume in ["a", "b", "c", "d"] {
        let own = || files.iter().filter(|(_, (place, _))| *place == volume);
        let listed: Vec<_> =
            own().map(|(id, (_, size))| json!({ "id": id, "size": size })).collect();
        let used: u64 = own().map(|(_, (_, size))| size).sum();
        assert_eq!(
            store.ask(&format!("GET /volumes/{volume}")).1,
            json!({ "used": used, "files": listed })
        );
    }
    let (_, checked) = store.ask("GET /check");
    assert_eq!(checked, json!({ "files": files.len(), "agree": true }));
    println!("{KILLS} kills, {} requests: {checked}", store.answered.load(SeqCst));
    store.stop_gracefully();
}
