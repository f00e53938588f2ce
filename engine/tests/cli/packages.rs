//! The nodes that the compose file and the Kubernetes manifests describe, as processes on loopback.
//!
//! Arguments, variables and probes come from those files. Only the folders and the addresses are
//! replaced.

use crate::kit::{Process, eventually, flotilla, free_addresses, http, run, such_that};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;
use serde_yaml_ng::Value;

/// The folder of the image for settings and secrets.
pub(super) const SETTINGS: &str = "/etc/flotilla";

fn config(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../configs").join(name)
}

fn documents(name: &str) -> Vec<Value> {
    let parse = |text| {
        let mut document: Value = serde_yaml_ng::from_str(text).unwrap();
        // Apply YAML merge keys (`<<`) once for each level of nesting.
        (0..2).for_each(|_| document.apply_merge().unwrap());
        document
    };
    std::fs::read_to_string(config(name)).unwrap().split("\n---\n").map(parse).collect()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value:?} is no text")).to_owned()
}

fn list(value: &Value) -> &[Value] {
    value.as_sequence().unwrap_or_else(|| panic!("{value:?} is no list"))
}

/// The port of the image for `key`, such as `peer_addr`.
pub(super) fn port(key: &str) -> u64 {
    let settings = std::fs::read_to_string(config("docker/flotilla.toml")).unwrap();
    let settings: toml::Table = settings.parse().unwrap();
    settings[key].as_str().unwrap().strip_prefix("0.0.0.0:").unwrap().parse().unwrap()
}

/// One container of the image.
pub(super) struct Container {
    /// The host name by which other containers reach this one.
    pub(super) host: String,
    pub(super) arguments: Vec<String>,
    variables: Vec<(String, String)>,
}

impl Container {
    /// A `flotilla` command with these arguments and the container's variables, after applying the
    /// substitutions in `exchanged`.
    pub(super) fn command(&self, arguments: &[&str], exchanged: &[(String, String)]) -> Command {
        let mut command = flotilla(arguments);
        command.env("FLOTILLA_CONFIG", config("docker/flotilla.toml"));
        for (name, value) in &self.variables {
            let exchange = |value: String, (from, to): &(String, String)| value.replace(from, to);
            command.env(name, exchanged.iter().fold(value.clone(), exchange));
        }
        command
    }
}

pub(super) fn succeeds(command: &mut Command) -> String {
    let ended = run(command);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert!(!ended.stderr.contains("FLOTILLA_"), "a variable is unknown: {ended:?}");
    ended.stdout
}

pub(super) fn await_code(admin: &str, path: &str, code: u16) {
    eventually(&format!("{path} returns {code}"), || {
        let seen =
            http::get(admin, path).map(|response| response.code).map_err(|error| error.kind());
        such_that(seen, |seen| *seen == Ok(code)).map(drop)
    });
}

/// Starts the containers with `root` as their folder of settings, and uses them as one protected cluster.
fn check_cluster(containers: &[Container], root: &Path, live: &str, ready: &str) {
    let mut exchanged = vec![(SETTINGS.to_owned(), root.to_str().unwrap().to_owned())];
    for container in containers {
        let (serve, flags) = container.arguments.split_first().unwrap();
        assert_eq!(serve, "serve");
        succeeds(container.command(&["config", "check"], &exchanged).args(flags));
    }
    let addresses: Vec<[String; 3]> = containers.iter().map(|_| free_addresses()).collect();
    for (container, [peer, ..]) in containers.iter().zip(&addresses) {
        let named = format!("{}:{}", container.host, port("peer_addr"));
        assert!(container.variables.iter().any(|(_, value)| value.contains(&named)), "{named}");
        exchanged.push((named, peer.clone()));
    }
    if let Some((_, service)) = containers[0].host.split_once('.') {
        // The name of a headless service stands for all pods.
        let all: Vec<&str> = addresses.iter().map(|[peer, ..]| peer.as_str()).collect();
        exchanged.push((format!("{service}:{}", port("peer_addr")), all.join(",")));
    }
    let mut nodes = Vec::new();
    for (container, [peer, resp, admin]) in containers.iter().zip(&addresses) {
        let mut serve = container.command(&[], &exchanged);
        serve.args(&container.arguments).arg("--data-dir").arg(root.join(&container.host));
        serve.args(["--peer-addr", peer, "--resp-addr", resp, "--admin-addr", admin]);
        nodes.push(Process::start(&mut serve));
        // The liveness probe must succeed while a node waits for its peers, or the node would be
        // restarted.
        await_code(admin, live, 200);
        if nodes.len() == 1 {
            await_code(admin, ready, 503);
        }
    }
    addresses.iter().for_each(|[.., admin]| await_code(admin, ready, 200));

    let client = |arguments: &[&str]| containers[0].command(arguments, &exchanged);
    let (first, last) = (&addresses[0][1], &addresses[2][1]);
    succeeds(&mut client(&["put", "--addr", first, "greeting", "hello"]));
    let mut read = client(&["get", "--addr", last, "greeting"]);
    assert_eq!(succeeds(&mut read).trim(), "hello");
    assert_ne!(run(read.env_remove("FLOTILLA_PASSWORD_FILE")).code, Some(0));
    nodes.iter().for_each(|node| node.signal(Signal::TERM));
    nodes.into_iter().for_each(|node| assert_eq!(node.wait().code, Some(0)));
}

/// Runs the script with which the compose file creates certificates and the password.
pub(super) fn create_secrets(root: &Path) {
    let service = &documents("docker/compose.yaml")[0]["services"]["certs"];
    assert_eq!(service["working_dir"], SETTINGS);
    let mut words = list(&service["entrypoint"]).iter().chain(list(&service["command"])).map(text);
    let folder = Path::new(env!("CARGO_BIN_EXE_flotilla")).parent().unwrap();
    let path = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap());
    let mut script = Command::new(words.next().unwrap());
    succeeds(script.args(words).current_dir(root).env_clear().env("PATH", path));
}

#[test]
fn the_services_of_the_compose_file_are_a_protected_cluster() {
    let root = tempfile::tempdir().unwrap();
    let secrets = || {
        create_secrets(root.path());
        let read = |name| std::fs::read(root.path().join("certs").join(name)).unwrap();
        ["password", "tls.crt", "ca.crt"].map(read)
    };
    let first = secrets();
    assert!(first[0].len() > 32 && secrets() == first, "a later start keeps them");

    let services = &documents("docker/compose.yaml")[0]["services"];
    let containers = ["node1", "node2", "node3"].map(|name| {
        let variables = services[name]["environment"].as_mapping().unwrap();
        Container {
            host: name.to_owned(),
            arguments: list(&services[name]["command"]).iter().map(text).collect(),
            variables: variables.iter().map(|(name, value)| (text(name), text(value))).collect(),
        }
    });
    let path_in = |probe: &str| {
        let (_, path) = probe.split_once(&format!("127.0.0.1:{}", port("admin_addr"))).unwrap();
        path.split('"').next().unwrap().to_owned()
    };
    let live = path_in(&std::fs::read_to_string(config("docker/Dockerfile")).unwrap());
    let ready = path_in(&text(list(&services["node1"]["healthcheck"]["test"]).last().unwrap()));
    check_cluster(&containers, root.path(), &live, &ready);
}

fn stateful_set() -> Value {
    let mut documents = documents("kubernetes/flotilla.yaml").into_iter();
    documents.find(|document| document["kind"] == "StatefulSet").unwrap()
}

/// The container of a pod in the namespace `default`. Pod 4 shares its zone with pod 1.
pub(super) fn pod(ordinal: u64) -> Container {
    let set = stateful_set();
    let container = &set["spec"]["template"]["spec"]["containers"][0];
    let name = format!("{}-{ordinal}", text(&set["metadata"]["name"]));
    let mut variables: Vec<(String, String)> = Vec::new();
    for variable in list(&container["env"]) {
        let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
            Some("metadata.name") => name.clone(),
            Some("metadata.namespace") => "default".to_owned(),
            Some("metadata.labels['topology.kubernetes.io/zone']") => format!("z{}", ordinal % 3),
            _ => variables.iter().fold(text(&variable["value"]), |value, (earlier, its_value)| {
                value.replace(&format!("$({earlier})"), its_value)
            }),
        };
        variables.push((text(&variable["name"]), value));
    }
    Container {
        host: format!("{name}.{}.default.svc", text(&set["spec"]["serviceName"])),
        arguments: list(&container["args"]).iter().map(text).collect(),
        variables,
    }
}

#[test]
fn the_pods_of_the_stateful_set_are_a_protected_cluster() {
    let spec = &stateful_set()["spec"];
    let container = &spec["template"]["spec"]["containers"][0];
    assert_eq!(container["image"], concat!("localhost/flotilla:", env!("CARGO_PKG_VERSION")));
    assert_eq!(spec["updateStrategy"]["type"], "OnDelete", "a rolling update can take a majority");
    let ports = list(&container["ports"]).iter().map(|port| port["containerPort"].as_u64());
    assert!(ports.eq(["resp_addr", "peer_addr", "admin_addr"].map(|key| Some(port(key)))));

    let ordinals = spec["ordinals"]["start"].as_u64().unwrap()..;
    let pods: Vec<_> =
        ordinals.take(spec["replicas"].as_u64().unwrap() as usize).map(pod).collect();
    let root = tempfile::tempdir().unwrap();
    create_secrets(root.path());
    let path = |probe: &str| text(&container[probe]["httpGet"]["path"]);
    check_cluster(&pods, root.path(), &path("livenessProbe"), &path("readinessProbe"));
}
