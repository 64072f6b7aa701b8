//! The leaves of a table: the smallest parts of a row that have an author of their own (R-T3, R-N2).
//!
//! A payload column is one leaf, except a struct under `ignore_null_updates`, whose fields are leaves of
//! their own, recursively; a struct with only NULL leaves reads NULL.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, StructArray, new_null_array};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::datatypes::{DataType, Fields};
use tidegate_change::spec::layout::TableColumn;

use crate::{Error, MergeRules, Result};

/// One leaf.
#[derive(Clone, Debug)]
pub(crate) struct Leaf {
    /// Position of its payload column.
    pub(crate) column: usize,
    /// Positions of the nested fields that lead to it; empty for a whole column.
    pub(crate) steps: Vec<usize>,
    /// Its name in `LEAVES`: column and fields joined by dots; dots and backslashes in names are escaped.
    pub(crate) path: String,
    pub(crate) data_type: DataType,
    /// Whether a NULL is not authored (R-N2).
    pub(crate) ignore_null: bool,
    /// First schema number that has it (R-E1).
    pub(crate) since: u32,
    /// Whether a stored NULL is unauthored whatever the row's schema number: the leaf ignores NULLs, and may be newer
    /// than the row.
    pub(crate) is_open_if_null: bool,
    /// Its value while no event has set it, as an array of one row; None is NULL.
    pub(crate) default: Option<ArrayRef>,
}

/// The leaves of a table, column by column in table order.
#[derive(Clone, Debug)]
pub(crate) struct Leaves {
    leaves: Vec<Leaf>,
    /// The position of each leaf, by its path.
    positions: HashMap<String, usize>,
}

impl Leaves {
    pub(crate) fn new(payload: &[TableColumn], schema_number: u32) -> Self {
        let mut leaves = Vec::new();
        for (column, table_column) in payload.iter().enumerate() {
            let leaf = Leaf {
                column,
                steps: Vec::new(),
                path: escaped(&table_column.name),
                data_type: table_column.data_type.clone(),
                ignore_null: MergeRules::ignores_null(table_column),
                since: table_column.since,
                is_open_if_null: MergeRules::ignores_null(table_column)
                    && (table_column.since > 0
                        || (schema_number > 0
                            && matches!(table_column.data_type, DataType::Struct(_)))),
                default: None,
            };
            push_leaves(leaf, &mut leaves);
        }
        let paths = leaves.iter().map(|leaf| leaf.path.clone());
        let positions = paths.zip(0..).collect();
        Self { leaves, positions }
    }

    /// The positions of the leaves of a payload column.
    fn column_range(&self, column: usize) -> Range<usize> {
        let start = self.leaves.partition_point(|leaf| leaf.column < column);
        start..self.leaves.partition_point(|leaf| leaf.column <= column)
    }

    /// Gives the leaves of a payload column their parts of its default.
    pub(crate) fn set_default(&mut self, column: usize, value: &ArrayRef) -> Result<()> {
        let range = self.column_range(column);
        for leaf in &mut self.leaves[range] {
            leaf.default = Some(leaf.values(value)?);
        }
        Ok(())
    }

    pub(crate) fn len(&self) -> usize {
        self.leaves.len()
    }

    pub(crate) fn iter(&self) -> std::slice::Iter<'_, Leaf> {
        self.leaves.iter()
    }

    /// First schema number that has all of them.
    pub(crate) fn newest(&self) -> u32 {
        self.leaves
            .iter()
            .map(|leaf| {
                if leaf.is_open_if_null {
                    u32::MAX
                } else {
                    leaf.since
                }
            })
            .max()
            .unwrap_or(0)
    }

    /// Position of the leaf with that path.
    pub(crate) fn position(&self, path: &str) -> Option<usize> {
        self.positions.get(path).copied()
    }

    /// Puts the leaves of one payload column together again; `parts` yields them in order.
    pub(crate) fn assemble(
        &self,
        column: usize,
        data_type: &DataType,
        parts: &[ArrayRef],
    ) -> Result<ArrayRef> {
        let range = self.column_range(column);
        let parts = parts.get(range.clone()).unwrap_or_default();
        let own = self.leaves[range].iter().zip(parts);
        let mut own: Vec<(&[usize], &ArrayRef)> = own
            .map(|(leaf, part)| (leaf.steps.as_slice(), part))
            .collect();
        own.reverse();
        build(data_type, 0, &mut own)
    }
}

fn escaped(name: &str) -> String {
    if name.contains(['.', '\\']) {
        name.replace('\\', "\\\\").replace('.', "\\.")
    } else {
        name.to_owned()
    }
}

fn push_leaves(leaf: Leaf, leaves: &mut Vec<Leaf>) {
    let DataType::Struct(fields) = leaf.data_type.clone() else {
        leaves.push(leaf);
        return;
    };
    if !leaf.ignore_null || fields.is_empty() {
        leaves.push(leaf);
        return;
    }
    for (step, field) in fields.iter().enumerate() {
        let mut steps = leaf.steps.clone();
        steps.push(step);
        let path = format!("{}.{}", leaf.path, escaped(field.name()));
        let data_type = field.data_type().clone();
        push_leaves(
            Leaf {
                steps,
                path,
                data_type,
                ..leaf.clone()
            },
            leaves,
        );
    }
}

/// Builds the value at `depth` from the leaves at the end of `own`, which are in reverse order.
fn build(
    data_type: &DataType,
    depth: usize,
    own: &mut Vec<(&[usize], &ArrayRef)>,
) -> Result<ArrayRef> {
    let missing = || Error::internal("a leaf of a payload column is missing");
    match (own.last(), data_type) {
        (Some((steps, _)), DataType::Struct(fields)) if steps.len() > depth => {
            build_struct(fields, depth, own)
        }
        (Some((_, array)), _) => {
            let array = Arc::clone(array);
            own.pop();
            Ok(array)
        }
        (None, _) => Err(missing()),
    }
}

fn build_struct(
    fields: &Fields,
    depth: usize,
    own: &mut Vec<(&[usize], &ArrayRef)>,
) -> Result<ArrayRef> {
    let columns = fields
        .iter()
        .map(|field| build(field.data_type(), depth + 1, own))
        .collect::<Result<Vec<_>>>()?;
    let mut valid: Option<BooleanBuffer> = None;
    for column in &columns {
        let own_valid = match column.logical_nulls() {
            Some(nulls) => nulls.inner().clone(),
            None => BooleanBuffer::new_set(column.len()),
        };
        valid = Some(match valid {
            Some(valid) => &valid | &own_valid,
            None => own_valid,
        });
    }
    let built = StructArray::try_new(fields.clone(), columns, valid.map(NullBuffer::new))
        .map_err(|e| Error::internal("nested leaves do not fit their column").with_source(e))?;
    Ok(Arc::new(built))
}

impl Leaf {
    /// The leaf's values out of its column's; NULL wherever a struct around it is NULL.
    pub(crate) fn values(&self, column: &ArrayRef) -> Result<ArrayRef> {
        let mut array = Arc::clone(column);
        for step in &self.steps {
            let parent = array
                .as_struct_opt()
                .ok_or_else(|| Error::internal("a nested leaf's column is no struct"))?;
            let child = parent
                .columns()
                .get(*step)
                .ok_or_else(|| Error::internal("a nested leaf's field is missing"))?;
            array = masked(child, parent.nulls())?;
        }
        Ok(array)
    }

    /// The value of a row in which no event has set the leaf.
    pub(crate) fn unset(&self) -> ArrayRef {
        self.default.clone().unwrap_or_else(|| self.nulls(1))
    }

    /// As many NULLs of the leaf's type.
    pub(crate) fn nulls(&self, len: usize) -> ArrayRef {
        new_null_array(&self.data_type, len)
    }
}

/// The array with more NULLs.
pub(crate) fn masked(array: &ArrayRef, nulls: Option<&NullBuffer>) -> Result<ArrayRef> {
    let Some(nulls) = nulls.filter(|nulls| nulls.null_count() > 0) else {
        return Ok(Arc::clone(array));
    };
    let valid = arrow::array::BooleanArray::new(!nulls.inner(), None);
    arrow::compute::nullif(array, &valid)
        .map_err(|e| Error::internal("values cannot be masked").with_source(e))
}
