//! The lifecycle of the StatefulSet in the Kubernetes manifests, with processes on loopback as its
//! pods: it is created, grows, and loses volumes. Pods get only the arguments and variables that
//! the manifests give them.

use super::packages::{Container, SETTINGS, await_code, create_secrets, pod, port, succeeds};
use crate::kit::{Process, eventually, free_addresses, run, such_that};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::PathBuf;
use tempfile::TempDir;

/// The pods 1 to 4, of which some run.
struct StatefulSet {
    running: BTreeMap<u64, Process>,
    /// The peer, Redis and admin address of each pod.
    addresses: BTreeMap<u64, [String; 3]>,
    /// Text substitutions that replace the platform's folders and host names by local ones.
    exchanged: Vec<(String, String)>,
    root: TempDir,
}

impl StatefulSet {
    fn new() -> StatefulSet {
        let root = tempfile::tempdir().unwrap();
        create_secrets(root.path());
        let addresses: BTreeMap<u64, [String; 3]> =
            (1..=4).map(|it| (it, free_addresses())).collect();
        let named = |host: &str| format!("{host}:{}", port("peer_addr"));
        let mut exchanged = vec![(SETTINGS.to_owned(), root.path().to_str().unwrap().to_owned())];
        for (ordinal, [peer, ..]) in &addresses {
            exchanged.push((named(&pod(*ordinal).host), peer.clone()));
        }
        // The name of the headless service stands for all pods.
        let all: Vec<&str> = addresses.values().map(|[peer, ..]| peer.as_str()).collect();
        exchanged.push((named(pod(1).host.split_once('.').unwrap().1), all.join(",")));
        StatefulSet { running: BTreeMap::new(), addresses, exchanged, root }
    }

    fn volume(&self, ordinal: u64) -> PathBuf {
        self.root.path().join(format!("pod{ordinal}"))
    }

    fn start(&mut self, ordinal: u64) {
        let (container, [peer, resp, admin]) = (pod(ordinal), &self.addresses[&ordinal]);
        let mut serve = container.command(&[], &self.exchanged);
        serve.args(&container.arguments).arg("--data-dir").arg(self.volume(ordinal));
        serve.args(["--peer-addr", peer, "--resp-addr", resp, "--admin-addr", admin]);
        self.running.insert(ordinal, Process::start(&mut serve));
    }

    /// Waits for the readiness probe of a pod.
    fn await_ready(&mut self, ordinal: u64) {
        eventually("the pod answers or has ended", || {
            let has_ended = self.running.get_mut(&ordinal).unwrap().has_ended();
            assert!(!has_ended, "pod {ordinal} has ended");
            crate::kit::http::get(&self.addresses[&ordinal][2], "/readyz?exclude=disk")
                .is_ok_and(|response| response.code == 200)
        });
    }

    fn lose_volume(&mut self, ordinal: u64) {
        self.running.remove(&ordinal);
        std::fs::remove_dir_all(self.volume(ordinal)).unwrap();
    }

    /// A command as `kubectl exec` runs it in a pod.
    fn exec(&self, ordinal: u64, arguments: &[&str]) -> std::process::Command {
        let (container, [_, resp, admin]): (Container, _) =
            (pod(ordinal), &self.addresses[&ordinal]);
        let mut command = container.command(arguments, &self.exchanged);
        command.env("FLOTILLA_RESP_ADDR", resp).env("FLOTILLA_ADMIN_ADDR", admin);
        command
    }

    /// The states of the nodes in the order of their ids, and the number of replicas that lost
    /// nodes still have.
    fn nodes(&self, ordinal: u64) -> Option<(Vec<String>, u64)> {
        let ended = run(&mut self.exec(ordinal, &["node", "list", "-o", "json"]));
        let list: Value = serde_json::from_str(&ended.stdout).ok()?;
        let nodes = list["nodes"].as_array().unwrap();
        let states = nodes.iter().map(|node| node["state"].as_str().unwrap().to_owned());
        let lost = nodes.iter().filter(|node| node["state"] == "lost");
        Some((states.collect(), lost.map(|node| node["replicas"].as_u64().unwrap()).sum()))
    }

    fn await_nodes(&self, ordinal: u64, states: &[&str]) {
        eventually(&format!("the nodes are {states:?}"), || {
            such_that(self.nodes(ordinal), |seen| {
                seen.as_ref().is_some_and(|(seen, lost)| seen == states && *lost == 0)
            })
        });
    }

    fn assert_has_key(&self, ordinal: u64) {
        assert_eq!(succeeds(&mut self.exec(ordinal, &["get", "greeting"])).trim(), "hello");
    }

    /// Three pods that are ready and have a key.
    fn with_key() -> StatefulSet {
        let mut set = StatefulSet::new();
        (1..=3).for_each(|ordinal| set.start(ordinal));
        (1..=3).for_each(|ordinal| set.await_ready(ordinal));
        // A founder can be replaced only after all founders have agreed on the data format.
        for pod in set.running.values() {
            pod.await_log("all members are marked");
        }
        succeeds(&mut set.exec(1, &["put", "greeting", "hello"]));
        set
    }
}

#[test]
#[ignore = "slow"]
fn pods_are_added_and_return_without_their_volumes() {
    let mut set = StatefulSet::with_key();
    set.start(4);
    set.await_ready(4);
    set.await_nodes(4, &["member"; 4]);
    set.assert_has_key(4);

    // The first founder must not create a second cluster when it loses its volume. A pod that
    // joined later can be replaced too.
    set.lose_volume(1);
    set.start(1);
    set.await_ready(1);
    set.await_nodes(1, &["lost", "member", "member", "member", "member"]);
    set.lose_volume(4);
    set.start(4);
    set.await_ready(4);
    set.await_nodes(4, &["lost", "member", "member", "lost", "member", "member"]);

    set.running.clear();
    (1..=4).for_each(|ordinal| set.start(ordinal));
    (1..=4).for_each(|ordinal| set.await_ready(ordinal));
    set.await_nodes(1, &["lost", "member", "member", "lost", "member", "member"]);
    set.assert_has_key(1);
}

#[test]
fn a_pod_without_its_volume_waits_until_the_others_have_a_majority() {
    let mut set = StatefulSet::with_key();
    set.running.clear();
    set.lose_volume(2);
    // Pod 2 cannot know that a cluster exists, and waits for the other founders.
    set.start(2);
    set.running[&2].await_log("waits for other nodes");
    let status = |set: &StatefulSet| run(&mut set.exec(2, &["status"])).stdout;
    assert!(status(&set).starts_with("Not bootstrapped yet"), "{}", status(&set));
    set.start(3);
    set.running[&2].await_log("cannot join yet");
    assert!(status(&set).starts_with("Joining"), "{}", status(&set));
    await_code(&set.addresses[&2][2], "/readyz", 503);
    set.start(1);
    set.await_ready(2);
    set.await_nodes(2, &["member", "lost", "member", "member"]);
    set.assert_has_key(2);
}
