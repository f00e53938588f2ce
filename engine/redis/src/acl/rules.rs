//! Splitting the text of ACL rules, and the errors for invalid rules. The error texts are those of
//! Redis.

/// Why a rule is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    #[error("Syntax error")]
    Syntax,
    #[error("Unknown command or category name in ACL")]
    Unknown,
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try \
         'resetkeys' to start with an empty list of patterns"
    )]
    AfterAllKeys,
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. Try \
         'resetchannels' to start with an empty list of channels"
    )]
    AfterAllChannels,
    #[error("The password you are trying to remove from the user does not exist")]
    UnknownPassword,
    #[error(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
    )]
    BadHash,
    #[error("Allowing first-arg of a subcommand is not supported")]
    ArgumentOfSubcommand,
}

/// True if the text has spaces or null characters, which would break the rules as text.
pub fn has_spaces(text: &[u8]) -> bool {
    text.iter().any(|byte| byte.is_ascii_whitespace() || matches!(byte, 0 | 0x0b))
}

/// Joins the arguments of each parenthesized selector into one rule.
///
/// # Errors
///
/// The argument with a parenthesis that is never closed.
pub fn merge_parentheses<'a>(
    arguments: impl Iterator<Item = &'a [u8]>,
) -> Result<Vec<Vec<u8>>, &'a [u8]> {
    let mut merged = Vec::new();
    let mut open: Option<(&[u8], Vec<u8>)> = None;
    for argument in arguments {
        match &mut open {
            Some((_, text)) => {
                text.push(b' ');
                text.extend_from_slice(argument);
            }
            None if argument.starts_with(b"(") => open = Some((argument, argument.to_vec())),
            None => {
                merged.push(argument.to_vec());
                continue;
            }
        }
        if argument.ends_with(b")")
            && let Some((_, text)) = open.take()
        {
            merged.push(text);
        }
    }
    match open {
        Some((start, _)) => Err(start),
        None => Ok(merged),
    }
}
