//! Tests of journal and store through their interfaces.

mod journal;
mod store;

/// Use the server's allocator. The system allocator returns the memory of each simulated disk to
/// the kernel, only to request it again.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
