//! Debezium events after `ExtractNewRecordState`: the row, plus envelope fields with a `__` prefix.

use tidegate_change::source::{Place, SourceOperation};
use tidegate_change::spec::SourceFormat;
use tidegate_change::{Result, Warning, WarningCode};

use super::object::Object;
use super::operation_named;
use crate::debezium::{Decoder, Record, SourceBlock, plain};
use crate::scan::Raw;

/// Whether the transformation added this field.
pub(super) fn is_added(field: &str) -> bool {
    field.trim().strip_prefix("__").is_some_and(|name| {
        let name = name.to_ascii_lowercase();
        matches!(
            name.as_str(),
            "op" | "deleted" | "ts_ns" | "name" | "version"
        ) || name.starts_with("source_")
            || name.starts_with("transaction_")
            || SourceBlock::place_of(&name).is_some()
    })
}

/// The added fields that are read from CSV and Parquet files.
pub(super) fn control_columns() -> Vec<String> {
    let source = "connector db schema table snapshot ts_ms txid sequence lsn gtid file pos row server_id commit_lsn \
        change_lsn event_serial_no command_id commit_scn scn rs_id ssn";
    let source = source
        .split(' ')
        .flat_map(|name| [format!("__{name}"), format!("__source_{name}")]);
    source
        .chain(["__op", "__deleted", "__transaction_total_order"].map(str::to_owned))
        .collect()
}

/// Restores the envelope's `source` and `op` from a row's added fields.
pub(super) fn restore<'a>(row: &Object<'a>, record: &mut Record<'a>) {
    let mut source = SourceBlock::default();
    for (name, value) in row.fields.iter().filter(|(_, value)| value.0 != "null") {
        let Some(name) = name.trim().strip_prefix("__") else {
            continue;
        };
        match name.to_ascii_lowercase().as_str() {
            "op" => record.op = Some(*value),
            "ts_ms" => record.ts_ms = Some(*value),
            "ts_us" => {}
            "transaction_total_order" => source.ordinal = Some(*value),
            name => {
                if let Some(place) =
                    SourceBlock::place_of(name.strip_prefix("source_").unwrap_or(name))
                {
                    *place(&mut source) = Some(*value);
                }
            }
        }
    }
    let signs = [
        (source.lsn.or(source.sequence), "postgresql"),
        (source.file.and(source.pos), "mysql"),
        (source.commit_lsn, "sqlserver"),
        (source.scn.or(source.commit_scn), "oracle"),
    ];
    source.connector = source.connector.or_else(|| {
        signs
            .iter()
            .find_map(|(sign, name)| sign.map(|_| Raw(name)))
    });
    // Topics are named prefix.schema.table, unless they were rerouted.
    let parts: Vec<&str> = plain(record.topic)
        .unwrap_or_default()
        .rsplitn(3, '.')
        .collect();
    if let [table, schema, _] = parts[..]
        && plain(source.table).is_none_or(|own| own == table)
    {
        source.table = source.table.or(Some(Raw(table)));
        source.schema = source.schema.or(Some(Raw(schema)));
    }
    record.source = Some(source);
}

/// A row's operation, or why it has none.
pub(super) fn operation_of(row: &Object<'_>) -> Result<SourceOperation, &'static str> {
    let is_deleted = row
        .word("__deleted")
        .map(|flag| flag.eq_ignore_ascii_case("true") || flag == "1");
    match (is_deleted, row.word("__op")) {
        (Some(true), _) => Ok(SourceOperation::Delete),
        (_, Some(op)) => operation_named(op).ok_or("expected c, u, d or r in __op"),
        (Some(false), None) => Ok(SourceOperation::Upsert),
        (None, None) => {
            Err("expected a field __op or __deleted; add `op` to the transformation's add.fields")
        }
    }
}

impl Decoder<'_> {
    pub(super) fn add_flattened<'a>(
        &mut self,
        row: &Object<'a>,
        mut record: Record<'a>,
        place: Place,
    ) -> Result<()> {
        let operation = match operation_of(row) {
            Ok(operation) => operation,
            Err(detail) => {
                // The transformation passes heartbeats and other records through unchanged.
                match row.fields.len() {
                    1 if row.has("ts_ms") => self.rows.other.count("heartbeat"),
                    _ if row.has("status") && row.has("data_collections") => {
                        self.rows.other.count("transaction");
                    }
                    _ if row.has("ddl") && row.has("source") => {
                        self.rows.other.count("schema_change");
                    }
                    _ => self.rows.refuse(place, detail),
                }
                return Ok(());
            }
        };
        self.rewrites_deletes |= row.has("__deleted");
        restore(row, &mut record);
        match operation {
            SourceOperation::Delete => record.before = Some(self.row(row)),
            _ => record.after = Some(self.row(row)),
        }
        let entry = record.entry(operation);
        self.add_change(&mut record, operation, entry, place)
    }

    /// Adds a record without a value. Unless the transformation rewrites deletes, it is all that remains of one.
    pub(super) fn add_tombstone(&mut self, mut record: Record<'_>, place: Place) -> Result<()> {
        let is_flattened = self.plan.change.source.format == SourceFormat::DebeziumFlat;
        if !is_flattened || self.rewrites_deletes || record.key.is_none() {
            return self.add_null(&record, place);
        }
        let sequence_by = &self.plan.change.sequence_by;
        if !sequence_by.is_empty() && sequence_by.iter().all(|name| name.starts_with("_source_")) {
            restore(&Object::default(), &mut record);
            return self.add_change(&mut record, SourceOperation::Delete, None, place);
        }
        // The previous chunk may end with its delete.
        let is_alone = self.rows.len() > 0 || place.row == 0;
        let has_place = record.topic.is_some() && place.offset.is_some();
        if self.plan.change.takes_deletes && is_alone && !has_place {
            let cause = "a tombstone has neither a source position nor a topic and an offset, so its row would remain";
            let remedy = "keep those in the dump, or set the transformation's delete.tombstone.handling.mode to rewrite";
            let warning = Warning::new(WarningCode::TombstoneSkipped, cause);
            self.report(warning.with_remedy(remedy), place);
        }
        self.add_null(&record, place)
    }
}
