//! How the events of a [seed](tidegate_change::source::InputOrder::Seed) are read.

use arrow::datatypes::{Fields, Schema};
use tidegate_change::source::{SEED_DELETES, SEED_SEQUENCE};
use tidegate_change::spec::layout::ResolvedColumn;
use tidegate_change::spec::{
    ColumnSpec, OnInvalid, OneOrMany, ResolvedSpec, SourceSpec, TableMode,
};
use tidegate_change::{Error, Result, types};
use tidegate_expression::spec_condition;

/// A spec with the table's keys, stored columns and type of sequence, which takes each event's meaning from the seed.
///
/// It lacks the expectations that read a column of the source which the table does not store.
pub(super) fn reading_spec(table: &ResolvedSpec) -> Result<ResolvedSpec> {
    let layout = table.layout()?;
    let sequence_type = layout.sequence_type.as_ref();
    let sequence_type =
        sequence_type.ok_or_else(|| Error::internal("a seed has no type of sequence"))?;

    let mut seed = table.clone();
    let added = [
        (SEED_SEQUENCE, types::type_name(sequence_type)?),
        (SEED_DELETES, "boolean".to_owned()),
    ];
    seed.columns
        .extend(added.map(|(name, type_name)| ResolvedColumn {
            column: ColumnSpec {
                name: name.to_owned(),
                type_name,
                default: None,
                encoding: None,
                scale: None,
                format: None,
            },
            since: 0,
        }));
    seed.sequence_type = None;

    let spec = &mut seed.spec;
    spec.mode = TableMode::Cdc;
    spec.source = SourceSpec::default();
    spec.sequence_by = Some(OneOrMany::One(SEED_SEQUENCE.to_owned()));
    spec.apply_as_deletes = Some(SEED_DELETES.to_owned());
    spec.apply_as_truncates = None;
    spec.columns_to_update = None;
    let stored = Vec::from_iter(layout.columns.iter().map(|column| column.name.clone()));
    let schema = layout.table_schema();
    let fields = schema
        .fields()
        .iter()
        .filter(|field| stored.contains(field.name()));
    let schema = Schema::new(fields.cloned().collect::<Fields>());
    spec.expectations
        .retain(|rule| spec_condition(&table.spec, &rule.expect, &schema).is_ok());
    spec.column_list = Some(stored);
    spec.except_column_list = None;
    spec.on_invalid = OnInvalid::Fail;
    Ok(seed)
}
