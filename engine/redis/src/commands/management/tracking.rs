//! `CLIENT TRACKING`, `CACHING`, `TRACKINGINFO` and `GETREDIR`.
//!
//! What is absent: the invalidations (`tracking`).

use crate::clients::Clients;
use crate::codec::{Arguments, Replies, parse_integer};
use crate::commands::command::Request;
use crate::commands::plan::{Compound, NotificationsRequest, Plan};
use crate::error::CommandError;
use crate::tracking::tracker::{Mode, Tracker};
use bytes::Bytes;

/// Maximum number of tracking prefixes per client, and maximum bytes of each. Every change of a key
/// is compared with all of them.
const PREFIXES_MAX: usize = 256;
const PREFIX_BYTES_MAX: usize = 1024;

/// The options of `CLIENT TRACKING` after `ON` or `OFF`.
#[derive(Default)]
struct Options<'a> {
    redirect: Option<u64>,
    prefixes: Vec<&'a [u8]>,
    is_broadcast: bool,
    opts_in: bool,
    opts_out: bool,
    skips_own: bool,
}

impl<'a> Options<'a> {
    fn read(arguments: &'a Arguments, clients: &Clients) -> Result<Options<'a>, CommandError> {
        let (mut options, mut rest) = (Options::default(), arguments.iter_from(3));
        while let Some(option) = rest.next() {
            match &option.to_ascii_lowercase()[..] {
                b"bcast" => options.is_broadcast = true,
                b"optin" => options.opts_in = true,
                b"optout" => options.opts_out = true,
                b"noloop" => options.skips_own = true,
                b"prefix" => options.prefixes.push(rest.next().ok_or(CommandError::SYNTAX)?),
                b"redirect" => {
                    let id = rest.next().ok_or(CommandError::SYNTAX)?;
                    if options.redirect.is_some() {
                        return Err(CommandError::fixed(
                            "ERR A client can only redirect to a single other client",
                        ));
                    }
                    let id = parse_integer(id).ok_or(CommandError::NOT_AN_INTEGER)?;
                    let target = u64::try_from(id).ok().and_then(|id| clients.get(id));
                    let missing = "ERR The client ID you want redirect to does not exist";
                    options.redirect = Some(target.ok_or(CommandError::fixed(missing))?.id);
                }
                _ => return Err(CommandError::SYNTAX),
            }
        }
        Ok(options)
    }

    /// The tracking mode that the options select. Fails if they conflict with each other or with
    /// the client's current mode, `before`.
    fn mode(&self, before: Option<Mode>) -> Result<Mode, CommandError> {
        let mode = match (self.is_broadcast, self.opts_in, self.opts_out) {
            (true, ..) => Mode::Broadcast,
            (_, true, _) => Mode::OptIn,
            (.., true) => Mode::OptOut,
            _ => Mode::Reads,
        };
        Err(CommandError::fixed(match (before, mode) {
            _ if !self.is_broadcast && !self.prefixes.is_empty() => {
                "ERR PREFIX option requires BCAST mode to be enabled"
            }
            (Some(before), _) if (before == Mode::Broadcast) != self.is_broadcast => {
                "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then \
                 re-enabling it with a different mode."
            }
            (_, Mode::Broadcast) if self.opts_in || self.opts_out => {
                "ERR OPTIN and OPTOUT are not compatible with BCAST"
            }
            _ if self.opts_in && self.opts_out => {
                "ERR You can't specify both OPTIN mode and OPTOUT mode"
            }
            (Some(Mode::OptIn), Mode::OptOut) | (Some(Mode::OptOut), Mode::OptIn) => {
                "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then \
                 re-enabling it with a different mode."
            }
            _ if self.skips_own => {
                "ERR NOLOOP is not supported: changes do not say which client has made them. Track keys without it"
            }
            _ => return Ok(mode),
        }))
    }

    fn check_prefixes(&self, known: &[Bytes]) -> Result<(), CommandError> {
        if known.len() + self.prefixes.len() > PREFIXES_MAX
            || self.prefixes.iter().any(|prefix| prefix.len() > PREFIX_BYTES_MAX)
        {
            return Err(CommandError::request(format!(
                "ERR a connection tracks at most {PREFIXES_MAX} prefixes of {PREFIX_BYTES_MAX} bytes"
            )));
        }
        for (at, prefix) in self.prefixes.iter().enumerate() {
            let known = known.iter().map(|other| ("an existing", &other[..]));
            let later = self.prefixes[at + 1..].iter().map(|other| ("another provided", *other));
            let overlaps = |other: &[u8]| prefix.starts_with(other) || other.starts_with(prefix);
            if let Some((kind, other)) = known.chain(later).find(|(_, other)| overlaps(other)) {
                let [prefix, other] = [*prefix, other].map(String::from_utf8_lossy);
                return Err(CommandError::request(format!(
                    "ERR Prefix '{prefix}' overlaps with {kind} prefix '{other}'. Prefixes for a single client must \
                     not overlap."
                )));
            }
        }
        Ok(())
    }
}

/// `CLIENT TRACKING`.
pub fn tracking(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let (server, arguments) = (request.server, request.arguments);
    let options = Options::read(arguments, &server.clients)?;
    if arguments.get(2).eq_ignore_ascii_case(b"off") {
        request.connection.set_tracker(None);
        return request.ok();
    }
    if !arguments.get(2).eq_ignore_ascii_case(b"on") {
        return Err(CommandError::SYNTAX);
    }
    let before = request.connection.tracker.as_deref();
    let mode = options.mode(before.map(|tracker| tracker.mode))?;
    options.check_prefixes(before.map_or(&[], Tracker::prefixes))?;
    super::notifications::check_available(server)?;
    let before = request.connection.tracker.take();
    let mut tracker = before
        .unwrap_or_else(|| Box::new(Tracker::new(server.notifications.tracked.clone(), mode)));
    (tracker.mode, tracker.redirect, tracker.is_redirect_broken) = (mode, options.redirect, false);
    if mode == Mode::Broadcast && options.prefixes.is_empty() {
        tracker.add_prefix(Bytes::new());
    }
    options.prefixes.iter().for_each(|prefix| tracker.add_prefix(Bytes::copy_from_slice(prefix)));
    request.connection.set_tracker(Some(tracker));
    Ok(Plan::Compound(Compound::Notifications(NotificationsRequest::Track)))
}

/// `CLIENT CACHING`.
pub fn caching(request: &mut Request<'_>) -> Result<Plan, CommandError> {
    let Some(tracker) = &mut request.connection.tracker else {
        return Err(CommandError::fixed(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        ));
    };
    match (&request.arguments.get(2).to_ascii_lowercase()[..], tracker.mode) {
        (b"yes", Mode::OptIn) | (b"no", Mode::OptOut) => {
            tracker.has_opted = true;
            request.ok()
        }
        (b"yes", _) => Err(CommandError::fixed(
            "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
        )),
        (b"no", _) => Err(CommandError::fixed(
            "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
        )),
        _ => Err(CommandError::SYNTAX),
    }
}

/// The reply to `CLIENT GETREDIR`.
pub fn redirect(tracker: Option<&Tracker>) -> i64 {
    tracker.map_or(-1, |tracker| tracker.redirect.unwrap_or(0) as i64)
}

/// `CLIENT TRACKINGINFO`.
pub fn describe(request: &mut Request<'_>) {
    let tracker = request.connection.tracker.as_deref();
    let mut flags = match tracker.map(|tracker| (tracker.mode, tracker.has_opted)) {
        None => vec!["off"],
        Some((Mode::Reads, _)) => vec!["on"],
        Some((Mode::Broadcast, _)) => vec!["on", "bcast"],
        Some((Mode::OptIn, false)) => vec!["on", "optin"],
        Some((Mode::OptIn, true)) => vec!["on", "optin", "caching-yes"],
        Some((Mode::OptOut, false)) => vec!["on", "optout"],
        Some((Mode::OptOut, true)) => vec!["on", "optout", "caching-no"],
    };
    flags.extend(tracker.is_some_and(|it| it.is_redirect_broken).then_some("broken_redirect"));
    let mut replies = Replies::new(request.out, request.connection.protocol);
    replies.map(3);
    replies.bulk(b"flags");
    replies.set(flags.len());
    flags.iter().for_each(|flag| replies.bulk(flag.as_bytes()));
    replies.bulk(b"redirect");
    replies.integer(redirect(tracker));
    replies.bulk(b"prefixes");
    let prefixes = tracker.map_or(&[][..], Tracker::prefixes);
    replies.array(prefixes.len());
    prefixes.iter().for_each(|prefix| replies.bulk(prefix));
}
