//! x

pub(crate) mod cross_site;
pub(crate) mod guard;
pub(crate) mod listener;
