//! Detects records that lack a column of the delete or truncate condition (R-D1).
//!
//! An initial load has no such column, and gets a warning. If an undeclared field looks like the same column under
//! another name, the batch fails, because its deletes would become upserts.

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::compute::{cast, filter_record_batch, is_null};
use arrow::datatypes::DataType;
use tidegate_change::spec::SchemaEvolution;
use tidegate_change::{Code, Error, Result, SourceBatch, Warning, WarningCode, Warnings};
use tidegate_decode::Findings;
use tidegate_expression::Compiled;

use super::Classifier;

const DELETE_CODES: [&str; 5] = ["d", "-d", "delete", "deleted", "remove"];
const OTHER_CODES: [&str; 16] = [
    "i",
    "u",
    "c",
    "r",
    "t",
    "+i",
    "+u",
    "-u",
    "insert",
    "update",
    "upsert",
    "create",
    "modify",
    "truncate",
    "update_preimage",
    "update_postimage",
];
/// Words in the names of operation columns and delete flags.
const NAME_WORDS: [&str; 9] = [
    "op",
    "operation",
    "optype",
    "cdc",
    "del",
    "delete",
    "deleted",
    "isdeleted",
    "removed",
];

impl Classifier {
    /// Checks one part. `established` is the number of source columns before the batch, None in the first batch.
    ///
    /// # Errors
    /// `UNKNOWN_COLUMN` if a condition's column appears to be renamed.
    pub(crate) fn check_operation_columns(
        &self,
        batch: &SourceBatch,
        findings: &Findings,
        established: Option<usize>,
        warnings: &mut Warnings,
    ) -> Result<()> {
        let failed = |e| Error::internal("failed to select records").with_source(e);
        for (setting, condition) in [
            ("apply_as_deletes", &self.deletes),
            ("apply_as_truncates", &self.truncates),
        ] {
            let Some(condition) = condition.as_ref().filter(|_| !batch.is_empty()) else {
                continue;
            };
            for name in condition
                .columns()
                .filter(|name| findings.lacking.contains(*name))
            {
                let source = self.source_columns(batch)?;
                let index = source.schema_ref().index_of(name).map_err(failed)?;
                let lacks = is_null(source.column(index)).map_err(failed)?;
                let Some(first) = lacks.values().set_indices().next() else {
                    continue;
                };
                let position = || format!("{} {}", batch.origin.file, batch.origin.place(first));
                let lacking = filter_record_batch(&source, &lacks).map_err(failed)?;
                let is_missing = lacking.num_rows() == batch.len();
                // Without schema evolution a new field is never decoded, so its values cannot be examined.
                // The same holds for the column's own name once `source.columns` maps another field to it.
                let is_frozen =
                    established.is_some() && self.spec.schema_evolution == SchemaEvolution::None;
                let mut ignored = findings
                    .fields
                    .iter()
                    .filter(|field| is_frozen || field.name == name)
                    .map(|field| field.name.as_str());
                let ignored =
                    ignored.find(|other| is_missing || *other == name || has_operation_name(other));
                if let Some(other) =
                    ignored.or_else(|| self.replacement(condition, &lacking, index, established))
                {
                    let message = format!(
                        "table {}: {}: column {name}, which {setting} reads, is missing, and the undeclared field {other} may have replaced it",
                        self.spec.name,
                        position(),
                    );
                    let hint = format!(
                        "if it was renamed, set source.columns: {{{other}: {name}}}; otherwise declare {other} in schema"
                    );
                    return Err(Error::new(Code::UnknownColumn, message).with_hint(hint));
                }
                if is_missing {
                    let message = format!(
                        "missing from the source, so {setting} reads it as NULL; this is normal for an initial load"
                    );
                    let warning =
                        Warning::new(WarningCode::MissingOperationColumn, message).in_column(name);
                    warnings.push(warning.at(position()).times(batch.len() as u64));
                }
            }
        }
        Ok(())
    }

    /// An undeclared column that looks like the missing column at `index`.
    fn replacement(
        &self,
        condition: &Compiled,
        rows: &RecordBatch,
        index: usize,
        established: Option<usize>,
    ) -> Option<&str> {
        let mut columns = self.layout.source.iter().zip(rows.columns()).enumerate();
        columns.find_map(|(position, (known, values))| {
            let name = known.column.name.as_str();
            let is_declared = self
                .spec
                .schema
                .iter()
                .flatten()
                .any(|column| column.name == name);
            if is_declared
                || values.null_count() == values.len()
                || condition.columns().any(|read| read == name)
            {
                return None;
            }
            let is_new = established.is_some_and(|count| position >= count);
            let is_named = has_operation_name(name);
            let has_codes = contains_deletes(values).is_some_and(|has_deletes| match is_named {
                true => has_deletes || is_new,
                false => has_deletes,
            });
            let is_alike =
                is_named || (is_new && values.data_type() == rows.column(index).data_type());
            (has_codes || (is_alike && would_match(condition, rows, index, values) == Some(true)))
                .then_some(name)
        })
    }
}

fn has_operation_name(name: &str) -> bool {
    name.split(|c: char| !c.is_alphanumeric())
        .any(|word| is_one_of(&NAME_WORDS, word))
}

fn is_one_of(words: &[&str], text: &str) -> bool {
    words.iter().any(|word| word.eq_ignore_ascii_case(text))
}

/// If all values are operation codes: whether any is a delete.
fn contains_deletes(values: &ArrayRef) -> Option<bool> {
    values
        .as_string_opt::<i32>()?
        .iter()
        .flatten()
        .try_fold(false, |found, code| {
            let is_delete = is_one_of(&DELETE_CODES, code);
            (is_delete || is_one_of(&OTHER_CODES, code)).then_some(found || is_delete)
        })
}

/// Whether the condition would match other rows with these values in the missing column. None if they do not fit it.
fn would_match(
    condition: &Compiled,
    rows: &RecordBatch,
    index: usize,
    values: &ArrayRef,
) -> Option<bool> {
    let mut columns = rows.columns().to_vec();
    let missing = columns.get_mut(index)?;
    *missing = match missing.data_type() {
        // Casting text to a named zone needs a time zone database.
        DataType::Timestamp(unit, _) => {
            let micros = cast(
                &cast(values, &DataType::Timestamp(*unit, None)).ok()?,
                &DataType::Int64,
            )
            .ok()?;
            cast(&micros, missing.data_type()).ok()?
        }
        data_type => cast(values, data_type).ok()?,
    };
    let replaced = RecordBatch::try_new(rows.schema(), columns).ok()?;
    Some(
        condition.predicate(&replaced).ok()?.true_count()
            != condition.predicate(rows).ok()?.true_count(),
    )
}
