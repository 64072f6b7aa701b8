//! Maxwell and Canal: the row is in `data`, and the previous values of changed columns are in `old`.

use arrow::datatypes::DataType;
use tidegate_change::source::{Place, SourceOperation};
use tidegate_change::text::binary;
use tidegate_change::{Result, types};

use super::messages::table_of;
use super::object::Object;
use crate::debezium::{Decoder, Record, RowFields};
use crate::order::{LogEntry, PositionKind, binlog_number};
use crate::scan::{Raw, Scanned};

impl Decoder<'_> {
    pub(super) fn add_maxwell<'a>(
        &mut self,
        message: &Object<'a>,
        mut record: Record<'a>,
        place: Place,
    ) -> Result<()> {
        let class = match message.word("type").unwrap_or_default() {
            "bootstrap-start" | "bootstrap-complete" => Some("message"),
            "heartbeat" => Some("heartbeat"),
            kind if kind.starts_with("table-") || kind.starts_with("database-") => {
                Some("schema_change")
            }
            _ => None,
        };
        if let (Some("bootstrap-start"), Some(ts)) = (message.word("type"), message.number("ts")) {
            if !self.takes_table(&table_of(message), place) {
                return Ok(());
            }
            self.tracker.observe_load(&table_of(message), ts);
        }
        if let Some(class) = class {
            self.rows.other.count(class);
            return Ok(());
        }
        let Some(operation) = self.operation(message, "type", place) else {
            return Ok(());
        };
        let [data, old] = ["data", "old"].map(|field| Some(self.row(&message.object(field)?)));
        record.is_partial =
            operation == SourceOperation::Update && self.may_be_minimal(old.as_ref());
        fill(&mut record, message, operation, data, old);

        let binlog = message
            .word("position")
            .and_then(|position| position.rsplit_once(':'));
        let binlog = binlog.and_then(|(file, pos)| binlog_number(file).zip(pos.parse().ok()));
        // The last row of a transaction has `commit` instead of `xoffset`.
        let xoffset = message
            .number("xoffset")
            .or_else(|| message.get("commit").map(|_| i64::from(i32::MAX)));
        let members = match binlog {
            Some((file, pos)) => [Some(file), Some(pos), None, None, xoffset],
            // A bootstrap reads one snapshot, but dates each row when it sends it. A row whose start is unknown ranks
            // below every change. In an append table, the position only identifies the row.
            None if operation == SourceOperation::Copy && !self.plan.keys.is_empty() => {
                let rules = &self.plan.change.rules;
                let start = message
                    .number("ts")
                    .and_then(|ts| rules.load_start(&table_of(message), ts));
                [None, None, start.or(Some(0)), None, None]
            }
            None => [
                None,
                None,
                message.number("ts"),
                message.number("xid"),
                xoffset,
            ],
        };
        let mut entry = LogEntry::new(PositionKind::Maxwell, &members.map(Into::into));
        entry.commit_micros = message
            .number("ts")
            .and_then(|ts| ts.checked_mul(1_000_000));
        entry.server = message.number("server_id");
        self.add_change(&mut record, operation, Some(entry), place)
    }

    /// With `binlog_row_image=MINIMAL`, `old` has at most the key. In a full image it has every changed column, so
    /// that under either setting such an update does not change the columns that it omits.
    fn may_be_minimal(&self, old: Option<&RowFields<'_>>) -> bool {
        old.is_none_or(|old| {
            let mut named = old
                .slots
                .iter()
                .enumerate()
                .filter(|(_, slot)| slot.is_some());
            named.clone().next().is_some()
                && named.all(|(column, _)| self.plan.keys.contains(&column))
        })
    }

    pub(super) fn add_canal<'a>(
        &mut self,
        message: &Object<'a>,
        outer: &Record<'a>,
        place: Place,
    ) -> Result<()> {
        let class = match (message.word("type"), message.word("isDdl")) {
            (Some("TRUNCATE"), _) => None,
            (_, Some("true")) => Some("schema_change"),
            (Some("QUERY" | "GTID" | "XACOMMIT" | "XAROLLBACK"), _) => Some("transaction"),
            (Some("MHEARTBEAT" | "TIDB_WATERMARK"), _) => Some("heartbeat"),
            _ => None,
        };
        if let Some(class) = class {
            self.rows.other.count(class);
            return Ok(());
        }
        let Some(operation) = self.operation(message, "type", place) else {
            return Ok(());
        };
        if !self.takes_table(&table_of(message), place) {
            return Ok(());
        }
        let mysql_types = message.object("mysqlType").unwrap_or_default();
        let olds = message.list("old").unwrap_or_default();
        let mut entry = LogEntry::new(
            PositionKind::Canal,
            &[message.number("es").into(), message.number("id").into()],
        );
        entry.commit_micros = message.number("es").and_then(|es| es.checked_mul(1000));
        let rows = message
            .list("data")
            .filter(|_| operation != SourceOperation::Truncate);
        for (index, data) in rows
            .unwrap_or_else(|| vec![Raw::NULL])
            .into_iter()
            .enumerate()
        {
            let (mut data_bytes, mut old_bytes) = (Vec::new(), Vec::new());
            let data = self.canal_row(data, &mysql_types, &mut data_bytes);
            let old = self.canal_row(
                olds.get(index).copied().unwrap_or(Raw::NULL),
                &mysql_types,
                &mut old_bytes,
            );
            let (Ok(data), Ok(old)) = (data, old) else {
                self.rows.refuse_field(
                    place,
                    Some("data"),
                    "expected an array of rows, with binary values as ISO 8859-1",
                );
                continue;
            };
            let mut record = Record {
                topic: outer.topic,
                partition: outer.partition,
                offset: outer.offset,
                ..Record::default()
            };
            fill(&mut record, message, operation, data, old);
            self.add_change(&mut record, operation, Some(entry), place)?;
            entry.row += 1;
        }
        Ok(())
    }

    /// Canal sends every value as a string, so new columns take their type from `mysqlType`. It sends bytes as
    /// ISO 8859-1; their base64 form is kept in `encoded`.
    fn canal_row<'a>(
        &mut self,
        text: Raw<'a>,
        mysql_types: &Object<'_>,
        encoded: &'a mut Vec<(usize, String)>,
    ) -> Scanned<Option<RowFields<'a>>> {
        let Some(object) = Object::parse(text.0)? else {
            return Ok(None);
        };
        let mut row = self.row(&object);
        row.unknown.retain(|(name, _)| {
            let data_type = mysql_types.word(name).map(column_type);
            data_type
                .map(|data_type| self.fields.observe_type(name, data_type))
                .is_none()
        });
        for (index, (column, slot)) in self.plan.columns.iter().zip(&row.slots).enumerate() {
            if column.data_type == DataType::Binary
                && let Some(text) = slot.and_then(Raw::string)
            {
                let bytes = text
                    .chars()
                    .map(|c| u8::try_from(c).map_err(|_| crate::scan::Malformed));
                let mut base64 = Vec::new();
                binary::write_base64(&bytes.collect::<Scanned<Vec<u8>>>()?, &mut base64);
                encoded.push((index, format!("\"{}\"", String::from_utf8_lossy(&base64))));
            }
        }
        for (index, text) in encoded {
            if let Some(slot) = row.slots.get_mut(*index) {
                *slot = Some(Raw(text));
            }
        }
        Ok(Some(row))
    }
}

fn fill<'a>(
    record: &mut Record<'a>,
    message: &Object<'a>,
    operation: SourceOperation,
    data: Option<RowFields<'a>>,
    mut old: Option<RowFields<'a>>,
) {
    if let (Some(old), Some(data)) = (&mut old, &data) {
        old.fill_from(data);
    }
    (record.before, record.after) = match operation {
        SourceOperation::Delete => (data.or(old), None),
        _ => (old, data),
    };
    let mut source = table_of(message);
    (source.tx_id, source.gtid) = (message.get("xid"), message.get("gtid"));
    (record.op, record.source) = (message.get("type"), Some(source));
}

/// The type that holds every value of a MySQL type such as `int(10) unsigned`.
fn column_type(mysql_type: &str) -> DataType {
    let mysql_type = mysql_type.to_ascii_lowercase();
    let name = match mysql_type.split(['(', ' ']).next().unwrap_or_default() {
        "bigint" if mysql_type.contains("unsigned") => "decimal(20,0)",
        "tinyint" | "smallint" | "mediumint" | "int" | "integer" | "bigint" | "year" => "long",
        "float" | "double" | "real" => "double",
        "decimal" if mysql_type.contains(',') => {
            mysql_type.split_inclusive(')').next().unwrap_or_default()
        }
        "date" => "date",
        "datetime" | "timestamp" => "timestamp_ntz",
        "binary" | "varbinary" | "tinyblob" | "blob" | "mediumblob" | "longblob" => "binary",
        _ => "string",
    };
    // Decimals of more than 38 digits are kept as text.
    types::parse_type(name).unwrap_or(DataType::Utf8)
}
