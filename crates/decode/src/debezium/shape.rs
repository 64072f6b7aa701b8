//! Lines by their shape: what stands between the values. Most lines have that of one before, so that names are
//! looked up once, and then only values are read.

use std::sync::Arc;

use super::record::{Record, RowFields, Signs};
use super::schema::Schemas;
use super::source_block::{SourceBlock, SourcePlace};
use crate::plan::DecodePlan;
use crate::scan::{Kind, Malformed, Raw, Scanned, Scanner};
use crate::seen::FIELDS_MAX;

/// Most values of a line; names may be data.
const STEPS_MAX: usize = 1 << 16;
/// A dumped record wraps a value, which wraps a payload.
const WRAPS_MAX: usize = 2;

/// What dump tools write around a record beside its topic, partition, offset, key, value and headers: kcat, rpk,
/// kafkactl and those that print a consumer's record.
pub(crate) const OF_DUMPS: [&str; 14] = [
    "routed",
    "routed_table",
    "tstype",
    "ts",
    "broker",
    "timestamp",
    "timestampType",
    "timestamp_type",
    "leaderEpoch",
    "leader_epoch",
    "keySize",
    "valueSize",
    "serializedKeySize",
    "serializedValueSize",
];

/// Where a record keeps a value of its envelope.
type RecordPlace = for<'r, 'a> fn(&'r mut Record<'a>) -> &'r mut Option<Raw<'a>>;
/// Where a record keeps a row.
type RowPlace = for<'r, 'a> fn(&'r mut Record<'a>) -> &'r mut Option<RowFields<'a>>;

/// What stands at a place of a line, and what becomes of it.
#[derive(Clone, Debug)]
pub(super) enum Step {
    /// A value of the envelope, kept unless it is null.
    Part(RecordPlace),
    /// A value of the source block, kept unless it is null.
    Source(SourcePlace),
    /// The value of a column of the open row.
    Column(usize),
    /// A value of the open row that has no column.
    Unknown(Arc<str>),
    /// The schema of the value.
    Schema,
    /// A row opens.
    RowStart,
    /// The open row ends, and is this one.
    RowEnd(RowPlace),
    /// No object where a row would be. MongoDB's connector has the document as text there, which is kept.
    NoRow(RowPlace, RecordPlace),
    /// The source block opens.
    SourceStart,
    /// No object where the value would be: null, or text that holds it.
    Wrapped,
    /// A transaction begins or ends; any other status is one of a row.
    Status,
    /// A value that says nothing; whether it is an object, which may be one that does.
    Skipped { is_object: bool },
    /// A [`Self::Source`] value that was only compared: how far before the cursor it starts, and its length.
    FoldedSource(SourcePlace, usize, usize),
    /// The same for a [`Self::Part`].
    FoldedPart(RecordPlace, usize, usize),
}

/// What stands between the values of a line, and what the values are.
#[derive(Debug, Default)]
pub(super) struct Shape {
    pub(super) steps: Vec<(Box<str>, Step)>,
    pub(super) end: Box<str>,
    /// What the names alone tell.
    pub(super) signs: Signs,
}

impl Shape {
    /// The shape of a line that is an object.
    pub(super) fn of(plan: &DecodePlan, line: &str) -> Scanned<Self> {
        let mut learner = Learner {
            plan,
            line,
            shape: Self::default(),
            known: 0,
        };
        let mut scanner = Scanner::new(line);
        learner.envelope(&mut scanner, 0)?;
        match scanner.peek() {
            None => {
                learner.shape.end = learner.between(scanner.position())?.into();
                Ok(learner.shape)
            }
            Some(_) => Err(Malformed),
        }
    }

    /// Reads a line into a record; None when the line has another shape.
    pub(super) fn read<'a>(
        &self,
        plan: &DecodePlan,
        schemas: &mut Schemas,
        line: &'a str,
        record: &mut Record<'a>,
    ) -> Option<()> {
        *record = Record {
            signs: self.signs,
            ..Record::default()
        };
        let mut row = RowFields::new(0);
        let mut row_start = 0;
        let mut scanner = Scanner::new(line);
        for (before, step) in &self.steps {
            if !scanner.skip_text(before) {
                return None;
            }
            match step {
                Step::Column(column) => {
                    let value = scanner.value().ok()?;
                    if let Some(slot) = row.slots.get_mut(*column) {
                        *slot = Some(value);
                    }
                }
                Step::Source(place) => {
                    *place(record.source.as_mut()?) = unless_null(scanner.value().ok()?);
                }
                Step::FoldedSource(place, back, length) => {
                    *place(record.source.as_mut()?) = unless_null(scanner.passed(*back, *length)?);
                }
                Step::Part(place) => *place(record) = unless_null(scanner.value().ok()?),
                Step::FoldedPart(place, back, length) => {
                    *place(record) = unless_null(scanner.passed(*back, *length)?);
                }
                Step::Unknown(name) => row.unknown.push((Arc::clone(name), scanner.value().ok()?)),
                Step::RowStart => {
                    row_start = scanner.position();
                    row = RowFields::new(plan.columns.len());
                }
                Step::RowEnd(place) => {
                    let mut row = std::mem::replace(&mut row, RowFields::new(0));
                    row.text = Raw(line.get(row_start..scanner.position())?);
                    *place(record) = Some(row);
                }
                Step::SourceStart => record.source = Some(SourceBlock::default()),
                Step::Schema => {
                    schemas.scan(plan, &mut scanner).ok()?;
                    record.has_schema = true;
                }
                Step::Skipped { is_object } => {
                    if (scanner.peek() == Some(b'{')) != *is_object {
                        return None;
                    }
                    scanner.value().ok()?;
                }
                Step::NoRow(..) | Step::Wrapped if scanner.peek() == Some(b'{') => return None,
                Step::NoRow(place, text) => {
                    *text(record) = unless_null(scanner.value().ok()?);
                    *place(record) = None;
                }
                Step::Wrapped => record.take_wrapped(scanner.value().ok()?),
                Step::Status => match scanner.value().ok()?.0 {
                    "\"BEGIN\"" | "\"END\"" => record.signs.status = true,
                    _ => record.signs.other = true,
                },
            }
        }
        (scanner.skip_text(&self.end) && scanner.peek().is_none()).then_some(())
    }
}

fn unless_null(value: Raw<'_>) -> Option<Raw<'_>> {
    (!value.is_null()).then_some(value)
}

impl<'a> Record<'a> {
    /// Takes what stands where the value would be, and is no object.
    fn take_wrapped(&mut self, value: Raw<'a>) {
        match value.kind() {
            Kind::Null => self.is_null = true,
            Kind::String => self.wrapped = Some(value),
            _ => self.signs.other = true,
        }
    }
}

impl RowFields<'_> {
    pub(crate) fn new(columns: usize) -> Self {
        Self {
            text: Raw::NULL,
            slots: vec![None; columns],
            unknown: Vec::new(),
        }
    }
}

/// Finds out the shape of a line.
struct Learner<'l> {
    plan: &'l DecodePlan,
    line: &'l str,
    shape: Shape,
    /// Where the text starts that no step covers yet.
    known: usize,
}

impl<'l> Learner<'l> {
    /// The text from the last step to this place.
    fn between(&self, end: usize) -> Scanned<&'l str> {
        self.line.get(self.known..end).ok_or(Malformed)
    }

    /// Notes a step for what stands here.
    fn mark(&mut self, scanner: &Scanner<'l>, step: Step) -> Scanned<()> {
        if self.shape.steps.len() >= STEPS_MAX {
            return Err(Malformed);
        }
        let before = self.between(scanner.position())?;
        self.shape.steps.push((before.into(), step));
        self.known = scanner.position();
        Ok(())
    }

    /// Notes a step for the value that stands here, and goes behind it.
    fn value(&mut self, scanner: &mut Scanner<'l>, step: Step) -> Scanned<()> {
        let says_nothing = matches!(step, Step::Skipped { .. });
        if says_nothing && self.shape.steps.len() >= STEPS_MAX / 2 {
            // The value stays in the text around it: the shape fits no other line.
            return scanner.value().map(drop);
        }
        scanner.peek();
        self.mark(scanner, step)?;
        scanner.value()?;
        self.known = scanner.position();
        Ok(())
    }

    fn envelope(&mut self, scanner: &mut Scanner<'l>, depth: usize) -> Scanned<()> {
        scanner.object_with(|name, scanner| {
            let name = name.plain().unwrap_or_default();
            let is_object = scanner.peek() == Some(b'{');
            let step = match name {
                "schema" if is_object => Step::Schema,
                "before" | "after" => {
                    let (place, text): (RowPlace, RecordPlace) = match name {
                        "before" => (
                            |record| &mut record.before,
                            |record| &mut record.before_text,
                        ),
                        _ => (|record| &mut record.after, |record| &mut record.after_text),
                    };
                    match is_object {
                        true => return self.row(scanner, place),
                        false => Step::NoRow(place, text),
                    }
                }
                "source" if is_object => return self.source(scanner),
                "value" | "payload" if depth < WRAPS_MAX => match is_object {
                    true => return self.envelope(scanner, depth + 1),
                    false => Step::Wrapped,
                },
                _ => self.step_of(name, depth, is_object),
            };
            self.value(scanner, step)
        })
    }

    fn row(&mut self, scanner: &mut Scanner<'l>, place: RowPlace) -> Scanned<()> {
        self.mark(scanner, Step::RowStart)?;
        let mut unknown = 0;
        let mut columns = self.plan.names.bind_object(scanner)?.into_iter();
        scanner.object_with(|name, scanner| {
            let name = name.decode()?;
            let step = match columns.next().flatten() {
                Some(column) => Step::Column(column),
                None if unknown < FIELDS_MAX => {
                    unknown += 1;
                    Step::Unknown(name.into())
                }
                None => Step::Skipped {
                    is_object: scanner.peek() == Some(b'{'),
                },
            };
            self.value(scanner, step)
        })?;
        self.mark(scanner, Step::RowEnd(place))
    }

    fn source(&mut self, scanner: &mut Scanner<'l>) -> Scanned<()> {
        self.mark(scanner, Step::SourceStart)?;
        scanner.object_with(|name, scanner| {
            let step = match SourceBlock::place_of(name.plain().unwrap_or_default()) {
                Some(place) => Step::Source(place),
                None => Step::Skipped {
                    is_object: scanner.peek() == Some(b'{'),
                },
            };
            self.value(scanner, step)
        })
    }

    /// What a value of the envelope is, by its name.
    fn step_of(&mut self, name: &str, depth: usize, is_object: bool) -> Step {
        let signs = &mut self.shape.signs;
        let place: RecordPlace = match name {
            "op" => |record| &mut record.op,
            "ts_ms" => |record| &mut record.ts_ms,
            "transaction" => |record| &mut record.transaction,
            "routed_table" if depth == 0 => |record| &mut record.routed_table,
            "topic" if depth == 0 => |record| &mut record.topic,
            "partition" if depth == 0 => |record| &mut record.partition,
            "offset" if depth == 0 => |record| &mut record.offset,
            "key" if depth == 0 => |record| &mut record.key,
            "headers" if depth == 0 => |record| &mut record.headers,
            "status" => return Step::Status,
            _ => {
                match name {
                    "id" => signs.id = true,
                    "ddl" | "tableChanges" | "databaseName" => signs.ddl = true,
                    "message" => signs.message = true,
                    // Fields of envelopes that say nothing about rows.
                    "schema" | "ts_us" | "ts_ns" | "schemaName" | "event_count"
                    | "data_collections" => {}
                    _ if depth == 0 => {
                        signs.outer = true;
                        signs.unknown |= !OF_DUMPS.contains(&name);
                    }
                    _ => signs.other = true,
                }
                return Step::Skipped { is_object };
            }
        };
        Step::Part(place)
    }
}
