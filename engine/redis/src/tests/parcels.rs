//! Which requests share a parcel, and what each of them gets when it ends.

use super::fake::{Fake, FakePending};
use crate::connection::pipeline::parcel::{self, REQUESTS_MIN, Share, Started};
use flotilla_router::RouteError;
use flotilla_shard::{Answer, Condition, Expiry, GroupId, Operation, Write};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

fn put(key: String) -> Operation {
    let (key, value, condition) = (key.into(), "7".into(), Condition::Always);
    let expiry = Expiry::Never;
    Operation::Write(Write::Put { key, value, condition, return_previous: false, expiry })
}

/// The first letter of a key names its shard.
fn start(fake: &Fake, operations: &[Operation]) -> Started<FakePending> {
    let keys = operations.iter().map(parcel::key_of);
    let shards: Vec<_> = keys.map(|key| key.map(|key| GroupId(key[0].into()))).collect();
    parcel::start(fake, operations.to_vec(), &shards, Instant::now())
}

/// The result of the operation at `index`, which is in a parcel.
fn result(started: &Started<FakePending>, index: usize) -> Poll<Result<Answer, RouteError>> {
    let context = &mut Context::from_waker(Waker::noop());
    let (parcel, at) = started.places[index].unwrap();
    match std::task::ready!(started.parcels[parcel].poll(at, context)) {
        Share::Result(result) => Poll::Ready(result),
        Share::Alone(mut pending) => Pin::new(&mut *pending).poll(context),
    }
}

#[test]
fn a_stuck_shard_holds_up_only_its_own_parcel() {
    let fake = Fake::holding();
    let keys = (0..REQUESTS_MIN).flat_map(|it| [format!("a{it}"), format!("b{it}")]);
    let puts: Vec<_> = keys.chain(["c".to_owned()]).map(put).collect();
    let started = start(&fake, &puts);
    assert_eq!((fake.held(), started.places[2 * REQUESTS_MIN]), (3, None));
    fake.release(1);
    assert!(result(&started, 2).is_pending());
    assert!(matches!(result(&started, 3), Poll::Ready(Ok(_))));
    assert_eq!(["a1", "b0", "b1", "c"].map(|key| fake.number(key)), [0, 7, 7, 0]);
}

#[test]
fn writes_are_sent_again_only_if_they_had_no_effect() {
    let in_doubt = RouteError::Timeout { maybe_committed: true };
    for (error, operations) in [(in_doubt, 1), (RouteError::Restoring, 1 + REQUESTS_MIN)] {
        let fake = Fake::default();
        fake.fail(error.clone());
        let puts: Vec<_> = (0..REQUESTS_MIN).map(|it| put(format!("a{it}"))).collect();
        let started = start(&fake, &puts);
        for index in 0..REQUESTS_MIN {
            assert_eq!(result(&started, index), Poll::Ready(Err(error.clone())));
        }
        assert_eq!(fake.started(), operations);
    }
}
