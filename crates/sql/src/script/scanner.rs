//! Cuts text into statements, before parameters are substituted and before anything is parsed. Pure.

use std::collections::BTreeMap;

use datafusion::sql::sqlparser::tokenizer::Location;
use tidegate_change::Result;

use crate::error::{at, invalid};
use crate::session::known_settings::canonical_name;
use crate::syntax::{quote_name, quote_text};

/// Separates the cells of an exported notebook.
const CELL_END: &str = "-- COMMAND ----------";
/// Starts each line of a cell that names its language.
const MAGIC: &str = "-- MAGIC";

/// One statement, with blanks in place of its comments.
#[derive(Debug, Default)]
pub(super) struct Piece {
    /// The text, indented to its column in the script.
    pub(super) text: String,
    /// The same with its comments.
    pub(super) commented: String,
    /// The number of lines before it.
    pub(super) line_offset: u64,
}

#[derive(Debug, Default)]
pub(super) struct Scanned {
    pub(super) pieces: Vec<Piece>,
    /// Cells of code that is not SQL: their line and their magic command.
    pub(super) skipped: Vec<(u64, String)>,
    /// Whether the last statement lacks its semicolon, or a comment its end.
    pub(super) is_open: bool,
}

pub(super) fn scan(script: &str, line_offset: u64) -> Scanned {
    let (mut scanned, mut line) = (Scanned::default(), line_offset);
    let lines: Vec<_> = script.split_inclusive('\n').collect();
    for cell in lines.split(|line| line.starts_with(CELL_END)) {
        let command = cell
            .iter()
            .filter_map(|line| line.strip_prefix(MAGIC)?.split_whitespace().next())
            .next()
            .filter(|word| word.starts_with('%'));
        let text = match command {
            Some("%sql") => cell.iter().map(|line| without_magic(line)).collect(),
            Some(other) if !other.starts_with("%md") => {
                scanned.skipped.push((line + 1, other.to_owned()));
                cell.concat()
            }
            _ => cell.concat(),
        };
        scanned.add_cell(&text, line);
        line = line.saturating_add(cell.len() as u64 + 1);
    }
    scanned
}

fn without_magic(line: &str) -> String {
    let Some(code) = line.strip_prefix(MAGIC) else {
        return line.to_owned();
    };
    let code = match code.trim_start().starts_with("%sql") {
        true => code.replacen("%sql", "    ", 1),
        false => code.to_owned(),
    };
    " ".repeat(MAGIC.len()) + &code
}

impl Scanned {
    fn add_cell(&mut self, cell: &str, mut line: u64) {
        let (mut piece, mut column, mut rest) = (Piece::default(), 0, cell);
        while let Some(first) = rest.chars().next() {
            let comment = comment_length(&piece.text, rest);
            let is_unclosed = rest.starts_with("/*") && setting(&piece.text).is_none();
            let length = comment
                .or_else(|| quoted_length(&piece.text, rest))
                .or_else(|| is_unclosed.then_some(rest.len()))
                .unwrap_or_else(|| first.len_utf8());
            let part;
            (part, rest) = rest.split_at(length);
            let is_blank = comment.is_some() || first.is_whitespace();
            if first == ';' {
                self.add(std::mem::take(&mut piece));
            } else if piece.text.is_empty() && !is_blank {
                piece = Piece {
                    text: " ".repeat(column) + part,
                    commented: " ".repeat(column),
                    line_offset: line,
                };
            } else if comment.is_none() && !piece.text.is_empty() {
                piece.text.push_str(part);
            } else if !piece.text.is_empty() {
                let blanks = part.chars().map(|own| if own == '\n' { own } else { ' ' });
                piece.text.extend(blanks);
            }
            if !piece.text.is_empty() {
                piece.commented.push_str(part);
            }
            for character in part.chars() {
                (line, column) = match character {
                    '\n' => (line.saturating_add(1), 0),
                    _ => (line, column + 1),
                };
            }
        }
        self.is_open = !piece.text.is_empty();
        self.add(piece);
    }

    fn add(&mut self, piece: Piece) {
        if !piece.text.is_empty() {
            self.pieces.push(piece);
        }
    }
}

/// The length of the comment that starts the text. One without an end is left for the lexer to report.
fn comment_length(before: &str, text: &str) -> Option<usize> {
    let is_line = text.starts_with("--");
    if !is_line && !text.starts_with("/*") {
        return None;
    }
    // The value of a setting can be a path such as `landing/*`.
    if setting(before).is_some() && !before.ends_with(char::is_whitespace) {
        return None;
    }
    if is_line {
        return Some(text.find('\n').unwrap_or(text.len()));
    }
    let (bytes, mut depth, mut position) = (text.as_bytes(), 1, 2);
    while depth > 0 {
        match bytes.get(position..position + 2)? {
            b"/*" => (depth, position) = (depth + 1, position + 2),
            b"*/" => (depth, position) = (depth - 1, position + 2),
            _ => position += 1,
        }
    }
    Some(position)
}

/// The length of the string or quoted name that starts the text. One without an end takes the rest.
fn quoted_length(before: &str, text: &str) -> Option<usize> {
    let mut characters = text.char_indices();
    let (_, quote) = characters.next().filter(|(_, own)| "'\"`".contains(*own))?;
    let is_raw = starts_raw_string(before);
    while let Some((position, character)) = characters.next() {
        if character == quote {
            return Some(position + 1);
        }
        if character == '\\' && quote != '`' && !is_raw {
            characters.next();
        }
    }
    Some(text.len())
}

fn starts_raw_string(before: &str) -> bool {
    before
        .strip_suffix(['r', 'R'])
        .is_some_and(|rest| !rest.ends_with(is_name_part))
}

/// Rewrites double-quoted names, so that a stored definition means the same in every session.
pub(super) fn with_backticks(statement: &str) -> String {
    let (mut text, mut rest) = (String::new(), statement);
    while let Some(first) = rest.chars().next() {
        let is_name = first == '"' && !starts_raw_string(&text);
        let mut length = quoted_length(&text, rest).unwrap_or_else(|| first.len_utf8());
        // A doubled quote continues the name.
        while is_name && rest[length..].starts_with('"') {
            length += quoted_length("", &rest[length..]).unwrap_or(1);
        }
        let part;
        (part, rest) = rest.split_at(length);
        match part
            .strip_prefix('"')
            .and_then(|name| name.strip_suffix('"'))
        {
            Some(name) if is_name => text.push_str(&quote_name(&name.replace("\"\"", "\""))),
            _ => text.push_str(part),
        }
    }
    text
}

fn is_name_part(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// What follows `SET`, unless the statement is another one or assigns a variable.
pub(super) fn setting(statement: &str) -> Option<&str> {
    let rest = after_keyword(statement, "SET").filter(|rest| !rest.is_empty())?;
    let second = rest.split_whitespace().next().unwrap_or_default();
    let is_variable = ["VAR", "VARIABLE"].map(|word| second.eq_ignore_ascii_case(word));
    (is_variable == [false; 2]).then_some(rest)
}

/// The rest of a statement that starts with this word.
pub(super) fn after_keyword<'a>(statement: &'a str, keyword: &str) -> Option<&'a str> {
    let first = statement.split_whitespace().next()?;
    let rest = statement.trim_start()[first.len()..].trim();
    first.eq_ignore_ascii_case(keyword).then_some(rest)
}

impl Piece {
    fn location(&self, position: usize) -> Location {
        let before = &self.text[..position];
        let lines = before.matches('\n').count() as u64;
        let last = before.rsplit('\n').next().unwrap_or_default();
        Location::new(
            self.line_offset.saturating_add(lines + 1),
            last.chars().count() as u64 + 1,
        )
    }

    pub(super) fn start(&self) -> Location {
        self.location(self.text.len() - self.text.trim_start().len())
    }

    /// The text with each `${key}` replaced by its value, and each `:key` by its value as a string.
    pub(super) fn substituted(&self, settings: &BTreeMap<String, String>) -> Result<String> {
        let (mut text, mut position, mut quoted_until) = (String::new(), 0, 0);
        while let Some(first) = self.text[position..].chars().next() {
            let (before, rest) = self.text.split_at(position);
            if position >= quoted_until {
                quoted_until = position + quoted_length(before, rest).unwrap_or(0);
            }
            let marker = marker(before, rest).filter(|_| position >= quoted_until);
            if let Some(key) = parameter(rest) {
                let value = settings.get(&canonical_name(key)).ok_or_else(|| {
                    let error = invalid(format!("parameter ${{{key}}} has no value"))
                        .with_hint(format!("pass --conf {key}=VALUE, or use SET {key} = VALUE"));
                    at(self.location(position), error)
                })?;
                text.push_str(value);
                position += key.len() + "${}".len();
            } else if let Some(key) = marker
                && let Some(value) = settings.get(&canonical_name(key))
            {
                text.push_str(&quote_text(value));
                position += key.len() + 1;
            } else {
                text.push(first);
                position += first.len_utf8();
            }
        }
        Ok(text)
    }
}

/// The key of a leading `${key}`.
fn parameter(text: &str) -> Option<&str> {
    let text = text.strip_prefix("${")?;
    let (key, rest) = text.split_at(text.find(|own| !is_name_part(own) && !".-:".contains(own))?);
    let is_name = key.starts_with(|own: char| own.is_alphabetic() || own == '_');
    (is_name && rest.starts_with('}')).then_some(key)
}

/// The key of a leading `:key`. After a value, a colon starts a JSON path or a cast instead.
fn marker<'a>(before: &str, text: &'a str) -> Option<&'a str> {
    let key = text
        .strip_prefix(':')?
        .split(|own| !is_name_part(own))
        .next();
    key.filter(|_| before.ends_with(|own: char| own.is_whitespace() || "(,=<>|".contains(own)))
}
