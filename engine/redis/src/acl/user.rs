//! A user, and all users of a cluster.

use super::names::NAMES;
use super::request::{AclRequest, READ, Violation};
use super::rules::{RuleError, merge_parentheses};
use super::selector::Selector;
use bytes::Bytes;
use flotilla_router::transport::access::hash;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The name of the user that clients have until they log in.
pub const DEFAULT: &[u8] = b"default";

/// An ACL user: its passwords and permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The user's name.
    pub name: Bytes,
    /// False if the user is disabled (`off`) and cannot log in.
    pub is_on: bool,
    /// True if any password is accepted (`nopass`).
    pub needs_no_password: bool,
    /// The flag `sanitize-payload`, with which Redis validates dumps in `RESTORE`. It has no effect
    /// here.
    sanitizes: Option<bool>,
    /// The SHA-256 of each password, in hex.
    passwords: Vec<String>,
    /// A request is permitted if any selector permits it. The first selector always exists; the
    /// others are written in parentheses.
    selectors: Vec<Selector>,
    /// True if the user has all permissions.
    is_free: bool,
}

fn hex(password: &[u8]) -> String {
    hash(password).iter().map(|byte| format!("{byte:02x}")).collect()
}

fn checked_hash(text: &[u8]) -> Result<String, RuleError> {
    let is_hex = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    match text.len() == 64 && text.iter().all(is_hex) {
        true => Ok(String::from_utf8_lossy(text).into_owned()),
        false => Err(RuleError::BadHash),
    }
}

impl User {
    /// A user without any right, who cannot log in.
    pub fn new(name: &[u8]) -> User {
        User {
            name: Bytes::copy_from_slice(name),
            is_on: false,
            needs_no_password: false,
            sanitizes: None,
            passwords: Vec::new(),
            selectors: vec![Selector::default()],
            is_free: false,
        }
    }

    /// The user `default` of a new cluster, who may do everything without a password.
    pub fn first() -> User {
        User::free(DEFAULT)
    }

    /// A user who may do everything without a password.
    pub fn free(name: &[u8]) -> User {
        let (is_on, needs_no_password, is_free) = (true, true, true);
        let selectors = vec![Selector::all()];
        User { is_on, needs_no_password, is_free, selectors, ..User::new(name) }
    }

    /// Changes the user by one rule.
    ///
    /// # Errors
    ///
    /// [`RuleError`] if the rule is not understood, or has no effect.
    pub fn apply(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            b"" => {}
            b"on" => self.is_on = true,
            b"off" => self.is_on = false,
            b"skip-sanitize-payload" => self.sanitizes = Some(false),
            b"sanitize-payload" => self.sanitizes = Some(true),
            b"nopass" => (self.needs_no_password, self.passwords) = (true, Vec::new()),
            b"resetpass" => (self.needs_no_password, self.passwords) = (false, Vec::new()),
            b"clearselectors" => self.selectors.truncate(1),
            b"reset" => *self = User { sanitizes: Some(true), ..User::new(&self.name) },
            _ => match rule {
                [b'>', password @ ..] => self.add_password(hex(password)),
                [b'#', hash @ ..] => self.add_password(checked_hash(hash)?),
                [b'<', password @ ..] => self.remove_password(&hex(password))?,
                [b'!', hash @ ..] => self.remove_password(&checked_hash(hash)?)?,
                [b'(', rules @ .., b')'] => {
                    let mut selector = Selector::default();
                    let mut rules =
                        rules.split(u8::is_ascii_whitespace).filter(|it| !it.is_empty());
                    rules.try_for_each(|rule| match rule {
                        // When the rules are written as text, this `)` would end the selector.
                        [.., b')'] => Err(RuleError::Syntax),
                        rule => selector.apply(rule),
                    })?;
                    self.selectors.push(selector);
                }
                _ => self.selectors[0].apply(rule)?,
            },
        }
        self.is_free = self.selectors.iter().any(Selector::is_whole);
        Ok(())
    }

    fn add_password(&mut self, hash: String) {
        self.needs_no_password = false;
        if !self.passwords.contains(&hash) {
            self.passwords.push(hash);
        }
    }

    fn remove_password(&mut self, hash: &str) -> Result<(), RuleError> {
        let before = self.passwords.len();
        self.passwords.retain(|known| known != hash);
        if self.passwords.len() == before { Err(RuleError::UnknownPassword) } else { Ok(()) }
    }

    /// True if the password is right for this user, even if the user is disabled.
    pub fn has_password(&self, password: &[u8]) -> bool {
        // Hashes are compared, so the timing reveals nothing about the passwords.
        self.needs_no_password || self.passwords.contains(&hex(password))
    }

    /// True if this user is on, and lets in the same clients as `other`.
    pub fn has_same_login(&self, other: &User) -> bool {
        self.is_on
            && self.needs_no_password == other.needs_no_password
            && self.passwords == other.passwords
    }

    /// The SHA-256 of each of the user's passwords, in hex.
    pub fn passwords(&self) -> &[String] {
        &self.passwords
    }

    /// The user's selectors, at least one. A request is permitted if any of them permits it.
    pub fn selectors(&self) -> &[Selector] {
        &self.selectors
    }

    /// Whether the user may send a request.
    ///
    /// # Errors
    ///
    /// The command, key or channel that is denied, if no selector permits the request.
    pub fn check(&self, request: &AclRequest<'_>) -> Result<(), Violation> {
        if self.is_free {
            return Ok(());
        }
        let mut denied = Violation::Command;
        for selector in &self.selectors {
            match selector.check(request) {
                Ok(()) => return Ok(()),
                Err(reason) => denied = denied.max(reason),
            }
        }
        Err(denied)
    }

    /// True if the user has one of the server's own rights, such as `flotilla.backup`.
    pub fn may_use(&self, right: &str) -> bool {
        let right = NAMES.find(right.as_bytes());
        self.is_free || right.is_some_and(|id| self.selectors.iter().any(|it| it.has_command(id)))
    }

    /// True if some selector grants any access to the key, so the user may see its name.
    pub fn may_know(&self, key: &[u8]) -> bool {
        self.is_free || self.selectors.iter().any(|selector| selector.permits_key(key, 0))
    }

    /// True if the user may see the names of all keys.
    pub fn may_know_all(&self) -> bool {
        self.is_free || self.selectors.iter().any(Selector::permits_all_keys)
    }

    /// Prefixes that cover every key whose name the user may see. They are sorted, and none is a
    /// prefix of another.
    pub fn key_prefixes(&self) -> Vec<Vec<u8>> {
        let mut prefixes: Vec<_> = self.selectors.iter().flat_map(Selector::key_prefixes).collect();
        prefixes.sort();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        prefixes
    }

    /// True if the user may read the value of the key with this command.
    pub fn may_read(&self, key: &[u8], command: &str) -> bool {
        let command = NAMES.find(command.as_bytes());
        let permits = |selector: &Selector| {
            command.is_some_and(|id| selector.has_command(id)) && selector.permits_key(key, READ)
        };
        self.is_free || self.selectors.iter().any(permits)
    }

    /// True if a selector that permits the request also permits reading all keys.
    pub fn may_read_all_with(&self, request: &AclRequest<'_>) -> bool {
        let permits = |it: &Selector| it.permits_reading_all() && it.check(request).is_ok();
        self.is_free || self.selectors.iter().any(permits)
    }

    /// True if the user may do everything.
    pub fn is_free(&self) -> bool {
        self.is_free
    }

    /// True if some selector permits subscribing to this channel or pattern.
    pub fn may_listen(&self, channel: &[u8], is_pattern: bool) -> bool {
        let command = NAMES.of(if is_pattern { "psubscribe" } else { "subscribe" }, None);
        let has_command = |it: &Selector| it.has_command_at_all(command);
        self.selectors.iter().any(|it| has_command(it) && it.permits_channel(channel, is_pattern))
    }

    /// True if this user and `other` may use the same channels. Kept for programs of earlier
    /// releases.
    #[doc(hidden)]
    pub fn has_same_channels(&self, other: &User) -> bool {
        self.selectors.len() == other.selectors.len()
            && self.selectors.iter().zip(&other.selectors).all(|(a, b)| a.has_same_channels(b))
    }

    /// True if the user may turn `CLIENT TRACKING` on.
    pub fn may_track(&self) -> bool {
        let command = NAMES.of("client", Some(b"tracking".as_slice()));
        self.selectors.iter().any(|it| it.has_command_at_all(command))
    }

    /// The user's flags, as `ACL GETUSER` shows them.
    pub fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.is_on { "on" } else { "off" }];
        flags.extend(self.needs_no_password.then_some("nopass"));
        flags.extend(self.sanitizes.map(|it| match it {
            true => "sanitize-payload",
            false => "skip-sanitize-payload",
        }));
        flags
    }

    /// The ACL rules that recreate this user when applied to a new one.
    pub fn describe(&self) -> Vec<u8> {
        let mut parts: Vec<Vec<u8>> =
            self.flags().into_iter().map(|flag| flag.as_bytes().to_vec()).collect();
        parts.extend(self.passwords.iter().map(|hash| format!("#{hash}").into_bytes()));
        parts.push(self.selectors[0].describe());
        let others = self.selectors[1..].iter();
        parts.extend(others.map(|selector| [b"(", &selector.describe()[..], b")"].concat()));
        parts.join(&b' ')
    }

    /// The rights of the user, without name and passwords.
    pub fn describe_rights(&self) -> Vec<u8> {
        User { passwords: Vec::new(), sanitizes: None, ..self.clone() }.describe()
    }

    /// Parses a user from stored rules, which another release may have written. Unknown commands
    /// are ignored, since they cannot be executed here. Any other invalid rule yields a user who
    /// cannot log in.
    pub fn read(name: &[u8], rules: &[u8]) -> User {
        let mut user = User::new(name);
        let words = rules.split(|byte| *byte == b' ').filter(|word| !word.is_empty());
        let rules = merge_parentheses(words).unwrap_or_else(|_| vec![b"(".to_vec()]);
        for rule in rules {
            let is_command = matches!(&rule[..], [b'+' | b'-', first, ..] if *first != b'@');
            match user.apply(&rule) {
                Ok(()) => {}
                Err(RuleError::Unknown) if is_command => {}
                Err(error) => {
                    let (user, rule) =
                        (String::from_utf8_lossy(name), String::from_utf8_lossy(&rule));
                    tracing::error!(%user, %rule, %error, "a user cannot log in: a rule is not understood");
                    return User::new(name);
                }
            }
        }
        user
    }
}

/// All users of a cluster.
#[derive(Clone, Debug)]
pub struct UserSet {
    users: BTreeMap<Bytes, Arc<User>>,
    default: Arc<User>,
}

impl UserSet {
    /// Parses the users from their rules, keyed by name. If `has_password`, the node has a password
    /// configured, so the user `default` loses `nopass`.
    pub fn read(rules: &BTreeMap<Bytes, Bytes>, has_password: bool) -> UserSet {
        let read =
            |(name, rules): (&Bytes, &Bytes)| (name.clone(), Arc::new(User::read(name, rules)));
        let mut users: BTreeMap<Bytes, Arc<User>> = rules.iter().map(read).collect();
        let default =
            users.entry(Bytes::from_static(DEFAULT)).or_insert_with(|| Arc::new(User::first()));
        if has_password {
            Arc::make_mut(default).needs_no_password = false;
        }
        let default = default.clone();
        UserSet { users, default }
    }

    /// The user of clients that do not log in.
    pub fn default(&self) -> &Arc<User> {
        &self.default
    }

    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.users.get(name)
    }

    /// All users, in the order of their names.
    pub fn all(&self) -> impl ExactSizeIterator<Item = &Arc<User>> {
        self.users.values()
    }

    /// True if clients must log in before they can do anything.
    pub fn need_login(&self) -> bool {
        !self.default.is_on || !self.default.needs_no_password
    }
}
