//! Nodes that are dead, cut off, in too few zones, of another cluster, or have a wrong clock.

use anyhow::{Context, ensure};
use flotilla::server::admin::nodes::NodeOrderView;

use crate::alerts::clients::Traffic;
use crate::alerts::prometheus::CLUSTER;
use crate::alerts::scene::{Fired, Scene};
use crate::alerts::stage::{Patience, Props, Stage};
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
    steps: |props| Box::pin(outage(props)),
};

pub(super) static ZONES: Scene = Scene {
    name: "zones",
    factor: 240,
    needs: None,
    alerts: &["FlotillaZoneLossNotSurvived", "FlotillaZoneDown"],
    steps: |props| Box::pin(zones(props)),
};

pub(super) static NETWORK: Scene = Scene {
    name: "network",
    factor: 120,
    needs: None,
    alerts: &["FlotillaLeaderChanges", "FlotillaWritesInDoubt"],
    steps: |props| Box::pin(network(props)),
};

pub(super) static CLOCK: Scene = Scene {
    name: "clock",
    factor: 120,
    needs: Some("libfaketime"),
    alerts: &["FlotillaClockOff"],
    steps: |props| Box::pin(clock(props)),
};

pub(super) static STRANGER: Scene = Scene {
    name: "stranger",
    factor: 40,
    needs: None,
    alerts: &["FlotillaPeersRefuse"],
    steps: |props| Box::pin(stranger(props)),
};

async fn outage(props: Props) -> anyhow::Result<Fired> {
    let mut stage = Stage::start(props, 3, "").await?;
    stage.until("min(flotilla_losses_survived) == 1").await?;
    let alerts = [
        ("FlotillaNodeDown", "node-3"),
        ("FlotillaPeersUnlinked", "node-1"),
        ("FlotillaNoLossSurvived", CLUSTER),
    ];
    stage.expect("node 3 is killed", &alerts).await?;
    stage.cluster.kill(3);
    stage.await_alerts().await?;

    stage.expect("no node can replace it", &[("FlotillaMovesStuck", CLUSTER)]).await?;
    let replace = || NodeOrderView::Replace { node: 3, accept_data_loss: false };
    // Refused until the node has been silent for long enough.
    let patience = Patience::new();
    while let Err(refusal) = stage.cluster.order_members(1, replace()).await {
        patience.pause(&format!("{refusal:#}")).await?;
    }
    stage.await_alerts().await?;

    let alerts = [
        ("FlotillaMajorityDown", CLUSTER),
        ("FlotillaShardsLeaderless", "node-1"),
        ("FlotillaNotReady", "node-1"),
    ];
    stage.expect("node 2 is killed too", &alerts).await?;
    stage.cluster.kill(2);
    stage.await_alerts().await?;
    Ok(stage.fired)
}

async fn zones(props: Props) -> anyhow::Result<Fired> {
    let mut stage = Stage::start(props, 3, "placement.zone = 'north'").await?;
    let alerts = [("FlotillaZoneLossNotSurvived", "zone north")];
    stage.expect("two of three nodes share a zone", &alerts).await?;
    stage.restart_with(3, "placement.zone = 'south'").await?;
    stage.await_alerts().await?;

    stage.expect("the other zone is killed", &[("FlotillaZoneDown", "zone south")]).await?;
    stage.cluster.kill(3);
    stage.await_alerts().await?;
    Ok(stage.fired)
}

async fn network(props: Props) -> anyhow::Result<Fired> {
    let (args, placement) = (props.cluster(), props.placement(3).through_proxies().await?);
    let mut stage = Stage::start_at(props, &args, placement, "").await?;
    let servers = stage.cluster.resp_addresses();

    // Enough clients for a write to be under way at any moment.
    let clients = Traffic { clients: 8, ..Traffic::LIGHT }.send(&servers);
    stage.until("sum(flotilla_resp_connections) == 24").await?;
    stage.expect("all links are cut under load", &[("FlotillaWritesInDoubt", "")]).await?;
    cut_links(&stage, |_| true)?;
    stage.await_alerts().await?;
    drop(clients);

    let _clients = Traffic::LIGHT.send(&servers);
    stage.expect("each new leader is cut off", &[("FlotillaLeaderChanges", "")]).await?;
    while !stage.have_fired().await? {
        let leaders = stage.cluster.leaders().await?;
        let leader = leaders.values().next_back().map(|leader| leader.node);
        cut_links(&stage, |(from, to)| leader == Some(from) || leader == Some(to))?;
    }
    Ok(stage.fired)
}

/// Lets nothing pass on the chosen links, and everything on the others.
fn cut_links(stage: &Stage, is_chosen: impl Fn((u64, u64)) -> bool) -> anyhow::Result<()> {
    let proxies = stage.cluster.proxies().context("the cluster has no proxies")?;
    for link in proxies.links() {
        proxies.set_quality(link, LinkQuality { held: is_chosen(link), ..LinkQuality::PERFECT });
    }
    Ok(())
}

async fn stranger(props: Props) -> anyhow::Result<Fired> {
    let mut stage = Stage::start(props, 2, "").await?;
    let alerts = [("FlotillaPeersRefuse", "node-2")];
    stage.expect("another cluster has a node's address", &alerts).await?;
    stage.cluster.kill(2);
    let (binary, subcommand) = stage.props.cluster().server()?;
    let Addresses { peer, resp, admin } = stage.props.addresses(2);
    let arguments = format!(
        "{subcommand} --cluster-name other --peer-addr {peer} --resp-addr {resp} --admin-addr {admin}"
    );
    let arguments: Vec<String> = arguments.split(' ').map(str::to_owned).collect();
    let directory = stage.directory().join("other");
    let _other = Daemon::spawn(&binary.canonicalize()?, &arguments, &directory, "other")?;
    stage.await_alerts().await?;
    Ok(stage.fired)
}

async fn clock(props: Props) -> anyhow::Result<Fired> {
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
    let (args, mut placement) = (props.cluster(), props.placement(3));
    placement.wrappers.insert(3, wrapper);
    let mut stage = Stage::start_at(props, &args, placement, "").await?;
    stage.expect("a clock is a minute ahead", &[("FlotillaClockOff", "node-3")]).await?;
    stage.cluster.stop(3).await?;
    std::fs::write(&offset, "+60\n")?;
    stage.cluster.restart(3)?;
    stage.await_alerts().await?;
    Ok(stage.fired)
}
