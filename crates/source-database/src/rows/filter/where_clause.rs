//! Finds the columns that the `WHERE` clause of a `transform` may compare differently than the database. Pure.
//!
//! It reads only words, because the query's grammar belongs to the SQL engine. So it can name too many columns.

use tidegate_capture::TypeFamily;

use super::comparison::{Comparison, compares_locally};

/// The text after a query's first `WHERE`, in lowercase, split at `AND` and `OR`.
pub(crate) struct WhereClause(Vec<String>);

fn find_word(text: &str, word: &str) -> Option<usize> {
    let is_in_name = |c: char| c.is_alphanumeric() || c == '_';
    let mut starts = text.match_indices(word).map(|(start, _)| start);
    starts.find(|start| {
        !text[..*start].ends_with(is_in_name) && !text[start + word.len()..].starts_with(is_in_name)
    })
}

impl WhereClause {
    pub(crate) fn of(query: &str) -> Option<Self> {
        let text = Vec::from_iter(query.split_whitespace())
            .join(" ")
            .to_lowercase();
        let clause = &text[find_word(&text, "where")?..];
        let conditions = clause.split(" and ").flat_map(|part| part.split(" or "));
        Some(Self(
            conditions
                .map(|condition| condition.replace("<>", "!="))
                .collect(),
        ))
    }

    /// The strictest comparison of a column, apart from tests for NULL.
    fn comparison(&self, column: &str) -> Option<Comparison> {
        let name = column.to_lowercase();
        let mut found = None;
        for condition in &self.0 {
            let compared = condition
                .replace(&format!("{name} is null"), "")
                .replace(&format!("{name} is not null"), "");
            if find_word(&compared, &name).is_none() {
                continue;
            }
            if compared.contains(['<', '>']) || find_word(&compared, "between").is_some() {
                return Some(Comparison::Order);
            }
            found = Some(Comparison::Equality);
        }
        found
    }

    pub(crate) fn compares(&self, column: &str) -> bool {
        self.comparison(column).is_some()
    }

    pub(crate) fn may_differ(&self, column: &str, family: TypeFamily) -> bool {
        self.comparison(column)
            .is_some_and(|comparison| !compares_locally(family, comparison))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_comparisons_that_depend_on_the_type_may_differ() {
        for (condition, family, expected) in [
            ("s.Code = 'NO'", TypeFamily::PaddedText, true),
            (
                "code IS NOT NULL AND zip_code = 1",
                TypeFamily::PaddedText,
                false,
            ),
            ("code <> 'a'\nAND id > 1", TypeFamily::Text, false),
            ("code BETWEEN 'a' AND 'b'", TypeFamily::Text, true),
        ] {
            let clause =
                WhereClause::of(&format!("SELECT code FROM source s WHERE {condition}")).unwrap();
            assert_eq!(clause.may_differ("code", family), expected, "{condition}");
        }
        assert!(WhereClause::of("SELECT nowhere FROM source").is_none());
    }
}
