//! Settings of one node, with their defaults.
//!
//! [`Settings`] is plain data. [`load`] merges four layers in ascending order of precedence: the defaults
//! below, a TOML file, `FLOTILLA_…` environment variables, and command line flags. [`Loaded`] records the
//! origin of each value. [`Settings::check`] finds contradictions before any file or socket is touched.
//!
//! Invariants:
//!
//! * Every key has a default, which `configs/flotilla.toml` lists; a test compares them.
//! * An unknown key in a file is an error. An unknown environment variable is only reported, because
//!   orchestrators inject names such as `FLOTILLA_SERVICE_HOST`.
//! * A value is either interpreted as intended, or refused with its position and an example. See [`typed`].
//! * Durations and sizes are written with their unit: `"500ms"`, `"64MiB"`.
//!
//! What is absent: contradictions to an existing data directory, which are detected when it is opened.

mod check;
mod data_dir;
mod error;
mod file;
mod keys;
pub(crate) mod load;
mod peers;
mod ports;
mod size;
mod text_values;
pub mod typed;
mod values;

pub use check::{Invalid, check_cluster_name, is_loopback};
pub use error::SettingsError;
pub(crate) use keys::{flag_of, is_setting};
pub use load::{Layers, Loaded, Origin, load};
pub use peers::{Peers, PeersError};
pub use ports::{ADMIN_PORT, PEER_ADDR_DEFAULT, RESP_PORT};
pub use size::Size;
pub use values::{
    DiagnosisSettings, LimitSettings, PlacementSettings, RaftSettings, Settings, StorageSettings,
};
