//! Who may use the admin port.
//!
//! * [`listener`] limits the number of connections, and what they may send before a login.
//! * [`guard`] authenticates each request and checks the right that its route needs.
//! * [`cross_site`] keeps web pages from reaching the port through an operator's browser.

pub(crate) mod cross_site;
pub(crate) mod guard;
pub(crate) mod listener;
