//! The searches for expired rows and dead pages skip most of a shard, and must still find all garbage.

use bytes::Bytes;
use flotilla_shard::effects::Event;
use flotilla_shard::{Called, CalledRow, Expiry, KeyRange, Kind, Write, pages};

use super::small_group::{SmallGroup, require};
use crate::sim::judges::Violation;

const STAYS: &str = "an expired row is never removed";

/// The pass meets no row that expires, but must not conclude that there is none.
///
/// # Errors
///
/// If the expired row stays.
pub fn an_expiry_is_written_behind_it() -> Result<(), Violation> {
    let mut group = SmallGroup::start(1, 1);
    // This expiry causes the pass, although it is overwritten.
    group.put("b", Expiry::After(10));
    for key in ["b", "c", "d", "e"] {
        group.put(key, Expiry::Never);
    }
    assert!(
        group.tick_until(|it| it.scans.iter().any(|scan| scan.range.start == "c")),
        "a pass runs"
    );
    group.put("a", Expiry::After(1000));
    require(group.tick_until(|it| !it.stores(b"a")), STAYS)
}

/// Two rows in different sections expire one after the other, and the first removal is lost.
pub(crate) fn expiries_lie_in_table_files() -> Result<(), Violation> {
    let mut group = SmallGroup::start(1, 1);
    (0..100).for_each(|row| group.put(format!("k{row}"), Expiry::Never));
    group.put("a", Expiry::After(1000));
    group.put("z", Expiry::After(100_000));
    group.checkpoint();
    assert!(group.tick_until(|it| !it.scans.is_empty()), "a pass begins");
    let Event::Expired { keys, rest, damaged } = group.scans.remove(0).perform(1) else {
        unreachable!()
    };
    assert!(
        keys == ["a"] && rest.as_ref().is_some_and(KeyRange::is_empty),
        "only sections are read"
    );
    group.handle(Event::Expired { keys: Vec::new(), rest, damaged });
    require(group.tick_until(|it| !it.stores(b"a")) && group.stores(b"z"), STAYS)?;
    group.pass(110);
    require(!group.stores(b"z") && group.stores(b"k0"), STAYS)
}

/// A shard has more collections than its index holds. A few writes cause no round, but all deaths of many are found.
pub(crate) fn collections_die_beyond_the_index() -> Result<(), Violation> {
    const COUNT: u32 = 68_000;
    let key = |number: u32| Bytes::from(format!("{number:05}"));
    // The sweep goes by ids, so the index has the low numbers.
    let id = |number: u32| u128::from(number + 1) << 100;
    let owner = |number| pages::name(&key(number), id(number), pages::OWNER);
    let row = |value, kind, expires_at_ms| CalledRow::Put { value, expires_at_ms, kind };
    let store = |group: &mut SmallGroup, rows| {
        group.write(Write::Called(Box::new(Called { rows, ..Called::default() })))
    };
    let mut group = SmallGroup::start(1, 1);
    let expiry_ms = group.now.wall_ms + 400_000;
    for first in (0..COUNT).step_by(4000) {
        let rows = (first..first + 4000).flat_map(|number| {
            let head = [&[pages::HAS_PAGES][..], &id(number).to_be_bytes()].concat().into();
            [
                (key(number), row(head, Kind::Hash, (number == COUNT - 1).then_some(expiry_ms))),
                (owner(number), row(key(number), Kind::String, None)),
            ]
        });
        store(&mut group, rows.collect());
    }
    let trickle = |group: &mut SmallGroup| {
        let before = group.page_scans;
        for _ in 0..15 {
            group.put("trickle", Expiry::Never);
            group.pass(10);
        }
        group.page_scans - before
    };
    trickle(&mut group);
    require(trickle(&mut group) <= 16, "a few writes make the sweep read all collections")?;
    trickle(&mut group);
    require(!group.stores(&owner(COUNT - 1)), "the pages of an expired collection stay")?;
    group.write(Write::DeleteRange { range: KeyRange::only(&key(COUNT - 2)) });
    trickle(&mut group);
    require(!group.stores(&owner(COUNT - 2)), "the pages of a deleted range stay")?;
    store(
        &mut group,
        (59_000..COUNT)
            .map(|number| (key(number), row(Bytes::new(), Kind::String, None)))
            .collect(),
    );
    trickle(&mut group);
    require(
        (0..COUNT).all(|number| group.stores(&owner(number)) == (number < 59_000)),
        "other pages than the living ones are left",
    )
}
