//! Shared helpers of the integration tests: clusters, processes, clients, ports and waits.
//!
//! * Several nodes are started by [`TestCluster`], as engines in this process or as `flotilla serve`.
//! * A port is either chosen by the server that listens on it, or reserved by [`free_addresses`].
//! * Every wait polls with a pause and ends at [`DEADLINE`]. Timeouts are far longer than anything takes on a busy
//!   machine, unless they are the subject of the test.
//! * The logs of all nodes go to the captured output of the test, which is shown if the test fails.

mod alone;
mod borders;
mod cluster;
mod engines;
mod ports;
#[cfg(unix)]
mod signals;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub mod slow_disk;

#[cfg(feature = "server")]
pub mod http;
#[cfg(feature = "server")]
pub mod large_shard;
#[cfg(feature = "server")]
mod process;
#[cfg(feature = "server")]
pub mod relay;
#[cfg(feature = "server")]
mod resp;
#[cfg(feature = "server")]
mod served;

pub use flotilla_testkit::*;
pub use {alone::*, borders::*, cluster::*, engines::*, ports::*};
#[cfg(feature = "server")]
pub use {process::*, resp::*, served::*};

fn prepare_process() {
    static ONCE: std::sync::Once = std::sync::Once::new();
    ONCE.call_once(|| {
        // Threads inherit the captured output of the test that starts them. The default level is `info`.
        tracing_subscriber::fmt().with_test_writer().with_ansi(false).init();
        #[cfg(unix)]
        signals::stop_passing_on_ignored_signals();
        // The usual limit of 1,024 open files is too low for several tests at once.
        flotilla_shard::platform::allow_many_files().unwrap();
    });
}

/// `content` without the zeros at its end. Journal segments consist mostly of them, and an unoptimized loop over their
/// bytes takes seconds.
pub fn without_trailing_zeros(mut content: &[u8]) -> &[u8] {
    while let Some(rest) = content.strip_suffix(&[0; 4096]) {
        content = rest;
    }
    &content[..content.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1)]
}

/// As [`eventually`], but without backoff: for a test that must act within a short time window.
#[cfg(feature = "server")]
#[track_caller]
pub fn promptly(what: &str, mut condition: impl FnMut() -> bool) {
    let begun = std::time::Instant::now();
    while !condition() {
        assert!(begun.elapsed() < DEADLINE, "waited {DEADLINE:?} until {what}");
        pace(std::time::Duration::from_micros(100));
    }
}
