//! `flotilla cert`: creates a certificate authority and the certificates of nodes, renews them, and
//! shows when they expire.
//!
//! Whoever has the authority's key can let nodes into the cluster. So `ca.key` stays in the folder
//! where it was created; nodes need only `ca.crt`.

mod authority;

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{Args, Subcommand};
use flotilla::server::certs::{AUTHORITIES, CERTIFICATE, KEY};
use flotilla::settings::check_cluster_name;
use flotilla_router::printable;
use flotilla_router::transport::tls::{Check, Contents, Tls, plain_pem};
use flotilla_storage::fs::{FileSystem, RealFs, rename_durably};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, SanType,
};
use serde_json::{Value, json};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use self::authority::{AUTHORITY_KEY, Authority, invalid, parse};
use crate::output::Format;
use crate::output::tables;
use flotilla::server::process::{Failure, complain};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const AUTHORITY_DAYS: u32 = 3650;
const NODE_DAYS: u32 = 365;

/// Arguments of `flotilla cert`. The folder is `--certs`.
#[derive(Debug, Args)]
pub struct CertArgs {
    #[command(subcommand)]
    command: CertCommand,

    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Subcommand)]
enum CertCommand {
    /// Create a certificate authority for a cluster, in the folder --certs.
    Ca {
        /// Add a second authority, to rotate the first one while the cluster runs.
        #[arg(long)]
        next: bool,
    },
    /// Create the certificate of a node, signed by the authority in the folder --certs.
    Node(NodeArgs),
    /// Create a client certificate, with which a user logs in without a password.
    Client(ClientArgs),
    /// Replace the certificate and key in a folder. The new certificate has the same names, and is
    /// signed by the authority in --certs.
    Renew {
        /// The folder of a node.
        #[arg(value_name = "DIR")]
        folder: PathBuf,
    },
    /// Show the certificates in the folder --certs.
    Show,
}

#[derive(Debug, Args)]
struct NodeArgs {
    /// Write the files into this folder instead of --certs, to copy them to the node.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,

    /// Make the certificate valid only for the node with this id; default: for any node of the
    /// cluster.
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    id: Option<u64>,

    /// Names and addresses under which clients reach the node, besides localhost and the name of this machine.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    host: Vec<String>,

    /// The name of the cluster.
    #[arg(long, value_name = "NAME", default_value = "flotilla")]
    cluster_name: String,
}

#[derive(Debug, Args)]
struct ClientArgs {
    /// The name of the user.
    #[arg(value_name = "NAME")]
    user: String,

    /// The new folder for the files.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,

    /// The name of the cluster.
    #[arg(long, value_name = "NAME", default_value = "flotilla")]
    cluster_name: String,
}

/// Runs `flotilla cert` for the folder `certs`.
pub fn run(args: &CertArgs, certs: &Path) -> Result<(), Failure> {
    let format = args.format;
    let folder = match &args.command {
        CertCommand::Ca { next } => create_authority(certs, *next, format).map(|()| certs)?,
        CertCommand::Node(node) => create_node(certs, node, format)?,
        CertCommand::Client(client) => {
            create_client(certs, client, format).map(|()| &client.out)?
        }
        CertCommand::Renew { folder } => renew(certs, folder, format).map(|()| folder)?,
        CertCommand::Show => return show(certs, format),
    };
    if format.is_json() { show(folder, format) } else { Ok(()) }
}

fn create_authority(folder: &Path, next: bool, format: Format) -> Result<(), Failure> {
    let (certificate, key) = (folder.join(AUTHORITIES), folder.join(AUTHORITY_KEY));
    if let Some(existing) = [&certificate, &key].into_iter().find(|path| path.exists() && !next) {
        return Err(Failure::usage(format!(
            "{} exists: create certificates with `flotilla cert node`, or a second authority with --next",
            existing.display()
        )));
    }
    let known = match next {
        true => fs::read(&certificate).map_err(|error| failed("read", &certificate, &error))?,
        false => Vec::new(),
    };
    let pair = KeyPair::generate().map_err(Failure::runtime)?;
    let mut params = params(AUTHORITY_DAYS, "Flotilla authority")?;
    // Two authorities must have different subject names.
    let unique = pair.public_key_raw().iter().rev().take(4).map(|byte| format!("{byte:02x}"));
    params
        .distinguished_name
        .push(DnType::CommonName, format!("Flotilla authority {}", unique.collect::<String>()));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let signed = params.self_signed(&pair).map_err(Failure::runtime)?;
    RealFs.create_dir_all(folder).map_err(|error| failed("create", folder, &error))?;
    ignore_in_git(folder)?;
    write(&key, pair.serialize_pem().as_bytes(), true)?;
    // The new authority signs from now on, and comes first in the file.
    write(&certificate, &[signed.pem().as_bytes(), &plain_pem(&known)].concat(), false)?;
    format.remark(format_args!("created {} and {}", certificate.display(), key.display()));
    if next {
        format.remark(format_args!(
            "Next: copy {AUTHORITIES} to all nodes. Ten seconds later, renew their certificates (`flotilla cert renew`). \
             When all have new ones, remove the old authority, the last one in {AUTHORITIES}, everywhere."
        ));
    } else {
        format.remark(format_args!(
            "Keep {AUTHORITY_KEY} secret: who has it can let nodes into the cluster. Git ignores it; if images are built \
             from a folder around it, add **/{AUTHORITY_KEY} to their .dockerignore."
        ));
    }
    Ok(())
}

/// Adds the private keys to the `.gitignore` in `folder`.
fn ignore_in_git(folder: &Path) -> Result<(), Failure> {
    let path = folder.join(".gitignore");
    let known = fs::read_to_string(&path).unwrap_or_default();
    if known.lines().any(|line| line == AUTHORITY_KEY) {
        return Ok(());
    }
    let gap = if known.is_empty() || known.ends_with('\n') { "" } else { "\n" };
    let opened = fs::OpenOptions::new().create(true).append(true).open(&path);
    let written = opened.and_then(|mut file| writeln!(file, "{gap}{AUTHORITY_KEY}\n{KEY}"));
    written.map_err(|error| failed("write", &path, &error))
}

/// Creates a node's key and certificate, and returns the folder that contains them.
fn create_node<'a>(
    certs: &'a Path,
    args: &'a NodeArgs,
    format: Format,
) -> Result<&'a Path, Failure> {
    check_cluster_name(&args.cluster_name).map_err(Failure::usage)?;
    let folder = args.out.as_deref().unwrap_or(certs);
    let mut hosts = vec!["localhost".to_owned(), "127.0.0.1".to_owned(), "::1".to_owned()];
    let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
    hosts
        .extend([machine].into_iter().chain(args.host.iter().cloned()).filter(|it| !it.is_empty()));
    hosts.sort();
    hosts.dedup();
    let mut names = hosts.iter().map(|host| name_of(host)).collect::<Result<Vec<_>, _>>()?;
    let uri = match args.id {
        None => format!("flotilla://{}/node", args.cluster_name),
        Some(id) => format!("flotilla://{}/node/{id}", args.cluster_name),
    };
    names.push(SanType::URI(uri.as_str().try_into().map_err(Failure::usage)?));
    let path = folder.join(CERTIFICATE);
    if path.exists() {
        return Err(Failure::usage(format!(
            "{} exists: renew it with `flotilla cert renew`, or remove it first",
            path.display()
        )));
    }
    sign(certs, folder, names)?;
    format.remark(format_args!(
        "created {CERTIFICATE} and {KEY} in {} for {uri}, {}",
        folder.display(),
        hosts.join(", ")
    ));
    if folder != certs {
        format.remark(format_args!("Copy the folder to the node, and start it with --certs."));
    }
    Ok(folder)
}

fn create_client(certs: &Path, args: &ClientArgs, format: Format) -> Result<(), Failure> {
    check_cluster_name(&args.cluster_name).map_err(Failure::usage)?;
    let (user, folder) = (&args.user, &args.out);
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
    if user.is_empty() || !user.chars().all(is_plain) {
        return Err(Failure::usage(format!(
            "`{user}` cannot be in a certificate: use a user whose name has only letters, digits, and - . _"
        )));
    }
    let path = folder.join(CERTIFICATE);
    if path.exists() {
        return Err(Failure::usage(format!("{} exists: name another folder", path.display())));
    }
    let uri = format!("flotilla://{}/user/{user}", args.cluster_name);
    sign(certs, folder, vec![SanType::URI(uri.as_str().try_into().map_err(Failure::usage)?)])?;
    format
        .remark(format_args!("created {CERTIFICATE} and {KEY} in {} for {uri}", folder.display()));
    Ok(())
}

fn name_of(host: &str) -> Result<SanType, Failure> {
    match host.parse() {
        Ok(address) => Ok(SanType::IpAddress(address)),
        Err(_) => Ok(SanType::DnsName(host.try_into().map_err(|error| {
            Failure::usage(format!("`{host}` is neither a name nor an address: {error}"))
        })?)),
    }
}

fn renew(certs: &Path, folder: &Path, format: Format) -> Result<(), Failure> {
    let path = folder.join(CERTIFICATE);
    let pem = fs::read(&path).map_err(|error| failed("read", &path, &error))?;
    let found = parse(&path, &pem)?;
    let known = found.first().ok_or_else(|| invalid(&path, "it has no certificate"))?;
    let known = known.parse_x509().map_err(|error| invalid(&path, error))?;
    let names = names(&known).into_iter().map(|name| match name {
        Name::Uri(uri) => Ok(SanType::URI(uri.as_str().try_into().map_err(Failure::usage)?)),
        Name::Host(host) => name_of(&host),
    });
    sign(certs, folder, names.collect::<Result<_, _>>()?)?;
    format.remark(format_args!(
        "renewed {}: a running node takes it up within ten seconds",
        path.display()
    ));
    Ok(())
}

/// Creates a key and its certificate with these names in `folder`, signed by the authority in `certs`.
fn sign(certs: &Path, folder: &Path, names: Vec<SanType>) -> Result<(), Failure> {
    let authority = Authority::read(certs)?;
    let pair = KeyPair::generate().map_err(Failure::runtime)?;
    let mut params = params(NODE_DAYS, "Flotilla")?;
    params.subject_alt_names = names;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let certificate = authority.sign(params, &pair)?.into_bytes();
    let key = pair.serialize_pem().into_bytes();
    let contents = Contents { certificate, key, authorities: authority.trusted };
    verify(&contents).map_err(|problem| invalid(&certs.join(AUTHORITIES), problem))?;
    RealFs.create_dir_all(folder).map_err(|error| failed("create", folder, &error))?;
    write(&folder.join(KEY), &contents.key, true)?;
    write(&folder.join(CERTIFICATE), &contents.certificate, false)?;
    if folder != certs {
        write(&folder.join(AUTHORITIES), &contents.authorities, false)?;
    }
    if authority.days_left < i64::from(NODE_DAYS) {
        complain(format_args!(
            "flotilla: warning: the authority ends in {} days, and clients refuse its certificates then: exchange it \
             before, beginning with `flotilla cert ca --next`",
            authority.days_left
        ));
    }
    Ok(())
}

/// Verifies a new certificate as nodes will. This detects, for example, an authority with name
/// constraints.
fn verify(contents: &Contents) -> Result<(), String> {
    let contents = contents.clone();
    let tls = Tls::new(Arc::new(move || Ok(contents.clone())), "", false);
    let objections = tls.map_err(|error| error.to_string())?.objections(None);
    // Ignore the check of the cluster name: a user's certificate names no node of any cluster.
    match objections.into_iter().find(|objection| objection.check != Check::Cluster) {
        Some(objection) => Err(format!("what it signs {}", objection.problem())),
        None => Ok(()),
    }
}

/// The parameters of a certificate that expires in `days` days. It is valid from yesterday, to
/// allow for clock skew.
fn params(days: u32, name: &str) -> Result<CertificateParams, Failure> {
    let mut params = CertificateParams::new(Vec::new()).map_err(Failure::runtime)?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.not_before = epoch + now.saturating_sub(DAY);
    params.not_after = epoch + now + DAY * days;
    params.distinguished_name.push(DnType::CommonName, name);
    Ok(params)
}

/// Replaces a file atomically and durably.
fn write(path: &Path, bytes: &[u8], is_secret: bool) -> Result<(), Failure> {
    let new = path.with_extension("new");
    let writing = || -> io::Result<()> {
        let _ = fs::remove_file(&new);
        let mut options = fs::OpenOptions::new();
        options.write(true).create_new(true);
        #[cfg(unix)]
        if is_secret {
            std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        }
        let mut file = options.open(&new)?;
        file.write_all(bytes)?;
        rename_durably(&file, &new, path)
    };
    writing().map_err(|error| failed("write", path, &error))
}

enum Name {
    Uri(String),
    Host(String),
}

fn names(certificate: &X509Certificate<'_>) -> Vec<Name> {
    let extension = certificate.subject_alternative_name().ok().flatten();
    let names = extension.map_or(&[][..], |extension| &extension.value.general_names);
    let address = |bytes: &[u8]| match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(|it| std::net::IpAddr::from(it).to_string()),
        _ => <[u8; 16]>::try_from(bytes).ok().map(|it| std::net::IpAddr::from(it).to_string()),
    };
    let known = names.iter().filter_map(|name| match name {
        GeneralName::URI(uri) => Some(Name::Uri((*uri).to_owned())),
        GeneralName::DNSName(name) => Some(Name::Host((*name).to_owned())),
        GeneralName::IPAddress(bytes) => address(bytes).map(Name::Host),
        _ => None,
    });
    known.collect()
}

fn show(certs: &Path, format: Format) -> Result<(), Failure> {
    let mut table = tables::table(&["file", "subject", "issuer", "names", "ends"]);
    let mut found = Vec::new();
    for name in [CERTIFICATE, AUTHORITIES] {
        let path = certs.join(name);
        let Ok(pem) = fs::read(&path) else { continue };
        for pem in parse(&path, &pem)? {
            let certificate = pem.parse_x509().map_err(|error| invalid(&path, error))?;
            let names: Vec<String> = names(&certificate)
                .into_iter()
                .map(|(Name::Uri(text) | Name::Host(text))| text)
                .collect();
            let left = certificate.validity().time_to_expiration();
            let ends = match left {
                Some(left) => format!("in {} days", left.whole_days()),
                None => "has ended".to_owned(),
            };
            table.add_tall_row([
                name.to_owned(),
                printable::line(certificate.subject()),
                printable::line(certificate.issuer()),
                names.iter().map(printable::line).collect::<Vec<_>>().join("\n"),
                ends,
            ]);
            found.push(as_json(&path, &certificate, &names));
        }
    }
    if found.is_empty() {
        return Err(Failure::usage(format!(
            "{} has no certificates: create an authority with `flotilla cert ca`",
            certs.display()
        )));
    }
    format.print(&found, || say!("{table}"))
}

fn as_json(path: &Path, certificate: &X509Certificate<'_>, names: &[String]) -> Value {
    let end = certificate.validity().not_after.timestamp();
    json!({
        "file": path.to_string_lossy(), "names": names, "expires_at_ms": end.saturating_mul(1000),
        "subject": certificate.subject().to_string(), "issuer": certificate.issuer().to_string(),
    })
}

fn failed(what: &str, path: &Path, error: &io::Error) -> Failure {
    Failure::runtime(format!("cannot {what} {}: {error}", path.display()))
}
