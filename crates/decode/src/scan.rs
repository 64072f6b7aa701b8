//! Reading JSON text without building values: a cursor that validates as it goes and hands out spans.

use std::borrow::Cow;

/// Deepest nesting of a record.
pub(crate) const NESTING_MAX: usize = 128;

/// The text is no JSON, or nested beyond the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

/// Result of a scan.
pub(crate) type Scanned<T> = Result<T, Malformed>;

/// What a JSON value is, told by its first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

/// The text of one JSON value, without space around it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Raw<'a>(pub(crate) &'a str);

/// A JSON string as it is written, quotes included.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quoted<'a> {
    text: &'a str,
    escaped: bool,
}

/// A cursor over one line.
#[derive(Clone, Debug)]
pub(crate) struct Scanner<'a> {
    text: &'a str,
    position: usize,
}

impl<'a> Raw<'a> {
    pub(crate) const NULL: Self = Raw("null");

    #[inline]
    pub(crate) fn kind(self) -> Kind {
        match self.0.as_bytes().first() {
            Some(b'"') => Kind::String,
            Some(b'{') => Kind::Object,
            Some(b'[') => Kind::Array,
            Some(b't' | b'f') => Kind::Boolean,
            Some(b'n') | None => Kind::Null,
            Some(_) => Kind::Number,
        }
    }

    #[inline]
    pub(crate) fn is_null(self) -> bool {
        matches!(self.0.as_bytes().first(), Some(b'n') | None)
    }

    /// The text of a string, unescaped.
    #[inline]
    pub(crate) fn string(self) -> Option<Cow<'a, str>> {
        if self.kind() != Kind::String {
            return None;
        }
        Quoted {
            text: self.0,
            escaped: has_escape(self.0.as_bytes()),
        }
        .decode()
        .ok()
    }

    /// The text of a string that has no escapes.
    #[inline]
    pub(crate) fn unescaped(self) -> Option<&'a str> {
        self.between_quotes()
            .filter(|_| !has_escape(self.0.as_bytes()))
    }

    /// The text of a string as it is written.
    #[inline]
    pub(crate) fn between_quotes(self) -> Option<&'a str> {
        match self.0.as_bytes() {
            [b'"', .., b'"'] => self.0.get(1..self.0.len() - 1),
            _ => None,
        }
    }

    /// The value of 1 to 18 digits, which cannot overflow. They are parsed eight at a time.
    #[inline]
    pub(crate) fn digits(self) -> Option<i64> {
        if !(1..=18).contains(&self.0.len()) {
            return None;
        }
        let (words, rest) = self.0.as_bytes().as_chunks();
        let value = words.iter().try_fold(0, |value, word| {
            (other_than_digits(*word) == 0).then(|| value * 100_000_000 + eight_digits(*word))
        })?;
        let value = rest.iter().try_fold(value, |value, byte| {
            byte.is_ascii_digit()
                .then(|| value * 10 + u64::from(byte - b'0'))
        })?;
        Some(value.cast_signed())
    }

    /// The members of an object, in order; nothing for other values.
    pub(crate) fn members(
        self,
        each: impl FnMut(Quoted<'a>, Raw<'a>) -> Scanned<()>,
    ) -> Scanned<()> {
        Scanner::new(self.0).object(each)
    }

    /// The elements of an array, in order.
    pub(crate) fn elements(self, each: impl FnMut(Raw<'a>) -> Scanned<()>) -> Scanned<()> {
        Scanner::new(self.0).array(each)
    }
}

impl<'a> Quoted<'a> {
    /// The text without escapes.
    pub(crate) fn decode(self) -> Scanned<Cow<'a, str>> {
        if self.escaped {
            serde_json::from_str::<String>(self.text)
                .map(Cow::Owned)
                .map_err(|_| Malformed)
        } else {
            let inner = self.text.get(1..self.text.len().saturating_sub(1));
            inner.map(Cow::Borrowed).ok_or(Malformed)
        }
    }

    /// The text between the quotes, when nothing in it is escaped.
    pub(crate) fn plain(self) -> Option<&'a str> {
        if self.escaped {
            None
        } else {
            self.text.get(1..self.text.len().saturating_sub(1))
        }
    }
}

impl<'a> Scanner<'a> {
    pub(crate) fn new(text: &'a str) -> Self {
        Self { text, position: 0 }
    }

    /// The one value that the text holds.
    pub(crate) fn document(text: &'a str) -> Scanned<Raw<'a>> {
        let mut scanner = Self::new(text);
        let value = scanner.value()?;
        if scanner.peek().is_none() {
            Ok(value)
        } else {
            Err(Malformed)
        }
    }

    /// Walks an object that starts here; each member's value is scanned before the callback sees it.
    pub(crate) fn object(
        &mut self,
        mut each: impl FnMut(Quoted<'a>, Raw<'a>) -> Scanned<()>,
    ) -> Scanned<()> {
        self.object_with(|name, scanner| {
            let value = scanner.value()?;
            each(name, value)
        })
    }

    /// Walks an object that starts here; the callback must consume each member's value.
    pub(crate) fn object_with(
        &mut self,
        mut each: impl FnMut(Quoted<'a>, &mut Self) -> Scanned<()>,
    ) -> Scanned<()> {
        self.expect(b'{')?;
        if self.take(b'}') {
            return Ok(());
        }
        loop {
            if self.peek() != Some(b'"') {
                return Err(Malformed);
            }
            let name = self.quoted()?;
            self.expect(b':')?;
            each(name, self)?;
            if !self.take(b',') {
                return self.expect(b'}');
            }
        }
    }

    /// Walks an array that starts here.
    pub(crate) fn array(&mut self, mut each: impl FnMut(Raw<'a>) -> Scanned<()>) -> Scanned<()> {
        self.expect(b'[')?;
        if self.take(b']') {
            return Ok(());
        }
        loop {
            let value = self.value()?;
            each(value)?;
            if !self.take(b',') {
                return self.expect(b']');
            }
        }
    }

    /// Scans one value.
    #[inline(always)]
    pub(crate) fn value(&mut self) -> Scanned<Raw<'a>> {
        let first = self.peek();
        let start = self.position;
        match first {
            Some(b'"') => self.position = string_end(self.text.as_bytes(), start + 1)?.0,
            Some(b'1'..=b'9') => self.positive_number()?,
            Some(b'n') if self.skip_text("null") => {}
            _ => self.skip(0)?,
        }
        self.text
            .get(start..self.position)
            .map(Raw)
            .ok_or(Malformed)
    }

    /// Steps over a value that is known to stand here, without looking into it.
    pub(crate) fn skip_known(&mut self, known: &str) -> bool {
        self.peek();
        self.skip_text(known)
    }

    /// Steps over a text, if it stands here.
    #[inline(always)]
    pub(crate) fn skip_text(&mut self, known: &str) -> bool {
        let stands = self
            .text
            .as_bytes()
            .get(self.position..)
            .is_some_and(|rest| starts_with(rest, known.as_bytes()));
        if stands {
            self.position += known.len();
        }
        stands
    }

    /// A value that starts so many bytes before the cursor.
    #[inline]
    pub(crate) fn passed(&self, back: usize, length: usize) -> Option<Raw<'a>> {
        let start = self.position.checked_sub(back)?;
        self.text.get(start..start + length).map(Raw)
    }

    /// Bytes before the cursor.
    pub(crate) fn position(&self) -> usize {
        self.position
    }

    /// The next byte that is no space.
    #[inline]
    pub(crate) fn peek(&mut self) -> Option<u8> {
        match self.text.as_bytes().get(self.position) {
            Some(byte) if *byte > b' ' => Some(*byte),
            _ => self.peek_beyond_space(),
        }
    }

    #[inline(never)]
    fn peek_beyond_space(&mut self) -> Option<u8> {
        loop {
            match self.text.as_bytes().get(self.position) {
                Some(b' ' | b'\t' | b'\r' | b'\n') => self.position += 1,
                other => return other.copied(),
            }
        }
    }

    #[inline]
    fn take(&mut self, byte: u8) -> bool {
        let found = self.peek() == Some(byte);
        if found {
            self.position += 1;
        }
        found
    }

    fn expect(&mut self, byte: u8) -> Scanned<()> {
        if self.take(byte) {
            Ok(())
        } else {
            Err(Malformed)
        }
    }

    fn skip(&mut self, depth: usize) -> Scanned<()> {
        if depth > NESTING_MAX {
            return Err(Malformed);
        }
        match self.peek().ok_or(Malformed)? {
            b'"' => self.quoted().map(|_| ()),
            b'{' => {
                self.position += 1;
                if self.take(b'}') {
                    return Ok(());
                }
                loop {
                    if self.peek() != Some(b'"') {
                        return Err(Malformed);
                    }
                    self.quoted()?;
                    self.expect(b':')?;
                    self.skip(depth + 1)?;
                    if !self.take(b',') {
                        return self.expect(b'}');
                    }
                }
            }
            b'[' => {
                self.position += 1;
                if self.take(b']') {
                    return Ok(());
                }
                loop {
                    self.skip(depth + 1)?;
                    if !self.take(b',') {
                        return self.expect(b']');
                    }
                }
            }
            b't' => self.literal("true"),
            b'f' => self.literal("false"),
            b'n' => self.literal("null"),
            // Python writes non-finite numbers without quotes.
            b'N' => self.literal("NaN"),
            b'I' => self.literal("Infinity"),
            _ => self.number().or_else(|Malformed| self.literal("-Infinity")),
        }
    }

    fn literal(&mut self, word: &str) -> Scanned<()> {
        if self.skip_known(word) {
            Ok(())
        } else {
            Err(Malformed)
        }
    }

    /// Scans a number that starts with a digit other than 0.
    #[inline(always)]
    fn positive_number(&mut self) -> Scanned<()> {
        let bytes = self.text.as_bytes();
        let end = digits_end(bytes, self.position)?;
        if matches!(bytes.get(end), Some(b'.' | b'e' | b'E')) {
            return self.number();
        }
        self.position = end;
        Ok(())
    }

    fn number(&mut self) -> Scanned<()> {
        let bytes = self.text.as_bytes();
        let whole = self.position + usize::from(bytes.get(self.position) == Some(&b'-'));
        let mut end = digits_end(bytes, whole)?;
        if end - whole > 1 && bytes.get(whole) == Some(&b'0') {
            return Err(Malformed);
        }
        if bytes.get(end) == Some(&b'.') {
            end = digits_end(bytes, end + 1)?;
        }
        if matches!(bytes.get(end), Some(b'e' | b'E')) {
            let signed = matches!(bytes.get(end + 1), Some(b'+' | b'-'));
            end = digits_end(bytes, end + 1 + usize::from(signed))?;
        }
        self.position = end;
        Ok(())
    }

    /// Scans a string; the cursor stands on its first quote.
    pub(crate) fn quoted(&mut self) -> Scanned<Quoted<'a>> {
        let start = self.position;
        let (end, escaped) = string_end(self.text.as_bytes(), start + 1)?;
        self.position = end;
        let text = self.text.get(start..end).ok_or(Malformed)?;
        Ok(Quoted { text, escaped })
    }
}

/// `slice::starts_with` without a call to `memcmp` for prefixes of up to 16 bytes, as most field names are.
#[inline(always)]
fn starts_with(text: &[u8], prefix: &[u8]) -> bool {
    fn ends<const N: usize>(bytes: &[u8]) -> Option<([u8; N], [u8; N])> {
        Some((*bytes.first_chunk()?, *bytes.last_chunk()?))
    }
    text.get(..prefix.len())
        .is_some_and(|start| match prefix.len() {
            8..=16 => ends::<8>(start) == ends(prefix),
            4..8 => ends::<4>(start) == ends(prefix),
            0 => true,
            1 => start.first() == prefix.first(),
            _ => start == prefix,
        })
}

/// Whether the text exceeds the nesting limit; used to explain a failed scan.
pub(crate) fn is_too_deep(text: &str) -> bool {
    let (bytes, mut position, mut depth) = (text.as_bytes(), 0, 0usize);
    while let Some(byte) = bytes.get(position)
        && depth <= NESTING_MAX
    {
        position += 1;
        match byte {
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.saturating_sub(1),
            b'"' => position = string_end(bytes, position).map_or(bytes.len(), |(end, _)| end),
            _ => {}
        }
    }
    depth > NESTING_MAX
}

/// Where a string ends whose text starts at a place, behind its quote, and whether anything in it is escaped.
#[inline(always)]
fn string_end(bytes: &[u8], start: usize) -> Scanned<(usize, bool)> {
    let (mut position, mut escaped) = (start, false);
    loop {
        // By the word, but for the last bytes of the text.
        if let Some(word) = bytes.get(position..).and_then(<[u8]>::first_chunk) {
            let found = marks(*word);
            if found == 0 {
                position += size_of_val(word);
                continue;
            }
            // The lowest mark is true; borrows only make false ones above it.
            position += first_place(found);
        }
        match bytes.get(position).ok_or(Malformed)? {
            b'"' => return Ok((position + 1, escaped)),
            b'\\' => {
                escaped = true;
                position += escape_length(bytes.get(position..).unwrap_or_default())?;
            }
            0..=0x1f => return Err(Malformed),
            _ => position += 1,
        }
    }
}

/// Where digits end that start at a place; there is at least one.
#[inline(always)]
fn digits_end(bytes: &[u8], start: usize) -> Scanned<usize> {
    let mut end = start;
    while let Some(word) = bytes.get(end..).and_then(<[u8]>::first_chunk) {
        let others = other_than_digits(*word);
        if others != 0 {
            end += first_place(others);
            return if end > start { Ok(end) } else { Err(Malformed) };
        }
        end += size_of_val(word);
    }
    while bytes.get(end).is_some_and(u8::is_ascii_digit) {
        end += 1;
    }
    if end > start { Ok(end) } else { Err(Malformed) }
}

/// The top bit of each byte that is no digit.
#[inline]
fn other_than_digits(word: [u8; 8]) -> u64 {
    // Digits become 0 to 9, to which 0x76 may be added without reaching the top bit.
    let word = u64::from_le_bytes(word) ^ u64::from_ne_bytes([b'0'; 8]);
    let sums = (word & !HIGHS) + u64::from_ne_bytes([0x76; 8]);
    (sums | word) & HIGHS
}

/// Joins neighbouring digits, then pairs, then groups of four. No sum carries into its neighbour.
#[inline]
fn eight_digits(word: [u8; 8]) -> u64 {
    let digits = u64::from_le_bytes(word) ^ u64::from_ne_bytes([b'0'; 8]);
    let pairs = (digits * 10 + (digits >> 8)) & 0x00ff_00ff_00ff_00ff;
    let fours = (pairs * 100 + (pairs >> 16)) & 0x0000_ffff_0000_ffff;
    (fours * 10_000 + (fours >> 32)) & 0xffff_ffff
}

/// The top bit of each byte that is a quote, a backslash or a control character.
#[inline]
fn marks(word: [u8; 8]) -> u64 {
    let word = u64::from_le_bytes(word);
    let controls = word.wrapping_sub(u64::from_ne_bytes([0x20; 8])) & !word & HIGHS;
    places_of(b'"', word) | places_of(b'\\', word) | controls
}

/// The top bit of each byte that is this one; above the lowest of them others may be set.
#[inline]
fn places_of(byte: u8, word: u64) -> u64 {
    let word = word ^ u64::from_ne_bytes([byte; 8]);
    word.wrapping_sub(u64::from_ne_bytes([1; 8])) & !word & HIGHS
}

const HIGHS: u64 = u64::from_ne_bytes([0x80; 8]);

/// The position of the first of these bytes. For the short distances between cells it is faster than `memchr`.
#[inline(always)]
pub(crate) fn find_any(text: &[u8], wanted: [u8; 3]) -> Option<usize> {
    let mut rest = text;
    while let Some((word, after)) = rest.split_first_chunk() {
        let [a, b, c] = wanted.map(|byte| places_of(byte, u64::from_le_bytes(*word)));
        if let found @ 1.. = a | b | c {
            return Some(text.len() - rest.len() + first_place(found));
        }
        rest = after;
    }
    let found = rest.iter().position(|byte| wanted.contains(byte));
    found.map(|at| text.len() - rest.len() + at)
}

/// The first byte of a word whose top bit is set.
#[inline]
fn first_place(marks: u64) -> usize {
    usize::try_from(marks.trailing_zeros() / 8).unwrap_or(0)
}

/// Whether there is a backslash.
#[inline]
fn has_escape(text: &[u8]) -> bool {
    let is_in = |word: &[u8; 8]| places_of(b'\\', u64::from_le_bytes(*word)) != 0;
    match text.last_chunk() {
        // The last word overlaps the one before.
        Some(last) => is_in(last) || text.as_chunks().0.iter().any(is_in),
        None => text.contains(&b'\\'),
    }
}

fn escape_length(bytes: &[u8]) -> Scanned<usize> {
    match bytes {
        [
            _,
            b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't',
            ..,
        ] => Ok(2),
        [_, b'u', digits @ ..] => match digits.get(..4) {
            Some(hex) if hex.iter().all(u8::is_ascii_hexdigit) => Ok(6),
            _ => Err(Malformed),
        },
        _ => Err(Malformed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_documents_are_what_serde_takes_for_valid() {
        for text in [
            "null",
            " true ",
            "-0",
            "-0.5e+10",
            "[]",
            "[1, 2 ,3]",
            "{}",
            "{\"a\": {\"b\": [null]}}",
            "\"a\\u00e9\\n\"",
            "\"ä long string with more than eight bytes\"",
            "",
            "01",
            "1.",
            "-",
            "tru",
            "[1,]",
            "{\"a\"}",
            "{\"a\":1,}",
            "\"\\x\"",
            "\"\\u12\"",
            "\"\n\"",
            "\"",
            "1 2",
            "{a:1}",
            "[",
            "{\"a\":1",
            "1e",
            "\"abcdefg\u{1}\"",
        ] {
            let expected = serde_json::from_str::<serde_json::Value>(text).is_ok();
            assert_eq!(Scanner::document(text).is_ok(), expected, "{text}");
        }
    }

    #[test]
    fn every_byte_of_a_prefix_counts() {
        for length in 1..=20 {
            let prefix: Vec<u8> = (0..length).collect();
            assert!(starts_with(&(0..30).collect::<Vec<u8>>(), &prefix));
            assert!(!starts_with(&(0..length - 1).collect::<Vec<u8>>(), &prefix));
            for at in 0..length {
                let other: Vec<u8> = (0..30).map(|byte| byte + u8::from(byte == at)).collect();
                assert!(!starts_with(&other, &prefix));
            }
        }
    }

    #[test]
    fn the_first_wanted_byte_is_found_at_every_position() {
        for length in 0..20 {
            let mut text = vec![b'-'; length];
            assert_eq!(find_any(&text, *b",\n\r"), None);
            for (at, wanted) in (0..length).rev().zip(b",\n\r".iter().cycle()) {
                *text.get_mut(at).unwrap() = *wanted;
                assert_eq!(find_any(&text, *b",\n\r"), Some(at));
            }
        }
    }

    #[test]
    fn up_to_eighteen_digits_are_parsed_as_the_standard_library_does() {
        for all in ["9".repeat(19), "1029384756019283746".into(), "0".repeat(19)] {
            for text in (0..=19).map(|length| &all[..length]) {
                let expected = text.parse().ok().filter(|_| text.len() < 19);
                assert_eq!(Raw(text).digits(), expected, "{text}");
                for at in 0..text.len() {
                    for other in ["-", "+", ".", "/", ":", "e", "é"] {
                        let text = format!("{}{other}{}", &text[..at], &text[at + 1..]);
                        assert_eq!(Raw(&text).digits(), None, "{text}");
                    }
                }
            }
        }
    }

    #[test]
    fn deep_nesting_is_refused() {
        let text = "[".repeat(100_000);
        assert_eq!(Scanner::document(&text), Err(Malformed));
    }

    #[test]
    fn strings_are_unescaped() {
        assert_eq!(Raw("\"a\\\"\\ud83e\\udd9c\"").string().unwrap(), "a\"🦜");
        assert!(Raw("\"\\ud83e\"").string().is_none());
    }
}
