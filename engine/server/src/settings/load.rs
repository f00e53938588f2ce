//! Merges defaults, file, environment and flags, and records the origin of each value.
//!
//! Each value is first parsed on its own, so that an error can name its origin. Accidental spaces and
//! quotes around a value are removed ([`unquoted`]), except from split keys, which may contain anything but
//! line ends. Then the `config` crate merges the layers. It converts almost anything to numbers, so it only
//! gets values that were parsed before.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use config::builder::DefaultState;
use config::{Config, ConfigBuilder};

use super::check::Invalid;
use super::data_dir::data_dir;
use super::error::SettingsError;
use super::file;
use super::keys::{Variable, example, flag_of, variable_of};
use super::ports::{ADMIN_PORT, PEER_PORT, RESP_PORT};
use super::typed::{address, unquoted, visible};
use super::values::{Given, KEYS, Settings};
use flotilla_engine::host::Owner;
use flotilla_engine::{ClockDrift, ReadMode};

/// The keys whose default values mean something else when they are written down.
const LOG_RETAIN: &str = "storage.log_retain";
const SPLIT_BYTES: &str = "placement.split_bytes";

/// The inputs of [`load`] in ascending order of precedence; the defaults come before all of them.
#[derive(Debug, Clone, Default)]
pub struct Layers {
    /// The file given by flag. `None`: the file that the variable `FLOTILLA_CONFIG` names, if any.
    pub file: Option<PathBuf>,
    /// Environment variables. Those without the prefix `FLOTILLA_` are ignored; case does not matter.
    pub environment: Vec<(String, String)>,
    /// Keys with their sections, and the values that flags gave them.
    pub flags: Vec<(&'static str, String)>,
}

/// The origin of a value.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// The built-in default.
    Default,
    /// The data directory, which belongs to a node already.
    Directory(PathBuf),
    /// The configuration file.
    File(PathBuf),
    /// The environment variable.
    Environment(String),
    /// The command line flag.
    Flag(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => f.write_str("default"),
            Origin::Directory(path) => write!(f, "data directory {}", path.display()),
            Origin::File(path) => write!(f, "file {}", path.display()),
            Origin::Environment(name) => write!(f, "environment {name}"),
            Origin::Flag(flag) => write!(f, "flag {flag}"),
        }
    }
}

/// Settings with the origins of their values.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Loaded {
    /// The resulting settings. [`Settings::check`] found no problem.
    pub settings: Settings,
    /// The origin of each key's value.
    pub origins: BTreeMap<&'static str, Origin>,
    /// `FLOTILLA_…` variables without effect, to be reported at the start: their names are unknown, or
    /// another spelling of the same variable takes precedence.
    pub ignored_variables: Vec<String>,
    /// Other notes to be reported at the start.
    pub notes: Vec<String>,
}

/// Merges the layers and checks the result.
///
/// # Errors
///
/// [`SettingsError`] with the first invalid value, or with all contradictions.
pub fn load(layers: &Layers) -> Result<Loaded, SettingsError> {
    let (variables, ignored_variables) = variables(&layers.environment);
    let mut given = MergedLayers::default();
    let named = variables.iter().find(|(about, ..)| *about == Variable::File);
    let named = named.map(|(_, _, path)| existing(path));
    let mut notes = Vec::new();
    if let Some(path) = layers.file.clone().or(named) {
        let set = file::read(&path)?;
        if set.is_empty() {
            // An empty file may be the result of a failed copy, and with the defaults a different
            // node would start.
            notes.push(format!("the configuration file {} sets nothing", path.display()));
        }
        for (key, value) in set {
            given.set(key, value, Origin::File(path.clone()))?;
        }
    }
    for (about, name, value) in variables {
        if let Variable::Key(key) = about {
            given.set(key, value.into(), Origin::Environment(name.to_owned()))?;
        }
    }
    for (key, value) in &layers.flags {
        given.set(key, value.as_str().into(), Origin::Flag(flag_of(key)))?;
    }

    // Each value is valid, so that only contradictions are left.
    let mut settings =
        given.settings().map_err(|error| Invalid { problems: vec![error.to_string()] })?;
    if let Some((written @ toml::Value::String(text), origin)) = given.values.get("data_dir") {
        let (path, note) =
            data_dir(text).map_err(|message| refusal(origin, "data_dir", written, &message))?;
        settings.data_dir = path;
        notes.extend(note);
    }
    settings.storage.log_retain_given = Given(given.values.contains_key(LOG_RETAIN));
    settings.placement.split_bytes_given = Given(given.values.contains_key(SPLIT_BYTES));
    notes.extend(quoted_keys(&settings.split_at));
    notes.extend(low_drift(&settings));
    let origin = |key| given.values.get(key).map_or(Origin::Default, |(_, origin)| origin.clone());
    let mut origins: BTreeMap<_, _> = KEYS.iter().map(|key| (*key, origin(*key))).collect();
    // Damage is reported when the directory is opened.
    let owner = Owner::of(&settings.data_dir).ok().flatten();
    if let Some(owner) = owner
        && origins["node_id"] == Origin::Default
    {
        settings.node_id = owner.node.0;
        origins.insert("node_id", Origin::Directory(settings.data_dir.clone()));
    }
    complete_addresses(&mut settings);
    check(&settings, owner, &origins["node_id"])?;
    Ok(Loaded { settings, origins, ignored_variables, notes })
}

/// A note if leases allow for less drift than NTP causes. The sample file of releases up to 0.2.2 sets such a bound.
fn low_drift(settings: &Settings) -> Option<String> {
    const CHRONY_SLEW: ClockDrift = ClockDrift::from_ppm(83_334);
    let drift = settings.raft.clock_drift_max;
    (settings.raft.reads == ReadMode::Lease && drift < CHRONY_SLEW).then(|| {
        format!(
            "raft.clock_drift_max is {drift}, but chrony slews a clock by up to 8.33%, and reads can be stale \
             meanwhile: remove the setting, unless NTP is limited to that rate on all nodes"
        )
    })
}

/// Checks the settings for contradictions, taking the data directory's owner into account: the
/// command line with which a node has joined stays valid for later starts.
fn check(settings: &Settings, owner: Option<Owner>, node_id: &Origin) -> Result<(), Invalid> {
    if owner.is_some() {
        return Settings { join: Vec::new(), ..settings.clone() }.check();
    }
    let mut problems = settings.check().err().map_or_else(Vec::new, |invalid| invalid.problems);
    if !settings.founders.is_empty() && *node_id != Origin::Default {
        problems.push(format!(
            "node_id is {} ({node_id}), but with founders a node finds its id by itself: leave node_id out",
            settings.node_id
        ));
    } else if !settings.join.is_empty() && *node_id != Origin::Default {
        problems.push(format!(
            "node_id is {} ({node_id}), but a node that joins a cluster gets its id there: leave node_id out",
            settings.node_id
        ));
    }
    if problems.is_empty() { Ok(()) } else { Err(Invalid { problems }) }
}

/// Values of the layers that were merged so far; later layers replace those of earlier ones.
#[derive(Default)]
struct MergedLayers {
    layers: ConfigBuilder<DefaultState>,
    /// Each value as written, with its origin.
    values: BTreeMap<&'static str, (toml::Value, Origin)>,
}

impl MergedLayers {
    fn set(
        &mut self,
        key: &'static str,
        written: toml::Value,
        origin: Origin,
    ) -> Result<(), SettingsError> {
        let value = match &written {
            // Keep `data_dir` as written: its interpretation depends on what is on the disk.
            toml::Value::String(_) if key == "data_dir" => written.clone(),
            toml::Value::String(text) => meant(key, text).into(),
            other => other.clone(),
        };
        alone(key, &value).map_err(|message| refusal(&origin, key, &written, &message))?;
        let layers = std::mem::take(&mut self.layers).set_override(key, plain(&value));
        self.layers = layers.map_err(|error| Invalid { problems: vec![error.to_string()] })?;
        self.values.insert(key, (value, origin));
        Ok(())
    }

    fn settings(&self) -> Result<Settings, config::ConfigError> {
        self.layers.clone().build().and_then(Config::try_deserialize)
    }
}

/// Parses a single value by the type of its key.
fn alone(key: &str, value: &toml::Value) -> Result<(), String> {
    let (section, name) = key.split_once('.').unwrap_or(("", key));
    let mut table = toml::Table::from_iter([(name.to_owned(), value.clone())]);
    if !section.is_empty() {
        table = toml::Table::from_iter([(section.to_owned(), table.into())]);
    }
    let read: Result<Settings, toml::de::Error> = table.try_into();
    read.map(drop).map_err(|error| error.message().to_owned())
}

/// Converts a value for the `config` crate.
fn plain(value: &toml::Value) -> config::Value {
    match value {
        toml::Value::String(text) => text.as_str().into(),
        toml::Value::Integer(number) => (*number).into(),
        toml::Value::Float(number) => (*number).into(),
        toml::Value::Boolean(on) => (*on).into(),
        toml::Value::Datetime(time) => time.to_string().into(),
        toml::Value::Array(items) => items.iter().map(plain).collect::<Vec<_>>().into(),
        toml::Value::Table(table) => {
            let entries = table.iter().map(|(name, value)| (name.clone(), plain(value)));
            entries.collect::<config::Map<_, _>>().into()
        }
    }
}

/// The error for an invalid value, with an example of a valid one.
fn refusal(origin: &Origin, key: &str, written: &toml::Value, message: &str) -> SettingsError {
    let example = example(key);
    let value = written.as_str().map_or_else(|| written.to_string(), str::to_owned);
    match origin {
        Origin::Environment(variable) => {
            let message = format!("{message}; for example {}={example}", variable_of(key));
            SettingsError::Variable { variable: variable.clone(), value, message }
        }
        Origin::Flag(flag) => {
            let message = format!("{message}; for example {flag} {example}");
            SettingsError::Flag { flag: flag.clone(), value, message }
        }
        Origin::File(path) => {
            let (name, value) =
                (key.rsplit('.').next().unwrap_or(key), visible(&written.to_string()));
            let example = toml::Value::from(example);
            let message = format!("{key} = {value}: {message}; for example {name} = {example}");
            SettingsError::File { path: path.clone(), message }
        }
        Origin::Default | Origin::Directory(_) => {
            unreachable!("defaults are valid, as a test ensures")
        }
    }
}

/// The variables that set something, without duplicates, as `(meaning, name, value)`, and the names of
/// those without effect. Of several spellings the documented one takes precedence.
fn variables(environment: &[(String, String)]) -> (Vec<(Variable, &str, &str)>, Vec<String>) {
    let mut found: Vec<_> = environment
        .iter()
        .filter_map(|(name, value)| Some((Variable::named(name)?, name.as_str(), value.as_str())))
        .filter(|(about, _, value)| !is_unset(*about, value))
        .collect();
    found.sort_by_key(|(about, name, _)| {
        (*about, about.documented().as_deref() != Some(*name), *name)
    });
    let mut ignored = Vec::new();
    let mut set: Vec<(Variable, &str, &str)> = Vec::new();
    for (about, name, value) in found {
        if about == Variable::Unknown || set.last().is_some_and(|(last, ..)| *last == about) {
            ignored.push(name.to_owned());
        } else {
            set.push((about, name, value));
        }
    }
    ignored.sort_unstable();
    (set, ignored)
}

/// True if an empty value means that the variable is not set, as in Compose files. An empty `data_dir` or
/// `cluster_name` is refused later instead: the default would store the data in an unexpected place.
fn is_unset(about: Variable, value: &str) -> bool {
    const MAY_BE_EMPTY: [&str; 6] =
        ["data_dir", "cluster_name", "peer_addr", "peers", "join", "split_at"];
    let takes_nothing = match about {
        Variable::Unknown => true,
        Variable::Key(key) => MAY_BE_EMPTY.contains(&key),
        Variable::File => false,
    };
    !takes_nothing && unquoted(value).is_empty()
}

/// The value of `text` for `key`, without accidental quotes and spaces.
fn meant<'a>(key: &str, text: &'a str) -> &'a str {
    match key {
        "split_at" => text.trim_end_matches(['\r', '\n']),
        _ => unquoted(text),
    }
}

/// The file at `path`: as written if it exists, else without accidental quotes.
fn existing(path: &str) -> PathBuf {
    let literal = PathBuf::from(path);
    if literal.exists() { literal } else { PathBuf::from(unquoted(path)) }
}

/// A note about quotes in split keys. They are kept, since existing clusters may have such keys, but quotes
/// around a whole list are probably a mistake.
fn quoted_keys(keys: &[String]) -> Option<String> {
    let [first, .., last] = keys else { return None };
    let is_around =
        |quote: char| first.starts_with(quote) && !first.ends_with(quote) && last.ends_with(quote);
    let note = || {
        format!(
            "split_at: the quotes in `{first}` and `{last}` are part of these keys: was that meant?"
        )
    };
    (is_around('"') || is_around('\'')).then(note)
}

/// Adds missing ports to addresses. Invalid addresses are left for [`Settings::check`].
fn complete_addresses(settings: &mut Settings) {
    let listed = settings.peers.get(settings.node_id).and_then(|own| own.rsplit_once(':'));
    let peer_port = listed.and_then(|(_, port)| port.parse().ok()).unwrap_or(PEER_PORT);
    if !settings.resp_announce.is_empty()
        && let port = settings.resp_addr.rsplit_once(':').and_then(|(_, port)| port.parse().ok())
        && let Ok(address) = address(&settings.resp_announce, port.unwrap_or(RESP_PORT))
    {
        settings.resp_announce = address;
    }
    let listening = settings.peer_addr.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    for (text, port) in [
        (&mut settings.peer_announce, listening.unwrap_or(PEER_PORT)),
        (&mut settings.peer_addr, peer_port),
        (&mut settings.resp_addr, RESP_PORT),
        (&mut settings.admin_addr, ADMIN_PORT),
    ] {
        if let Ok(address) = address(text, port) {
            *text = address;
        }
    }
}

impl Loaded {
    /// Formats the settings as TOML, each line with its origin as a comment. Reading the result as a file
    /// gives the same settings, but sets `placement.split_bytes`, which then no longer grows.
    pub fn to_toml(&self) -> String {
        let mut text = String::new();
        let mut section = "";
        for (key, value) in self.settings.values() {
            let (table, name) = key.rsplit_once('.').unwrap_or(("", key));
            if table != section {
                text.push_str(&format!("\n[{table}]\n"));
                section = table;
            }
            let grows = key == SPLIT_BYTES && !self.settings.placement.is_split_bytes_set()
                || key == LOG_RETAIN && !self.settings.storage.is_log_retain_set();
            let note =
                if grows { "; grows with the data unless this line is in a file" } else { "" };
            let line = match value {
                Some(value) => format!("{name} = {value}"),
                None => format!("# {name} is not set"),
            };
            text.push_str(&format!("{line:<40} # {}{note}\n", self.origins[key]));
        }
        text
    }
}

impl Settings {
    /// All keys with their values in TOML notation; `None` if a key is not set.
    pub(crate) fn values(&self) -> Vec<(&'static str, Option<String>)> {
        let table =
            toml::Value::try_from(self).expect("settings are plain data that TOML can hold");
        let find = |key: &str| {
            key.split('.').try_fold(&table, |value, part| value.get(part)).map(ToString::to_string)
        };
        KEYS.iter().map(|key| (*key, find(key))).collect()
    }
}
