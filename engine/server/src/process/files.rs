//! The files that the settings name: reads certificates and the password, and detects what would
//! fail at or after a start.
//!
//! Invariant: a node that has run before is not kept from starting by a certificate that only other
//! nodes would refuse. It may be able to serve without them, and it reloads corrected files by
//! itself.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use flotilla_engine::host::{self, JOURNAL, Owner};
use flotilla_router::transport::access::{Password, Protection};
use flotilla_router::transport::tls::{CERTIFICATE, Check, Holder, KEY, Objection, Tls};
use flotilla_shard::NodeId;
use rustix::fs::Access;

use super::Failure;
use crate::settings::{Settings, Size};

/// The names of data directories in the samples and in the manuals of this and earlier releases.
const USUAL_NAMES: [&str; 2] = ["flotilla-data", "data"];

/// The last part of `/var/lib/flotilla`.
const STATE_FOLDER: &str = "flotilla";

/// The number of segments that a new journal allocates at once.
const FIRST_SEGMENTS: u64 = 2;

/// The result of [`check_files`], a sentence each.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct FileReport {
    /// Problems with which the node would not start, or other nodes or clients would refuse it.
    pub problems: Vec<String>,
    /// Issues with which the node may still work, or that depend on the user that runs it.
    pub warnings: Vec<String>,
}

/// Checks all files and folders that `settings` name, without changing any.
pub fn check_files(settings: &Settings) -> FileReport {
    let mut report = FileReport::default();
    match certificates(settings) {
        Ok(tls) => check_certificate(settings, &tls, &mut report),
        Err(problem) => report.problems.push(problem),
    }
    report.problems.extend(password(settings).err());
    for secret in key_file(settings).iter().chain([&settings.password_file]) {
        let warning = host::protection::exposure_warning(secret);
        report.warnings.extend(warning.map(|it| format!("{}: {it}", secret.display())));
    }
    report.problems.extend(check_audit_log(&settings.audit_log).err());
    report.problems.extend(check_not_misplaced(settings).err());
    check_data_dir(settings, &mut report);
    report
}

/// Reads certificates and password for a start, and refuses a first start that is bound to go wrong.
pub(super) fn prepare_start(settings: &Settings) -> Result<Protection, Failure> {
    check_not_misplaced(settings).map_err(Failure::usage)?;
    let tls = certificates(settings).map_err(Failure::usage)?;
    let holder = holder(settings);
    let objections = tls.objections(holder.node);
    if let Some(objection) = objections.iter().find(|it| isolates(settings, holder, it)) {
        let problem = located(settings, objection);
        if !holds_node(&settings.data_dir) {
            return Err(Failure::usage(problem));
        }
        tracing::error!("{problem}");
    }
    if let Some(user) = node_user(settings).filter(|_| settings.data_dir.exists()) {
        tracing::warn!(
            "root runs a node in the directory of user {user}, who cannot open the files that it creates: before \
             that user runs it again, use `chown -R {user} {}`",
            settings.data_dir.display()
        );
    }
    Ok(Protection { tls, password: password(settings).map_err(Failure::usage)? })
}

fn certificates(settings: &Settings) -> Result<Tls, String> {
    if settings.certs.as_os_str().is_empty() {
        return Ok(Tls::default());
    }
    host::protection::certificates(&settings.certs, &settings.cluster_name, settings.insecure)
        .map_err(|error| format!("certs: {error}"))
}

fn key_file(settings: &Settings) -> Option<PathBuf> {
    (!settings.certs.as_os_str().is_empty()).then(|| settings.certs.join(KEY))
}

fn password(settings: &Settings) -> Result<Option<Password>, String> {
    let file = &settings.password_file;
    let read = (!file.as_os_str().is_empty()).then(|| host::protection::password(file));
    read.transpose().map_err(|error| {
        let advice = match error.kind() {
            std::io::ErrorKind::NotFound => {
                ": correct the path, or create the file: (umask 077; openssl rand -hex 24 > FILE)"
            }
            std::io::ErrorKind::PermissionDenied => ": give it to the node's user with chown",
            _ => "",
        };
        format!("cannot read password_file {}: {error}{advice}", file.display())
    })
}

fn holder(settings: &Settings) -> Holder {
    // An unreadable directory is reported when it is opened.
    let owner = Owner::of(&settings.data_dir).ok().flatten();
    if !settings.founders.is_empty() && !host::has_cluster(&settings.data_dir).unwrap_or(false) {
        return Holder { node: settings.founder_id().map(NodeId), has_peers: true };
    }
    let joins = owner.is_none() && !settings.join.is_empty();
    let has_peers = joins || settings.peers.len() > 1 || owner.is_some_and(|it| it.has_others);
    Holder { node: (!joins).then_some(NodeId(settings.node_id)), has_peers }
}

/// True if this objection to the node's certificate would cut it off from its peers.
fn isolates(settings: &Settings, holder: Holder, objection: &Objection) -> bool {
    holder.has_peers && !settings.insecure && objection.check != Check::Time
}

fn located(settings: &Settings, objection: &Objection) -> String {
    format!("certs: {} {}", settings.certs.join(CERTIFICATE).display(), objection.problem())
}

fn check_certificate(settings: &Settings, tls: &Tls, report: &mut FileReport) {
    let holder = holder(settings);
    for objection in tls.objections(holder.node) {
        match objection.check == Check::Time || isolates(settings, holder, &objection) {
            true => report.problems.push(located(settings, &objection)),
            false => report.warnings.push(located(settings, &objection)),
        }
    }
    report.warnings.extend(tls.reminder().map(|reminder| format!("certs: {reminder}")));
    if let Some((host, _)) = settings.resp_announced().filter(|(host, _)| tls.lacks_host(host)) {
        report.warnings.push(format!(
            "certs: {} does not name {host}, which resp_announce gives to clients: have it issued with that name, or \
             use `flotilla cert node --host {host}`",
            settings.certs.join(CERTIFICATE).display()
        ));
    }
}

fn check_audit_log(file: &Path) -> Result<(), String> {
    if file.as_os_str().is_empty() {
        return Ok(());
    }
    let folder = file.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let problem =
        match rustix::fs::access(if file.exists() { file } else { folder }, Access::WRITE_OK) {
            _ if file.is_dir() => "it is a folder: name a file in it".to_owned(),
            _ if !folder.is_dir() => format!("there is no folder {}: create it", folder.display()),
            Err(error) => format!("{error}: let the node's user write there"),
            Ok(()) => return Ok(()),
        };
    Err(format!("cannot write audit_log {}: {problem}", file.display()))
}

fn holds_node(directory: &Path) -> bool {
    directory.join(JOURNAL).is_dir()
}

/// Refuses to found an empty cluster in the service's folder if that has a node's data under
/// another usual name. Such data is a restored backup or a former directory, and the empty cluster
/// would look healthy. Other folders are not checked: they may hold directories of several clusters
/// on purpose.
fn check_not_misplaced(settings: &Settings) -> Result<(), String> {
    let directory = &settings.data_dir;
    if holds_node(directory) || (!settings.join.is_empty() && settings.founders.is_empty()) {
        return Ok(());
    }
    let Ok(whole) = std::path::absolute(directory) else { return Ok(()) };
    let is_usual = USUAL_NAMES.iter().any(|name| whole.ends_with(name));
    let folder = whole.parent().filter(|_| is_usual).unwrap_or(&whole);
    if !folder.ends_with(STATE_FOLDER) {
        return Ok(());
    }
    let mut places = USUAL_NAMES.iter().map(|name| folder.join(name));
    let Some(found) = places.find(|place| holds_node(place)) else { return Ok(()) };
    let (directory, found) = (directory.display(), found.display());
    Err(format!(
        "data_dir {directory} has no data, so this node would begin an empty cluster, but there is data of a node in \
         {found}: set data_dir to that, or move it away if an empty cluster is meant"
    ))
}

/// `path`, or the nearest folder above it that exists.
fn nearest_existing(path: &Path) -> Option<PathBuf> {
    std::path::absolute(path).ok()?.ancestors().find(|it| it.exists()).map(Path::to_owned)
}

/// If this process runs as root: the non-root owner of the data directory, or of the folder in
/// which it will be created.
fn node_user(settings: &Settings) -> Option<u32> {
    let user = nearest_existing(&settings.data_dir)?.metadata().ok()?.uid();
    (rustix::process::geteuid().is_root() && user != 0).then_some(user)
}

fn check_data_dir(settings: &Settings, report: &mut FileReport) {
    let Some(existing) = nearest_existing(&settings.data_dir) else { return };
    let (directory, shown) = (settings.data_dir.display(), existing.display());
    if !existing.is_dir() {
        let problem = format!("data_dir {directory}: {shown} is a file: name a folder");
        return report.problems.push(problem);
    }
    // Only a warning: the node may run as another user, and service managers create its folder.
    if let Err(error) = rustix::fs::access(&existing, Access::WRITE_OK) {
        let advice = "give it to the node's user, or check as that user";
        report
            .warnings
            .push(format!("data_dir {directory}: cannot write {shown}: {error}: {advice}"));
    }
    if !holds_node(&settings.data_dir) {
        report.warnings.extend(small_volume(settings, &existing));
    }
    if let Some(user) = node_user(settings) {
        report.warnings.extend(only_for_root(settings, user));
    }
}

/// A warning if the volume is so small that a new node would refuse its first write.
fn small_volume(settings: &Settings, folder: &Path) -> Option<String> {
    let free = flotilla_shard::platform::volume(folder).ok()?.free_bytes;
    let (reserve, segment) = (settings.storage.disk_reserve, settings.storage.segment_bytes);
    (free < reserve.get() + FIRST_SEGMENTS * segment.get()).then(|| {
        format!(
            "data_dir {} has {} free, so writes would be refused: the node needs its reserve (storage.disk_reserve, \
             {reserve}) and {FIRST_SEGMENTS} journal files (storage.segment_bytes, {segment}) before any data. Use a \
             larger volume, or the settings for small ones in docs/operate/run.md#small-volumes",
            settings.data_dir.display(),
            Size::mib(free >> 20)
        )
    })
}

/// Warns about files that `user` cannot read. Root can read everything, so a check as root would
/// otherwise pass where the service fails.
fn only_for_root(settings: &Settings, user: u32) -> Vec<String> {
    const READ_BY_OTHERS: u32 = 0o044;
    let others = [&settings.password_file, &settings.audit_log].map(PathBuf::clone);
    let is_private = |file: &PathBuf| {
        file.metadata().is_ok_and(|it| it.uid() != user && it.mode() & READ_BY_OTHERS == 0)
    };
    let warning = |file: PathBuf| {
        let file = file.display();
        format!("user {user}, who has the data directory, cannot read {file}: chown {user} {file}")
    };
    key_file(settings).into_iter().chain(others).filter(is_private).map(warning).collect()
}
