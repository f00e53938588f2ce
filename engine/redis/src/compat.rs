//! Former public names, which programs may still use.

#[doc(hidden)]
pub use crate::call_runner::CallRunner as Scripts;
