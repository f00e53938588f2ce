//! A count that runs out of time returns its result so far, and where to continue.

use crate::common::Group;
use crate::replica::key;
use flotilla_shard::*;
use std::time::Duration;

#[test]
fn late_slices_of_a_count_advance_even_through_expired_rows() {
    let mut group = Group::new(1);
    group.elect();
    for n in 0..60 {
        let (key, value, condition) = (key(&format!("{n:02}")), key("v"), Condition::Always);
        let expiry = if n < 20 { Expiry::After(500) } else { Expiry::Never };
        let write = Write::Put { key, value, condition, return_previous: false, expiry };
        group.answer(1, Operation::Write(write)).unwrap();
    }
    group.let_pass(Duration::from_secs(1));
    // Requests have five seconds.
    for (waited, expected) in [(2, &[40][..]), (3, &[0, 12, 16, 12])] {
        let (mut counts, mut left) = (Vec::new(), Some(KeyRange::whole()));
        while let Some(range) = left {
            group.held_cold_reads = Some(Vec::new());
            let _waiter = group.ask(1, Operation::count_slice(range));
            group.settle();
            let (_, read) = group.held_cold_reads.take().unwrap().remove(0);
            let outcome = read.run_by(&|| read.request.entered + Duration::from_secs(waited));
            let ColdReadOutcome::Answered(Ok(answer)) = outcome else { panic!("{outcome:?}") };
            let (keys, rest) = answer.as_counted().unwrap();
            counts.push(keys);
            left = rest;
        }
        assert_eq!(counts, expected);
    }
}
