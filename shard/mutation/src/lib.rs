//! Planted bugs: each breaks one guarantee of the product, to prove that a test detects it.
//!
//! Product code calls [`planted`] where a bug can be planted. Without the feature `mutations` that
//! is a constant `false`, which the compiler removes. Only test builds enable the feature by themselves,
//! through `flotilla-testkit`.
//!
//! With the feature, `plant` selects one mutation for the whole process, so that the product's own
//! threads see it, too. Only one can be planted at a time; it ends when the returned guard is
//! dropped.
//!
//! What is absent: the effect of a mutation. The code that calls [`planted`] defines it.
#![forbid(unsafe_code)]

mod compat;
mod list;
#[cfg(feature = "mutations")]
mod selection;

#[cfg(feature = "mutations")]
pub use compat::plant;
pub use compat::{Mutation, planted};
#[cfg(feature = "mutations")]
pub use selection::{Planted, reached};

/// True if bugs can be planted in this build.
pub const ENABLED: bool = cfg!(feature = "mutations");

/// All bugs, also those that are newer than [`Mutation`]. Only for this workspace, since the list grows.
#[doc(hidden)]
pub mod all {
    pub use crate::list::Mutation;
    #[cfg(feature = "mutations")]
    pub use crate::selection::{plant, planted};

    /// True if this bug is planted: never, in this build.
    #[cfg(not(feature = "mutations"))]
    #[inline(always)]
    pub const fn planted(_: Mutation) -> bool {
        false
    }
}

#[cfg(all(test, not(feature = "mutations")))]
mod tests {
    use super::*;

    /// Proves that `planted` is evaluated at compile time.
    const NEVER: bool = planted(Mutation::SuspectVotes);

    #[test]
    fn nothing_is_planted_in_a_default_build() {
        const { assert!(!NEVER && !ENABLED) };
        assert!(Mutation::ALL.iter().all(|mutation| !planted(*mutation)));
    }
}
