//! Chooses the nodes that a command connects to, and its login. Each value comes from a flag, the
//! environment, a context, or the default, in this order. A context named with `--context` takes
//! precedence over the environment, as flags do.
//!
//! Invariants:
//!
//! * A command resolves its destination once: `flotilla context use` in another terminal does not
//!   redirect it to another cluster.
//! * A context's login is sent only to that context's addresses, unless `--context` names it.
//! * A context without the needed address is an error, because the default address would be another
//!   cluster.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Once, OnceLock};

use clap::Args;
use flotilla::server::login::log_in_as;
use flotilla::server::process::{Failure, complain};
use flotilla::settings::typed::{self, Addresses};
use flotilla::settings::{ADMIN_PORT, RESP_PORT};

use super::file::{Context, ContextFile, Contexts};

static FLAGS: OnceLock<LoginArgs> = OnceLock::new();

/// The name of the current context, if its login was not sent because the command uses other
/// addresses.
static UNUSED_LOGIN_CONTEXT: OnceLock<String> = OnceLock::new();

// The global flags of all commands. Their environment variables are read by hand, not by clap,
// because `--context` takes precedence over them.
#[derive(Debug, Default, Clone, Args)]
pub struct LoginArgs {
    /// Folder with the nodes' certificate authorities (ca.crt), to connect over TLS; also
    /// FLOTILLA_CERTS.
    #[arg(long, value_name = "DIR", global = true)]
    pub certs: Option<String>,

    /// File with the password for the login; also FLOTILLA_PASSWORD_FILE.
    #[arg(long, value_name = "FILE", global = true)]
    pub password_file: Option<String>,

    /// Name of the user with this password; also FLOTILLA_USER; default: default.
    #[arg(long, value_name = "NAME", global = true)]
    pub user: Option<String>,

    /// Connect to the cluster of this context instead of the current one; also FLOTILLA_CONTEXT.
    #[arg(long, value_name = "NAME", global = true)]
    pub context: Option<String>,
}

impl LoginArgs {
    /// Stores the login flags in a global, for use when the command connects.
    pub fn keep(&self) {
        FLAGS.get_or_init(|| self.clone());
    }

    /// The folder that `flotilla cert` works in. It never comes from a context, because the command
    /// creates files in it.
    pub fn certs_folder(&self) -> Result<PathBuf, Failure> {
        let given = self.certs.clone().or(variable("FLOTILLA_CERTS")?);
        Ok(given.map_or_else(|| "certs".into(), PathBuf::from))
    }

    /// The name of the context that commands use.
    pub(super) fn selected(&self, contexts: &Contexts) -> Option<String> {
        let named = std::env::var_os("FLOTILLA_CONTEXT").unwrap_or_default();
        let named = Some(typed::unquoted(&named.to_string_lossy()).to_owned());
        let named = self.context.clone().or(named.filter(|name| !name.is_empty()));
        named.or_else(|| contexts.current.clone())
    }

    /// Sets the user, password and certificates for all connections of this process.
    fn log_in(&self, selected: Option<&SelectedContext>) -> Result<(), Failure> {
        let choose = |flag: &Option<String>, name: &str, stored: Option<PathBuf>| {
            let (flag, variable) =
                (flag.as_ref().map(PathBuf::from), variable(name)?.map(PathBuf::from));
            let chosen = match self.context {
                Some(_) => flag.or(stored).or(variable),
                None => flag.or(variable).or(stored),
            };
            Ok::<_, Failure>(chosen.filter(|value| !value.as_os_str().is_empty()))
        };
        let path = |of: fn(&Context) -> Option<&str>| {
            selected
                .and_then(|it| Some(it.file.path_of(of(&it.context).filter(|it| !it.is_empty())?)))
        };
        let certs = choose(&self.certs, "FLOTILLA_CERTS", path(|it| it.certs.as_deref()))?;
        let stored = path(|it| it.password_file.as_deref());
        let password_file = choose(&self.password_file, "FLOTILLA_PASSWORD_FILE", stored)?;
        let stored = selected.and_then(|it| it.context.user.as_ref()).map(PathBuf::from);
        let user = choose(&self.user, "FLOTILLA_USER", stored)?;
        let user = user.map(|name| name.to_string_lossy().into_owned());
        log_in_as(user, certs.as_deref(), password_file.as_deref())
    }
}

/// The value of an environment variable; `None` if it is empty, as Compose files leave it.
fn variable(name: &str) -> Result<Option<String>, Failure> {
    let Some(value) = std::env::var_os(name) else { return Ok(None) };
    let text = value.to_str().ok_or_else(|| {
        Failure::usage(format!("environment variable {name}={value:?} is not UTF-8"))
    })?;
    Ok(Some(typed::unquoted(text).to_owned()).filter(|text| !text.is_empty()))
}

/// The two ports that commands use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Port {
    Admin,
    Redis,
}

impl Port {
    fn flag(self) -> &'static str {
        match self {
            Port::Admin => "--admin-addr",
            Port::Redis => "--addr",
        }
    }

    /// The environment variable with this port's address. It also tells a node where to listen, so
    /// a command run in a node's environment reaches that node.
    fn variable(self) -> &'static str {
        match self {
            Port::Admin => "FLOTILLA_ADMIN_ADDR",
            Port::Redis => "FLOTILLA_RESP_ADDR",
        }
    }

    fn parse(self, text: &str) -> Result<Vec<String>, String> {
        match self {
            Port::Admin => typed::addresses(text, ADMIN_PORT),
            Port::Redis => typed::address(text, RESP_PORT).map(|address| vec![address]),
        }
    }

    fn local(self) -> String {
        format!("127.0.0.1:{}", if self == Port::Admin { ADMIN_PORT } else { RESP_PORT })
    }

    fn in_environment(self) -> Result<Option<Vec<String>>, Failure> {
        let name = self.variable();
        let Some(text) = variable(name)? else { return Ok(None) };
        let addresses = self.parse(&text);
        let addresses = addresses
            .map_err(|reason| Failure::usage(format!("environment variable {name}: {reason}")))?;
        Ok(Some(addresses.into_iter().map(reachable).collect()))
    }
}

/// Replaces an unspecified listen address such as `0.0.0.0` by loopback, which a node's certificate
/// names too.
fn reachable(address: String) -> String {
    match address.parse::<SocketAddr>() {
        Ok(SocketAddr::V4(all)) if all.ip().is_unspecified() => {
            format!("{}:{}", Ipv4Addr::LOCALHOST, all.port())
        }
        Ok(all) if all.ip().is_unspecified() => format!("[{}]:{}", Ipv6Addr::LOCALHOST, all.port()),
        _ => address,
    }
}

/// The context of this command.
struct SelectedContext {
    name: String,
    context: Context,
    file: ContextFile,
}

impl SelectedContext {
    fn find(flags: &LoginArgs) -> Result<Option<SelectedContext>, Failure> {
        let file = ContextFile::find();
        if let Some(missing) = file.as_ref().filter(|file| file.is_named && !file.path.exists()) {
            let path = missing.path.display();
            return Err(Failure::usage(format!(
                "FLOTILLA_CONTEXT_FILE names {path}, which does not exist: `flotilla context set` creates it"
            )));
        }
        let contexts = file.as_ref().map(ContextFile::read).transpose()?.unwrap_or_default();
        let Some(name) = flags.selected(&contexts) else { return Ok(None) };
        let context = contexts.named(&name)?.clone();
        Ok(file.map(|file| SelectedContext { name, context, file }))
    }

    fn addresses(&self, port: Port) -> Result<Vec<String>, Failure> {
        let written = match port {
            Port::Admin => &self.context.admin_addr[..],
            Port::Redis => self.context.resp_addr.as_slice(),
        };
        let parsed: Result<Vec<_>, _> = written.iter().map(|text| port.parse(text)).collect();
        let invalid = |reason| self.file.invalid(format_args!("context {}: {reason}", self.name));
        Ok(parsed.map_err(invalid)?.concat())
    }

    fn has_login(&self) -> bool {
        let Context { certs, user, password_file, .. } = &self.context;
        certs.is_some() || user.is_some() || password_file.is_some()
    }
}

/// The source of the addresses that a command connects to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    Flag,
    Environment,
    Context(String),
    Default,
}

/// The nodes that a command connects to.
#[derive(Debug)]
pub struct Destination {
    /// The addresses of the nodes; never empty.
    pub addresses: Vec<String>,
    pub origin: Origin,
}

impl Destination {
    /// Resolves the addresses to connect to, and sets the login. `given` has the flag's addresses,
    /// which take precedence.
    pub fn find(port: Port, given: Vec<String>) -> Result<Destination, Failure> {
        let flags = FLAGS.get_or_init(LoginArgs::default);
        let selected = SelectedContext::find(flags)?;
        let stored =
            selected.as_ref().map(|it| it.addresses(port)).transpose()?.unwrap_or_default();
        let (addresses, origin) = if !given.is_empty() {
            (given, Origin::Flag)
        } else if flags.context.is_none()
            && let Some(addresses) = port.in_environment()?
        {
            (addresses, Origin::Environment)
        } else if let Some(SelectedContext { name, .. }) = &selected {
            if stored.is_empty() {
                let flag = port.flag();
                return Err(Failure::usage(format!(
                    "context {name} has no {flag}: add it with `flotilla context set {name} {flag} HOST:PORT`"
                )));
            }
            (stored.clone(), Origin::Context(name.clone()))
        } else {
            (vec![port.local()], Origin::Default)
        };
        let is_its = flags.context.is_some() || addresses.iter().all(|it| stored.contains(it));
        if let Some(other) = selected.as_ref().filter(|it| !is_its && it.has_login()) {
            UNUSED_LOGIN_CONTEXT.get_or_init(|| other.name.clone());
        }
        flags.log_in(selected.as_ref().filter(|_| is_its))?;
        Ok(Destination { addresses, origin })
    }

    /// Prints the cluster's name and addresses if they come from a context. Called before a command
    /// changes the cluster.
    pub fn announce(&self) {
        static ANNOUNCED: Once = Once::new();
        if let Origin::Context(name) = &self.origin {
            let addresses = self.addresses.join(", ");
            ANNOUNCED.call_once(|| complain(format_args!("context {name}: {addresses}")));
        }
    }
}

/// True if `--context` is given.
pub fn is_context_named() -> bool {
    FLAGS.get().is_some_and(|flags| flags.context.is_some())
}

/// Tells the user, after a failure, that the current context's login was not used because the
/// command connected to other addresses.
pub fn explain_login() {
    if let Some(name) = UNUSED_LOGIN_CONTEXT.get() {
        complain(format_args!(
            "the login of context {name} is not used for addresses that it lacks: to use it, add --context {name}"
        ));
    }
}

/// Warns of environment variables that override the current context.
pub(super) fn warn_of_variables() {
    for name in [Port::Admin.variable(), Port::Redis.variable(), "FLOTILLA_CONTEXT"] {
        if let Ok(Some(value)) = variable(name) {
            complain(format_args!("{name}={value} is set, and comes before the current context"));
        }
    }
}

/// The flag of commands that use the admin port.
#[derive(Debug, Args)]
pub struct AdminAddr {
    /// Admin address of a node, or several separated by commas; default: FLOTILLA_ADMIN_ADDR, the context, or
    /// 127.0.0.1:7201.
    #[arg(long, value_name = "HOST:PORT")]
    admin_addr: Vec<Addresses<ADMIN_PORT>>,

    #[arg(skip)]
    found: OnceLock<Destination>,
}

impl AdminAddr {
    /// Resolves the nodes to connect to, and caches the result.
    pub fn find(&self) -> Result<&Destination, Failure> {
        if let Some(found) = self.found.get() {
            return Ok(found);
        }
        let given = self.admin_addr.iter().flat_map(|listed| listed.0.clone()).collect();
        let found = Destination::find(Port::Admin, given)?;
        Ok(self.found.get_or_init(|| found))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_to_listen_on_become_those_of_loopback() {
        for (written, meant) in [
            ("0.0.0.0:7201", "127.0.0.1:7201"),
            ("[::]:7202", "[::1]:7202"),
            ("10.0.0.1:7201", "10.0.0.1:7201"),
            ("db-1:7201", "db-1:7201"),
        ] {
            assert_eq!(reachable(written.to_owned()), meant);
        }
    }
}
