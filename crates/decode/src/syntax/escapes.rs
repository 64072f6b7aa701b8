//! The cells of a database's text export, in which a backslash escapes delimiters, line breaks and itself.

use std::borrow::Cow;

/// A cell that is NULL.
pub(crate) const NULL: &str = "\\N";
/// Precedes the hex digits of a binary value.
pub(crate) const HEX_PREFIX: &str = "\\x";

/// The syntax of an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Escapes {
    /// `COPY TO` in text format. It escapes every CR and LF in a value.
    Postgres,
    /// `INTO OUTFILE`. It escapes only the first character of its line terminator, so the other one is data.
    Mysql { is_quoted: bool, is_crlf: bool },
}

impl Escapes {
    /// Whether quotes around a cell are syntax.
    pub(crate) fn is_quoted(self) -> bool {
        matches!(
            self,
            Self::Mysql {
                is_quoted: true,
                ..
            }
        )
    }

    /// The length of the line terminator that `rest` starts with, or 0.
    pub(crate) fn line_ending(self, rest: &[u8]) -> usize {
        match (self, rest) {
            (
                Self::Mysql {
                    is_quoted: false,
                    is_crlf: false,
                },
                [b'\r', ..],
            )
            | (
                Self::Mysql {
                    is_quoted: false,
                    is_crlf: true,
                },
                [b'\n', ..],
            ) => 0,
            (_, [b'\r', b'\n', ..]) => 2,
            (_, [b'\n' | b'\r', ..]) => 1,
            _ => 0,
        }
    }

    /// The length of the unquoted cell that `rest` starts with.
    pub(crate) fn cell_length(self, rest: &[u8], delimiter: u8) -> usize {
        let mut length = 0;
        while let Some(tail @ [byte, ..]) = rest.get(length..) {
            match *byte {
                b'\\' => length += 2,
                b'\r' | b'\n' if self.line_ending(tail) > 0 => break,
                other if other == delimiter => break,
                _ => length += 1,
            }
        }
        length.min(rest.len())
    }

    /// The bytes that a cell stands for.
    pub(crate) fn unescape(self, cell: &[u8]) -> Cow<'_, [u8]> {
        if !cell.contains(&b'\\') {
            return Cow::Borrowed(cell);
        }
        let mut bytes = Vec::with_capacity(cell.len());
        let mut rest = cell;
        while let [first, after @ ..] = rest {
            let (byte, length) = match *first {
                b'\\' => self.escaped(after),
                other => (other, 0),
            };
            bytes.push(byte);
            rest = after.get(length..).unwrap_or_default();
        }
        Cow::Owned(bytes)
    }

    /// The byte that the text after a backslash stands for, and the length of that text.
    fn escaped(self, after: &[u8]) -> (u8, usize) {
        match (self, after) {
            (_, []) => (b'\\', 0),
            (_, [b'b', ..]) => (0x08, 1),
            (_, [b'n', ..]) => (b'\n', 1),
            (_, [b'r', ..]) => (b'\r', 1),
            (_, [b't', ..]) => (b'\t', 1),
            (Self::Postgres, [b'f', ..]) => (0x0c, 1),
            (Self::Postgres, [b'v', ..]) => (0x0b, 1),
            (Self::Postgres, [b'0'..=b'7', ..]) => number(after, 8, 3),
            (Self::Postgres, [b'x', digits @ ..]) => match number(digits, 16, 2) {
                (_, 0) => (b'x', 1),
                (byte, length) => (byte, length + 1),
            },
            (Self::Mysql { .. }, [b'0', ..]) => (0, 1),
            (Self::Mysql { .. }, [b'Z', ..]) => (0x1a, 1),
            (_, [other, ..]) => (*other, 1),
        }
    }
}

/// The lowest byte of the leading number, and the count of its digits.
fn number(text: &[u8], radix: u32, digits_max: usize) -> (u8, usize) {
    let digits = text
        .iter()
        .take(digits_max)
        .map_while(|byte| char::from(*byte).to_digit(radix));
    let (value, count) = digits.fold((0_u32, 0), |(value, count), digit| {
        (value * radix + digit, count + 1)
    });
    let [lowest, ..] = value.to_le_bytes();
    (lowest, count)
}

/// Bytes as text that a binary column accepts.
pub(crate) fn hex(bytes: &[u8]) -> String {
    format!("{HEX_PREFIX}{}", hex::encode(bytes))
}
