//! x

mod absences;
mod cluster_state;
#[cfg(test)]
mod tests;
pub(crate) mod verdict;
mod wording;
mod zones;
