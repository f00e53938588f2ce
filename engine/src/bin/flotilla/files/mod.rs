//! x

pub mod ownership;
pub mod secret;
pub mod streams;
