//! The output of the backup commands: results, progress and errors.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use flotilla::KeyRange;
use flotilla::backup::{BackupError, BackupInfo, Progress};
use flotilla::server::process::{Failure, complain};
use flotilla::server::resp::{DATABASES, split_stored_key};
use flotilla::settings::Settings;
use flotilla::splits::escape_range;
use indicatif::{HumanCount, ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use crate::output::Format;

/// The time between two lines of progress in a log.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Set if the command's result lacks keys, so that it exits with code 3.
static LACKS_KEYS: AtomicBool = AtomicBool::new(false);

/// Converts a backup error to a failure. Errors that another command line would avoid are usage
/// errors, with exit code 2.
pub fn failed(error: &BackupError) -> Failure {
    match error.cause() {
        BackupError::Exists => {
            let text = "it exists: choose another name, or replace it with --force";
            match error {
                BackupError::File { path, .. } => {
                    Failure::usage(format!("{}: {text}", path.display()))
                }
                _ => Failure::usage(text),
            }
        }
        BackupError::NotEmpty | BackupError::Target(_) => Failure::usage(error),
        BackupError::Incomplete(_) => {
            Failure::usage(format!("{error}. To get what there is, add --partial"))
        }
        _ if error.lacks_majority() => Failure::runtime(format!(
            "{error}. To leave out shards without a majority, add --partial"
        )),
        _ => Failure::runtime(error),
    }
}

/// Prints the time of the newest write in a single node's data, after which writes may be missing.
pub fn say_newest_write(newest: Option<SystemTime>) {
    if let Some(newest) = newest {
        complain(format_args!(
            "the newest write was at {}; what other nodes acknowledged later without this one is missing",
            time(newest)
        ));
    }
}

/// Prints the missing key ranges. If there are any, the exit code becomes 3.
pub fn say_missing(missing: &[KeyRange]) {
    for range in missing {
        complain(format_args!(
            "missing: the keys from {}{}",
            escape_range(range),
            databases(range)
        ));
    }
    if !missing.is_empty() {
        LACKS_KEYS.store(true, Ordering::Relaxed);
    }
}

/// Names the databases other than 0 that have keys in `range`. Their stored keys sort after those
/// of database 0.
fn databases(range: &KeyRange) -> String {
    let first = split_stored_key(&range.start).0.max(1);
    let last = range.end.as_ref().map_or(DATABASES - 1, |end| split_stored_key(end).0);
    match last {
        0 => String::new(),
        last if first == last => format!(", and of database {last}"),
        last => format!(", and of the databases {first} to {last}"),
    }
}

/// Prints the damaged shards, which may lack writes. If there are any, the exit code becomes 3.
pub fn say_damage(damage: &[String]) {
    for shard in damage {
        complain(format_args!("damaged: {shard}"));
    }
    if !damage.is_empty() {
        LACKS_KEYS.store(true, Ordering::Relaxed);
    }
}

/// Makes the exit code 3 if any shards are lost with all their keys. Prints nothing.
pub fn say_lost(shards: usize) {
    if shards > 0 {
        LACKS_KEYS.store(true, Ordering::Relaxed);
    }
}

/// Prints `words`, which say that the result is incomplete, and makes the exit code 3.
pub fn say_incomplete(words: &str) {
    complain(words);
    LACKS_KEYS.store(true, Ordering::Relaxed);
}

/// True if the result lacks keys.
pub fn lacks_keys() -> bool {
    LACKS_KEYS.load(Ordering::Relaxed)
}

/// Prints how to start the first node of a new cluster.
pub fn say_start(cluster_name: &str, directory: &Path, format: Format) {
    let name = match cluster_name == Settings::default().cluster_name {
        true => String::new(),
        false => format!(" --cluster-name {cluster_name}"),
    };
    format.remark(format_args!(
        "start it with `flotilla serve --data-dir {}{name}` or with that data_dir in its configuration, and other \
         nodes with{name} --join",
        directory.display()
    ));
}

/// Calls `run`, and shows its key count as progress meanwhile.
pub fn with_progress<T>(
    run: impl FnOnce(&mut dyn FnMut(&Progress)) -> Result<T, BackupError>,
) -> Result<T, Failure> {
    let bar = progress(false);
    let mut said_at = Instant::now();
    let restored = run(&mut |progress| {
        let total = Some(progress.keys_estimate).filter(|total| *total > 0);
        let of_all = total.map_or_else(String::new, |total| format!(" of {}", HumanCount(total)));
        if bar.is_hidden() && said_at.elapsed() >= PROGRESS_INTERVAL {
            said_at = Instant::now();
            complain(format_args!("{}{of_all} so far", keys(progress.keys)));
        }
        bar.set_position(progress.keys);
        bar.set_message(of_all);
    });
    bar.finish_and_clear();
    restored.map_err(|error| failed(&error))
}

/// The JSON result of a restore: the backup's description, with the number of restored `keys`.
pub fn restored_json(info: &BackupInfo, keys: u64) -> serde_json::Value {
    let mut view = info_json(info);
    view["keys"] = keys.into();
    view
}

/// A backup as `-o json` prints it.
pub fn info_json(info: &BackupInfo) -> serde_json::Value {
    json!({
        "id": format!("{:016x}", info.id), "base": info.base.map(|base| format!("{base:016x}")),
        "cluster_name": info.cluster_name, "cluster_id": format!("{:016x}", info.cluster_id),
        "created": time(info.created), "shards": info.shards,
        "keys": (info.keys > 0).then_some(info.keys), "error": null,
        "missing": info.missing.iter().map(escape_range).collect::<Vec<_>>(),
    })
}

/// Formats a time for output, in RFC 3339 with whole seconds.
pub fn time(time: SystemTime) -> String {
    humantime::format_rfc3339_seconds(time).to_string()
}

/// A progress bar on standard error that counts keys; invisible if that is not a terminal.
pub fn progress(has_end: bool) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
    let style = match has_end {
        true => "{wide_bar} {human_pos} of about {human_len} keys  {eta}",
        false => "{spinner} {human_pos} keys{msg}",
    };
    bar.with_style(ProgressStyle::with_template(style).expect("a constant template is valid"))
}

/// Formats a number of keys: `1 key`, `2 keys`.
pub fn keys(count: u64) -> String {
    format!("{} {}", HumanCount(count), if count == 1 { "key" } else { "keys" })
}

/// Calls `end` before Ctrl-C or SIGTERM ends the process.
pub fn when_interrupted(end: impl FnOnce() + Send + 'static) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(Failure::runtime)?;
    let mut terminated = {
        let _inside = runtime.enter();
        signal(SignalKind::terminate()).map_err(Failure::runtime)?
    };
    let watch = move || {
        runtime.block_on(async {
            tokio::select! {
                _ = tokio::signal::ctrl_c() => {}
                _ = terminated.recv() => {}
            }
        });
        end();
        std::process::exit(1);
    };
    let thread = std::thread::Builder::new().name("interrupt".to_owned()).spawn(watch);
    thread.map(drop).map_err(Failure::runtime)
}
