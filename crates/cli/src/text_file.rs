//! Reads the text files that commands take as arguments.

use std::io::{self, Read};
use std::path::Path;

use tidegate_change::{Code, Error, Result};

/// Reads a file, or standard input for `-`. The text is UTF-8, unless a byte order mark says UTF-16.
///
/// # Errors
/// `INVALID_ARGUMENT` for malformed bytes, or the error of reading.
pub(crate) fn read_text(path: &Path) -> Result<String> {
    let (name, bytes) = if path == Path::new("-") {
        let mut bytes = Vec::new();
        let read = io::stdin().read_to_end(&mut bytes);
        ("standard input".to_owned(), read.map(|_| bytes))
    } else {
        (path.display().to_string(), std::fs::read(path))
    };
    let bytes = bytes.map_err(|e| Error::io(&name, e))?;

    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if is_malformed {
        let error = Error::new(Code::InvalidArgument, format!("{name}: not UTF-8"));
        return Err(error.with_hint("save the file as UTF-8"));
    }
    // Some Mac programs end lines with only a carriage return.
    if text.contains('\n') {
        Ok(text.into_owned())
    } else {
        Ok(text.replace('\r', "\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_bytes(bytes: &[u8]) -> Result<String> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("keys.txt");
        std::fs::write(&path, bytes).unwrap();
        read_text(&path)
    }

    #[test]
    fn a_byte_order_mark_selects_the_encoding_and_is_dropped() {
        let files: [&[u8]; 4] = [
            b"\xc3\xa9",
            b"\xef\xbb\xbf\xc3\xa9",
            b"\xff\xfe\xe9\0",
            b"\xfe\xff\0\xe9",
        ];
        for bytes in files {
            assert_eq!(read_bytes(bytes).unwrap(), "é", "{bytes:?}");
        }
    }

    #[test]
    fn carriage_returns_end_lines_only_in_a_file_without_line_feeds() {
        assert_eq!(read_bytes(b"-- a\rb\r").unwrap(), "-- a\nb\n");
        assert_eq!(read_bytes(b"'\r'\n").unwrap(), "'\r'\n");
    }

    #[test]
    fn malformed_bytes_are_refused_with_the_name_of_the_file() {
        let error = read_bytes(b"Jos\xe9").unwrap_err();
        assert!(error.to_string().contains("keys.txt: not UTF-8"), "{error}");
    }
}
