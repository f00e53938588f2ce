//! Two storage backends that use only Flotilla's public API. `docs/rust/backends.md` lists their
//! limits.
//!
//! * [`sql`] is a store for GlueSQL. It uses the blocking calls, with `begin` and `commit`.
//! * [`objects`] is an `object_store`. It uses the async calls, with closures and snapshots.

/// Lets types with serde's traits be the values of typed keyspaces.
macro_rules! stored_with_postcard {
    ($($record:ty),*) => {$(
        impl flotilla::typed::Value for $record {
            fn encode(&self) -> Vec<u8> {
                postcard::to_stdvec(self).expect("all sequences in a record have a known length")
            }

            fn decode(bytes: &[u8]) -> std::result::Result<Self, String> {
                postcard::from_bytes(bytes).map_err(|error| error.to_string())
            }
        }
    )*};
}

pub mod objects;
pub mod sql;
