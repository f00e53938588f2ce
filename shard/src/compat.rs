//! Old paths.

pub(crate) mod root {
    pub use crate::forced_recovery as survivors;
    pub use crate::lifecycle::{creation_record as birth, inventory, recovery};
    pub use crate::process::{long_wait, usage};
}
