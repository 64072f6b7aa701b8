//! Writes users' text so that its reader takes it as one name or value.
//!
//! A suggested command passes through a terminal, a table's cell or a chat message before someone runs it. Each of those
//! changes control characters, so an encoder for suggestions writes them in the escape syntax of the final reader. The
//! encoders for a source's SQL are in the crate of that source.

/// A name in backticks, for Spark SQL.
#[must_use]
pub fn quote_name(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// A name for a suggested statement of Spark SQL, in backticks only if it needs them.
#[must_use]
pub fn suggested_name(name: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '_';
    match name.starts_with(char::is_alphabetic) && name.chars().all(is_plain) {
        true => name.to_owned(),
        false => quote_name(name),
    }
}

/// A string literal of Spark SQL. Stored queries contain this form, so it must not change.
#[must_use]
pub fn quote_text(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"))
}

/// A string literal for a suggested statement of Spark SQL, which would replace `${…}` even within quotes.
#[must_use]
pub fn printable_literal(text: &str) -> String {
    escape_controls(&quote_text(text), unicode_escape).replace("${", r"$\u007b")
}

/// Text for a message or a table's cell, on one line and without anything that a terminal would interpret.
#[must_use]
pub fn printable(text: &str) -> String {
    escape_controls(text, |c| c.escape_default().to_string())
}

/// A value for a suggested line of YAML.
#[must_use]
pub fn yaml_text(text: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "_.-".contains(c);
    match text.starts_with(char::is_alphabetic) && text.chars().all(is_plain) {
        true => text.to_owned(),
        false => escape_controls(&serde_json::Value::from(text).to_string(), unicode_escape),
    }
}

/// One argument of a suggested command, for any POSIX shell.
///
/// The result has no control character, and no backtick, which ends a command in a message. Only `printf` can write those
/// in every shell, so `a`, a tab and `b` become `"$(printf 'a\011b')"`. No argument can contain NUL.
#[must_use]
pub fn shell_word(text: &str) -> String {
    if !text.contains(|c: char| c.is_control() || c == '`')
        && let Ok(word) = shlex::try_quote(text)
    {
        return word.into_owned();
    }
    let start = text.trim_end_matches('\n');
    let format = String::from_iter(start.bytes().map(|byte| {
        match byte.is_ascii_alphanumeric() || b" _.".contains(&byte) {
            true => char::from(byte).to_string(),
            false => format!("\\{byte:03o}"),
        }
    }));
    // A command substitution drops its final newlines. A shell starts with a space, a tab and a newline in `IFS`.
    let newlines = "${IFS#??}".repeat(text.len() - start.len());
    format!("\"$(printf '{format}'){newlines}\"")
}

/// An option of a suggested command, with a value that is not taken for another option.
#[must_use]
pub fn shell_option(option: &str, value: &str) -> String {
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("{option}{separator}{}", shell_word(value))
}

/// Replaces each control character with its escape sequence.
#[must_use]
pub fn escape_controls(text: &str, escape: impl Fn(char) -> String) -> String {
    let mut result = String::with_capacity(text.len());
    for c in text.chars() {
        match c.is_control() {
            true => result.push_str(&escape(c)),
            false => result.push(c),
        }
    }
    result
}

/// The form `\u001b`, which JSON, YAML, Python and Spark SQL read.
#[must_use]
pub fn unicode_escape(c: char) -> String {
    format!("\\u{:04x}", u32::from(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_names_stay_as_they_are() {
        assert_eq!(shell_word("shop.order_items"), "shop.order_items");
        assert_eq!(yaml_text("shop.order_items"), "shop.order_items");
        assert_eq!(shell_option("--source", "a.b"), "--source a.b");
    }

    #[test]
    fn suggestions_have_no_control_characters() {
        assert_eq!(shell_word("a b; c"), "'a b; c'");
        assert_eq!(
            shell_word("`a\tb\n"),
            r#""$(printf '\140a\011b')${IFS#??}""#
        );
        assert_eq!(shell_option("--exclude", "-a"), "--exclude=-a");
        assert_eq!(printable_literal("'\\\n${a}"), r"'\'\\\u000a$\u007ba}'");
        assert_eq!(yaml_text("a: \n\u{9b}"), r#""a: \n\u009b""#);
    }
}
