//! Former names of public items, which [`host`](crate::host) still exports for compatibility.

#[doc(hidden)]
pub use crate::host::{
    BackupPointSource as CutSource, ForcedRecovery as Recovering, ShutdownNotice as Ending,
};
