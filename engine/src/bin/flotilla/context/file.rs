//! The contexts file: a name, the addresses and the login of each cluster. It never contains a
//! password.
//!
//! Invariant: the file is replaced atomically, and concurrent changes are serialized.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use flotilla::server::process::Failure;
use flotilla::settings::typed;
use flotilla_storage::fs::{FileSystem, RealFs, rename_durably};
use serde::{Deserialize, Deserializer, Serialize, de};

/// Maximum size of the contexts file, enough for thousands of contexts.
const BYTES_MAX: u64 = 1 << 20;

/// The contents of the contexts file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Contexts {
    /// The context that commands use if they name none.
    pub current: Option<String>,
    #[serde(default)]
    pub contexts: BTreeMap<String, Context>,
}

/// The addresses and login of one cluster, unparsed, as written in the contexts file.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Context {
    #[serde(default, deserialize_with = "list", skip_serializing_if = "Vec::is_empty")]
    pub admin_addr: Vec<String>,
    #[serde(alias = "addr")]
    pub resp_addr: Option<String>,
    pub certs: Option<String>,
    pub user: Option<String>,
    pub password_file: Option<String>,
}

/// Deserializes a list of addresses, or a single string in the flag's syntax.
fn list<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    match toml::Value::deserialize(deserializer)? {
        toml::Value::String(text) => Ok(vec![text]),
        other => other.try_into().map_err(|_| de::Error::custom("write [\"host:port\", …]")),
    }
}

/// The location of the contexts file.
pub struct ContextFile {
    pub path: PathBuf,
    /// True if the path comes from `FLOTILLA_CONTEXT_FILE`.
    pub is_named: bool,
}

fn path_in(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).filter(|value| !value.is_empty()).map(PathBuf::from)
}

impl ContextFile {
    /// Locates the contexts file. `None` if the environment names neither the file nor a home or
    /// configuration folder.
    pub fn find() -> Option<ContextFile> {
        if let Some(path) = path_in("FLOTILLA_CONTEXT_FILE") {
            return Some(ContextFile { path, is_named: true });
        }
        // The XDG specification says to ignore relative paths.
        let folder = path_in("XDG_CONFIG_HOME").filter(|folder| folder.is_absolute());
        let folder = folder.or_else(|| Some(path_in("HOME")?.join(".config")))?;
        Some(ContextFile { path: folder.join("flotilla/contexts.toml"), is_named: false })
    }

    /// Reads the contexts. There are none if the file is absent, or its folder belongs to another
    /// user, as under `sudo -u`.
    pub fn read(&self) -> Result<Contexts, Failure> {
        if !self.path.exists() {
            return Ok(Contexts::default());
        }
        let mut bytes = Vec::new();
        let read = |file: File| file.take(BYTES_MAX + 1).read_to_end(&mut bytes);
        if File::open(&self.path).and_then(read).map_err(|it| self.invalid(it))? as u64 > BYTES_MAX
        {
            return Err(self.invalid("it has more than 1 MiB"));
        }
        let text = typed::decode(&bytes).map_err(|error| self.invalid(error))?;
        toml::from_str(&text).map_err(|error: toml::de::Error| {
            // Do not quote the line, which may contain a password by mistake.
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or("");
            let line = before.matches('\n').count() + 1;
            self.invalid(format_args!("line {line}: {}", error.message()))
        })
    }

    /// The failure for a file that cannot be used.
    pub fn invalid(&self, reason: impl std::fmt::Display) -> Failure {
        Failure::usage(format!(
            "cannot use the contexts in {}: {reason}. Correct or remove the file",
            self.path.display()
        ))
    }

    /// Applies `change` to the contexts under a lock, and writes the file unless `change` fails.
    pub fn change<T>(
        &self,
        change: impl FnOnce(&mut Contexts) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let failed = |error: io::Error| {
            Failure::runtime(format!("cannot write {}: {error}", self.path.display()))
        };
        // If the path is a symbolic link, keep the link and replace its target.
        let place = fs::canonicalize(&self.path).or_else(|_| std::path::absolute(&self.path));
        let place = place.map_err(failed)?;
        let Some(folder) = place.parent().filter(|_| place.is_file() || !place.exists()) else {
            let path = self.path.display();
            return Err(Failure::usage(format!(
                "{path} is not a file: name one in FLOTILLA_CONTEXT_FILE"
            )));
        };
        let lock =
            RealFs.create_dir_all(folder).and_then(|()| File::open(folder)).map_err(failed)?;
        // Some network file systems cannot lock a folder. There the last writer wins.
        let _ = lock.lock();
        let mut contexts = self.read()?;
        let result = change(&mut contexts)?;
        let text = toml::to_string(&contexts).map_err(Failure::runtime)?;
        replace(folder, &place, &text).map_err(failed)?;
        Ok(result)
    }

    /// Resolves a path in a context: `~/` is the home folder, and other relative paths start at the
    /// folder of the contexts file.
    pub fn path_of(&self, written: &str) -> PathBuf {
        match (written.strip_prefix("~/"), path_in("HOME")) {
            (Some(rest), Some(home)) => home.join(rest),
            _ => self.path.parent().unwrap_or(Path::new("")).join(written),
        }
    }
}

fn replace(folder: &Path, place: &Path, text: &str) -> io::Result<()> {
    let mut new = tempfile::NamedTempFile::new_in(folder)?;
    new.write_all(text.as_bytes())?;
    if let Ok(old) = place.metadata() {
        new.as_file().set_permissions(old.permissions())?;
    }
    rename_durably(new.as_file(), new.path(), place)
}

impl Contexts {
    /// The context of this name.
    pub fn named(&self, name: &str) -> Result<&Context, Failure> {
        self.contexts.get(name).ok_or_else(|| {
            let names: Vec<&str> = self.contexts.keys().map(String::as_str).collect();
            let advice = match names.is_empty() {
                true => "create it with `flotilla context set`".to_owned(),
                false => format!("the contexts are {}", names.join(", ")),
            };
            Failure::usage(format!("there is no context `{name}`: {advice}"))
        })
    }
}
