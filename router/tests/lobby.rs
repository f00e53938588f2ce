//! Which connection a full lobby displaces for a new one.

use flotilla_router::transport::lobby::Lobby;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const GRACE: Duration = Duration::from_secs(1);

fn host(number: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, number], 1))
}

#[tokio::test]
async fn the_oldest_of_the_largest_group_goes_when_its_time_is_over() {
    let (lobby, begun) = (Lobby::new(4, GRACE), Instant::now());
    let other_host = lobby.admit(host(2)).await;
    let mut spoken = lobby.admit(host(1)).await;
    spoken.0.note_spoken();
    let idle = [lobby.admit(host(1)).await, lobby.admit(host(1)).await];
    let _newcomer = lobby.admit(host(1)).await;
    assert!(begun.elapsed() >= GRACE);
    let displaced = [&other_host, &spoken, &idle[0], &idle[1]].map(|it| it.1.is_aborted());
    assert_eq!(displaced, [false, false, true, false]);
}

#[tokio::test]
async fn a_connection_that_has_logged_in_is_not_displaced() {
    let lobby = Lobby::new(1, flotilla_testkit::DEADLINE);
    let (seat, displaced) = lobby.admit(host(1)).await;
    let (newcomer, ()) = tokio::join!(biased; lobby.admit(host(1)), async { drop(seat) });
    assert!(!displaced.is_aborted());
    drop(newcomer);
    assert!(!lobby.make_room(|| true).await, "the port is full of clients with a login");
}
