//! Formats whose events are rows with control columns: DMS, SQL Server change tables, Delta change feeds, and
//! flattened Debezium in CSV or Parquet.
//!
//! The rows are decoded as `flat` with the control columns as strings, which then become operations and positions.

use std::sync::Arc;

use arrow::array::{Array, RecordBatch, RecordBatchOptions};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::{DataType, Field, Schema};
use tidegate_change::by_name::field_positions;
use tidegate_change::json::Encoder;
use tidegate_change::source::{HAS_UNAVAILABLE, InvalidEvent, Place, SourceOperation};
use tidegate_change::spec::layout::ResolvedColumn;
use tidegate_change::spec::{ResolvedSpec, SourceFormat};
use tidegate_change::{Code, Error, Result, SourceBatch, Warning, WarningCode};

use super::change_table::{self, HexPlans};
use super::object::Object;
use super::{before_image, captured, dms, flattened, parse_micros};
use crate::chunk::{Chunk, Content};
use crate::column::Column;
use crate::debezium::{Record, SourceBlock, Tables, envelope_value, plain, source_table};
use crate::findings::{FoundAt, two_positions};
use crate::order::{
    Digests, LogEntry, Member, OtherKind, PositionKind, Positions, StreamFile, Tracker,
};
use crate::plan::{DecodePlan, Decoded, PlanColumn};
use crate::rows::keep;
use crate::scan::Raw;

const FEED_COLUMNS: [&str; 3] = ["_change_type", "_commit_version", "_commit_timestamp"];

/// How the rows of such a format are read.
#[derive(Debug)]
pub(crate) struct Tabular {
    pub(crate) flat: DecodePlan,
    hex: Option<HexPlans>,
    /// Control columns, by their names in the source and in `flat`.
    controls: Vec<(String, String)>,
}

/// Why a row is not an event.
pub(super) enum Skip {
    Other(&'static str),
    Invalid(&'static str),
}

pub(super) type Interpreted<'a> = Result<(SourceOperation, Option<LogEntry<'a>>), Skip>;

impl Tabular {
    /// None if the spec's format has no tabular form.
    pub(crate) fn new(spec: &ResolvedSpec) -> Result<Option<Box<Self>>> {
        let source = &spec.spec.source;
        let names = match source.format {
            SourceFormat::Dms => dms::control_columns(source),
            SourceFormat::DebeziumFlat => flattened::control_columns(),
            SourceFormat::SqlServerCdc => change_table::COLUMNS.map(str::to_owned).into(),
            SourceFormat::Delta => FEED_COLUMNS.map(str::to_owned).into(),
            SourceFormat::Postgres => Vec::new(),
            _ => return Ok(None),
        };
        let mut flat = spec.clone();
        let is_metadata = |name: &String| source.metadata_columns.values().any(|own| own == name);
        flat.columns
            .retain(|known| !is_metadata(&known.column.name));
        flat.spec.keys.retain(|key| !is_metadata(key));
        flat.spec
            .sequence_by
            .take_if(|by| by.names().iter().any(is_metadata));
        flat.spec.apply_as_deletes = None;
        flat.spec.apply_as_truncates = None;
        flat.spec.source.format = SourceFormat::Flat;
        flat.spec.source.table = None;
        flat.spec.source.metadata_columns.clear();
        if matches!(
            source.format,
            SourceFormat::Dms | SourceFormat::SqlServerCdc
        ) {
            flat.spec
                .source
                .null_value
                .get_or_insert_with(|| "NULL".to_owned());
        }
        let controls = names
            .into_iter()
            .map(|name| Ok((name.clone(), add_control(&mut flat, &name)?)));
        let controls = controls.collect::<Result<_>>()?;
        if source.format == SourceFormat::Postgres {
            captured::add_controls(&mut flat)?;
            captured::release_retired_names(&mut flat);
        }
        let hex = match source.format {
            SourceFormat::SqlServerCdc => HexPlans::new(&flat)?,
            _ => None,
        };
        let mut flat = DecodePlan::new(&flat)?;
        if source.format == SourceFormat::Dms {
            flat.change.dms_cells = dms::cells(&spec.spec);
            if let Some(names) = &mut flat.files.headerless {
                names.clone_from(&flat.change.dms_cells);
            }
        }
        Ok(Some(Box::new(Self {
            flat,
            hex,
            controls,
        })))
    }

    pub(crate) fn decode(&self, plan: &DecodePlan, chunk: &Chunk) -> Result<Decoded> {
        if plan.change.source.format == SourceFormat::Postgres {
            return captured::interpret(plan, self.flat.decode(chunk)?);
        }
        let mut tables = Tables::new(&plan.change);
        let hex = self.hex.as_ref().and_then(|hex| hex.of(chunk));
        let flat = hex.unwrap_or(&self.flat);
        let Decoded {
            batches,
            mut findings,
        } = match &chunk.content {
            Content::Csv { header, bytes } if header.mixes_tables => {
                let decoded = crate::flat::decode_csv(flat, chunk, header, bytes, |cells| {
                    dms::table_of_record(cells)
                        .is_some_and(|table| !tables.select(&table).is_taken())
                });
                decoded.map_err(|e| e.context(&chunk.name))?
            }
            _ => flat.decode(chunk)?,
        };
        findings
            .fields
            .retain(|field| !plan.change.is_control(&field.name));
        if plan.change.source.format == SourceFormat::Dms
            && dms::is_change_file(&chunk.name)
            && matches!(chunk.content, Content::Csv { .. } | Content::Parquet { .. })
        {
            findings.unlisted.clone_from(&findings.lacking);
        }
        let file = StreamFile::new(&chunk.name);
        let mut reader = Reader {
            plan,
            tracker: Tracker::new(&plan.change.rules, &file),
            tables,
            is_inserts_only: dms::is_inserts_only(flat, chunk),
            warning: match plan.change.source.format {
                SourceFormat::Dms => before_image::check_known(plan, &findings),
                _ => None,
            },
            positions: None,
            metadata: Vec::new(),
        };
        let batches = batches
            .into_iter()
            .map(|batch| reader.convert(&self.controls, batch));
        let mut batches = batches.collect::<Result<Vec<_>>>()?;
        if let Some((first, warning)) = batches.first_mut().zip(reader.warning.take()) {
            first.warnings.push(warning.at(&*chunk.name));
        }
        let position = batches.iter().find_map(|batch| batch.position.as_ref());
        findings.position = position.map(|position| position.data_type().clone());
        findings.order = reader.tracker.finish();
        reader.tables.finish(&mut findings)?;
        Ok(Decoded { batches, findings })
    }
}

/// Adds a control column unless the table stores it, and returns its name in the table.
fn add_control(spec: &mut ResolvedSpec, name: &str) -> Result<String> {
    let name = spec
        .spec
        .source
        .columns
        .get(name)
        .map_or(name, String::as_str);
    if let Some(known) = spec
        .columns
        .iter()
        .find(|known| known.column.name.eq_ignore_ascii_case(name))
    {
        return Ok(known.column.name.clone());
    }
    // The default keeps a missing control column from counting as an absent field.
    let column = serde_json::from_value(
        serde_json::json!({ "name": name, "type": "string", "default": "" }),
    );
    let column =
        column.map_err(|e| Error::internal("failed to define a control column").with_source(e))?;
    spec.columns.push(ResolvedColumn { column, since: 0 });
    Ok(name.to_owned())
}

/// Interprets the batches of one chunk.
struct Reader<'p> {
    plan: &'p DecodePlan,
    tracker: Tracker<'p>,
    tables: Tables<'p>,
    /// Whether the chunk is from a DMS file that has no operation column.
    is_inserts_only: bool,
    /// About the chunk as a whole.
    warning: Option<Warning>,
    /// Of the current batch's events.
    positions: Option<Positions>,
    metadata: Vec<(&'p PlanColumn, Column)>,
}

impl Reader<'_> {
    fn convert(
        &mut self,
        controls: &[(String, String)],
        mut batch: SourceBatch,
    ) -> Result<SourceBatch> {
        let metadata = self
            .plan
            .columns
            .iter()
            .filter(|column| column.metadata.is_some());
        self.metadata = metadata
            .map(|column| Ok((column, column.builder()?)))
            .collect::<Result<_>>()?;
        let mut cells = Vec::new();
        for (name, column) in controls {
            if let Some(array) = batch.columns.column_by_name(column) {
                cells.push((name.as_str(), Encoder::new(array)?, Vec::new()));
            }
        }
        let values = self.drop_controls(&mut batch)?;
        self.check_undated_load(&batch, &values);
        let (mut kept, mut operations) = (Vec::new(), Vec::new());
        for row in 0..batch.len() {
            let mut control = Object::default();
            for (name, encoder, json) in &mut cells {
                json.clear();
                encoder.write(row, json);
                let json = std::str::from_utf8(json)
                    .ok()
                    .filter(|json| *json != "\"\"");
                control
                    .fields
                    .extend(json.map(|json| ((*name).into(), Raw(json))));
            }
            let added = self.add(&control, &batch, &values, row, operations.len())?;
            kept.push(added.is_ok());
            match added {
                Ok(operation) => operations.push(operation),
                Err(Skip::Other(class)) => batch.other.count(class),
                Err(Skip::Invalid(detail)) => batch.invalid.push(invalid(&batch, row, detail)),
            }
        }
        if operations.len() < batch.len() {
            batch = keep(batch, kept.into())?;
        }
        batch.operations = operations;
        self.finish(batch)
    }

    /// Removes the control columns and marks placeholders. Returns the other columns, each with its position in the plan.
    fn drop_controls(&self, batch: &mut SourceBatch) -> Result<Vec<(usize, Encoder)>> {
        let (plan, source) = (self.plan, &self.plan.change.source);
        let has_placeholders =
            source.format == SourceFormat::DebeziumFlat || source.unavailable_value.is_some();
        let (mut indices, mut authored, mut values) = (Vec::new(), Vec::new(), Vec::new());
        let schema = batch.columns.schema();
        let carried = field_positions(schema.fields());
        let mut fields = schema.fields().to_vec();
        for (position, column) in plan
            .columns
            .iter()
            .enumerate()
            .filter(|(_, own)| own.metadata.is_none())
        {
            let Some(&index) = carried.get(column.name.as_str()) else {
                continue;
            };
            let encoder = Encoder::new(batch.columns.column(index))?;
            let mut mask = batch.authored.get(index).cloned().flatten();
            if has_placeholders && !column.data_type.is_primitive() {
                let mut json = Vec::new();
                let available = BooleanBuffer::collect_bool(batch.len(), |row| {
                    json.clear();
                    encoder.write(row, &mut json);
                    !plan.placeholder.matches(
                        Raw(&String::from_utf8_lossy(&json)),
                        column.data_type == DataType::Binary,
                    )
                });
                if available.count_set_bits() < batch.len()
                    && let Some(field) = fields.get_mut(index)
                {
                    let metadata = Arc::make_mut(field).metadata_mut();
                    metadata.insert(HAS_UNAVAILABLE, String::new());
                }
                mask = Some(mask.map_or_else(|| available.clone(), |mask| &mask & &available));
            }
            indices.push(index);
            authored.push(mask);
            values.push((position, encoder));
        }
        if let Ok(index) = batch.columns.schema_ref().index_of(crate::NANOSECONDS) {
            indices.push(index);
            authored.push(None);
        }
        let marked = batch
            .columns
            .clone()
            .with_schema(Arc::new(Schema::new(fields)));
        batch.columns = marked
            .and_then(|own| own.project(&indices))
            .map_err(failed)?;
        batch.authored = authored;
        Ok(values)
    }

    /// Adds the position and metadata of a row, which follows `events` events.
    fn add(
        &mut self,
        control: &Object<'_>,
        batch: &SourceBatch,
        values: &[(usize, Encoder)],
        row: usize,
        events: usize,
    ) -> Result<Result<SourceOperation, Skip>> {
        let file = &batch.origin.file;
        let place = Place {
            row: batch.origin.rows.get(row).copied().unwrap_or(0),
            ..Place::default()
        };
        let mut texts = Default::default();
        let mut record = Record::default();
        let (operation, entry) =
            match self.interpret(control, (file, place.row), &mut record, &mut texts) {
                Ok(event) => event,
                Err(skip) => return Ok(Err(skip)),
            };
        self.check_start(&record, operation, entry.as_ref(), (file, place.row));
        let source = record.source.take().unwrap_or_default();
        if !self.tables.select(&source).is_taken() {
            return Ok(Err(Skip::Other("other_table")));
        }
        let name = source_table(self.plan, &record, &source);
        let position = entry.map(|mut entry| {
            entry.set_operation(operation);
            self.tracker
                .position((&entry, name.as_deref()), (&place, None), || {
                    digests(self.plan, values, row, operation)
                })
        });
        let Ok(position) = position.transpose() else {
            return Ok(Err(Skip::Other("superseded")));
        };
        if let (None, Some(position)) = (&self.positions, &position) {
            self.positions = Some(Positions::new(position.kind, events)?);
        }
        if let Some(positions) = &mut self.positions {
            let line = place.row + 1;
            let pushed = positions.push(position.as_ref(), line);
            pushed.map_err(|OtherKind| {
                two_positions(&FoundAt {
                    file: Arc::clone(file),
                    line,
                })
            })?;
        }
        for (planned, column) in &mut self.metadata {
            let commit_micros = entry.and_then(|entry| entry.commit_micros);
            match planned.metadata.and_then(|field| {
                envelope_value(field, &record, &source, commit_micros, name.as_deref())
            }) {
                Some(value) => column.append(value).map_err(|_| {
                    let message = format!(
                        "{file} {place}: a value does not fit the type of metadata column {}",
                        planned.name
                    );
                    Error::new(Code::InvalidValue, message)
                })?,
                None => column.append_null(),
            }
        }
        Ok(Ok(operation))
    }

    fn check_undated_load(&mut self, batch: &SourceBatch, values: &[(usize, Encoder)]) {
        let (format, file) = (&self.plan.change, &*batch.origin.file);
        if format.source.format != SourceFormat::Dms
            || format.source.commit_time_column.is_some()
            || !file.contains("LOAD00000001.")
            || batch.origin.rows.first() != Some(&0)
        {
            return;
        }
        let (mut digest, mut text) = (0, Vec::new());
        for row in 0..batch.len() {
            for (column, encoder) in values {
                text.clear();
                encoder.write_text(row, &mut text);
                digest = self.plan.chain_value(digest, *column, &text);
            }
        }
        self.tracker
            .observe_first_rows(dms::load_name(format.filter.as_ref(), file), digest);
    }

    /// Looks at the first row of a full load or snapshot.
    fn check_start(
        &mut self,
        record: &Record<'_>,
        operation: SourceOperation,
        entry: Option<&LogEntry<'_>>,
        (file, row): (&str, u64),
    ) {
        let Some(entry) = entry.filter(|_| row == 0 && operation == SourceOperation::Copy) else {
            return;
        };
        if file.contains("LOAD00000001.") {
            let table = record
                .source
                .as_ref()
                .and_then(|source| plain(source.table));
            let name = record
                .source
                .as_ref()
                .and_then(|source| source_table(self.plan, record, source));
            self.tracker
                .observe_first_row(entry, name.as_deref(), dms::segment_of(file, table));
        }
    }

    fn interpret<'a>(
        &self,
        control: &Object<'a>,
        at: (&'a str, u64),
        record: &mut Record<'a>,
        texts: &'a mut [String; 2],
    ) -> Interpreted<'a> {
        let spec = &self.plan.change.source;
        match spec.format {
            SourceFormat::Dms => {
                record.op = control.get(dms::op_column(spec));
                record.source = dms::table_of_row(self.plan.change.filter.as_ref(), control, at.0);
                dms::interpret(spec, control, at, self.is_inserts_only, &mut texts[0])
                    .map_err(Skip::Invalid)
            }
            SourceFormat::SqlServerCdc => change_table::interpret(control, record, texts),
            SourceFormat::Delta => feed_row(control, record),
            _ => {
                flattened::restore(control, record);
                let operation = flattened::operation_of(control).map_err(Skip::Invalid)?;
                Ok((operation, record.entry(operation)))
            }
        }
    }

    fn finish(&mut self, mut batch: SourceBatch) -> Result<SourceBatch> {
        if let Some(mut positions) = self.positions.take() {
            batch.position = Some(positions.finish()?);
            batch.commit_times = Some(positions.finish_commit_times());
        }
        let mut fields = batch.columns.schema_ref().fields().to_vec();
        let mut arrays = batch.columns.columns().to_vec();
        for (planned, column) in &mut self.metadata {
            fields.push(Arc::new(Field::new(
                &planned.name,
                planned.data_type.clone(),
                true,
            )));
            arrays.push(column.finish()?);
            batch.authored.push(None);
        }
        let options = RecordBatchOptions::new().with_row_count(Some(batch.len()));
        batch.columns =
            RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), arrays, &options)
                .map_err(failed)?;
        if self.plan.change.source.format != SourceFormat::Dms {
            return Ok(batch);
        }
        if !dms::is_load_file(&batch.origin.file)
            && batch.operations.contains(&SourceOperation::Copy)
        {
            let message = "rows without an operation were read as a full load; if they are changes, set source.op_column";
            batch
                .warnings
                .push(Warning::new(WarningCode::AssumedFullLoad, message).at(&*batch.origin.file));
        }
        before_image::split_key_changes(self.plan, batch)
    }
}

fn failed(error: arrow::error::ArrowError) -> Error {
    Error::internal("failed to replace control columns").with_source(error)
}

pub(super) fn invalid(batch: &SourceBatch, row: usize, detail: &str) -> InvalidEvent {
    InvalidEvent {
        code: Code::InvalidRecord,
        file: Arc::clone(&batch.origin.file),
        place: batch.origin.place(row),
        field: None,
        detail: detail.to_owned(),
        raw: batch.origin.raw(row).unwrap_or_default(),
        policy: None,
    }
}

fn digests(
    plan: &DecodePlan,
    values: &[(usize, Encoder)],
    row: usize,
    operation: SourceOperation,
) -> Digests {
    let (mut key, mut all, mut json) = (0, 0, Vec::new());
    for (column, encoder) in values {
        json.clear();
        encoder.write(row, &mut json);
        all = plan.chain_value(all, *column, &json);
        if plan.keys.contains(column) {
            key = plan.chain_value(key, *column, &json);
        }
    }
    Digests::of(
        operation,
        key,
        (operation == SourceOperation::Delete).then_some(all),
        Some(all),
    )
}

fn feed_row<'a>(control: &Object<'a>, record: &mut Record<'a>) -> Interpreted<'a> {
    record.op = control.get("_change_type");
    let operation = match control.word("_change_type") {
        Some("insert") => SourceOperation::Upsert,
        Some("update_postimage") => SourceOperation::Update,
        Some("update_preimage") => return Err(Skip::Other("before_image")),
        Some("delete") => SourceOperation::Delete,
        _ => {
            return Err(Skip::Invalid(
                "expected insert, update_preimage, update_postimage or delete in _change_type",
            ));
        }
    };
    record.source = Some(SourceBlock {
        tx_id: control.get("_commit_version"),
        ..SourceBlock::default()
    });
    // A delete and an insert of one key in one version have one sequence, and the insert wins (R-T1).
    let mut entry = LogEntry::new(
        PositionKind::Delta,
        &[Member::from(control.number("_commit_version"))],
    );
    entry.commit_micros = control.word("_commit_timestamp").and_then(parse_micros);
    Ok((operation, Some(entry)))
}
