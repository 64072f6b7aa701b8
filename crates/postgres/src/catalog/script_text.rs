//! Names and values in the SQL that an administrator is asked to run.
//!
//! A newline in a name would end a comment, and a terminal would not pass on other control characters. Such a name is
//! therefore written with Unicode escapes: `"a⏎b"` becomes `U&"a\000Ab"`.

use serde::{Deserialize, Deserializer};
use tidegate_change::quoting::{escape_controls, unicode_escape};

use crate::wire::{identifier, literal};

/// Rewrites the quoted names that have control characters. No string literal or comment in `sql` may contain `"`.
pub(crate) fn printable_names(sql: &str) -> String {
    let mut result = String::with_capacity(sql.len());
    let mut rest = sql;
    while let Some(start) = rest.find('"') {
        let (before, quoted) = rest.split_at(start);
        // A doubled quote ends one pair of quotes and starts the next.
        let mut end = 0;
        while let Some(inside) = quoted[end..].strip_prefix('"') {
            end = inside.find('"').map_or(quoted.len(), |at| end + at + 2);
        }
        let (name, after) = quoted.split_at(end);
        result.push_str(before);
        if name.contains(char::is_control) {
            let escape = |c: char| format!("\\{:04X}", u32::from(c));
            result.push_str("U&");
            result.push_str(&escape_controls(&name.replace('\\', r"\\"), escape));
        } else {
            result.push_str(name);
        }
        rest = after;
    }
    result + rest
}

/// A name that is not quoted yet.
pub(crate) fn script_name(name: &str) -> String {
    printable_names(&identifier(name))
}

/// A string that can neither end a function's `$$` body nor be taken for a placeholder of its template.
pub(super) fn script_literal(text: &str) -> String {
    let is_special = |c: char| c.is_control() || matches!(c, '$' | '{');
    if !text.contains(is_special) {
        return literal(text);
    }
    let escaped = text
        .chars()
        .map(|c| match is_special(c) || matches!(c, '\'' | '\\') {
            true => unicode_escape(c),
            false => c.to_string(),
        });
    format!("E'{}'", String::from_iter(escaped))
}

/// Reads a name that the server has quoted.
pub(super) fn read_name<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(printable_names(&String::deserialize(deserializer)?))
}

/// Like [`read_name`], for a name that may be NULL.
pub(super) fn read_optional_name<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<String>, D::Error> {
    let name = Option::<String>::deserialize(deserializer)?;
    Ok(name.as_deref().map(printable_names))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_with_control_characters_are_rewritten() {
        assert_eq!(
            printable_names("\"a\\\".\"b\"\"\n\\\", c"),
            r#""a\".U&"b""\000A\\", c"#
        );
    }

    #[test]
    fn a_literal_cannot_end_a_function() {
        assert_eq!(script_literal("tidegate"), "'tidegate'");
        assert_eq!(script_literal("$$'"), r"E'\u0024\u0024\u0027'");
    }
}
