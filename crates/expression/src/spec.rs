//! The expressions of a spec, checked before any event is there.

use arrow::datatypes::{Field, Schema};
use tidegate_change::spec::layout::pseudo_column_type;
use tidegate_change::spec::{Dialect, PSEUDO_COLUMNS, ResolvedSpec};
use tidegate_change::{Code, Result, TableSpec};

use crate::spark::AnsiMode;
use crate::{Compiled, GeneratedColumns, dialects};

/// Checks the conditions of a spec, so that a table is not created that refuses every batch.
///
/// Columns that the spec does not declare may come with the events, unless it declares all of a flat
/// source: then an unknown name is refused like in every other field (R-CL1). A spec that names no dialect must not have a
/// column's name in double quotes.
///
/// # Errors
/// `INVALID_EXPRESSION` or `UNKNOWN_COLUMN`, naming the table and the field.
pub fn check_conditions(spec: &TableSpec) -> Result<()> {
    let pseudo = PSEUDO_COLUMNS
        .into_iter()
        .filter(|name| !spec.declares(name));
    let pseudo =
        pseudo.filter_map(|name| Some(Ok(Field::new(name, pseudo_column_type(name)?, true))));
    let declared = spec
        .schema
        .iter()
        .flatten()
        .map(|column| Ok(Field::new(&column.name, column.data_type()?, true)))
        .chain(pseudo)
        .collect::<Result<Vec<_>>>()?;
    let is_complete = spec.schema.is_some()
        && !spec.source.format.has_envelope()
        && spec.source.metadata_columns.is_empty();
    let schema = spec.sql_schema(&Schema::new(declared))?;
    let conditions = [
        ("apply_as_deletes", &spec.apply_as_deletes),
        ("apply_as_truncates", &spec.apply_as_truncates),
    ];
    let check = |dialect, sql: &str| match Compiled::condition_with(
        dialect,
        AnsiMode::of(spec),
        sql,
        &schema,
    ) {
        Err(error) if error.code() != Code::UnknownColumn || is_complete => Err(error),
        _ => Ok(()),
    };
    let context = |field: &str| format!("table {}: {field}", spec.name);
    for (field, sql) in conditions {
        let Some(sql) = sql else { continue };
        if spec.dialect.is_none() {
            dialects::refuse_quoted_names(sql, |name| schema.column_with_name(name).is_some())
                .map_err(|error| error.context(context(field)))?;
        }
        let checked = match dialects::is_assumed(spec) && spec.dialect() == Dialect::Spark {
            true => {
                let quoted = dialects::quote_columns(sql, &schema);
                check(Dialect::Spark, quoted.as_deref().unwrap_or(sql))
                    .or_else(|error| check(Dialect::Legacy, sql).map_err(|_| error))
            }
            false => check(spec.dialect(), sql),
        };
        checked.map_err(|error| error.context(context(field)))?;
    }
    for rule in &spec.expectations {
        check(Dialect::Spark, &rule.expect)
            .map_err(|error| error.context(context(&format!("expectation {}", rule.name))))?;
    }
    if spec.generated_columns().next().is_some() {
        GeneratedColumns::new(spec, &ResolvedSpec::declared(spec.clone()).layout()?)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(text: &str) -> Option<Code> {
        let schema =
            "schema: [{name: id, type: long}, {name: seq, type: long}, {name: op, type: string}]";
        let text = format!("name: t\nkeys: [id]\nsequence_by: seq\n{schema}\n{text}\n");
        check_conditions(&TableSpec::from_yaml(&text).unwrap())
            .err()
            .map(|error| error.code())
    }

    #[test]
    fn conditions_are_checked_before_the_first_event() {
        assert_eq!(checked("apply_as_deletes: \"op = 'D'\""), None);
        assert_eq!(
            checked("apply_as_deletes: \"opp = 'D'\""),
            Some(Code::UnknownColumn)
        );
        assert_eq!(
            checked("apply_as_deletes: \"op =\""),
            Some(Code::InvalidExpression)
        );
        assert_eq!(
            checked("apply_as_truncates: \"id + 1\""),
            Some(Code::InvalidExpression)
        );
        assert_eq!(
            checked("apply_as_truncates: \"random() > 0.5\""),
            Some(Code::InvalidExpression)
        );
    }

    #[test]
    fn a_quoted_name_is_refused_unless_the_spec_names_its_dialect() {
        let refused = Some(Code::InvalidExpression);
        for (fields, condition, expected) in [
            ("", r#""op" = 'D'"#, refused),
            ("", r#"op = "D""#, None),
            ("source: {format: debezium}", r#""later" = 'D'"#, refused),
            ("source: {format: debezium}", r#"later = "D""#, None),
            ("dialect: legacy", r#""op" = 'D'"#, None),
            ("dialect: spark", r#"op = "op""#, None),
        ] {
            let text = format!("{fields}\napply_as_deletes: {condition:?}");
            assert_eq!(checked(&text), expected, "{text}");
        }
    }

    #[test]
    fn columns_that_come_with_the_events_are_waited_for() {
        let other = "source: {format: debezium}\napply_as_deletes: \"later = 'D'\"";
        assert_eq!(checked(other), None);
        let broken = "source: {format: debezium}\napply_as_deletes: \"later = \"";
        assert_eq!(checked(broken), Some(Code::InvalidExpression));
    }
}
