//! The first line of a script, if it names the language and flags: `#!lua flags=no-writes`.

/// The parsed shebang line of a script.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shebang {
    /// True if the script has a shebang line.
    pub exists: bool,
    /// The script promises to write nothing.
    pub has_no_writes: bool,
}

/// Shebang flags that have no effect in Flotilla: nothing is stale or out of memory, and any node
/// runs any script.
const IGNORED: [&[u8]; 4] = [b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"];

/// Splits `source` into its shebang and the code after it. The code begins with the line end, so
/// that line numbers stay the same.
///
/// # Errors
///
/// The error text for the client, if the shebang line is invalid.
pub fn divide(source: &[u8]) -> Result<(Shebang, &[u8]), String> {
    let mut found = Shebang::default();
    if !source.starts_with(b"#!") {
        return Ok((found, source));
    }
    found.exists = true;
    let Some(end) = source.iter().position(|byte| *byte == b'\n') else {
        return Err("ERR Invalid script shebang".to_owned());
    };
    let line = source[..end].strip_suffix(b"\r").unwrap_or(&source[..end]);
    let (engine, options) = match line.iter().position(|byte| *byte == b' ') {
        Some(space) => line.split_at(space),
        None => (line, &b""[..]),
    };
    let shown = String::from_utf8_lossy;
    if engine != b"#!lua" {
        return Err(format!("ERR Unexpected engine in script shebang: {}", shown(engine)));
    }
    for option in options.split(|byte| *byte == b' ').filter(|option| !option.is_empty()) {
        let Some(flags) = option.strip_prefix(b"flags=") else {
            return Err(format!("ERR Unknown lua shebang option: {}", shown(option)));
        };
        if flags.is_empty() {
            continue;
        }
        for flag in flags.split(|byte| *byte == b',') {
            match flag {
                b"no-writes" => found.has_no_writes = true,
                flag if IGNORED.contains(&flag) => {}
                flag => {
                    return Err(format!("ERR Unexpected flag in script shebang: {}", shown(flag)));
                }
            }
        }
    }
    Ok((found, &source[end..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_is_understood_or_refused() {
        let shebang = |has_no_writes| Shebang { exists: true, has_no_writes };
        let none = Shebang::default();
        for (source, expected) in [
            ("return 1", Ok((none, "return 1"))),
            ("#!lua\nreturn 1", Ok((shebang(false), "\nreturn 1"))),
            ("#!lua\r\nreturn 1", Ok((shebang(false), "\nreturn 1"))),
            ("#!lua  flags=allow-oom   flags=no-writes\n", Ok((shebang(true), "\n"))),
            ("#!lua flags=\n", Ok((shebang(false), "\n"))),
            ("#!lua", Err("ERR Invalid script shebang")),
            ("#!python\n", Err("ERR Unexpected engine in script shebang: #!python")),
            ("#! lua\n", Err("ERR Unexpected engine in script shebang: #!")),
            ("#!lua name=x\n", Err("ERR Unknown lua shebang option: name=x")),
            ("#!lua flags=no-writes,\n", Err("ERR Unexpected flag in script shebang: ")),
        ] {
            let divided = divide(source.as_bytes());
            let expected = expected.map(|(found, code)| (found, code.as_bytes()));
            assert_eq!(divided, expected.map_err(str::to_owned), "{source:?}");
        }
    }
}
