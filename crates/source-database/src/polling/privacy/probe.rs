//! Compares rows of a polled source with a table, column by column. It stores nothing about them.

use std::collections::{BTreeMap, HashMap};

use arrow::array::{Array, ArrayRef, RecordBatch};
use arrow::compute::{cast, concat_batches};
use arrow::datatypes::DataType;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use tidegate_capture::{CopyPlan, Layout, Ranges, Staged, ValueRange};
use tidegate_change::spec::{Hiding, Mask};
use tidegate_change::{Error, Result};
use tidegate_stream::staging::failed;

use super::{Polling, Source};
use crate::rows::{Scan, Stored, events, renamed};

/// The values of a column as text.
pub(super) type Texts = Vec<Option<String>>;

/// Consecutive rows of a source, as its table receives them.
pub(super) struct Probe {
    layout: Layout,
    rows: RecordBatch,
}

/// What a table has in place of a value of the source, from the weakest to the strongest match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Counterpart {
    NoRow,
    Null,
    Different,
    Equal,
}

/// What a table has for the rows of a probe.
pub(super) struct Compared {
    /// By clear field: the row and the counterpart of each value that is not NULL.
    pub(super) counterparts: BTreeMap<String, Vec<(usize, Counterpart)>>,
    /// By clear or hashed field: the stored value for each row. All are NULL if there is no key.
    pub(super) stored: BTreeMap<String, Texts>,
}

/// A read of a source, one probe at a time.
pub(super) struct ProbeScan {
    scan: Scan,
    is_ordered: bool,
    pub(super) has_ended: bool,
}

pub(super) fn texts(values: &ArrayRef) -> Result<Texts> {
    // Printing a time zone by its name would need the zone database.
    let values = match values.data_type() {
        DataType::Timestamp(..) => &cast(values, &DataType::Int64).map_err(failed)?,
        _ => values,
    };
    let options = FormatOptions::default();
    let formatter = ArrayFormatter::try_new(values.as_ref(), &options).map_err(failed)?;
    let text = |row| {
        values
            .is_valid(row)
            .then(|| formatter.value(row).to_string())
    };
    Ok((0..values.len()).map(text).collect())
}

fn key_at(keys: &[Texts], row: usize) -> Texts {
    keys.iter().map(|values| values[row].clone()).collect()
}

impl Polling {
    pub(super) async fn start_probes(
        &mut self,
        source: &Source,
        rows_max: usize,
        filter: Option<String>,
    ) -> Result<ProbeScan> {
        let layout = &source.relation.layout;
        let has_integer_key = layout
            .key_positions
            .iter()
            .all(|at| layout.fields[*at].data_type().is_integer());
        let is_mysql = source.relation.mysql_table().is_some();
        let is_ordered =
            source.relation.has_ranges || (is_mysql && layout.has_key && has_integer_key);
        let plan = CopyPlan {
            is_exact: !is_ordered,
            rows_max,
            directory: self.directory.clone(),
            filter,
            ..CopyPlan::default()
        };
        // The loop must not wait for a permit that one of its own reads holds.
        let reader = self.pool.connection().await?;
        let scan = reader.scan(&source.relation, plan).await?;
        Ok(ProbeScan {
            scan,
            is_ordered,
            has_ended: false,
        })
    }

    /// A connection in the middle of a result cannot be reused.
    pub(super) fn finish_probes(&self, probes: ProbeScan) {
        if probes.is_ordered || probes.has_ended {
            self.pool.give_back(probes.scan.finish());
        }
    }

    pub(super) async fn next_probe(
        &mut self,
        source: &Source,
        probes: &mut ProbeScan,
    ) -> Result<Probe> {
        let mut chunk = probes.scan.next_chunk().await?;
        probes.has_ended = chunk.is_last;
        if let Some(transform) = &source.transform {
            for file in std::mem::take(&mut chunk.files) {
                chunk.files.extend(
                    transform
                        .apply(&file, false, &self.directory, &self.evaluator)
                        .await?,
                );
            }
        }
        let batches = chunk
            .files
            .iter()
            .flat_map(Staged::batches)
            .collect::<Result<Vec<_>>>()?;
        let schema = batches
            .first()
            .map_or_else(|| events::schema(source.layout()), RecordBatch::schema);
        Ok(Probe {
            layout: source.layout().clone(),
            rows: concat_batches(&schema, &batches).map_err(failed)?,
        })
    }
}

impl Probe {
    pub(super) fn column(&self, field: &str) -> Result<&ArrayRef> {
        self.rows
            .column_by_name(field)
            .ok_or_else(|| Error::internal(format!("events lack the column {field}")))
    }

    /// The range of a key field's values, by which a read skips files.
    fn range(&self, field: &str) -> Option<Ranges> {
        let column = self.column(field).ok()?;
        let mut values = Vec::from_iter(texts(column).ok()?.into_iter().flatten());
        match column.data_type() {
            DataType::Utf8 if values.iter().all(|value| !value.contains('\\')) => {
                values.sort_unstable();
            }
            data_type if data_type.is_integer() => {
                values.sort_by_key(|value| value.parse::<i64>().ok());
            }
            _ => return None,
        }
        let range = ValueRange {
            from: values.first().cloned(),
            to: values.pop(),
            has_end: true,
        };
        Some(Ranges {
            column: field.to_owned(),
            ranges: vec![range],
            adds_rows: false,
            is_rewritten: false,
        })
    }

    /// Looks up each value in the table's rows with the same key, or in all of them if there is no key.
    pub(super) async fn compare(&self, stored: &Stored) -> Result<Compared> {
        let resolved = &stored.resolved;
        let hidden = resolved.hidden();
        let stored_name = |field: &String| renamed(&resolved.spec, field).to_owned();
        let is_clear = |field: &String| {
            let name = stored_name(field);
            resolved.column(&name).is_some()
                && !resolved.spec.excludes(&name)
                && hidden.get(field).is_none()
        };
        let keys = self.layout.keys();
        let mut fields = Vec::from_iter(
            keys.iter()
                .filter(|key| self.layout.has_key && is_clear(key))
                .cloned(),
        );
        let key_count = fields.len();
        let names = self.layout.fields.iter().map(|field| field.name());
        fields.extend(
            names
                .filter(|name| is_clear(name) && !keys.contains(name))
                .cloned(),
        );
        let columns = fields
            .iter()
            .map(|field| texts(self.column(field)?))
            .collect::<Result<Vec<_>>>()?;
        let is_hashed = |field: &&String| {
            hidden.get(field) == Some(Hiding::Masked(Mask::Hash))
                && resolved.column(&stored_name(field)).is_some()
        };
        let names = self.layout.fields.iter().map(|field| field.name());
        fields.extend(names.filter(is_hashed).cloned());
        let mut matcher = Matcher::new(columns, key_count, fields.len());
        if !matcher.rows_by_key.is_empty() {
            let ranges = fields[..key_count].first().and_then(|key| self.range(key));
            let mut rows =
                stored.rows(fields.iter().map(stored_name).collect(), ranges.as_ref())?;
            while let Some(batch) = rows.next_batch().await? {
                let mut columns = Vec::new();
                for (field, values) in fields.iter().zip(batch.columns()) {
                    // The source may have converted the column. Values that cannot be cast count as different.
                    let converted = cast(values, self.column(field)?.data_type());
                    columns.push(texts(converted.as_ref().unwrap_or(values))?);
                }
                matcher.add(&columns);
                if matcher.is_all_equal() {
                    break;
                }
            }
        }
        let stored_values = std::mem::take(&mut matcher.stored);
        Ok(Compared {
            stored: fields.iter().cloned().zip(stored_values).collect(),
            counterparts: fields.into_iter().zip(matcher.counterparts()).collect(),
        })
    }
}

/// Finds the best counterpart of each value among stored rows. The key columns come first.
struct Matcher {
    columns: Vec<Texts>,
    key_count: usize,
    rows_by_key: HashMap<Texts, Vec<usize>>,
    best: Vec<Vec<Counterpart>>,
    /// The stored columns, in the order of the source's rows. Those after `columns` are not compared.
    stored: Vec<Texts>,
}

impl Matcher {
    fn new(columns: Vec<Texts>, key_count: usize, stored_count: usize) -> Self {
        let rows = columns.first().map_or(0, Vec::len);
        let mut rows_by_key = HashMap::<_, Vec<_>>::new();
        for row in 0..rows {
            rows_by_key
                .entry(key_at(&columns[..key_count], row))
                .or_default()
                .push(row);
        }
        let best = vec![vec![Counterpart::NoRow; rows]; columns.len()];
        Self {
            columns,
            key_count,
            rows_by_key,
            best,
            stored: vec![vec![None; rows]; stored_count],
        }
    }

    fn add(&mut self, stored: &[Texts]) {
        // By the first source row of each key: its rows in the source and in the table.
        let mut groups = BTreeMap::new();
        for row in 0..stored.first().map_or(0, Vec::len) {
            if let Some(rows) = self
                .rows_by_key
                .get(&key_at(&stored[..self.key_count], row))
            {
                let (_, stored_rows) = groups.entry(rows[0]).or_insert_with(|| (rows, Vec::new()));
                stored_rows.push(row);
            }
        }
        let mut known = Vec::new();
        for (rows, stored_rows) in groups.into_values() {
            for row in rows.iter().filter(|_| self.key_count > 0) {
                for (aligned, values) in self.stored.iter_mut().zip(stored) {
                    aligned[*row].clone_from(&values[stored_rows[0]]);
                }
            }
            for ((values, stored), best) in self.columns.iter().zip(stored).zip(&mut self.best) {
                // Most keys have one row, for which hashing would cost more than the comparison.
                known.clear();
                known.extend(stored_rows.iter().filter_map(|row| stored[*row].as_ref()));
                known.sort_unstable();
                for row in rows {
                    let counterpart = match &values[*row] {
                        _ if best[*row] == Counterpart::Equal => continue,
                        Some(_) if known.is_empty() => Counterpart::Null,
                        Some(value) if known.binary_search(&value).is_err() => {
                            Counterpart::Different
                        }
                        _ => Counterpart::Equal,
                    };
                    best[*row] = best[*row].max(counterpart);
                }
            }
        }
    }

    fn is_all_equal(&self) -> bool {
        self.best
            .iter()
            .flatten()
            .all(|best| *best == Counterpart::Equal)
    }

    fn counterparts(self) -> impl Iterator<Item = Vec<(usize, Counterpart)>> {
        self.columns
            .into_iter()
            .zip(self.best)
            .map(|(values, best)| {
                best.into_iter()
                    .enumerate()
                    .filter(|(row, _)| values[*row].is_some())
                    .collect()
            })
    }
}
