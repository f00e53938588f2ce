//! Protects the admin port against cross-site requests: web pages that use the browser of someone
//! who can reach the port.
//!
//! A page has two ways to attack. With cross-site request forgery it posts a form to any address,
//! and the browser adds the password that it remembers; every other content type needs a CORS
//! preflight, which the server never grants. With DNS rebinding the page's own host name resolves
//! to the node. The page can then send anything and read the responses, and only the `Host` header
//! gives it away. Rebinding fails with TLS, since the certificate is for another name, and with a
//! password, which the browser does not have for that name.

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
    /// Accepted host names in lower case. A leading `*` matches any prefix.
    listed: Vec<String>,
    /// The port can be reached from other machines.
    is_exposed: bool,
}

impl Hosts {
    /// Accepts the `listed` host names, ignoring their ports, besides the names that no site can
    /// own.
    pub(crate) fn new(listed: &[String], is_exposed: bool) -> Hosts {
        Hosts { listed: listed.iter().map(|host| name_of(host)).collect(), is_exposed }
    }

    /// The host name in the request's `Host` header, if it may belong to another site.
    pub(crate) fn foreign_name(&self, request: &Request) -> Option<String> {
        // Prometheus may scrape under any host name. Metrics contain no keys, and on an exposed
        // port the whole network can read them anyway.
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

/// True for a request as the `flotilla` command of every release sends it: HTTP/1.0 without browser
/// headers. No browser speaks HTTP/1.0, and a proxy that does passes on these headers, of which a
/// page cannot remove all.
fn is_command(request: &Request) -> bool {
    let of_browsers = [header::USER_AGENT, header::ACCEPT_ENCODING, header::ORIGIN];
    request.version() == Version::HTTP_10
        && !of_browsers.iter().any(|name| request.headers().contains_key(name))
}

/// True if a page of another site could have sent this POST without a CORS preflight.
pub(crate) fn may_be_form(request: &Request) -> bool {
    let headers = request.headers();
    let kind = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    let kind = kind.and_then(|kind| kind.split(';').next()).unwrap_or_default();
    let kind = kind.trim().to_ascii_lowercase();
    let is_order = kind
        .strip_prefix("application/")
        .is_some_and(|it| matches!(it, "json" | "octet-stream") || it.ends_with("+json"));
    // A browser's POST always has an `Origin` header.
    let is_bare = request.body().is_end_stream() && !headers.contains_key(header::ORIGIN);
    request.method() == Method::POST && !is_order && !is_bare
}
