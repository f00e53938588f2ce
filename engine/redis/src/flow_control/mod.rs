//! Flow control.

pub mod accounting;
pub mod large_requests;
pub mod throttle;
