//! Keeps pages of other sites from using the admin port through the browser of someone who can reach it.
//!
//! A page has two ways. Browsers let it send a form to any address, with the password that they remember for it; for
//! every other content type they first ask the server, which never agrees. And its owner can make the page's own host
//! name resolve to the node (DNS rebinding). Then the page may send anything and read the responses, and only `Host`
//! gives it away. That fails with TLS, since the certificate is for another name, and with a password, which the
//! browser does not have for that name.

use std::net::{Ipv4Addr, Ipv6Addr};

use axum::body::HttpBody as _;
use axum::extract::Request;
use axum::http::{Method, Version, header};

/// Top-level domains that are not in the public DNS, so that no site can own a name below them.
const PRIVATE_DOMAINS: [&str; 6] =
    [".localhost", ".localdomain", ".local", ".internal", ".home.arpa", ".svc"];

/// The longest name in the DNS.
const NAME_BYTES_MAX: usize = 253;

/// The names under which a node answers requests that have neither TLS nor a password.
pub(crate) struct Hosts {
    /// Names in lower case; one that begins with `*` stands for all that end as it does.
    listed: Vec<String>,
    /// The port can be reached from other machines.
    is_exposed: bool,
}

impl Hosts {
    /// `listed` are accepted besides the names that no site can own. Their ports are ignored.
    pub(crate) fn new(listed: &[String], is_exposed: bool) -> Hosts {
        Hosts { listed: listed.iter().map(|host| name_of(host)).collect(), is_exposed }
    }

    /// The name in the request's `Host`, if it may be that of another site.
    pub(crate) fn foreign_name(&self, request: &Request) -> Option<String> {
        // Prometheus scrapes by any name. Metrics contain no keys, and the whole network may read them here.
        let is_scrape = self.is_exposed && request.uri().path() == "/metrics";
        if is_scrape || is_command(request) {
            return None;
        }
        let hosts = request.headers().get_all(header::HOST).iter();
        let mut names = hosts.map(|host| name_of(&String::from_utf8_lossy(host.as_bytes())));
        let foreign = names.find(|name| !self.accepts(name))?;
        Some(foreign.chars().take(NAME_BYTES_MAX).collect())
    }

    fn accepts(&self, written: &str) -> bool {
        let name = written.strip_suffix('.').unwrap_or(written);
        let is_listed = |listed: &String| match listed.strip_prefix('*') {
            Some(end) => name.ends_with(end),
            None => name == listed,
        };
        let is_address = name.parse::<Ipv4Addr>().is_ok()
            || name.trim_matches(['[', ']']).parse::<Ipv6Addr>().is_ok();
        // Names without any dot are those of the local network, such as the services of Docker Compose.
        is_address
            || !written.contains('.')
            || name == "localhost"
            || PRIVATE_DOMAINS.iter().any(|domain| name.ends_with(domain))
            || self.listed.iter().any(is_listed)
    }
}

/// `host` in lower case and without its port.
fn name_of(host: &str) -> String {
    let port = host.rsplit_once(':').filter(|(_, port)| port.bytes().all(|it| it.is_ascii_digit()));
    port.map_or(host, |(name, _)| name).to_ascii_lowercase()
}

/// True for requests as the commands of every release of `flotilla` send them. No browser speaks HTTP/1.0, and a proxy
/// that does passes on these headers, of which a page cannot remove all.
fn is_command(request: &Request) -> bool {
    let of_browsers = [header::USER_AGENT, header::ACCEPT_ENCODING, header::ORIGIN];
    request.version() == Version::HTTP_10
        && !of_browsers.iter().any(|name| request.headers().contains_key(name))
}

/// True if a page of another site could have sent this POST without the browser asking first.
pub(crate) fn may_be_form(request: &Request) -> bool {
    let headers = request.headers();
    let kind = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    let kind = kind.and_then(|kind| kind.split(';').next()).unwrap_or_default();
    let kind = kind.trim().to_ascii_lowercase();
    let is_order = kind
        .strip_prefix("application/")
        .is_some_and(|it| matches!(it, "json" | "octet-stream") || it.ends_with("+json"));
    // A POST of a browser always has an origin.
    let is_bare = request.body().is_end_stream() && !headers.contains_key(header::ORIGIN);
    request.method() == Method::POST && !is_order && !is_bare
}
