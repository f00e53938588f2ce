//! Simulated merges that wait for disk space at format 19, where they cannot end early.

use flotilla_bench::sim::lent_space;

#[test]
fn a_waiting_merge_ends_with_more_space() {
    lent_space::a_waiting_merge_ends_with_more_space().unwrap();
}

#[test]
fn a_waiting_merge_ends_with_an_upgrade() {
    lent_space::a_waiting_merge_ends_with_an_upgrade().unwrap();
}
