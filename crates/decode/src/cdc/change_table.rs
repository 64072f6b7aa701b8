//! Rows of SQL Server change tables.

use arrow::datatypes::DataType;
use tidegate_change::Result;
use tidegate_change::source::SourceOperation;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::text::binary;

use super::object::Object;
use super::tabular::{Interpreted, Skip};
use crate::DecodePlan;
use crate::chunk::{Chunk, Content};
use crate::debezium::{Record, SourceBlock};
use crate::names::same_name;
use crate::order::{LogEntry, PositionKind};
use crate::scan::Raw;

const START_LSN: &str = "__$start_lsn";

pub(super) const COLUMNS: [&str; 6] = [
    "__$operation",
    START_LSN,
    "__$end_lsn",
    "__$seqval",
    "__$update_mask",
    "__$command_id",
];

/// Plans for exports that write binary values as hex. The LSN is binary too, so it shows how an export writes them.
#[derive(Debug)]
pub(super) struct HexPlans {
    prefixed: DecodePlan,
    bare: DecodePlan,
}

impl HexPlans {
    /// None if the table has no binary column.
    pub(super) fn new(spec: &ResolvedSpec) -> Result<Option<Self>> {
        let plan = |prefix| -> Result<DecodePlan> {
            let mut plan = DecodePlan::new(spec)?;
            for column in &mut plan.columns {
                column.rules.hex_prefix = Some(prefix);
            }
            Ok(plan)
        };
        let prefixed = plan("0x")?;
        if prefixed
            .columns
            .iter()
            .all(|column| column.data_type != DataType::Binary)
        {
            return Ok(None);
        }
        Ok(Some(Self {
            prefixed,
            bare: plan("")?,
        }))
    }

    /// None if the chunk's LSNs are not hex.
    pub(super) fn of(&self, chunk: &Chunk) -> Option<&DecodePlan> {
        match first_lsn(chunk)? {
            lsn if lsn.ends_with("==") => None,
            lsn if lsn.bytes().all(|byte| byte.is_ascii_hexdigit()) => Some(&self.bare),
            _ => Some(&self.prefixed),
        }
    }
}

fn first_lsn(chunk: &Chunk) -> Option<String> {
    let valid = |lsn: &str| lsn_text(lsn).map(|_| lsn.to_owned());
    match &chunk.content {
        Content::Csv { header, bytes } => {
            let position = header
                .names
                .iter()
                .position(|name| same_name(name, START_LSN))?;
            let (mut records, mut cells) = (header.records(bytes), Vec::new());
            std::iter::from_fn(|| {
                let read = records.next(&mut cells)?;
                Some(read.ok().and_then(|_| valid(&cells.get(position)?.text)))
            })
            .flatten()
            .next()
        }
        Content::Lines(bytes) | Content::Records(bytes) => {
            bytes.split(|byte| *byte == b'\n').find_map(|line| {
                let outer = Object::parse(std::str::from_utf8(line).ok()?).ok()??;
                let value = outer.record_value();
                let row = Object::parse(value.as_deref().unwrap_or(outer.text)).ok()??;
                valid(&row.get(START_LSN)?.string()?)
            })
        }
        Content::Parquet { .. } | Content::Arrow(_) => None,
    }
}

pub(super) fn interpret<'a>(
    control: &Object<'a>,
    record: &mut Record<'a>,
    texts: &'a mut [String; 2],
) -> Interpreted<'a> {
    record.op = control.get("__$operation");
    let serial = control.number("__$operation");
    let operation = match serial {
        Some(1) => SourceOperation::Delete,
        Some(2 | 5) => SourceOperation::Upsert,
        Some(3) => return Err(Skip::Other("before_image")),
        Some(4) => SourceOperation::Update,
        _ => return Err(Skip::Invalid("expected 1, 2, 3, 4 or 5 in __$operation")),
    };
    for (text, name) in texts.iter_mut().zip([START_LSN, "__$seqval"]) {
        if let Some(lsn) = control.word(name) {
            *text = lsn_text(lsn).ok_or(Skip::Invalid(
                "expected 10 bytes, hex or base64 in __$start_lsn and __$seqval",
            ))?;
        }
    }
    let [commit, change] = texts
        .each_ref()
        .map(|text| Some(text.as_str()).filter(|text| !text.is_empty()));
    record.source = Some(SourceBlock {
        commit_lsn: commit.map(Raw),
        change_lsn: change.map(Raw),
        ..SourceBlock::default()
    });
    let members = [
        commit.into(),
        control.number("__$command_id").into(),
        change.into(),
        serial.into(),
    ];
    Ok((
        operation,
        commit.map(|_| LogEntry::new(PositionKind::ChangeTable, &members)),
    ))
}

/// An LSN in SQL Server's notation, `0000002a:000001f0:0003`, from hex or base64.
fn lsn_text(lsn: &str) -> Option<String> {
    let value = match lsn.ends_with("==") {
        true => {
            let bytes = <[u8; 10]>::try_from(binary::parse_base64(lsn).ok()?).ok()?;
            bytes
                .iter()
                .fold(0, |value, byte| value << 8 | u128::from(*byte))
        }
        false => u128::from_str_radix(&lsn.rsplit(['x', 'X']).next()?.replace(':', ""), 16).ok()?,
    };
    (value >> 80 == 0).then(|| {
        format!(
            "{:08x}:{:08x}:{:04x}",
            value >> 48,
            (value >> 16) & 0xffff_ffff,
            value & 0xffff
        )
    })
}
