//! The arguments of `soak`, and the sizes and times that follow from them.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use flotilla::settings::Size;

/// The number of equal rounds of events.
pub const ROUNDS: usize = 4;

/// Arguments of `soak`.
#[derive(Clone, Debug, Args)]
pub struct SoakArgs {
    /// Duration after the upgrade. The run is longer if its events need more time.
    #[arg(long, default_value = "2h", value_parser = humantime::parse_duration)]
    pub(super) duration: Duration,
    /// The flotilla binary of the last release, with which the cluster begins. Without it there is no upgrade.
    #[arg(long, value_name = "FILE")]
    pub(super) old: Option<PathBuf>,
    /// The flotilla binary; by default this program itself runs as server.
    #[arg(long, value_name = "FILE")]
    pub(super) binary: Option<PathBuf>,
    /// The memory limit of each server, including its page cache. The servers of --old get twice as much.
    #[arg(long, value_name = "SIZE", default_value = "256MiB")]
    pub(super) memory: Size,
    /// The size of all rows. The disk needs ten times as much. [default: six times --memory, since two servers share a zone's copy]
    #[arg(long, value_name = "SIZE")]
    data: Option<Size>,
    /// Overwrites of 1 KiB per second, each after a read. The other loads are in proportion.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(50..=1_000_000))]
    pub(super) rate: u32,
    /// Bytes per second of the slow link.
    #[arg(long, value_name = "SIZE", default_value = "4MiB")]
    pub(super) slow_link: Size,
    /// Let a client leak connections, memory and rows on one server: the run must fail.
    #[arg(long)]
    pub(super) plant_leak: bool,
    /// Parent of the nodes' directories, on a disk. [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    pub(super) dir: Option<PathBuf>,
    /// Directory for the plot, the samples, the summary, and the nodes' logs and metrics.
    #[arg(long, value_name = "DIR", default_value = "target/soak")]
    pub(super) out: PathBuf,
}

impl SoakArgs {
    pub(super) fn check(&self) -> anyhow::Result<()> {
        ensure!(
            (60..=30 * 86_400).contains(&self.duration.as_secs()),
            "--duration must be from 1m to 30days"
        );
        ensure!(self.memory >= Size::mib(128), "--memory must be at least 128MiB");
        ensure!(
            (1 << 20..=1 << 40).contains(&self.data_bytes()),
            "--data must be from 1MiB to 1TiB"
        );
        let least = Size::kib(2 * u64::from(self.rate));
        ensure!(
            (least..=Size::mib(1 << 20)).contains(&self.slow_link),
            "--slow-link must be from {least} to 1TiB at this --rate, so that its server can catch up"
        );
        Ok(())
    }

    pub(super) fn data_bytes(&self) -> u64 {
        self.data.map_or(self.memory.get().saturating_mul(6), Size::get)
    }

    pub(super) fn round_length(&self) -> Duration {
        self.duration / ROUNDS as u32
    }

    /// A plot has about as many samples as it is wide.
    pub(super) fn sample_interval(&self) -> Duration {
        (self.duration / 720).max(Duration::from_secs(1))
    }
}
