//! The hashes by which the erased rows are recognized in other tables.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch, StructArray};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{cast, filter_record_batch};
use arrow::datatypes::Field;
use arrow::error::ArrowError;
use serde::{Deserialize, Serialize};
use tidegate_apply::VerifyWork;
use tidegate_apply::erasure::{self, ErasedHash, KeyHasher, RowTest, Selection};
use tidegate_change::{Error, Result, json, types};
use tidegate_delta::TableSchema;
use tidegate_delta::actions::AddFile;
use tidegate_privacy::erasure::plan::Carrier;

/// The values that the erased rows have in some columns: the key, or in a table without one the columns of the condition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ErasedValues {
    /// The id of the erased table, which keys the hashes.
    pub(super) table_id: String,
    /// The name and the type of each column. Empty if the rows cannot be recognized by their values.
    columns: Vec<(String, String)>,
    pub(super) hashes: BTreeSet<ErasedHash>,
}

pub(super) fn failed(error: ArrowError) -> Error {
    Error::internal("failed to compare the values of erased rows").with_source(error)
}

impl ErasedValues {
    fn empty(work: &VerifyWork, names: &[String]) -> Result<Self> {
        let schema = work.snapshot.schema().arrow();
        let mut columns = Vec::new();
        for name in names {
            let data_type = schema.field_with_name(name).map_err(failed)?.data_type();
            if !types::is_orderable(data_type) {
                columns.clear();
                break;
            }
            columns.push((name.clone(), types::type_name(data_type)?));
        }
        Ok(Self {
            table_id: work.snapshot.metadata.id.clone(),
            columns,
            hashes: BTreeSet::new(),
        })
    }

    /// The keys of a selection that this process has made.
    pub(super) fn of_keys(work: &VerifyWork, selection: &Selection) -> Result<Self> {
        let mut values = Self::empty(work, &work.resolved.spec.keys)?;
        let fields = values.fields()?;
        for key in selection.key_values()? {
            let columns = fields
                .iter()
                .map(|field| json::scalar(field.data_type(), &key[field.name()]));
            values.add(&columns.collect::<Result<Vec<_>>>()?)?;
        }
        Ok(values)
    }

    /// The values for which a condition holds in a table. Any copy of them comes from a row that it selects.
    pub(super) async fn of_condition(work: &VerifyWork, sql: &str) -> Result<Self> {
        let condition = erasure::condition_test(work, sql)?;
        let collector = Collector {
            values: Mutex::new(Self::empty(work, &condition.columns())?),
            condition,
        };
        erasure::select_where(work, &collector).await?;
        Ok(collector
            .values
            .into_inner()
            .unwrap_or_else(PoisonError::into_inner))
    }

    /// The names of the columns.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.columns.iter().map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn fields(&self) -> Result<Vec<Field>> {
        let columns = self.columns.iter();
        columns
            .map(|(name, data_type)| Ok(Field::new(name, types::parse_type(data_type)?, true)))
            .collect()
    }

    /// Adds other values, unless they are of another table or other columns. Returns whether it did.
    pub fn merge(&mut self, other: &Self) -> bool {
        let is_same = self.table_id == other.table_id && self.names() == other.names();
        if is_same {
            self.hashes.extend(&other.hashes);
        }
        is_same
    }

    fn add(&mut self, columns: &[ArrayRef]) -> Result<()> {
        let Some(first) = columns.first().filter(|_| !self.columns.is_empty()) else {
            return Ok(());
        };
        let hashes = self.hashes_of(columns)?;
        self.hashes.extend(hashes.into_iter().flatten());
        // In a derived table, NULL can also come from an outer join or from another input.
        if (0..first.len()).any(|row| columns.iter().all(|column| column.is_null(row))) {
            self.columns.clear();
        }
        Ok(())
    }

    fn hashes_of(&self, columns: &[ArrayRef]) -> Result<Vec<Option<ErasedHash>>> {
        let fields = self.fields()?;
        let converted = cast_to(columns, &fields)?;
        // Unlike a key column, a member of a struct may be NULL.
        let rows: ArrayRef =
            Arc::new(StructArray::try_new(fields.into(), converted, None).map_err(failed)?);
        KeyHasher::new(&self.table_id).hashes(&[rows])
    }

    /// Which rows have erased values in the columns `names`, which correspond to [`Self::names`].
    ///
    /// # Errors
    /// `INTERNAL` if a column is missing or cannot be converted.
    pub fn find(&self, rows: &RecordBatch, names: &[String]) -> Result<BooleanBuffer> {
        let hashes = self.hashes_of(&columns_of(rows, names)?)?.into_iter();
        Ok(hashes
            .map(|hash| hash.is_some_and(|hash| self.hashes.contains(&hash)))
            .collect())
    }

    /// Selects the rows of a table that have erased values in one of the carriers, in any version.
    pub(super) async fn select(
        &self,
        work: &VerifyWork,
        carriers: &BTreeSet<Carrier>,
    ) -> Result<Selection> {
        if carriers.is_empty() || self.hashes.is_empty() {
            return Ok(Selection::default());
        }
        erasure::select_where(
            work,
            &Carried {
                values: self,
                carriers,
            },
        )
        .await
    }
}

/// Converts copies back to the types of their originals.
pub(super) fn cast_to(columns: &[ArrayRef], fields: &[Field]) -> Result<Vec<ArrayRef>> {
    let pairs = columns.iter().zip(fields);
    pairs
        .map(|(column, field)| cast(column, field.data_type()).map_err(failed))
        .collect()
}

pub(super) fn columns_of(rows: &RecordBatch, names: &[String]) -> Result<Vec<ArrayRef>> {
    let positions = names.iter().map(|name| rows.schema_ref().index_of(name));
    positions
        .map(|position| Ok(Arc::clone(rows.column(position.map_err(failed)?))))
        .collect()
}

/// Selects the rows that have erased values in one of the carriers.
pub(super) struct Carried<'a> {
    pub values: &'a ErasedValues,
    pub carriers: &'a BTreeSet<Carrier>,
}

impl RowTest for Carried<'_> {
    fn columns(&self) -> Vec<String> {
        Vec::from_iter(BTreeSet::from_iter(self.carriers.iter().flatten().cloned()))
    }

    fn matches(&self, rows: &RecordBatch) -> Result<BooleanArray> {
        let mut found = BooleanBuffer::new_unset(rows.num_rows());
        for carrier in self.carriers {
            found = &found | &self.values.find(rows, carrier)?;
        }
        Ok(found.into())
    }

    fn is_lookup(&self) -> bool {
        true
    }
}

/// Notes the values of the rows that a condition selects.
struct Collector {
    condition: Box<dyn RowTest>,
    values: Mutex<ErasedValues>,
}

impl RowTest for Collector {
    fn columns(&self) -> Vec<String> {
        self.condition.columns()
    }

    fn is_lookup(&self) -> bool {
        self.condition.is_lookup()
    }

    fn candidates(&self, files: Vec<Arc<AddFile>>, schema: &TableSchema) -> Vec<Arc<AddFile>> {
        self.condition.candidates(files, schema)
    }

    fn matches(&self, rows: &RecordBatch) -> Result<BooleanArray> {
        let matching = self.condition.matches_leniently(rows)?;
        let selected = filter_record_batch(rows, &matching).map_err(failed)?;
        let mut values = self.values.lock().unwrap_or_else(PoisonError::into_inner);
        values.add(&columns_of(&selected, &self.columns())?)?;
        Ok(matching)
    }
}
