//! A node as a process: settings, listeners, servers, signals.
//!
//! The implementation of `flotilla serve`, usable by any program: [`serve()`] runs until a signal
//! stops it or the node stops itself. [`RunningNode`] is a node with its servers, for programs that
//! run several.
//!
//! What is absent: the surrounding command line, and the choice of an allocator, which belongs to
//! the program.

mod arguments;
mod audit;
mod failure;
mod files;
mod limits;
mod log_fields;
mod log_filter;
mod logging;
mod node;
mod serve;
mod settings_args;
mod signals;

pub use arguments::arguments;
pub use failure::Failure;
pub use files::{FileReport, check_files};
pub use log_filter::log_filter;
pub use logging::{complain, finish_logging, start_logging};
pub use node::{Listeners, RunningNode, bind};
pub use serve::{ServeArgs, serve};
pub use settings_args::SettingsArgs;
pub use signals::{Signals, outlives_terminal};
