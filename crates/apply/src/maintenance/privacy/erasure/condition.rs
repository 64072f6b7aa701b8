//! The test by which an erasure selects rows, and its SQL form.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch, StringArray};
use tidegate_change::spec::Mask;
use tidegate_change::{Result, Warning, WarningCode};
use tidegate_delta::TableSchema;
use tidegate_delta::actions::AddFile;
use tidegate_expression::{Comparisons, Compiled, row_condition};
use tidegate_privacy::guard::StoredMasks;
use tidegate_privacy::masks::{Masks, is_hash};

use super::files::failed;
use crate::maintenance::verify::VerifyWork;
use crate::read::privacy::masks::{MASK_DOMAIN, load_masks};

/// Selects rows by their stored values.
pub trait RowTest: Send + Sync {
    /// The columns that it reads.
    fn columns(&self) -> Vec<String>;

    /// Which rows it selects.
    ///
    /// # Errors
    /// If it has no result for a row.
    fn matches(&self, rows: &RecordBatch) -> Result<BooleanArray>;

    /// Like [`Self::matches`], for rows that the user cannot correct. One without a result need not be an error.
    ///
    /// # Errors
    /// If it has no result for any row.
    fn matches_leniently(&self, rows: &RecordBatch) -> Result<BooleanArray> {
        self.matches(rows)
    }

    /// Whether it selects a reject, given the rows that this one record may stand for.
    ///
    /// # Errors
    /// Those of [`Self::matches_leniently`].
    fn matches_reject(&self, guesses: &RecordBatch) -> Result<bool> {
        Ok(self.matches_leniently(guesses)?.true_count() > 0)
    }

    /// Whether it only names values, so that a NULL never makes a row match.
    fn is_lookup(&self) -> bool {
        false
    }

    /// Whether a former value may select a key that has another value now. A reference to a person must not, because
    /// its row has passed to somebody else.
    fn follows_former_values(&self) -> bool {
        false
    }

    /// Why it may miss rows.
    fn warnings(&self) -> Vec<Warning> {
        Vec::new()
    }

    /// The files whose statistics allow a match.
    fn candidates(&self, files: Vec<Arc<AddFile>>, _schema: &TableSchema) -> Vec<Arc<AddFile>> {
        files
    }
}

struct Condition {
    compiled: Compiled,
    is_lookup: bool,
    warnings: Vec<Warning>,
    /// For each hashed column, the condition's strings by their hashes.
    plain_texts: BTreeMap<String, HashMap<String, String>>,
}

/// Compiles a condition. It may compare a hashed column with plain texts or with hashes.
///
/// # Errors
/// `INVALID_EXPRESSION`, or `INVALID_ARGUMENT` without the secret of a hashed column.
pub fn condition_test(work: &VerifyWork, sql: &str) -> Result<Box<dyn RowTest>> {
    let schema = work.snapshot.schema().arrow();
    let compiled = row_condition(sql, schema)?;
    let comparisons = Comparisons::of(sql, schema)?;
    let masked = work.resolved.masks();
    let mut warnings = Vec::new();
    let mut plain_texts = BTreeMap::new();
    for name in compiled.columns() {
        let Some(mask) = masked.get(&name.to_lowercase()) else {
            continue;
        };
        let strings = comparisons
            .strings
            .iter()
            .filter(|(column, _)| column == name);
        let texts = Vec::from_iter(strings.map(|(_, text)| text.as_str()));
        if comparisons.computed.contains(name) || (*mask == Mask::Null && !texts.is_empty()) {
            warnings.push(unanswerable(name, *mask));
        }
        if *mask == Mask::Null {
            continue;
        }
        // Hashes alone do not need the secret.
        let secret = match checked_masks(work) {
            Err(_) if texts.iter().all(|text| is_hash(text)) => None,
            secret => secret?,
        };
        if let Some(secret) = secret.filter(|_| !texts.is_empty()) {
            let values: ArrayRef = Arc::new(StringArray::from(texts.clone()));
            let hashes = secret.column(name, &values)?;
            let pairs = hashes.as_string::<i32>().iter().zip(texts);
            let pairs = pairs.filter_map(|(hash, text)| Some((hash?.to_owned(), text.to_owned())));
            plain_texts.insert(name.to_owned(), HashMap::from_iter(pairs));
        }
    }
    Ok(Box::new(Condition {
        compiled,
        is_lookup: comparisons.is_lookup,
        plain_texts,
        warnings,
    }))
}

fn unanswerable(column: &str, mask: Mask) -> Warning {
    let (stored, hint) = match mask {
        Mask::Hash => ("hashes", "compare it with whole values, by = or IN"),
        Mask::Null => ("NULL", "select the rows by their key or another column"),
    };
    let message = format!(
        "the condition needs the values of column {column}, which is masked and stores only {stored}; {hint}"
    );
    Warning::new(WarningCode::ErasureIncomplete, message)
}

/// The table's masks. Fails if this process has another secret than the one that hashed the stored values.
pub(super) fn checked_masks(work: &VerifyWork) -> Result<Option<Masks>> {
    let stored: StoredMasks = work.snapshot.domain(MASK_DOMAIN)?;
    let masks = load_masks(&work.resolved)?;
    if let Some(masks) = &masks {
        masks.fingerprint(&work.resolved.spec.name, stored.fingerprint.as_ref())?;
    }
    Ok(masks)
}

impl Condition {
    /// The rows with the condition's strings in place of their hashes.
    fn unmasked(&self, rows: &RecordBatch) -> Result<RecordBatch> {
        if self.plain_texts.is_empty() {
            return Ok(rows.clone());
        }
        let mut columns = rows.columns().to_vec();
        for (field, column) in rows.schema_ref().fields().iter().zip(&mut columns) {
            if let Some(texts) = self.plain_texts.get(field.name())
                && let Some(hashes) = column.as_string_opt::<i32>()
            {
                let values = hashes
                    .iter()
                    .map(|hash| hash.map(|hash| texts.get(hash).map_or(hash, String::as_str)));
                *column = Arc::new(StringArray::from_iter(values));
            }
        }
        RecordBatch::try_new(rows.schema(), columns).map_err(failed)
    }
}

impl RowTest for Condition {
    fn warnings(&self) -> Vec<Warning> {
        self.warnings.clone()
    }

    fn columns(&self) -> Vec<String> {
        self.compiled.columns().map(str::to_owned).collect()
    }

    fn matches(&self, rows: &RecordBatch) -> Result<BooleanArray> {
        self.compiled.predicate(&self.unmasked(rows)?)
    }

    fn matches_leniently(&self, rows: &RecordBatch) -> Result<BooleanArray> {
        Ok(self.compiled.verdicts(&self.unmasked(rows)?)?.holds)
    }

    fn is_lookup(&self) -> bool {
        self.is_lookup
    }

    fn follows_former_values(&self) -> bool {
        self.is_lookup
    }

    fn candidates(&self, files: Vec<Arc<AddFile>>, schema: &TableSchema) -> Vec<Arc<AddFile>> {
        if !self.plain_texts.is_empty() {
            return files;
        }
        let (predicate, input) = self.compiled.physical();
        tidegate_query::files_matching(files, schema, predicate, input)
    }
}
