//! Alert scenes for resource limits, settings and operator omissions, each on a single node.

use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use flotilla::backup::{BackupOptions, create};
use flotilla::server::admin::backup::RemoteSource;
use flotilla::server::admin::{self, restore::RestoreOrder};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, SanType};
use rustix::process::{Pid, Resource, Rlimit};

use crate::alerts::clients::{REPLY_TIMEOUT, Traffic};
use crate::alerts::prometheus::CLUSTER;
use crate::alerts::testbed::{FiredAlerts, Scene, SceneSetup, Testbed};
use crate::cluster::READY_TIMEOUT;

pub(super) static LIMITS: Scene = Scene {
    name: "limits",
    factor: 30,
    needs: None,
    alerts: &[
        "FlotillaConnectionsRefused",
        "FlotillaFileDescriptors",
        "FlotillaDiskFull",
        "FlotillaCommandsRefused",
    ],
    steps: |setup| Box::pin(limits(setup)),
};

/// The scene of repeated restarts. At its speed-up factor, four starts must fit into 45 seconds.
pub(super) static STARTS: Scene = Scene {
    name: "starts",
    factor: 20,
    needs: None,
    alerts: &["FlotillaRestarts", "FlotillaCertificateEnds"],
    steps: |setup| Box::pin(starts(setup)),
};

/// The scene for alerts that take days. At its speed-up factor, a day takes six seconds.
pub(super) static DAYS: Scene = Scene {
    name: "days",
    factor: 14_400,
    needs: None,
    alerts: &["FlotillaBackupOld", "FlotillaKeysClosed"],
    steps: |setup| Box::pin(days(setup)),
};

const CONNECTIONS_MAX: usize = 200;

async fn limits(setup: SceneSetup) -> anyhow::Result<FiredAlerts> {
    let settings = format!("limits.connections_max = {CONNECTIONS_MAX}");
    let mut testbed = Testbed::start(setup, 1, &settings).await?;
    let server = testbed.cluster.resp_address(1);
    let alerts = [("FlotillaConnectionsRefused", "node-1"), ("FlotillaFileDescriptors", "node-1")];
    testbed.expect("too many clients", &alerts).await?;
    let process = testbed.cluster.process(1).context("node 1 does not run")?;
    let open = std::fs::read_dir(format!("/proc/{process}/fd"))?.count();
    limit(&testbed, 1, Resource::Nofile, (open + CONNECTIONS_MAX + 30) as u64)?;
    let clients: Result<Vec<_>, _> =
        (0..=CONNECTIONS_MAX).map(|_| TcpStream::connect(server)).collect();
    let clients = clients?;
    testbed.await_alerts().await?;
    drop(clients);

    let alerts = [("FlotillaDiskFull", "node-1"), ("FlotillaCommandsRefused", "node-1")];
    testbed.expect("less is free than the reserve", &alerts).await?;
    let disk = rustix::fs::statvfs(testbed.directory())?;
    let is_small = disk.f_bavail * disk.f_frsize < 1 << 40;
    ensure!(is_small, "more is free than the largest reserve: set TMPDIR to a disk below 1 TiB");
    testbed.restart_with(1, "storage.disk_reserve = '1TiB'").await?;
    let _clients = Traffic::LIGHT.send(&[server]);
    testbed.await_alerts().await?;
    Ok(testbed.fired)
}

/// Lowers a resource limit (rlimit) of the running node `id`.
pub(super) fn limit(testbed: &Testbed, id: u64, resource: Resource, to: u64) -> anyhow::Result<()> {
    let process = testbed.cluster.process(id).and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
    let process = process.with_context(|| format!("node {id} does not run"))?;
    let limit = Rlimit { current: Some(to), maximum: Some(to) };
    #[cfg(target_os = "linux")]
    return Ok(rustix::process::prlimit(Some(process), resource, limit).map(drop)?);
    #[cfg(not(target_os = "linux"))]
    anyhow::bail!("only Linux can set {resource:?} of {process:?} to {limit:?}")
}

async fn starts(setup: SceneSetup) -> anyhow::Result<FiredAlerts> {
    let mut testbed = Testbed::start(setup, 1, "").await?;
    testbed.expect("it is killed after each start", &[("FlotillaRestarts", "node-1")]).await?;
    while !testbed.have_fired().await? {
        testbed.cluster.kill(1);
        testbed.until("up == 0").await?;
        testbed.cluster.restart(1)?;
        testbed.until("up == 1").await?;
    }
    testbed.cluster.wait_ready(READY_TIMEOUT).await?;

    testbed.expect("a certificate for an hour", &[("FlotillaCertificateEnds", "node-1")]).await?;
    write_certificate(testbed.directory(), Duration::from_secs(3600))?;
    // `insecure` lets Prometheus keep scraping without TLS.
    let settings = format!("certs = '{}'\ninsecure = true", testbed.directory().display());
    testbed.restart_with(1, &settings).await?;
    testbed.await_alerts().await?;
    Ok(testbed.fired)
}

/// Writes a CA certificate, and a node certificate that expires after `validity`.
fn write_certificate(folder: &Path, validity: Duration) -> anyhow::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;
    let (mut node, key) = (CertificateParams::new(["localhost".to_owned()])?, KeyPair::generate()?);
    node.subject_alt_names.push(SanType::URI("flotilla://bench/node".try_into()?));
    node.not_after = (std::time::SystemTime::now() + validity).into();
    std::fs::write(folder.join("ca.crt"), authority.pem())?;
    std::fs::write(folder.join("tls.crt"), node.signed_by(&key, &authority)?.pem())?;
    std::fs::write(folder.join("tls.key"), key.serialize_pem())?;
    Ok(std::fs::set_permissions(folder.join("tls.key"), PermissionsExt::from_mode(0o600))?)
}

async fn days(setup: SceneSetup) -> anyhow::Result<FiredAlerts> {
    let mut testbed = Testbed::start(setup, 1, "").await?;
    let (address, folder) =
        (testbed.cluster.admin_address(1).to_string(), testbed.directory().join("backups"));
    let alerts = [("FlotillaBackupOld", CLUSTER), ("FlotillaKeysClosed", "node-1")];
    testbed.expect("one backup, and half of a restore", &alerts).await?;
    let begin = RestoreOrder::Begin { backup: "1".to_owned(), prefix: "old/".to_owned() };
    let orders = tokio::task::spawn_blocking(move || {
        std::fs::create_dir(&folder)?;
        let mut source = RemoteSource::begin(&address, REPLY_TIMEOUT)?;
        create(&mut source, &folder, BackupOptions::default(), &mut |_| {})?;
        source.report_done();
        let begun =
            admin::post(&address, "/restore", &serde_json::to_string(&begin)?, REPLY_TIMEOUT)?;
        ensure!(begun.code == 200, "the restore does not begin: {}", begun.refusal());
        Ok(())
    });
    orders.await??;
    testbed.await_alerts().await?;
    Ok(testbed.fired)
}
