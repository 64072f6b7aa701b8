//! Values of the envelope for the columns that ask for them (`source.metadata_columns`).

use std::borrow::Cow;

use super::record::Record;
use super::source_block::{SourceBlock, plain, text, whole};
use crate::column::Scalar;
use crate::metadata::MetadataField;
use crate::plan::DecodePlan;

/// The qualified name of an event's table, if a column asks for it. A pipeline names the table of a tombstone.
pub(crate) fn source_table(
    plan: &DecodePlan,
    record: &Record<'_>,
    source: &SourceBlock<'_>,
) -> Option<String> {
    plan.source_table?;
    let Some(table) = text(source.table) else {
        return text(record.routed_table).map(Cow::into_owned);
    };
    let qualifiers = [source.db, source.schema].into_iter().filter_map(text);
    let qualifiers = qualifiers.filter(|part| !part.is_empty());
    Some(Vec::from_iter(qualifiers.chain([table])).join("."))
}

/// The value of a field of the envelope; None where the event has none. `name` is its [`source_table`].
pub(crate) fn envelope_value<'a>(
    field: MetadataField,
    record: &Record<'a>,
    source: &SourceBlock<'a>,
    commit_micros: Option<i64>,
    name: Option<&'a str>,
) -> Option<Scalar<'a>> {
    let long = |raw| whole(raw).map(Scalar::Integer);
    let word = |raw| plain(raw).map(Scalar::Text);
    match field {
        MetadataField::Op => word(record.op),
        MetadataField::Lsn => source.lsn().map(Scalar::Integer),
        MetadataField::CommitTime => {
            let micros = commit_micros.or_else(|| source.commit_micros());
            micros.map(|micros| Scalar::Timestamp {
                micros,
                zoned: true,
            })
        }
        MetadataField::TsMs => long(record.ts_ms),
        MetadataField::SourceTsMs => long(source.ts_ms),
        MetadataField::TxId => long(source.tx_id),
        MetadataField::TransactionId => word(record.of_transaction("id")),
        MetadataField::Connector => word(source.connector),
        MetadataField::Database => word(source.db),
        MetadataField::Schema => word(source.schema),
        MetadataField::Table => word(source.table),
        MetadataField::SourceTable => name.map(Scalar::Text),
        MetadataField::Snapshot => word(source.snapshot),
        MetadataField::Sequence => word(source.sequence),
        MetadataField::Gtid => word(source.gtid),
        MetadataField::File => word(source.file),
        MetadataField::Pos => long(source.pos),
        MetadataField::Row => long(source.row),
        MetadataField::CommitLsn => word(source.commit_lsn),
        MetadataField::ChangeLsn => word(source.change_lsn),
        MetadataField::Scn => word(source.scn),
        MetadataField::CommitScn => word(source.commit_scn),
        MetadataField::Topic => word(record.topic),
        MetadataField::Partition => long(record.partition),
        MetadataField::Offset => long(record.offset),
    }
}
