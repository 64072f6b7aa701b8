//! How the events of a [seed](tidegate_change::source::InputOrder::Seed) are read.

use tidegate_change::source::{SEED_DELETES, SEED_SEQUENCE};
use tidegate_change::spec::layout::ResolvedColumn;
use tidegate_change::spec::{
    ColumnSpec, Dialect, OnInvalid, OneOrMany, ResolvedSpec, SourceSpec, TableMode,
};
use tidegate_change::{Error, Result, types};

/// A spec with the table's keys, stored columns and type of sequence, which takes each event's meaning from the seed.
///
/// It has no expectations, because they test source columns, and the rows have already been accepted elsewhere.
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
    spec.dialect = Some(Dialect::Spark);
    spec.apply_as_deletes = Some(SEED_DELETES.to_owned());
    spec.apply_as_truncates = None;
    spec.columns_to_update = None;
    spec.column_list = Some(
        layout
            .columns
            .into_iter()
            .map(|column| column.name)
            .collect(),
    );
    spec.except_column_list = None;
    spec.expectations.clear();
    spec.on_invalid = OnInvalid::Fail;
    Ok(seed)
}
