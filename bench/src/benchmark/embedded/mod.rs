//! `embedded`: the engine inside of a program, beside redb and fjall.
//!
//! `rows` and `updates` measure the `stores`; `watch` follows a cluster of processes whose leaders are killed.

mod args;
mod rows;
mod stores;
mod updates;
mod watch;

pub use args::EmbeddedArgs;
use args::Scenario;

/// Runs `embedded`.
///
/// # Errors
///
/// If a store fails, or returns something wrong.
pub async fn run(args: &EmbeddedArgs) -> anyhow::Result<bool> {
    match args.scenario {
        Scenario::Rows => tokio::task::block_in_place(|| rows::run(args))?,
        Scenario::Updates => updates::run(args).await?,
        Scenario::Watch => watch::run(args).await?,
    }
    Ok(true)
}
