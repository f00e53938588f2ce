//! The parameters of the programs that embed a node. They come from a random sequence of their own.

use std::fmt;
use std::time::Duration;

use crate::sim::random::Random;

/// The embedding programs of a run. By default there are none, and no other event of the run moves.
#[derive(Clone, Copy, Debug, Default)]
pub struct Embedding {
    /// The longest time between two bursts of programs; zero: there are none.
    pub interval_max: Duration,
    /// A bit for each node index: its leaders lack the procedure, and pass its calls back.
    pub without_procedure: u16,
    /// Likewise for all calls, as in a program that is built without the server.
    pub without_server: u16,
    /// These apply also to a run without programs.
    pub(crate) surroundings: Surroundings,
}

/// Options that are newer than release 0.2.2. Other crates can construct `Options`, so it takes no further field; they
/// cannot name [`Embedding`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Surroundings {
    /// The clients begin on one node, and share parcels.
    pub has_parcels: bool,
    /// Most clients use the same two nodes, and their transfers the same account, so that they commit together.
    pub has_hot_key: bool,
    /// If true, NTP slews the clocks by `drift_max_ppm`, and the nodes have the product's default bound instead of that.
    pub has_slews: bool,
    /// If true, the run ends with a replica that must catch up under load, over a narrow link.
    pub checks_catch_up: bool,
    /// Bytes of log that a node retains; `None`: six segments.
    pub log_retain_bytes: Option<u64>,
}

impl Embedding {
    pub(super) fn of(seed: u64) -> Embedding {
        let mut random = Random::new(seed.rotate_left(56));
        let embedding = Embedding {
            interval_max: Duration::from_secs(random.pick(&[2, 5, 10])),
            without_procedure: random.number() as u16,
            without_server: random.pick(&[0, 0, 0, 0b10]),
            surroundings: Surroundings::default(),
        };
        if random.permille(700) { embedding } else { Embedding::default() }
    }

    /// Removes the programs, and keeps the surroundings.
    pub(crate) fn remove_programs(&mut self) {
        *self = Embedding { surroundings: self.surroundings, ..Embedding::default() };
    }

    /// True if the run has embedding programs.
    pub fn has_programs(&self) -> bool {
        self.interval_max > Duration::ZERO
    }
}

impl fmt::Display for Embedding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Embedding { interval_max, without_procedure, without_server, .. } = self;
        write!(
            f,
            "embedding programs up to {interval_max:?} apart; the nodes {without_procedure:#b} lack \
             the procedure, {without_server:#b} the server"
        )
    }
}
