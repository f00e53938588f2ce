//! The phases, and how the command line names them.

use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub(super) enum Kind {
    Load,
    BulkLoad,
    Rest,
    Get,
    Absent,
    Scan,
    FullScan,
    Put,
    Batch,
    Expire,
    Restart,
    Split,
    Idle,
}

/// One measurement, written as `NAME[:THREADS][:TIME]`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Phase {
    /// The phase as it was written.
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) threads: u64,
    /// Zero for phases that last until their work is done.
    pub(super) time: Duration,
}

impl FromStr for Phase {
    type Err = String;

    fn from_str(text: &str) -> Result<Phase, String> {
        let mut parts = text.split(':');
        let name = parts.next().unwrap_or_default();
        let kind =
            Kind::from_str(name, false).map_err(|_| format!("there is no phase `{name}`"))?;
        let (has_threads, seconds) = match kind {
            Kind::Load => (true, 0),
            Kind::Get | Kind::Absent | Kind::Scan | Kind::Put | Kind::Batch | Kind::Expire => {
                (true, 10)
            }
            Kind::Split => (true, 3),
            Kind::BulkLoad | Kind::FullScan | Kind::Restart => (false, 0),
            Kind::Rest => (false, 600),
            Kind::Idle => (false, 60),
        };
        let (mut threads, mut time) = (1, Duration::from_secs(seconds));
        for part in parts {
            match (part.parse::<u64>(), humantime::parse_duration(part)) {
                (Ok(_), _) if !has_threads => return Err(format!("{name} takes no threads")),
                (Ok(number @ 1..=1024), _) => threads = number,
                (Err(_), Ok(_)) if seconds == 0 => return Err(format!("{name} takes no time")),
                (Err(_), Ok(given)) => time = given,
                _ => return Err("write 1 to 1024 threads, or a time such as 10s".to_owned()),
            }
        }
        Ok(Phase { name: text.to_owned(), kind, threads, time })
    }
}
