//! Alert scenes with nodes that are down, partitioned, in too few zones, from another cluster, or
//! have a wrong clock.

use anyhow::{Context, ensure};
use flotilla::server::admin::nodes::NodeOrderView;

use crate::alerts::clients::Traffic;
use crate::alerts::prometheus::CLUSTER;
use crate::alerts::testbed::{Deadline, FiredAlerts, Scene, SceneSetup, Testbed};
use crate::benchmark::peers::daemon::Daemon;
use crate::cluster::Addresses;
use crate::cluster::proxy::LinkQuality;
use crate::load::scratch::scratch_directory;

pub(super) static OUTAGE: Scene = Scene {
    name: "outage",
    factor: 240,
    needs: None,
    alerts: &[
        "FlotillaNodeDown",
        "FlotillaPeersUnlinked",
        "FlotillaNoLossSurvived",
        "FlotillaMovesStuck",
        "FlotillaMajorityDown",
        "FlotillaShardsLeaderless",
        "FlotillaNotReady",
    ],
    steps: |setup| Box::pin(outage(setup)),
};

pub(super) static ZONES: Scene = Scene {
    name: "zones",
    factor: 240,
    needs: None,
    alerts: &["FlotillaZoneLossNotSurvived", "FlotillaZoneDown"],
    steps: |setup| Box::pin(zones(setup)),
};

pub(super) static NETWORK: Scene = Scene {
    name: "network",
    factor: 120,
    needs: None,
    alerts: &["FlotillaLeaderChanges", "FlotillaWritesInDoubt"],
    steps: |setup| Box::pin(network(setup)),
};

pub(super) static CLOCK: Scene = Scene {
    name: "clock",
    factor: 120,
    needs: Some("libfaketime"),
    alerts: &["FlotillaClockOff"],
    steps: |setup| Box::pin(clock(setup)),
};

pub(super) static STRANGER: Scene = Scene {
    name: "stranger",
    factor: 40,
    needs: None,
    alerts: &["FlotillaPeersRefuse"],
    steps: |setup| Box::pin(stranger(setup)),
};

async fn outage(setup: SceneSetup) -> anyhow::Result<FiredAlerts> {
    let mut testbed = Testbed::start(setup, 3, "").await?;
    testbed.until("min(flotilla_losses_survived) == 1").await?;
    let alerts = [
        ("FlotillaNodeDown", "node-3"),
        ("FlotillaPeersUnlinked", "node-1"),
        ("FlotillaNoLossSurvived", CLUSTER),
    ];
    testbed.expect("node 3 is killed", &alerts).await?;
    testbed.cluster.kill(3);
    testbed.await_alerts().await?;

    testbed.expect("no node can replace it", &[("FlotillaMovesStuck", CLUSTER)]).await?;
    let replace = || NodeOrderView::Replace { node: 3, accept_data_loss: false };
    // The replacement is refused until the node has been unreachable for long enough.
    let deadline = Deadline::new();
    while let Err(refusal) = testbed.cluster.order_members(1, replace()).await {
        deadline.pause(&format!("{refusal:#}")).await?;
    }
    testbed.await_alerts().await?;

    let alerts = [
        ("FlotillaMajorityDown", CLUSTER),
        ("FlotillaShardsLeaderless", "node-1"),
        ("FlotillaNotReady", "node-1"),
    ];
    testbed.expect("node 2 is killed too", &alerts).await?;
    testbed.cluster.kill(2);
    testbed.await_alerts().await?;
    Ok(testbed.fired)
}

async fn zones(setup: SceneSetup) -> anyhow::Result<FiredAlerts> {
    let mut testbed = Testbed::start(setup, 3, "placement.zone = 'north'").await?;
    let alerts = [("FlotillaZoneLossNotSurvived", "zone north")];
    testbed.expect("two of three nodes share a zone", &alerts).await?;
    testbed.restart_with(3, "placement.zone = 'south'").await?;
    testbed.await_alerts().await?;

    testbed.expect("the other zone is killed", &[("FlotillaZoneDown", "zone south")]).await?;
    testbed.cluster.kill(3);
    testbed.await_alerts().await?;
    Ok(testbed.fired)
}

async fn network(setup: SceneSetup) -> anyhow::Result<FiredAlerts> {
    let (args, placement) = (setup.cluster(), setup.placement(3).through_proxies().await?);
    let mut testbed = Testbed::start_at(setup, &args, placement, "").await?;
    let servers = testbed.cluster.resp_addresses();

    // Enough clients that a write is in flight at any moment.
    let clients = Traffic { clients: 8, ..Traffic::LIGHT }.send(&servers);
    testbed.until("sum(flotilla_resp_connections) == 24").await?;
    testbed.expect("all links are cut under load", &[("FlotillaWritesInDoubt", "")]).await?;
    cut_links(&testbed, |_| true)?;
    testbed.await_alerts().await?;
    drop(clients);

    let _clients = Traffic::LIGHT.send(&servers);
    testbed.expect("each new leader is cut off", &[("FlotillaLeaderChanges", "")]).await?;
    while !testbed.have_fired().await? {
        let leaders = testbed.cluster.leaders().await?;
        let leader = leaders.values().next_back().map(|leader| leader.node);
        cut_links(&testbed, |(from, to)| leader == Some(from) || leader == Some(to))?;
    }
    Ok(testbed.fired)
}

/// Blocks all traffic on the chosen links, and restores all other links.
fn cut_links(testbed: &Testbed, is_chosen: impl Fn((u64, u64)) -> bool) -> anyhow::Result<()> {
    let proxies = testbed.cluster.proxies().context("the cluster has no proxies")?;
    for link in proxies.links() {
        proxies.set_quality(link, LinkQuality { held: is_chosen(link), ..LinkQuality::PERFECT });
    }
    Ok(())
}

async fn stranger(setup: SceneSetup) -> anyhow::Result<FiredAlerts> {
    let mut testbed = Testbed::start(setup, 2, "").await?;
    let alerts = [("FlotillaPeersRefuse", "node-2")];
    testbed.expect("another cluster has a node's address", &alerts).await?;
    testbed.cluster.kill(2);
    let (binary, subcommand) = testbed.setup.cluster().server()?;
    let Addresses { peer, resp, admin } = testbed.setup.addresses(2);
    let arguments = format!(
        "{subcommand} --cluster-name other --peer-addr {peer} --resp-addr {resp} --admin-addr {admin}"
    );
    let arguments: Vec<String> = arguments.split(' ').map(str::to_owned).collect();
    let directory = testbed.directory().join("other");
    let _other = Daemon::spawn(&binary.canonicalize()?, &arguments, &directory, "other")?;
    testbed.await_alerts().await?;
    Ok(testbed.fired)
}

async fn clock(setup: SceneSetup) -> anyhow::Result<FiredAlerts> {
    let library =
        format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
    ensure!(std::fs::exists(&library)?, "there is no {library}");
    let directory = scratch_directory("flotilla-alerts-", None)?;
    let offset = directory.path().join("offset");
    std::fs::write(&offset, "+0\n")?;
    let wrapper = vec![
        "env".to_owned(),
        format!("LD_PRELOAD={library}"),
        format!("FAKETIME_TIMESTAMP_FILE={}", offset.display()),
        "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
    ];
    let (args, mut placement) = (setup.cluster(), setup.placement(3));
    placement.wrappers.insert(3, wrapper);
    let mut testbed = Testbed::start_at(setup, &args, placement, "").await?;
    testbed.expect("a clock is a minute ahead", &[("FlotillaClockOff", "node-3")]).await?;
    testbed.cluster.stop(3).await?;
    std::fs::write(&offset, "+60\n")?;
    testbed.cluster.restart(3)?;
    testbed.await_alerts().await?;
    Ok(testbed.fired)
}
