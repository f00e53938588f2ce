//! Parses `--target`.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use flotilla::settings::typed;

use super::Target;
use super::embedded::EmbeddedTarget;
use super::etcd::Etcd;
use super::fjall::Fjall;
use super::nats::Nats;
use super::redb::Redb;
use super::resp::{Dialect, RespTarget};

/// A target as written in `--target`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TargetSpec {
    /// `embedded:N[:DIR]`: the engine in this process, with N replicas; without DIR in a fresh directory.
    Embedded {
        /// Number of replicas, 1 to 9.
        replicas: u64,
        /// The data directory, which is kept afterwards; `None` for a temporary one.
        directory: Option<PathBuf>,
    },
    /// `resp://HOST:PORT[,…]`: Flotilla over the Redis protocol.
    Resp(Vec<String>),
    /// `redis://HOST:PORT[,…]`: a Redis.
    Redis(Vec<String>),
    /// `etcd://HOST:PORT[,…]`.
    Etcd(Vec<String>),
    /// `nats://HOST:PORT[,…]`: a key-value bucket of JetStream.
    Nats(Vec<String>),
    /// `redb:[DIR]`: redb in this process; without DIR in a fresh directory.
    Redb(Option<PathBuf>),
    /// `fjall:[DIR]`: fjall in this process; without DIR in a fresh directory.
    Fjall(Option<PathBuf>),
}

/// Options that are not part of the target's text.
#[derive(Clone, Debug, Default)]
pub struct OpenOptions {
    /// The parent of new directories; by default the system's temporary directory.
    pub directory: Option<PathBuf>,
    /// Number of shards of an embedded engine; by default one.
    pub shards: Option<u32>,
    /// Processes of running servers, for measurements of their costs.
    pub processes: Vec<u32>,
}

impl TargetSpec {
    /// Opens an embedded store, or connects to running servers.
    ///
    /// # Errors
    ///
    /// If the store does not open or the servers do not reply.
    pub async fn open(&self, options: &OpenOptions) -> anyhow::Result<Arc<dyn Target>> {
        let processes = || options.processes.clone();
        let resp = |dialect, hosts| RespTarget::open(dialect, hosts, processes());
        Ok(match self {
            TargetSpec::Embedded { replicas, directory: Some(directory) } => {
                Arc::new(EmbeddedTarget::open(*replicas, options.shards, directory).await?)
            }
            TargetSpec::Embedded { replicas, directory: None } => {
                let directory = options.directory.as_deref();
                Arc::new(EmbeddedTarget::fresh(*replicas, options.shards, directory).await?)
            }
            TargetSpec::Resp(hosts) => Arc::new(resp(Dialect::Flotilla, hosts).await?),
            TargetSpec::Redis(hosts) => Arc::new(resp(Dialect::Redis, hosts).await?),
            TargetSpec::Etcd(hosts) => Arc::new(Etcd::open(hosts, processes()).await?),
            TargetSpec::Nats(hosts) => Arc::new(Nats::open(hosts, processes()).await?),
            TargetSpec::Redb(Some(directory)) => Arc::new(Redb::open(directory)?),
            TargetSpec::Redb(None) => Arc::new(Redb::fresh(options.directory.as_deref())?),
            TargetSpec::Fjall(Some(directory)) => Arc::new(Fjall::open(directory)?),
            TargetSpec::Fjall(None) => Arc::new(Fjall::fresh(options.directory.as_deref())?),
        })
    }
}

impl FromStr for TargetSpec {
    type Err = String;

    fn from_str(text: &str) -> Result<TargetSpec, String> {
        const FORMS: &str = "write embedded:1, embedded:3, embedded:1:DIR, resp://HOST:PORT[,HOST:PORT…], redis://…, etcd://…, \
             nats://…, redb:[DIR] or fjall:[DIR]";
        let wrong = |why: &str| Err(format!("`{text}` is not a target: {why}; {FORMS}"));
        let Some((kind, rest)) = text.trim().split_once(':') else {
            return wrong("there is no colon");
        };
        // A missing port means the store's default port.
        let hosts = |port| -> Result<Vec<String>, String> {
            let listed = rest.strip_prefix("//").unwrap_or("");
            let hosts = typed::addresses(listed.trim_end_matches('/'), port);
            let is_open = |host: &String| !host.ends_with(":0");
            match hosts {
                Ok(hosts) if hosts.iter().all(is_open) => Ok(hosts),
                _ => Err(format!(
                    "`{text}` is not a target: `{listed}` is no HOST:PORT[,…]; {FORMS}"
                )),
            }
        };
        let directory = || (!rest.is_empty()).then(|| PathBuf::from(rest));
        Ok(match kind.to_ascii_lowercase().as_str() {
            "embedded" => {
                let (replicas, directory) = rest.split_once(':').unwrap_or((rest, ""));
                let directory = (!directory.is_empty()).then(|| PathBuf::from(directory));
                match replicas.parse() {
                    Ok(replicas @ 1..=9) => TargetSpec::Embedded { replicas, directory },
                    _ => return wrong("an embedded engine has 1 to 9 replicas"),
                }
            }
            "resp" => TargetSpec::Resp(hosts(7001)?),
            "redis" => TargetSpec::Redis(hosts(6379)?),
            "etcd" => TargetSpec::Etcd(hosts(2379)?),
            "nats" => TargetSpec::Nats(hosts(4222)?),
            "redb" => TargetSpec::Redb(directory()),
            "fjall" => TargetSpec::Fjall(directory()),
            _ => return wrong("unknown kind of store"),
        })
    }
}

impl fmt::Display for TargetSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let directory = |path: &Option<PathBuf>| {
            path.as_ref().map_or_else(String::new, |path| path.display().to_string())
        };
        match self {
            TargetSpec::Embedded { replicas, directory: None } => write!(f, "embedded:{replicas}"),
            TargetSpec::Embedded { replicas, directory: Some(path) } => {
                write!(f, "embedded:{replicas}:{}", path.display())
            }
            TargetSpec::Resp(hosts) => write!(f, "resp://{}", hosts.join(",")),
            TargetSpec::Redis(hosts) => write!(f, "redis://{}", hosts.join(",")),
            TargetSpec::Etcd(hosts) => write!(f, "etcd://{}", hosts.join(",")),
            TargetSpec::Nats(hosts) => write!(f, "nats://{}", hosts.join(",")),
            TargetSpec::Redb(path) => write!(f, "redb:{}", directory(path)),
            TargetSpec::Fjall(path) => write!(f, "fjall:{}", directory(path)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_parsed_and_printed_alike() {
        for text in [
            "embedded:1",
            "embedded:3:/data/keys",
            "embedded:3",
            "resp://127.0.0.1:7001,127.0.0.1:7002",
            "redis://localhost:6379",
            "etcd://127.0.0.1:2379",
            "nats://127.0.0.1:4222",
            "redb:",
            "redb:/data/x",
            "fjall:",
        ] {
            assert_eq!(text.parse::<TargetSpec>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn spaces_capitals_and_commas_at_the_end_change_nothing() {
        for (text, meant) in [
            ("resp://127.0.0.1:7001, 127.0.0.1:7002,", "resp://127.0.0.1:7001,127.0.0.1:7002"),
            ("Redis://localhost/ ", "redis://localhost:6379"),
            ("etcd://127.0.0.1", "etcd://127.0.0.1:2379"),
        ] {
            assert_eq!(text.parse::<TargetSpec>().unwrap().to_string(), meant);
        }
    }

    #[test]
    fn an_invalid_target_is_refused_with_a_list_of_the_forms() {
        for text in [
            "",
            "embedded",
            "embedded:0",
            "embedded:x",
            "resp://",
            "resp:1.2.3.4:5",
            "redis://a",
            "mysql://a:1",
        ] {
            let error = text.parse::<TargetSpec>().unwrap_err();
            assert!(error.contains("embedded:1"), "{error}");
        }
    }
}
