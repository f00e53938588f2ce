//! Writes the message and the fields of a log event so that it stays one line of bounded length, whatever they contain.

use flotilla_router::printable;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

/// Maximum logged length of one event. The node's own longest lines, which list shards or nodes,
/// are shorter.
const EVENT_BYTES_MAX: usize = 16 << 10;

/// The usual format, with escapes for control characters.
pub(super) struct OneLine;

impl<'writer> FormatFields<'writer> for OneLine {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'writer>,
        fields: R,
    ) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        let mut line = printable::line(text);
        printable::shorten(&mut line, EVENT_BYTES_MAX);
        writer.write_str(&line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Seek};
    use std::sync::Arc;

    #[test]
    fn an_event_is_one_short_line() {
        let file = Arc::new(tempfile::tempfile().unwrap());
        let log = tracing_subscriber::fmt().with_ansi(false).fmt_fields(OneLine);
        tracing::subscriber::with_default(log.with_writer(file.clone()).finish(), || {
            let (name, long) = ("a\nb\x1b", "é".repeat(1 << 20));
            tracing::warn!(%name, long, "{name}");
        });
        let mut text = String::new();
        (&*file).rewind().unwrap();
        (&*file).read_to_string(&mut text).unwrap();
        assert_eq!(text.lines().count(), 1);
        assert!(text.contains(r"a\nb\x1b name=a\nb\x1b long="), "{text}");
        assert!(text.len() < EVENT_BYTES_MAX + 200);
    }
}
