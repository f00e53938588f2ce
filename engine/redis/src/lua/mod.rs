//! Lua scripts.

#[cfg(test)]
pub mod cache;
pub mod digest;
mod interpreter;
mod libraries;
pub mod limits;
pub mod loaded;
mod shebang;
pub mod syntax;
mod tests;
mod values;
