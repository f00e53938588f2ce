//! Parsing of the `log` setting: `info`, or `warn,flotilla_router=debug`.
//!
//! `tracing-subscriber` treats a word that is not a level as the name of a module, and then logs
//! only that module: `warning` would silence the node. So words are checked first.

use tracing_subscriber::EnvFilter;

use super::Failure;

/// Parses a `log` setting. `warning` and other usual names of levels are accepted.
///
/// # Errors
///
/// If it is not a valid filter, with examples of valid ones.
pub fn log_filter(filter: &str) -> Result<EnvFilter, Failure> {
    let refuse = |why: String| {
        Failure::usage(format!(
            "log `{filter}` is not a filter: {why}; write a level (error, warn, info, debug, \
             trace), or warn,flotilla_router=debug"
        ))
    };
    let directives = filter.split(',').map(str::trim).filter(|directive| !directive.is_empty());
    let directives = directives.map(plain).collect::<Result<Vec<_>, _>>().map_err(refuse)?;
    EnvFilter::try_new(directives.join(",")).map_err(|error| refuse(error.to_string()))
}

/// One directive of a filter in the form that `tracing-subscriber` understands.
fn plain(directive: &str) -> Result<String, String> {
    // Pass span directives through unchanged: spans and their fields have a separate grammar.
    if directive.contains('[') {
        return Ok(directive.to_owned());
    }
    match directive.split_once('=') {
        Some((module, word)) => {
            let (module, word) = (module.trim(), word.trim());
            Ok(format!("{}={}", module_named(module), level(word).unwrap_or(word)))
        }
        None => match level(directive) {
            Some(level) => Ok(level.to_owned()),
            None if is_module(directive) => Ok(module_named(directive)),
            None => Err(format!("`{directive}` is not a log level")),
        },
    }
}

/// The level for `word`, which may be a name that other programs use.
fn level(word: &str) -> Option<&'static str> {
    Some(match word.to_ascii_lowercase().as_str() {
        "off" | "none" | "0" => "off",
        "error" | "err" | "critical" | "fatal" | "1" => "error",
        "warn" | "warning" | "2" => "warn",
        "info" | "information" | "notice" | "3" => "info",
        "debug" | "verbose" | "4" => "debug",
        "trace" | "all" | "5" => "trace",
        _ => return None,
    })
}

/// Package names contain dashes where module names have underscores.
fn module_named(name: &str) -> String {
    name.replace('-', "_")
}

/// True if a word that is not a level must be a module name. A single alphabetic word counts only
/// if it is this program's name or listed in `PLAIN`; other such modules need a level
/// (`name=debug`).
fn is_module(word: &str) -> bool {
    const PLAIN: [&str; 3] = ["flotilla", "actix", "fjall"];
    let is_program = || {
        let program = std::env::current_exe().ok();
        let name = program.as_deref().and_then(|path| path.file_stem()?.to_str());
        name == Some(word)
    };
    let is_name = word.chars().all(|c| c.is_alphanumeric() || "_:-".contains(c));
    let is_plain = word.chars().all(char::is_alphabetic);
    is_name && (!is_plain || PLAIN.contains(&word) || is_program())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_have_the_names_that_people_know() {
        for (written, meant) in [
            ("warning", "warn"),
            ("WARN", "warn"),
            ("Information", "info"),
            ("none", "off"),
            (" warning , flotilla-router = Warning ,", "flotilla_router=warn,warn"),
            ("warn,flotilla_router=debug", "flotilla_router=debug,warn"),
            ("flotilla_router", "flotilla_router=trace"),
            ("error,h2,actix", "actix=trace,h2=trace,error"),
            ("info,my_program::part=debug", "my_program::part=debug,info"),
            ("flotilla[read]=debug", "flotilla[read]=debug"),
            ("4", "debug"),
        ] {
            let filter = log_filter(written).unwrap_or_else(|error| panic!("{error}"));
            assert_eq!(filter.to_string(), meant, "{written}");
        }
    }

    #[test]
    fn words_that_would_silence_the_log_are_refused() {
        for filter in
            ["inof", "warnings", "loud", "warn,debugg", "a=b=c", "flotilla=loud", "warn;x"]
        {
            let error = log_filter(filter).expect_err(filter).to_string();
            assert!(error.contains(filter) && error.contains("trace)"), "{error}");
        }
    }
}
