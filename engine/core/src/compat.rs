//! Earlier names of public items, which [`host`](crate::host) keeps offering to the programs that use them.

#[doc(hidden)]
pub use crate::host::{
    BackupPointSource as CutSource, ForcedRecovery as Recovering, ShutdownNotice as Ending,
};
