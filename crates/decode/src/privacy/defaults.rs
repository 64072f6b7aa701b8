//! Keeps the defaults that a source announces for hidden columns out of what is stored.

use serde_json::Value;

use crate::findings::Findings;

impl Findings {
    /// Replaces each default of the source. `stored_form` gets its column's name, and returns None to discard it.
    pub fn replace_defaults(&mut self, stored_form: impl Fn(&str, &Value) -> Option<Value>) {
        self.defaults.retain(|name, default| {
            default.value = stored_form(name, &default.value).unwrap_or_default();
            !default.value.is_null()
        });
        for defaults in self
            .shape
            .outlines
            .iter_mut()
            .flat_map(|own| &mut own.defaults)
        {
            defaults.retain_mut(|(name, value)| {
                *value = stored_form(name, value).unwrap_or_default();
                !value.is_null()
            });
        }
        for added in &mut self.ddl.columns {
            if let Some(literal) = added.fill.as_mut().and_then(|fill| fill.literal.as_mut()) {
                match stored_form(&added.change.name, &Value::from(literal.as_str())) {
                    Some(Value::String(text)) => *literal = text,
                    _ => added.fill = None,
                }
            }
        }
    }
}

/// The length of the value at the start of some SQL.
fn value_length(sql: &str) -> usize {
    let mut quote = None;
    let mut depth = 0_usize;
    let mut characters = sql.char_indices();
    while let Some((at, character)) = characters.next() {
        match (quote, character) {
            (Some(_), '\\') => _ = characters.next(),
            (Some(open), _) if open == character => quote = None,
            (None, '\'' | '"') => quote = Some(character),
            (None, '(') => depth += 1,
            (None, ')') if depth > 0 => depth -= 1,
            (None, ')' | ',' | ';' | ' ' | '\n' | '\t') if depth == 0 => return at,
            _ => {}
        }
    }
    sql.len()
}

/// A statement whose defaults other than NULL look computed, so that a table reports them as not filled.
pub(crate) fn without_defaults(sql: &str) -> String {
    let mut result = String::new();
    let mut copied = 0;
    let is_name_part = |character: char| character.is_alphanumeric() || "_`\"".contains(character);
    for (at, keyword) in sql.to_ascii_lowercase().match_indices("default") {
        let end = at + keyword.len();
        if at < copied || sql[..at].ends_with(is_name_part) || sql[end..].starts_with(is_name_part)
        {
            continue;
        }
        let rest = sql[end..].trim_start();
        let value = &rest[..value_length(rest)];
        if !value.eq_ignore_ascii_case("null") {
            result.extend([&sql[copied..end], " withheld()"]);
            copied = sql.len() - rest.len() + value.len();
        }
    }
    result + &sql[copied..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_values_of_defaults_are_withheld() {
        assert_eq!(
            without_defaults(
                "ADD a text DEFAULT 'it''s, default x' NOT NULL, ADD is_default int default NULL, ADD b int DEFAULT(1 + 2)"
            ),
            "ADD a text DEFAULT withheld() NOT NULL, ADD is_default int default NULL, ADD b int DEFAULT withheld()"
        );
    }
}
