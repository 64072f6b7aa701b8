//! Keeps control characters in users' data from reaching a terminal.

use std::io::{self, Write};

use tidegate_change::quoting::{escape_controls, unicode_escape};

/// Escapes control characters other than newlines and tabs. The `\u001b` form keeps JSON valid.
pub(crate) fn escaped(text: &str) -> String {
    escape_controls(text, |c| match c {
        '\n' | '\t' => c.to_string(),
        _ => unicode_escape(c),
    })
}

/// Indents the later lines of a message, so that a newline in a name cannot start what looks like a hint or a log entry.
pub(crate) fn indented(message: &str) -> String {
    escaped(message).replace('\n', "\n  ")
}

/// Escapes everything written to it. Each write must consist of whole characters.
pub(crate) struct Escaping<W>(pub(crate) W);

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0
            .write_all(escaped(&String::from_utf8_lossy(bytes)).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
