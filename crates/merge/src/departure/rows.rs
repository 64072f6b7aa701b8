//! Departures as the rows of a file.
//!
//! The columns are those of [`DepartureOutlines`], the cut, the lacking and the required leaves, the schema number, and
//! for each leaf a value and its sequence. Columns that a file lacks are read as NULL.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, Int32Array, Int64Array, RecordBatch, StringArray, new_empty_array,
    new_null_array,
};
use arrow::compute::concat;
use arrow::datatypes::{DataType, Field, Int32Type, Int64Type, Schema, SchemaRef};
use arrow::row::Rows;
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::spec::ChangeKind;

use super::{Departure, KeyChangeStatus, KeyChangeUpsert, one_row};
use crate::leaves::Leaf;
use crate::{Error, MergeRules, Result};

const DELETED: i32 = 1;
const HAS_STORED: i32 = 1 << 1;
const WAITING: i32 = 1 << 2;
const UNRESOLVED: i32 = 1 << 3;
/// Separates the names in a list of leaves.
const SEPARATOR: &str = "\0";

/// Stored departures without their values.
#[derive(Debug)]
pub struct DepartureOutlines {
    /// The columns of the old keys; NULL where the key is unknown.
    pub old_keys: Vec<ArrayRef>,
    /// The columns of the new keys; NULL for a delete alone.
    pub new_keys: Vec<ArrayRef>,
    sequences: Rows,
    flags: Int32Array,
}

impl DepartureOutlines {
    /// The columns that [`Self::decode`] needs.
    #[must_use]
    pub fn schema(rules: &MergeRules) -> SchemaRef {
        let mut fields = Vec::new();
        for side in ["old", "new"] {
            let types = rules.layout.key_types().into_iter().enumerate();
            fields.extend(types.map(|(at, own)| Field::new(format!("{side}_key_{at}"), own, true)));
        }
        fields.push(Field::new("sequence", rules.sequence_type.clone(), true));
        fields.push(Field::new("flags", DataType::Int32, true));
        Arc::new(Schema::new(fields))
    }

    /// Decodes rows that start with the columns of [`Self::schema`].
    ///
    /// # Errors
    /// `CORRUPT` if a sequence or the flags are missing.
    pub fn decode(rules: &MergeRules, rows: &RecordBatch) -> Result<Self> {
        let keys = rules.layout.key_columns().count();
        let (sequences, flags) = (rows.column(2 * keys), rows.column(2 * keys + 1));
        if sequences.null_count() > 0 || flags.null_count() > 0 {
            return Err(Error::corrupt(
                "a stored key change has no sequence or flags",
            ));
        }
        Ok(Self {
            old_keys: rows.columns()[..keys].to_vec(),
            new_keys: rows.columns()[keys..2 * keys].to_vec(),
            sequences: rules.encoder.encode(sequences)?,
            flags: flags.as_primitive::<Int32Type>().clone(),
        })
    }

    /// The sequence of a row.
    #[must_use]
    pub fn sequence(&self, row: usize) -> SequenceBytes {
        SequenceBytes::from_row(self.sequences.row(row))
    }

    /// Whether a row is a key change that expects more events.
    #[must_use]
    pub fn is_waiting(&self, row: usize) -> bool {
        self.has(row, WAITING)
    }

    fn has(&self, row: usize, flag: i32) -> bool {
        self.flags.value(row) & flag != 0
    }
}

impl Departure {
    /// The columns of stored departures.
    #[must_use]
    pub fn schema(rules: &MergeRules) -> SchemaRef {
        let sequence = |name: String| Field::new(name, rules.sequence_type.clone(), true);
        let outline = DepartureOutlines::schema(rules);
        let mut fields: Vec<Field> = outline.fields().iter().map(|own| (**own).clone()).collect();
        fields.extend([
            sequence("cut".into()),
            Field::new("lacking", DataType::Utf8, true),
            Field::new("required", DataType::Utf8, true),
            Field::new("schema", DataType::Int64, true),
        ]);
        for (leaf, name) in rules.leaves.iter().zip(leaf_names(rules)) {
            fields.push(Field::new(
                format!("value_{name}"),
                leaf.data_type.clone(),
                true,
            ));
            fields.push(sequence(format!("sequence_{name}")));
        }
        Arc::new(Schema::new(fields))
    }

    /// The positions in [`Self::schema`] that hold values, each with the name of the table's column.
    #[must_use]
    pub fn value_columns(rules: &MergeRules) -> Vec<(usize, &str)> {
        let first = Self::schema(rules).fields().len() - 2 * rules.leaves.len();
        let names = rules
            .leaves
            .iter()
            .map(|leaf| rules.payload[leaf.column].name.as_str());
        (first..).step_by(2).zip(names).collect()
    }

    /// Encodes departures as rows of [`Self::schema`].
    ///
    /// # Errors
    /// `INTERNAL` if they do not match the layout.
    pub fn encode(rules: &MergeRules, all: &[&Self]) -> Result<RecordBatch> {
        let mut columns = Self::key_columns(rules, all.iter().map(|own| own.old_key()))?;
        columns.extend(Self::key_columns(
            rules,
            all.iter().map(|own| own.new_key()),
        )?);
        let names = leaf_names(rules);
        let list = |of: fn(&KeyChangeUpsert) -> &[bool]| -> ArrayRef {
            let listed = |own: &&Self| {
                let names = names.iter().zip(of(own.change.as_ref()?));
                let names = names.filter(|(_, is_listed)| **is_listed);
                Some(
                    names
                        .map(|(name, _)| name.as_str())
                        .collect::<Vec<_>>()
                        .join(SEPARATOR),
                )
            };
            Arc::new(all.iter().map(listed).collect::<StringArray>())
        };
        let encoder = &rules.encoder;
        columns.extend([
            encoder.decode_bytes(all.iter().map(|own| Some(&own.sequence)))?,
            Arc::new(Int32Array::from_iter_values(
                all.iter().map(|own| own.flags()),
            )),
            encoder.decode_bytes(all.iter().map(|own| own.cut.as_ref()))?,
            list(|change| &change.lacking),
            list(|change| &change.required),
            Arc::new(Int64Array::from_value(
                rules.layout.schema_number.into(),
                all.len(),
            )),
        ]);
        for (at, leaf) in rules.leaves.iter().enumerate() {
            let cells = || all.iter().map(|own| own.cells[at].as_ref());
            columns.push(column_of(
                &leaf.data_type,
                cells().map(|cell| Some(&cell?.1)),
            )?);
            columns.push(encoder.decode_bytes(cells().map(|cell| Some(&cell?.0)))?);
        }
        RecordBatch::try_new(Self::schema(rules), columns).map_err(failed)
    }

    /// Joins keys of one row each into columns.
    ///
    /// # Errors
    /// `INTERNAL` if they do not match the layout.
    pub fn key_columns<'a>(
        rules: &MergeRules,
        keys: impl Iterator<Item = Option<&'a [ArrayRef]>> + Clone,
    ) -> Result<Vec<ArrayRef>> {
        let types = rules.layout.key_types().into_iter().enumerate();
        types
            .map(|(at, own)| column_of(&own, keys.clone().map(|key| key?.get(at))))
            .collect()
    }

    /// Decodes rows of [`Self::schema`].
    ///
    /// # Errors
    /// `CORRUPT` if a sequence or the flags are missing.
    pub fn decode(rules: &MergeRules, rows: &RecordBatch) -> Result<Vec<Self>> {
        let outlines = DepartureOutlines::decode(rules, rows)?;
        let (fixed, leaves) = rows.columns()[2 * outlines.old_keys.len() + 2..].split_at(4);
        let sequences = |column: &ArrayRef| -> Result<Vec<Option<SequenceBytes>>> {
            let encoded = rules.encoder.encode(column)?;
            let bytes = |(row, own)| column.is_valid(row).then(|| SequenceBytes::from_row(own));
            Ok(encoded.iter().enumerate().map(bytes).collect())
        };
        let mut cuts = sequences(&fixed[0])?;
        let set_at = leaves.iter().skip(1).step_by(2).map(sequences);
        let mut set_at = set_at.collect::<Result<Vec<_>>>()?;
        let names = leaf_names(rules);
        let key =
            |columns: &[ArrayRef], row| columns[0].is_valid(row).then(|| one_row(columns, row));
        let decode = |row: usize| {
            let cells = set_at.iter_mut().zip(leaves.iter().step_by(2));
            let cells = cells.map(|(at, values)| Some((at[row].take()?, values.slice(row, 1))));
            let change = key(&outlines.new_keys, row).map(|new_key| {
                let list = |at: usize| {
                    fixed[at]
                        .as_string::<i32>()
                        .value(row)
                        .split_terminator(SEPARATOR)
                };
                let is_listed = |at, name: &String| list(at).any(|listed| listed == name);
                let schema = fixed[3].as_primitive::<Int64Type>().value(row);
                let is_lacking =
                    |(leaf, name): (&Leaf, _)| i64::from(leaf.since) > schema || is_listed(1, name);
                KeyChangeUpsert {
                    new_key,
                    lacking: rules.leaves.iter().zip(&names).map(is_lacking).collect(),
                    required: names.iter().map(|name| is_listed(2, name)).collect(),
                    has_lost_column: list(2).any(|listed| !names.iter().any(|name| name == listed)),
                    status: match (outlines.is_waiting(row), outlines.has(row, UNRESOLVED)) {
                        (true, _) => KeyChangeStatus::Waiting,
                        (false, true) => KeyChangeStatus::Unresolved,
                        (false, false) => KeyChangeStatus::Complete,
                    },
                    delivered: None,
                }
            });
            let mut departure = Self {
                sequence: outlines.sequence(row),
                old_key: key(&outlines.old_keys, row),
                change,
                is_deleted: outlines.has(row, DELETED),
                has_stored: outlines.has(row, HAS_STORED),
                cut: cuts[row].take(),
                cells: cells.collect(),
                is_modified: false,
            };
            let values = departure.values();
            if let Some(change) = &mut departure.change {
                change.delivered = Some(values);
            }
            departure
        };
        Ok((0..rows.num_rows()).map(decode).collect())
    }

    fn flags(&self) -> i32 {
        let status = self.change.as_ref().map(|change| change.status);
        let flags = [
            (DELETED, self.is_deleted),
            (HAS_STORED, self.has_stored),
            (WAITING, status == Some(KeyChangeStatus::Waiting)),
            (UNRESOLVED, status == Some(KeyChangeStatus::Unresolved)),
        ];
        flags
            .iter()
            .filter(|(_, is_set)| *is_set)
            .map(|(flag, _)| flag)
            .sum()
    }
}

/// Names of the leaves that survive a rename: the column's first name, and the last change that freed that name before.
fn leaf_names(rules: &MergeRules) -> Vec<String> {
    let name = |leaf: &Leaf| {
        let (mut name, mut freed_by) = (&rules.payload[leaf.column].name, 0);
        for (at, change) in rules.layout.column_changes.iter().enumerate().rev() {
            if matches!(&change.kind, ChangeKind::Renamed(to) if to == name) {
                name = &change.name;
            } else if change.name == *name {
                freed_by = at + 1;
                break;
            }
        }
        let steps: Vec<String> = leaf.steps.iter().map(usize::to_string).collect();
        format!("{freed_by}_{}_{name}", steps.join("-"))
    };
    rules.leaves.iter().map(name).collect()
}

/// Joins values of one row each into a column; None is NULL.
pub(super) fn column_of<'a>(
    data_type: &DataType,
    values: impl Iterator<Item = Option<&'a ArrayRef>>,
) -> Result<ArrayRef> {
    let null = new_null_array(data_type, 1);
    let values: Vec<&dyn Array> = values
        .map(|value| value.unwrap_or(&null).as_ref())
        .collect();
    match values.is_empty() {
        true => Ok(new_empty_array(data_type)),
        false => concat(&values).map_err(failed),
    }
}

fn failed(error: arrow::error::ArrowError) -> Error {
    Error::internal("failed to gather the values of key changes").with_source(error)
}
