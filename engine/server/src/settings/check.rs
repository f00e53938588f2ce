//! Checks settings for contradictions and values out of range.
//!
//! All problems are reported together, so that a file can be corrected at once.

use std::fmt;
use std::net::IpAddr;

use super::ports::{ADMIN_PORT, PEER_PORT, RESP_PORT};
use super::size::Size;
use super::typed::{self, split_address};
use super::values::Settings;
use flotilla_engine::ClockDrift;
use flotilla_engine::host::bounds::{self, IDLE_PERCENT_MAX, LANES_MAX};
use flotilla_engine::host::{FoundersFault, ZONE_BYTES_MAX, segment_bytes_min};

/// All problems of some settings. Its text has one line per problem.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invalid {
    /// One text per problem that says what to do; never empty.
    pub problems: Vec<String>,
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.problems.join("\n"))
    }
}

impl std::error::Error for Invalid {}

const NAME_BYTES_MAX: usize = 64;

impl Settings {
    /// Checks all values, without touching files or sockets.
    ///
    /// # Errors
    ///
    /// [`Invalid`] with all problems.
    pub fn check(&self) -> Result<(), Invalid> {
        let mut problems = Vec::new();
        self.check_identity(&mut problems);
        self.check_addresses(&mut problems);
        self.check_shards(&mut problems);
        self.check_cluster(&mut problems);
        self.check_founders(&mut problems);
        self.check_bounds(&mut problems);
        self.check_raft(&mut problems);
        self.check_sizes(&mut problems);
        if problems.is_empty() { Ok(()) } else { Err(Invalid { problems }) }
    }

    /// The addresses other than loopback on which this node would listen, as `(key, address)`.
    pub fn exposed_addresses(&self) -> Vec<(&'static str, &str)> {
        [
            ("peer_addr", self.peer_listen_addr()),
            ("resp_addr", &self.resp_addr),
            ("admin_addr", &self.admin_addr),
        ]
        .into_iter()
        .filter(|(_, address)| !is_loopback(address))
        .collect()
    }

    /// The [`Settings::exposed_addresses`] that are unprotected: anyone could use them, or
    /// eavesdrop on them.
    pub fn open_addresses(&self) -> Vec<(&'static str, &str)> {
        let has_certs = !self.certs.as_os_str().is_empty() && !self.insecure;
        let has_password = !self.password_file.as_os_str().is_empty();
        let is_open = |key: &str| !has_certs || key != "peer_addr" && !has_password;
        self.exposed_addresses().into_iter().filter(|(key, _)| is_open(key)).collect()
    }

    /// The hosts under which the admin port answers: `admin_hosts`, and those of the node's own addresses.
    pub(crate) fn admin_names(&self) -> Vec<String> {
        let own = [&self.admin_addr, &self.resp_addr, &self.resp_announce, &self.peer_addr];
        let listed = self.peers.get(self.node_id).map(str::to_owned);
        own.into_iter()
            .chain([&self.peer_announce])
            .chain(&self.admin_hosts)
            .cloned()
            .chain(listed)
            .collect()
    }

    /// The host and port that are advertised to Redis clients; `None`: the listen address.
    pub(crate) fn resp_announced(&self) -> Option<(&str, u16)> {
        let (host, port) = split_address(&self.resp_announce)?;
        Some((host.trim_matches(['[', ']']), port))
    }

    fn check_identity(&self, problems: &mut Vec<String>) {
        problems.extend(check_cluster_name(&self.cluster_name).err());
        if self.node_id == 0 {
            problems.push("node_id is 0: node ids begin at 1".to_owned());
        }
        if self.data_dir.as_os_str().is_empty() {
            problems.push("data_dir is empty: name a directory".to_owned());
        }
        if self.lanes > LANES_MAX {
            problems.push(format!(
                "lanes is {}: at most {LANES_MAX}, or 0 for half of the cores",
                self.lanes
            ));
        }
        if !self.peers.is_empty() && self.peers.get(self.node_id).is_none() {
            problems.push(format!(
                "peers does not list node_id {}: it must list all nodes, this one included ({})",
                self.node_id, self.peers
            ));
        }
    }

    fn check_addresses(&self, problems: &mut Vec<String>) {
        let listening = [
            ("peer_addr", self.peer_listen_addr()),
            ("resp_addr", &self.resp_addr),
            ("admin_addr", &self.admin_addr),
        ];
        let ports = [PEER_PORT, RESP_PORT, ADMIN_PORT];
        for ((key, address), port) in listening.into_iter().zip(ports) {
            match split_address(address) {
                None => problems.push(match typed::address(address, port) {
                    Ok(whole) => format!("{key} `{address}` is not an address: write {whole}"),
                    Err(problem) => format!("{key} {problem}"),
                }),
                Some((_, 0)) if key == "peer_addr" && self.peers.len() > 1 => {
                    problems.push(format!(
                        "peer_addr `{address}` has port 0, but the other nodes must know the port"
                    ))
                }
                Some(_) => {}
            }
        }
        for (position, (key, address)) in listening.into_iter().enumerate() {
            let port = split_address(address).map_or(0, |(_, port)| port);
            for (other, taken) in &listening[..position] {
                if port != 0 && address == *taken {
                    problems.push(format!("{other} and {key} are both {address}: take two ports"));
                }
            }
        }
        self.check_advertised(problems);
        self.check_announced(problems);

        if !self.insecure {
            let open = self.open_addresses().into_iter();
            for (key, address) in open.filter(|(_, address)| split_address(address).is_some()) {
                let missing = match (self.certs.as_os_str().is_empty(), key) {
                    (true, "peer_addr") => "certificates (certs)",
                    (true, _) => "certificates (certs) and a password (password_file)",
                    (false, _) => "a password (password_file)",
                };
                problems.push(format!(
                    "{key} {address} is not a loopback address: anyone who can reach it could read and change \
                     everything. Give the node {missing}, listen on loopback, or accept that with --insecure \
                     (insecure = true)"
                ));
            }
        }
    }

    /// Checks the addresses that are advertised to Redis clients and other nodes.
    fn check_announced(&self, problems: &mut Vec<String>) {
        for (key, address, users) in [
            ("resp_announce", &self.resp_announce, "clients"),
            ("peer_announce", &self.peer_announce, "other nodes"),
        ] {
            if !address.is_empty() && !is_dialable(address) {
                problems.push(format!(
                    "{key} `{address}` is not an address that {users} can use: write HOST:PORT"
                ));
            }
        }
        if !self.peer_announce.is_empty() && !self.peers.is_empty() {
            problems.push(
                "peers has the address of this node already: leave peer_announce out".to_owned(),
            );
        }
    }

    /// Checks `founders` and the settings that it depends on.
    fn check_founders(&self, problems: &mut Vec<String>) {
        if self.founders.is_empty() {
            return;
        }
        if !self.peers.is_empty() {
            problems
                .push("founders and peers both list the first nodes: give one of them".to_owned());
        }
        problems.extend(FoundersFault::of(&self.founders).map(|fault| match fault {
            FoundersFault::Single => "a single founder that lost its directory would found a second cluster: list three in founders".to_owned(),
            FoundersFault::Twice(twice) => format!("founders lists {twice} twice: name each node once"),
        }));
        let own = self.peer_public_addr();
        let is_local_only = is_loopback(own) && !self.founders.iter().all(|it| is_loopback(it));
        if self.peer_announce.is_empty() && (is_local_only || !is_dialable(own)) {
            problems.push(
                "with founders a node must know under which address others reach it: give peer_announce".to_owned(),
            );
        }
    }

    /// Checks that this node listens on the address that its peers use.
    fn check_advertised(&self, problems: &mut Vec<String>) {
        let (own, listed) = (self.peer_listen_addr(), self.peers.get(self.node_id));
        let (Some(listed), Some(own_parts)) = (listed, split_address(own)) else { return };
        let Some(listed_parts) = split_address(listed) else { return };
        let own_ip = own_parts.0.parse::<IpAddr>();
        if own_ip.as_ref().is_ok_and(IpAddr::is_unspecified) {
            // A wildcard address cannot be compared: in a container, for example, ports may have
            // other numbers outside.
            return;
        }
        let contradicts = match (own_ip, listed_parts.0.parse::<IpAddr>()) {
            (Ok(own_ip), Ok(listed_ip)) => own_ip != listed_ip,
            // A name may resolve to any address of this machine.
            _ => false,
        };
        if contradicts || own_parts.1 != listed_parts.1 {
            problems.push(format!(
                "peer_addr {own} contradicts peers, where node {} is at {listed}: the other nodes \
                 could not reach it",
                self.node_id
            ));
        }
    }

    fn check_shards(&self, problems: &mut Vec<String>) {
        if let (Some(shards), false) = (self.shards, self.split_at.is_empty()) {
            problems.push(format!(
                "shards = {shards} and split_at ({} keys, so {} shards) both say where shards \
                 begin: give one of them",
                self.split_at.len(),
                self.split_at.len() + 1
            ));
            return;
        }
        let key = if self.split_at.is_empty() { "shards" } else { "split_at" };
        if let Err(error) = self.split_keys() {
            problems.push(format!("{key}: {error}"));
        }
    }

    /// Checks `copies`, and the settings that conflict with `join`.
    fn check_cluster(&self, problems: &mut Vec<String>) {
        if let Some(copies) = self.copies
            && !bounds::permits_copies(copies)
        {
            problems.push(format!(
                "copies is {copies}: choose 1, 3, 5 or 7. One more than an odd number would not survive the \
                 failure of more nodes"
            ));
        }
        if self.join.is_empty() || !self.founders.is_empty() {
            return;
        }
        for (key, is_given, has_it) in [
            ("peers", !self.peers.is_empty(), "the list of its nodes"),
            ("shards", self.shards.is_some(), "its shards"),
            ("split_at", !self.split_at.is_empty(), "its shards"),
            ("copies", self.copies.is_some(), "the number of copies"),
        ] {
            if is_given {
                problems.push(format!(
                    "join and {key} contradict each other: the cluster that this node joins has {has_it} \
                     already. Leave {key} out"
                ));
            }
        }
        let own = self.peer_public_addr();
        let host = split_address(own).and_then(|(host, _)| host.parse::<IpAddr>().ok());
        if host.is_some_and(|host| host.is_unspecified()) {
            problems.push(format!(
                "peer_addr {own} is not an address to which the other nodes could connect: a node that joins \
                 needs one that they can reach, such as the name of its machine, or peer_announce"
            ));
        }
        if self.join.iter().all(|member| member == own) {
            problems.push(format!(
                "join names {own}, where this node itself listens for others: give it another address \
                 with --peer-addr"
            ));
        }
    }

    fn check_raft(&self, problems: &mut Vec<String>) {
        let (election, heartbeat) = (self.raft.election_timeout, self.raft.heartbeat_interval);
        let written = humantime::format_duration;
        if heartbeat.is_zero() || heartbeat > bounds::heartbeat_interval_max(election) {
            problems.push(format!(
                "raft.heartbeat_interval {} must be above 0 and at most a fifth of \
                 raft.election_timeout {}: else one late heartbeat starts an election",
                written(heartbeat),
                written(election)
            ));
        }
    }

    fn check_sizes(&self, problems: &mut Vec<String>) {
        let limits = &self.limits;
        let segment_bytes_min = segment_bytes_min(limits.value_bytes_max.get());
        if self.storage.segment_bytes.get() < segment_bytes_min {
            problems.push(format!(
                "storage.segment_bytes {} is too small for limits.value_bytes_max {}: at least {}",
                self.storage.segment_bytes,
                limits.value_bytes_max,
                Size::bytes(segment_bytes_min)
            ));
        }
        if limits.budget_bytes.get() < bounds::budget_bytes_min(limits.value_bytes_max.get()) {
            problems.push(format!(
                "limits.budget_bytes {} is less than twice limits.value_bytes_max {}: one large \
                 value would block all other requests",
                limits.budget_bytes, limits.value_bytes_max
            ));
        }
        if limits.connections_max == 0 {
            problems.push("limits.connections_max is 0: no client could connect".to_owned());
        }
    }

    /// Checks the values whose bounds depend on no other setting.
    fn check_bounds(&self, problems: &mut Vec<String>) {
        let Settings { limits, storage, raft, placement, .. } = self;
        let sizes = [
            ("limits.key_bytes_max", limits.key_bytes_max, bounds::KEY_BYTES),
            ("limits.value_bytes_max", limits.value_bytes_max, bounds::VALUE_BYTES),
            ("limits.budget_bytes", limits.budget_bytes, bounds::BUDGET_BYTES),
            ("storage.segment_bytes", storage.segment_bytes, bounds::SEGMENT_BYTES),
            ("storage.disk_reserve", storage.disk_reserve, bounds::DISK_RESERVE_BYTES),
            (
                "storage.merged_memtable_bytes",
                storage.merged_memtable_bytes,
                bounds::MERGED_MEMTABLE_BYTES,
            ),
            ("storage.log_retain", storage.log_retain, bounds::LOG_RETAIN_BYTES),
            ("storage.snapshot_rate", storage.snapshot_rate, bounds::BYTES_PER_SECOND),
            ("storage.verify_rate", storage.verify_rate, bounds::BYTES_PER_SECOND),
        ];
        let automatic = [
            (
                "storage.memtable_bytes (0: by the machine's memory)",
                storage.memtable_bytes,
                bounds::MEMTABLE_BYTES,
            ),
            ("storage.cache_bytes", storage.cache_bytes, bounds::CACHE_BYTES),
        ];
        let given = automatic.into_iter().filter(|(_, size, _)| size.get() > 0);
        for (key, size, range) in sizes.into_iter().chain(given) {
            if !range.contains(&size.get()) {
                let [min, max] = [*range.start(), *range.end()].map(Size::bytes);
                problems.push(format!("{key} {size} is out of range: {min} to {max}"));
            }
        }
        for (key, time, bound) in [
            ("raft.election_timeout", raft.election_timeout, bounds::ELECTION_TIMEOUT),
            ("raft.clock_skew_max", raft.clock_skew_max, bounds::CLOCK_SKEW),
            ("storage.checkpoint_age", storage.checkpoint_age, bounds::CHECKPOINT_AGE),
            ("storage.disk_stall_max", storage.disk_stall_max, bounds::DISK_STALL),
            ("placement.load_period", placement.load_period, bounds::LOAD_PERIOD),
            ("placement.replace_after", placement.replace_after, bounds::REPLACE_AFTER),
        ] {
            problems.extend(bound.problem(key, time));
        }
        if placement.split_idle_percent > IDLE_PERCENT_MAX {
            problems.push(format!(
                "placement.split_idle_percent is out of range: 0 to {IDLE_PERCENT_MAX}"
            ));
        }
        if placement.zone.len() > ZONE_BYTES_MAX {
            problems.push(format!("placement.zone is too long: at most {ZONE_BYTES_MAX} bytes"));
        }
        let drift = raft.clock_drift_max;
        if drift > ClockDrift::MAX {
            let most = ClockDrift::MAX;
            problems.push(format!("raft.clock_drift_max {drift} is too much: at most {most}"));
        }
    }
}

/// True if `address` names a machine and a port.
fn is_dialable(address: &str) -> bool {
    split_address(address).is_some_and(|(host, port)| port != 0 && !is_unspecified(host))
}

/// True for `0.0.0.0` and `::`.
fn is_unspecified(host: &str) -> bool {
    host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
}

/// True if only this machine can reach `address`: its host is a loopback address or `localhost`.
///
/// Other names are not resolved, since their addresses may change.
pub fn is_loopback(address: &str) -> bool {
    match split_address(address) {
        Some((host, _)) => match host.parse::<IpAddr>() {
            Ok(ip) => ip.is_loopback(),
            Err(_) => host.eq_ignore_ascii_case("localhost"),
        },
        None => false,
    }
}
/// Checks the name of a cluster.
///
/// # Errors
///
/// A message with the rules for names, if `name` breaks them.
pub fn check_cluster_name(name: &str) -> Result<(), String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.chars().all(plain) {
        return Err(format!(
            "cluster_name `{name}` is not a name: 1 to {NAME_BYTES_MAX} of a-z A-Z 0-9 - _ ."
        ));
    }
    Ok(())
}
