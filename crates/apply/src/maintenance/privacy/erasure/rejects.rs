//! Applies a test to quarantined records.

use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch, RecordBatchOptions, StringArray};
use arrow::datatypes::{Schema, SchemaRef};
use tidegate_change::{Code, Error, Result, Warning, WarningCode};
use tidegate_delta::data::{RowSelection, read_rows};
use tidegate_delta::{SidePath, TableRoot};

use super::condition::RowTest;
use super::files::{File, Listing, failed};
use super::selection::{HASHES_MAX, Selection};
use crate::read::privacy::ledger::key_hasher;
use crate::read::privacy::ledger::records::{RecordKeys, RecordValues};
use crate::table::TableView;

/// The column of a rejects file that has the records.
pub(super) const EVENT: &str = "event";
/// The column that has the error codes.
pub(super) const REASON: &str = "reason";

pub(super) fn texts<'a>(rejects: &'a RecordBatch, column: &str) -> Result<&'a StringArray> {
    let texts = rejects
        .column_by_name(column)
        .and_then(|texts| texts.as_string_opt::<i32>());
    texts.ok_or_else(|| Error::corrupt("a reject file has unexpected columns"))
}

/// Whether a reject was stored without its values.
pub(super) fn is_withheld(record: &str) -> bool {
    record.is_empty() || record.starts_with("\"withheld, ")
}

/// Whether any retained version of a table has a reject that could not be parsed, with its text.
///
/// # Errors
/// Storage failures.
pub async fn has_malformed_rejects(root: &TableRoot) -> Result<bool> {
    let directory = SidePath::Rejects.name();
    for file in root.list(directory).await? {
        let Some(name) = file
            .location
            .filename()
            .filter(|name| name.ends_with(".parquet"))
        else {
            continue;
        };
        let path = format!("{directory}/{name}");
        let mut batches =
            match read_rows(root, &path, Some(&[REASON, EVENT]), RowSelection::All).await {
                // A vacuum has deleted it.
                Err(error) if error.code() == Code::NotFound => continue,
                batches => batches?,
            };
        while let Some((rows, _)) = batches.next_batch().await? {
            for (reason, record) in texts(&rows, REASON)?.iter().zip(texts(&rows, EVENT)?) {
                if reason == Some(Code::InvalidRecord.as_str()) && !record.is_none_or(is_withheld) {
                    return Ok(true);
                }
            }
        }
    }
    Ok(false)
}

struct RecordTest<'a> {
    test: &'a dyn RowTest,
    columns: SchemaRef,
    values: RecordValues,
}

impl RecordTest<'_> {
    /// None if the record lacks a value that the result may depend on.
    fn matches(&self, record: &str) -> Result<Option<bool>> {
        let is_lookup = self.test.is_lookup();
        let candidates = if is_lookup {
            self.values.loosely(record)
        } else {
            self.values.exactly(record)
        };
        let is_complete = candidates.iter().all(|values| !values.is_empty());
        if !is_complete && !is_lookup {
            return Ok(None);
        }
        let columns = self.values.combinations(candidates)?;
        let count = columns.first().map_or(1, |column| column.len());
        let options = RecordBatchOptions::new().with_row_count(Some(count));
        let rows = RecordBatch::try_new_with_options(Arc::clone(&self.columns), columns, &options)
            .map_err(failed)?;
        let is_match = self.test.matches_reject(&rows)?;
        Ok((is_match || is_complete).then_some(is_match))
    }
}

/// Adds the matching rejects of all versions, apart from those of the selected keys.
pub(super) async fn add_rejects(
    table: &TableView,
    listing: &Listing,
    test: &dyn RowTest,
    selection: &mut Selection,
) -> Result<()> {
    let mut fields = Vec::new();
    for name in test.columns() {
        let field = table
            .schema
            .arrow()
            .field_with_name(&name)
            .map_err(failed)?;
        fields.push(field.clone().with_nullable(true));
    }
    let test = RecordTest {
        test,
        values: RecordValues::new(&table.resolved, &table.layout, &fields)?,
        columns: Arc::new(Schema::new(fields)),
    };
    let hasher = key_hasher(&table.snapshot)?;
    let keys = RecordKeys::new(&table.resolved, &table.layout, hasher)?;
    let mut files = File::hidden(table)?;
    let current_count = files.len();
    files.extend(listing.earlier_files(table)?);
    let mut remaining = 0;
    for (number, file) in files.iter().enumerate() {
        let File::Rejects(path) = file else {
            continue;
        };
        let is_current = number < current_count;
        let mut batches =
            match read_rows(&table.root, path, Some(&[EVENT]), RowSelection::All).await {
                Err(error) if !is_current && error.code() == Code::NotFound => continue,
                batches => batches?,
            };
        while let Some((rows, _)) = batches.next_batch().await? {
            for record in texts(&rows, EVENT)?
                .iter()
                .flatten()
                .filter(|record| !is_withheld(record))
            {
                let verdict = test.matches(record)?;
                selection.has_match |= verdict == Some(true);
                if verdict == Some(false)
                    || keys
                        .of(record)?
                        .iter()
                        .any(|key| selection.hashes.contains(key))
                {
                    continue;
                }
                if verdict.is_some()
                    && selection.hashes.len() + selection.aliases.len() < HASHES_MAX
                {
                    selection.aliases.extend(hasher.of_record(record));
                } else {
                    remaining += u64::from(is_current);
                }
            }
        }
    }
    if remaining > 0 {
        let message = "some rejects remain that lack the condition's columns or exceed the size of one erasure; check \
            `tidegate rejects`, and erase them by key or with another condition";
        selection
            .warnings
            .push(Warning::new(WarningCode::RejectsNotMatched, message).times(remaining));
    }
    Ok(())
}
