//! Keeps computed values from revealing hidden ones: the source's generated columns, and the ids of rows without a key.

use std::collections::BTreeMap;

use tidegate_change::spec::{Hiding, Mask, ResolvedSpec};

use super::rules::{Followed, renamed};

/// The inputs of each generated column of a source table.
pub type GeneratedInputs = BTreeMap<String, Vec<String>>;

/// Whether SQL text has a name as a whole word.
pub fn has_word(sql: &str, name: &str) -> bool {
    let sql = sql.to_lowercase();
    let is_part = |character: char| character.is_alphanumeric() || character == '_';
    sql.match_indices(&name.to_lowercase()).any(|(at, word)| {
        !sql[..at].ends_with(is_part) && !sql[at + word.len()..].starts_with(is_part)
    })
}

impl Followed {
    /// Excludes the new columns that are generated from hidden ones, unless the settings or a transform's query name them.
    pub fn exclude_generated(
        &mut self,
        resolved: &ResolvedSpec,
        generated: &GeneratedInputs,
        query: Option<&str>,
    ) {
        let spec = &resolved.spec;
        let hidden = resolved.hidden();
        for (column, inputs) in generated {
            let name = renamed(spec, column);
            let is_decided = spec.column_list.is_some()
                || spec.is_control(name)
                || spec.allows(name)
                || hidden.get(name).is_some()
                || resolved.find_column(name).is_some()
                || query.is_some_and(|sql| has_word(sql, column));
            if !is_decided
                && let Some(input) = inputs.iter().find(|input| hidden.get(input).is_some())
            {
                self.columns.insert(name.to_owned(), Hiding::Excluded);
                self.generated.insert(name.to_owned(), input.clone());
            }
        }
    }
}

/// How the pipeline file selects the rows and columns of a source.
#[derive(Debug, Default)]
pub struct RowSelection<'a> {
    /// The file's `column_list`, which the table may not have yet.
    pub columns: Vec<String>,
    pub filter: Option<&'a str>,
    /// The query of a `transform` that is more than a filter.
    pub query: Option<&'a str>,
    pub is_polled: bool,
}

/// How the ids of rows without a key depend on hidden values.
#[derive(Debug, PartialEq, Eq)]
pub struct RowIdInputs<'a> {
    /// The positions of the fields that the hash omits.
    pub omitted: Vec<usize>,
    /// A column because of which the hash needs the secret.
    pub keyed: Option<&'a str>,
}

impl<'a> RowIdInputs<'a> {
    /// Decides for each field of the source.
    ///
    /// A logged delete removes any row with its hash. So the hash must cover each hidden column that affects a stored
    /// row, which requires the secret, and it omits the others.
    pub fn choose(
        stored: &'a ResolvedSpec,
        selection: &RowSelection<'_>,
        fields: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        let hidden = stored.hidden();
        let spec = &stored.spec;
        let rules = spec.expectations.iter().map(|rule| rule.expect.as_str());
        let conditions = Vec::from_iter(rules.chain(selection.filter.or(selection.query)));
        let mut omitted = Vec::new();
        let mut keyed = None;
        for (position, field) in fields.into_iter().enumerate() {
            let name = renamed(spec, field);
            let is_read = conditions
                .iter()
                .any(|sql| has_word(sql, name) || has_word(sql, field));
            let is_newly_selected =
                selection.columns.iter().any(|listed| listed == name) && !spec.was_excluded(name);
            let hiding = match hidden.get(name) {
                Some(Hiding::Excluded) if is_newly_selected => {
                    spec.mask.get(name).copied().map(Hiding::Masked)
                }
                hiding => hiding,
            };
            // A query may return a column under a hidden name.
            let may_be_hidden = selection.query.is_some() && spec.hides_columns();
            match hiding {
                Some(Hiding::Masked(Mask::Hash)) => keyed = Some(name),
                None if !may_be_hidden => {}
                None | Some(_) if selection.is_polled && spec.mask_secret.is_none() => {
                    omitted.push(position);
                }
                Some(_) if !is_read => omitted.push(position),
                None | Some(_) => keyed = Some(name),
            }
        }
        Self { omitted, keyed }
    }
}
