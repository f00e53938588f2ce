//! Checks recorded results against the guarantees of the store.
//!
//! * [`history`]: the operations of all clients with their results and times, and the file that holds them.
//! * [`linearizable`]: the checker: is a history linearizable, key by key?
//! * [`ledger`]: transfers between accounts, and reads of them: are they strictly serializable?
//! * [`serializable`]: the same question for transactions that scan, insert and delete rows.
//! * [`register`]: a simpler model for a key with one writer, checked without a search.
//! * [`check`]: the command that checks a stored history.
//!
//! What is absent: connections and processes. The checkers share no code with the product.

pub mod check;
pub mod history;
pub mod ledger;
pub mod linearizable;
pub mod register;
pub mod serializable;
