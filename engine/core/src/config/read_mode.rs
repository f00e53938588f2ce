//! How linearizable reads prove that they are current, and the clock accuracy that this requires.
//!
//! What is absent: the proof itself, which is part of the consensus core.

use std::fmt;
use std::str::FromStr;

/// How the leader of a shard proves that a linearizable read sees all earlier writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadMode {
    /// By a lease: a majority has promised not to elect another leader for some time, so that a read costs
    /// no message. Requires that clocks run at nearly the same speed; see [`ClockDrift`]. A leader without
    /// a lease uses [`ReadMode::ReadIndex`].
    #[default]
    Lease,
    /// By a round of messages to a majority before each read or group of reads. Requires nothing of clocks.
    ReadIndex,
}

impl ReadMode {
    /// `lease` or `read_index`.
    pub fn as_str(self) -> &'static str {
        match self {
            ReadMode::Lease => "lease",
            ReadMode::ReadIndex => "read_index",
        }
    }
}

impl fmt::Display for ReadMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for ReadMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // Accepts other spellings, such as `ReadIndex` and `read-index`.
        let letters = text.trim().to_ascii_lowercase().replace(['_', '-'], "");
        match letters.as_str() {
            "lease" => Ok(ReadMode::Lease),
            "readindex" => Ok(ReadMode::ReadIndex),
            _ => Err(format!("`{text}` is not a read mode: use lease or read_index")),
        }
    }
}

/// Maximum deviation of a clock's speed from true time, in millionths. Written as `1%` or `0.01`.
///
/// Computer clocks deviate by less than 0.05 %, but NTP corrects a clock by changing its speed: chrony by up to
/// 8.33 %. The default of 10 % allows for that. The time that a clock shows does not matter, nor does setting it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClockDrift(u32);

impl ClockDrift {
    /// The largest accepted deviation, 50 %. It would shorten leases to a third.
    pub const MAX: ClockDrift = ClockDrift(500_000);

    /// A deviation of `ppm` millionths.
    pub const fn from_ppm(ppm: u32) -> ClockDrift {
        ClockDrift(ppm)
    }

    /// The deviation in millionths.
    pub const fn ppm(self) -> u32 {
        self.0
    }
}

impl Default for ClockDrift {
    /// 10 %.
    fn default() -> Self {
        ClockDrift(100_000)
    }
}

impl fmt::Display for ClockDrift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}%", f64::from(self.0) / 1e4)
    }
}

impl FromStr for ClockDrift {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (number, ppm) = match text.trim().strip_suffix('%') {
            Some(number) => (number.trim_end(), 1e4),
            None => (text.trim(), 1e6),
        };
        let ppm = number.parse::<f64>().ok().map(|number| (number * ppm).round());
        match ppm.filter(|ppm| (0.0..=1e6).contains(ppm)) {
            // In range, so that the conversion is exact.
            Some(ppm) => Ok(ClockDrift(ppm as u32)),
            None => Err(format!("`{text}` is not a ratio: write 1% or 0.01")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drifts_are_read_as_they_are_written() {
        for (text, ppm, written) in [
            ("1%", 10_000, "1%"),
            ("0.01", 10_000, "1%"),
            ("0.05 %", 500, "0.05%"),
            ("0", 0, "0%"),
            ("0.0001%", 1, "0.0001%"),
            ("50%", 500_000, "50%"),
        ] {
            let drift: ClockDrift = text.parse().unwrap();
            assert_eq!((drift.ppm(), drift.to_string().as_str()), (ppm, written));
            assert_eq!(drift.to_string().parse(), Ok(drift));
        }
        for text in ["", "%", "-1%", "101%", "1ms", "NaN", "1.5"] {
            assert!(text.parse::<ClockDrift>().is_err(), "{text}");
        }
        assert!("leases".parse::<ReadMode>().unwrap_err().contains("read_index"));
        for mode in [ReadMode::Lease, ReadMode::ReadIndex] {
            assert_eq!(mode.to_string().parse(), Ok(mode));
            assert_eq!(mode.to_string().to_uppercase().replace('_', "-").parse(), Ok(mode));
        }
    }
}
