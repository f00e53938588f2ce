//! Tests of journal and store through their interfaces.

mod journal;
mod store;

/// The allocator of the server. The system's returns the memory of each simulated disk to the kernel, and gets it again.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
