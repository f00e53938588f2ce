//! Golden bytes: text files that pin the encodings in logs, rows and messages.
//!
//! A file has one line for each sample: its name, a space, and its bytes in hex. One test owns the file. The test fails
//! if a sample encodes to other bytes, if the bytes decode to another value, if a sample has no line, or if a line has
//! no sample. With `UPDATE=1` it appends the missing lines. It never changes or removes a line, because released nodes
//! have stored these bytes and still send them. So a sample keeps its name when its type is renamed.
//!
//! Two checks keep the samples complete. [`every_variant!`](crate::every_variant) and
//! [`unit_variants!`](crate::unit_variants) do not compile when an enum gets a variant, and [`Pinned::tag_at`] fails
//! when a decoder accepts a tag that no sample has.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::io::{ErrorKind, Write as _};
use std::path::Path;

/// The first line of each file.
const HEADER: &str =
    "# Golden bytes, `name hex`. `UPDATE=1` appends lines. Never change or remove one.\n";

/// [`Pinned::tag_at`] tries each tag with up to this many zeros as its fields.
const ZEROS_MAX: usize = 128;

/// Compares the samples that `pin` names with `file`, whose path is relative to the folder `package`.
///
/// # Panics
///
/// If there are differences. The message lists all of them.
#[track_caller]
pub fn check(package: &str, file: &str, pin: impl FnOnce(&mut Golden)) {
    let path = Path::new(package).join(file);
    let text = match std::fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        read => read.expect("the golden file is readable"),
    };
    let mut golden = Golden::parse(&text, std::env::var("UPDATE").is_ok_and(|it| it == "1"));
    pin(&mut golden);
    match golden.finish() {
        Err(problems) => panic!("{}:\n{problems}", path.display()),
        Ok(added) if added.is_empty() => {}
        Ok(added) => {
            let header = if text.is_empty() { HEADER } else { "" };
            let opened = std::fs::File::options().create(true).append(true).open(&path);
            opened
                .and_then(|mut file| write!(file, "{header}{added}"))
                .expect("the golden file is writable");
        }
    }
}

/// Named values of one type.
#[derive(Clone, Debug)]
pub struct Samples<T>(Vec<(String, T)>);

impl<T> Samples<T> {
    /// Creates samples from pairs of name and value. Names must not contain spaces.
    pub fn of<const N: usize>(samples: [(&str, T); N]) -> Samples<T> {
        Samples(samples.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
    }

    /// Converts each sample with `wrap`, and keeps its name.
    pub fn map<U>(self, wrap: impl Fn(T) -> U) -> Samples<U> {
        Samples(self.0.into_iter().map(|(name, value)| (name, wrap(value))).collect())
    }

    /// Appends `more`.
    pub fn and(mut self, more: Samples<T>) -> Samples<T> {
        self.0.extend(more.0);
        self
    }

    /// Appends one sample for each value of a nested type, named `prefix.name`.
    pub fn nest<U>(mut self, prefix: &str, parts: Samples<U>, wrap: impl Fn(U) -> T) -> Samples<T> {
        let wrap = |(name, part)| (format!("{prefix}.{name}"), wrap(part));
        self.0.extend(parts.0.into_iter().map(wrap));
        self
    }

    /// The values without their names.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|(_, value)| value)
    }
}

/// Returns the [`Samples`] of an enum, and panics if a listed variant has none. It compiles only if the list is
/// exhaustive.
#[macro_export]
macro_rules! every_variant {
    ($samples:expr, $kind:ident, [$($variant:ident),+ $(,)?]) => {{
        let samples: $crate::golden::Samples<$kind> = $samples;
        let name = |sample: &$kind| match sample {
            $($kind::$variant { .. } => stringify!($variant),)+
        };
        for variant in [$(stringify!($variant)),+] {
            let has_sample = samples.values().any(|sample| name(sample) == variant);
            assert!(has_sample, "{}::{variant} has no sample", stringify!($kind));
        }
        samples
    }};
}

/// The [`Samples`] of an enum without fields, from a list of `name = Variant`. It compiles only if the list is
/// exhaustive.
#[macro_export]
macro_rules! unit_variants {
    ($kind:ident, [$($name:ident = $variant:ident),+ $(,)?]) => {
        $crate::every_variant!(
            $crate::golden::Samples::of([$((stringify!($name), $kind::$variant)),+]),
            $kind,
            [$($variant),+]
        )
    };
}

/// A golden file while its test runs.
#[derive(Debug, Default)]
pub struct Golden {
    lines: BTreeMap<String, Vec<u8>>,
    sampled: BTreeSet<String>,
    may_add: bool,
    added: String,
    problems: Vec<String>,
}

impl Golden {
    fn parse(text: &str, may_add: bool) -> Golden {
        let mut golden = Golden { may_add, ..Golden::default() };
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (name, digits) = line.split_once(' ').unwrap_or((line, ""));
            let Some(bytes) = from_hex(digits) else {
                golden.problems.push(format!("{name}: the line is not hex"));
                continue;
            };
            if golden.lines.insert(name.to_owned(), bytes).is_some() {
                golden.problems.push(format!("{name}: two lines have this name"));
            }
        }
        golden
    }

    /// Compares `encoded` with the golden line `name`, and returns the golden bytes for the caller
    /// to decode.
    pub fn bytes(&mut self, name: &str, encoded: impl AsRef<[u8]>) -> Vec<u8> {
        let encoded = encoded.as_ref();
        assert!(!name.contains(char::is_whitespace), "the name {name:?} has a space");
        if !self.sampled.insert(name.to_owned()) {
            self.problems.push(format!("{name}: two samples have this name"));
        }
        let line = format!("{name} {}", hex(encoded));
        let Some(golden) = self.lines.get(name) else {
            if self.may_add {
                self.added.extend([line.trim_end(), "\n"]);
            } else {
                self.problems.push(format!("{name}: the sample has no line; `UPDATE=1` adds it"));
            }
            return encoded.to_vec();
        };
        if golden != encoded {
            let at = golden.iter().zip(encoded).take_while(|(old, new)| old == new).count();
            self.problems.push(format!(
                "{name}: the encoding has changed at byte {at}\n  golden  {}\n  encoded {}",
                hex(golden),
                hex(encoded)
            ));
        }
        golden.clone()
    }

    /// Checks encoding and decoding of each sample against the golden line `prefix.name`.
    pub fn codec<'a, T: Debug + PartialEq, O: AsRef<[u8]>, I: From<Vec<u8>>, E: Debug>(
        &'a mut self,
        prefix: &'a str,
        samples: Samples<T>,
        encode: impl Fn(&T) -> O,
        decode: impl Fn(I) -> Result<T, E> + 'a,
    ) -> Pinned<'a> {
        let mut lines = Vec::new();
        for (name, sample) in samples.0 {
            let name = format!("{prefix}.{name}");
            let golden = self.bytes(&name, encode(&sample));
            match decode(golden.clone().into()) {
                Ok(decoded) if decoded == sample => {}
                decoded => self.problems.push(format!(
                    "{name}: the decoding has changed\n  sample  {sample:?}\n  decoded {decoded:?}"
                )),
            }
            lines.push(golden);
        }
        let accepts = Box::new(move |bytes: Vec<u8>| decode(bytes.into()).is_ok());
        Pinned { prefix, lines, accepts, problems: &mut self.problems }
    }

    /// The lines to append, or else the problems.
    fn finish(mut self) -> Result<String, String> {
        for name in self.lines.keys().filter(|name| !self.sampled.contains(*name)) {
            self.problems.push(format!("{name}: the line has no sample"));
        }
        if self.problems.is_empty() { Ok(self.added) } else { Err(self.problems.join("\n")) }
    }
}

/// The golden bytes of one codec, with its decoder.
pub struct Pinned<'a> {
    prefix: &'a str,
    lines: Vec<Vec<u8>>,
    accepts: Box<dyn Fn(Vec<u8>) -> bool + 'a>,
    problems: &'a mut Vec<String>,
}

impl Pinned<'_> {
    /// Requires a sample for every tag that the decoder accepts at this offset. This finds a second encoding of an
    /// existing variant. Each unused tag is tried with the fields of every sample, and with zeros.
    pub fn tag_at(self, offset: usize) {
        let used: BTreeSet<u8> = self.lines.iter().map(|line| line[offset]).collect();
        let zeros = |count| [&self.lines[0][..=offset], &vec![0; count]].concat();
        let inputs: Vec<_> = self.lines.iter().cloned().chain((0..=ZEROS_MAX).map(zeros)).collect();
        for tag in (0..=u8::MAX).filter(|tag| !used.contains(tag)) {
            let is_accepted = inputs.iter().cloned().any(|mut input| {
                input[offset] = tag;
                (self.accepts)(input)
            });
            if is_accepted {
                let prefix = self.prefix;
                self.problems
                    .push(format!("{prefix}: the decoder accepts tag {tag}, which has no sample"));
            }
        }
    }
}

fn hex(bytes: &[u8]) -> String {
    let digit = |nibble: u8| char::from(b"0123456789abcdef"[usize::from(nibble)]);
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}

fn from_hex(digits: &str) -> Option<Vec<u8>> {
    let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    (0..digits.len()).step_by(2).map(byte).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pins the number 7 with a codec that writes the tag `written` and reads all tags up to `read_max`.
    fn run(text: &str, may_add: bool, written: u8, read_max: u8) -> Result<String, String> {
        let decode = |bytes: Vec<u8>| match bytes[..] {
            [tag, number] if (1..=read_max).contains(&tag) => Ok(number),
            _ => Err("unknown"),
        };
        let mut golden = Golden::parse(text, may_add);
        let samples = Samples::of([("seven", 7)]);
        golden.codec("number", samples, |number| [written, *number], decode).tag_at(0);
        golden.finish()
    }

    #[test]
    fn a_missing_line_is_added_only_on_request() {
        assert_eq!(run("# A comment.\nnumber.seven 0107\n", false, 1, 1), Ok(String::new()));
        assert_eq!(run("", true, 1, 1), Ok("number.seven 0107\n".to_owned()));
        assert!(run("", false, 1, 1).unwrap_err().contains("has no line"));
    }

    #[test]
    fn every_difference_fails_even_during_an_update() {
        for (text, written, read_max, problem) in [
            ("number.seven 0107", 2, 1, "the encoding has changed at byte 0"),
            ("number.seven 0107", 1, 0, "the decoding has changed"),
            ("number.seven 0107", 1, 2, "accepts tag 2, which has no sample"),
            ("number.seven 0107\nnumber.eight 0108", 1, 1, "number.eight: the line has no sample"),
            ("number.seven 0107\nnumber.seven 0107", 1, 1, "two lines"),
            ("number.seven 010", 1, 1, "not hex"),
        ] {
            let problems = run(text, true, written, read_max).unwrap_err();
            assert!(problems.contains(problem), "{problem:?} is not in {problems:?}");
        }
    }

    #[test]
    #[should_panic(expected = "Ordering::Greater has no sample")]
    fn a_variant_without_a_sample_fails() {
        use std::cmp::Ordering;
        let samples = Samples::of([("less", Ordering::Less), ("equal", Ordering::Equal)]);
        every_variant!(samples, Ordering, [Less, Equal, Greater]);
    }
}
