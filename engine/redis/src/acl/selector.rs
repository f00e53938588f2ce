//! ACL selectors. A selector permits a request only if it permits its command, all its keys and all
//! its channels.

use super::command_set::CommandSet;
use super::names::{self, NAMES, NameId};
use super::request::{AclRequest, READ, Violation, WRITE};
use super::rules::{RuleError, has_spaces};
use crate::glob::Glob;
use bytes::Bytes;

/// Commands, and the keys and channels for which they may be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector {
    commands: CommandSet,
    /// The patterns of permitted keys; `None`: all keys.
    keys: Option<Vec<KeyPattern>>,
    /// The patterns of permitted channels; `None`: all channels.
    channels: Option<Vec<Pattern>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Pattern {
    text: Bytes,
    glob: Glob,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyPattern {
    pattern: Pattern,
    /// Bits of [`READ`] and [`WRITE`].
    access: u8,
}

impl Pattern {
    fn new(text: &[u8]) -> Pattern {
        Pattern { text: Bytes::copy_from_slice(text), glob: Glob::new(text) }
    }
}

impl Default for Selector {
    /// A selector that permits nothing.
    fn default() -> Selector {
        Selector {
            commands: CommandSet::default(),
            keys: Some(Vec::new()),
            channels: Some(Vec::new()),
        }
    }
}

impl Selector {
    /// A selector that permits everything.
    pub fn all() -> Selector {
        Selector { commands: CommandSet::all(), keys: None, channels: None }
    }

    /// True if both selectors permit the same channels.
    pub(super) fn has_same_channels(&self, other: &Selector) -> bool {
        self.channels == other.channels
    }

    /// True if the selector permits all commands, keys and channels.
    pub fn is_whole(&self) -> bool {
        self.commands.is_whole() && self.keys.is_none() && self.channels.is_none()
    }

    /// Applies one ACL rule to the selector.
    ///
    /// # Errors
    ///
    /// [`RuleError`] if the rule is not understood, or has no effect.
    pub fn apply(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            b"allkeys" | b"~*" => self.keys = None,
            b"resetkeys" => self.keys = Some(Vec::new()),
            b"allchannels" | b"&*" => self.channels = None,
            b"resetchannels" => self.channels = Some(Vec::new()),
            b"allcommands" | b"+@all" => self.commands = CommandSet::all(),
            b"nocommands" | b"-@all" => self.commands = CommandSet::default(),
            _ => match rule {
                [b'~' | b'%', ..] => self.add_key_pattern(rule)?,
                [b'&', pattern @ ..] => self.add_channel(pattern)?,
                [sign @ (b'+' | b'-'), b'@', category @ ..] => {
                    let category = names::category(category).ok_or(RuleError::Unknown)?;
                    self.commands.set_category(category, *sign == b'+');
                }
                [b'+', command @ ..] => self.add_command(command)?,
                [b'-', command @ ..] => {
                    self.commands.set(NAMES.find(command).ok_or(RuleError::Unknown)?, false);
                }
                _ => return Err(RuleError::Syntax),
            },
        }
        Ok(())
    }

    fn add_key_pattern(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        let Some(patterns) = &mut self.keys else { return Err(RuleError::AfterAllKeys) };
        let end = rule.iter().position(|byte| *byte == b'~').ok_or(RuleError::Syntax)?;
        let (letters, pattern) = (&rule[..end], &rule[end + 1..]);
        let access = match letters.to_ascii_lowercase().as_slice() {
            b"" | b"%rw" | b"%wr" => READ | WRITE,
            b"%r" => READ,
            b"%w" => WRITE,
            _ => return Err(RuleError::Syntax),
        };
        if has_spaces(pattern) {
            return Err(RuleError::Syntax);
        }
        match patterns.iter_mut().find(|known| known.pattern.text == pattern) {
            Some(known) => known.access |= access,
            None => patterns.push(KeyPattern { pattern: Pattern::new(pattern), access }),
        }
        Ok(())
    }

    fn add_channel(&mut self, pattern: &[u8]) -> Result<(), RuleError> {
        let Some(patterns) = &mut self.channels else { return Err(RuleError::AfterAllChannels) };
        if has_spaces(pattern) {
            return Err(RuleError::Syntax);
        }
        if !patterns.iter().any(|known| known.text == pattern) {
            patterns.push(Pattern::new(pattern));
        }
        Ok(())
    }

    fn add_command(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        let Some(bar) = rule.iter().rposition(|byte| *byte == b'|') else {
            self.commands.set(NAMES.find(rule).ok_or(RuleError::Unknown)?, true);
            return Ok(());
        };
        let (command, argument) = (&rule[..bar], &rule[bar + 1..]);
        let id = NAMES.find(command).ok_or(RuleError::Unknown)?;
        if NAMES.get(id).is_subcommand() {
            return Err(RuleError::ArgumentOfSubcommand);
        }
        if argument.is_empty() || has_spaces(argument) || std::str::from_utf8(argument).is_err() {
            return Err(RuleError::Syntax);
        }
        match NAMES.subcommands(id).is_empty() {
            true => self.commands.permit_with(id, argument),
            false => self.commands.set(NAMES.find(rule).ok_or(RuleError::Unknown)?, true),
        }
        Ok(())
    }

    /// True if the selector permits this command, regardless of keys.
    pub fn has_command(&self, id: NameId) -> bool {
        self.commands.contains(id)
    }

    /// True if the selector permits this command, at least with some first argument.
    pub fn has_command_at_all(&self, id: NameId) -> bool {
        self.commands.contains(id) || self.commands.has_arguments_for(id)
    }

    /// Checks whether the selector permits a request.
    pub fn check(&self, request: &AclRequest<'_>) -> Result<(), Violation> {
        let is_permitted = request.command.needs_no_right
            || self.commands.contains(request.name)
            || request
                .first_argument()
                .is_some_and(|it| self.commands.permits_with(request.name, it));
        if !is_permitted {
            return Err(Violation::Command);
        }
        if self.keys.is_some() {
            let refused =
                request.keys().find(|(at, use_)| !self.permits_key(request.argument(*at), *use_));
            if let Some((at, _)) = refused {
                return Err(Violation::Key(at));
            }
        }
        if self.channels.is_some()
            && let Some((channels, are_patterns)) = request.channels()
        {
            let mut channels = channels;
            let refused =
                channels.find(|at| !self.permits_channel(request.argument(*at), are_patterns));
            if let Some(at) = refused {
                return Err(Violation::Channel(at));
            }
        }
        Ok(())
    }

    /// True if the selector grants `access` to `key`. If `access` is 0, any matching pattern
    /// suffices.
    pub fn permits_key(&self, key: &[u8], access: u8) -> bool {
        let Some(patterns) = &self.keys else { return true };
        patterns.iter().any(|it| it.access & access == access && it.pattern.glob.matches(key))
    }

    /// True if the selector grants some access to every key.
    pub fn permits_all_keys(&self) -> bool {
        self.keys.as_ref().is_none_or(|patterns| patterns.iter().any(|it| it.pattern.text == "*"))
    }

    /// Prefixes that cover every key that the selector permits.
    pub fn key_prefixes(&self) -> Vec<Vec<u8>> {
        let Some(patterns) = &self.keys else { return vec![Vec::new()] };
        patterns.iter().map(|it| it.pattern.glob.literal_prefix()).collect()
    }

    /// Whether every key may be read. As in Redis, no pattern but `*` counts.
    pub fn permits_reading_all(&self) -> bool {
        let Some(patterns) = &self.keys else { return true };
        patterns.iter().any(|it| it.access & READ != 0 && it.pattern.text == "*")
    }

    /// Whether messages of a channel may be sent and received. A pattern must be permitted literally.
    pub fn permits_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        let Some(patterns) = &self.channels else { return true };
        patterns.iter().any(|it| match is_pattern {
            true => it.text == channel,
            false => it.glob.matches(channel),
        })
    }

    /// The rules about commands.
    pub fn describe_commands(&self) -> String {
        self.commands.describe()
    }

    /// The rules about keys.
    pub fn describe_keys(&self) -> Vec<u8> {
        let Some(patterns) = &self.keys else { return b"~*".to_vec() };
        let rule = |it: &KeyPattern| {
            let start: &[u8] = match it.access {
                READ => b"%R~",
                WRITE => b"%W~",
                // `~*` means all keys, and permits no further pattern.
                _ if it.pattern.text == "*" => b"%RW~",
                _ => b"~",
            };
            [start, &it.pattern.text].concat()
        };
        patterns.iter().map(rule).collect::<Vec<_>>().join(&b' ')
    }

    /// The rules about channels.
    pub fn describe_channels(&self) -> Vec<u8> {
        let Some(patterns) = &self.channels else { return b"&*".to_vec() };
        let rules = patterns.iter().map(|it| [b"&", &it.text[..]].concat());
        rules.collect::<Vec<_>>().join(&b' ')
    }

    /// The selector's ACL rules, as text from which the selector can be recreated.
    pub fn describe(&self) -> Vec<u8> {
        let reset = if self.channels.is_some() { b"resetchannels".to_vec() } else { Vec::new() };
        let commands = self.describe_commands().into_bytes();
        let mut parts = vec![self.describe_keys(), reset, self.describe_channels(), commands];
        parts.retain(|part| !part.is_empty());
        parts.join(&b' ')
    }
}
