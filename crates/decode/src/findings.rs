//! What decoding met and the plan did not know.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt;
use std::sync::Arc;

use arrow::datatypes::DataType;
use serde::{Deserialize, Serialize};
use tidegate_change::{Code, Error, Result, SourceBatch, types};
use tidegate_privacy::guard::samples::{FieldSample, merge_samples};

use crate::evolve::announced::Announcements;
use crate::evolve::defaults::FieldDefault;
use crate::evolve::shape::SeenShape;
use crate::members;
use crate::names::{fold, same_name};
use crate::paths::PathValue;
use crate::plan::DecodePlan;
use crate::privacy::samples::Sampler;
use crate::rows::Rows;
use crate::scan::{Quoted, Raw, Scanned, Scanner};
use crate::seen::{FIELDS_MAX, Seen, wider};
use crate::type_text;

/// Where something was found first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundAt {
    /// Name of the file.
    pub file: Arc<str>,
    /// Physical line, from 1; the record's number where a file has no lines.
    pub line: u64,
}

impl fmt::Display for FoundAt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} line {}", self.file, self.line)
    }
}

/// A field with the type that its values had.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SeenField {
    /// Name, after the renames of the source.
    pub name: String,
    /// Where it was met first, if it has no column.
    pub at: Option<FoundAt>,
    pub(crate) seen: Seen,
    /// Whether a CSV cell had the bare word `NULL`, which `seen` leaves out.
    #[serde(default)]
    pub(crate) spells_null: bool,
    /// Whether all numbers with a point or an exponent were integers, such as `1.0`.
    #[serde(default)]
    pub(crate) is_whole: bool,
}

impl SeenField {
    /// The least type that holds all values seen; None while they were all NULL.
    #[must_use]
    pub fn data_type(&self) -> Option<DataType> {
        if self.spells_null {
            return Some(DataType::Utf8);
        }
        self.seen.data_type()
    }

    /// Takes the text of a value into account that `seen` already includes.
    fn note_fraction(&mut self, text: &str) {
        if self.is_whole && self.seen == Seen::Double {
            let is_integer = |number: f64| number.fract() == 0.0 && number.abs() < 1e18;
            self.is_whole = text.parse().ok().is_none_or(is_integer);
        }
    }
}

/// What the plan did not know.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Findings {
    /// Fields without a column, in the order seen.
    pub fields: Vec<SeenField>,
    /// Columns whose source type, or a value, needs a wider type.
    pub widened: Vec<SeenField>,
    /// Columns whose structs have new fields.
    #[serde(default)]
    pub grown: Vec<SeenField>,
    /// Columns with values that contradict their inferred type, at any depth.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) mistyped: Vec<SeenField>,
    /// What the strings received in the columns that have fields without values.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) filled: Vec<SeenField>,
    /// Columns that some upsert had no field for.
    #[serde(default)]
    pub lacking: BTreeSet<String>,
    /// The columns that only a seed had, and that these events have (R-H15).
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) unseeded: BTreeSet<String>,
    /// Whether any event came from a source other than flat JSON (R-N5).
    #[serde(default)]
    pub has_fixed_fields: bool,
    /// Type of the sequence derived from the source position (R-T6).
    #[serde(with = "type_text::optional")]
    pub position: Option<DataType>,
    /// Where the first position was, if there is one.
    pub position_at: Option<FoundAt>,
    /// Names of the tables that row events came from, if there is no `source.table`.
    pub tables: BTreeSet<String>,
    /// What the events show about their source's log.
    #[serde(default)]
    pub order: crate::Observed,
    /// The columns that the first upsert had no field for.
    #[serde(default)]
    pub lacking_first: Option<BTreeSet<String>>,
    /// The successive orders of the columns in the rows, if the table has hidden columns.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub column_orders: Vec<Vec<String>>,
    /// The forms of some values, if the table has hidden columns.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub samples: Vec<FieldSample>,
    /// The columns that a DMS change file lacks.
    #[serde(default)]
    pub(crate) unlisted: BTreeSet<String>,
    /// The first default that a schema gave to each field.
    #[serde(default)]
    pub(crate) defaults: BTreeMap<String, FieldDefault>,
    /// What schema change records announce.
    #[serde(default)]
    pub(crate) ddl: Announcements,
    /// The source tables, keys and lists of fields that the events have.
    #[serde(default)]
    pub(crate) shape: SeenShape,
}

impl Findings {
    /// Adds what a later chunk found.
    ///
    /// # Errors
    /// `INVALID_RECORD` when row events of two tables or positions of two kinds met.
    pub fn merge(&mut self, other: Self) -> Result<()> {
        merge_fields(&mut self.fields, other.fields);
        merge_fields(&mut self.widened, other.widened);
        merge_fields(&mut self.grown, other.grown);
        merge_fields(&mut self.mistyped, other.mistyped);
        merge_fields(&mut self.filled, other.filled);
        self.lacking.extend(other.lacking);
        self.unseeded.extend(other.unseeded);
        for order in other.column_orders {
            crate::privacy::push_order(&mut self.column_orders, order);
        }
        merge_samples(&mut self.samples, other.samples);
        self.unlisted.extend(other.unlisted);
        self.lacking_first = self.lacking_first.take().or(other.lacking_first);
        for (name, default) in other.defaults {
            self.defaults.entry(name).or_insert(default);
        }
        self.ddl.merge(other.ddl);
        self.shape.merge(other.shape);
        self.has_fixed_fields |= other.has_fixed_fields;
        match (&self.position, other.position) {
            (Some(a), Some(b)) if *a != b => {
                return Err(two_positions(&other.position_at.unwrap_or_default()));
            }
            (None, position) => {
                self.position = position;
                self.position_at = other.position_at;
            }
            _ => {}
        }
        self.order.merge(other.order);
        self.tables.extend(other.tables);
        self.check_tables()
    }

    pub(crate) fn check_tables(&self) -> Result<()> {
        let mut tables = self.tables.iter();
        match (tables.next(), tables.next()) {
            (Some(first), Some(second)) => {
                let message = format!("row events of tables {first} and {second} are mixed");
                Err(Error::new(Code::InvalidRecord, message)
                    .with_hint("pick one with source.table: schema.table"))
            }
            _ => Ok(()),
        }
    }
}

/// The refusal of positions that no order compares; `at` is where the later kind stands.
pub(crate) fn two_positions(at: &FoundAt) -> Error {
    let message = format!("{at}, field source: positions of two kinds of connector are mixed");
    Error::new(Code::InvalidRecord, message)
}

/// Which fields without column tell their types.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Infer<'a> {
    /// None does.
    Nothing,
    /// All do.
    All,
    /// Those that a schema does not name.
    Beyond(&'a HashSet<Box<str>>),
}

impl Infer<'_> {
    fn takes(self, name: &str) -> bool {
        match self {
            Self::Nothing => false,
            Self::All => true,
            Self::Beyond(known) => !known.contains(name),
        }
    }
}

fn merge_fields(fields: &mut Vec<SeenField>, others: Vec<SeenField>) {
    if others.is_empty() {
        return;
    }
    let mut places: HashMap<String, usize> = fields
        .iter()
        .map(|field| fold(&field.name))
        .zip(0..)
        .collect();
    for other in others {
        let place = *places.entry(fold(&other.name)).or_insert(fields.len());
        match fields.get_mut(place) {
            Some(field) => {
                field.seen.join(other.seen);
                field.spells_null |= other.spells_null;
                field.is_whole &= other.is_whole;
            }
            None => fields.push(other),
        }
    }
}

/// Names the columns in which something was seen.
fn by_column(plan: &DecodePlan, seen: Vec<Seen>) -> Vec<SeenField> {
    plan.columns
        .iter()
        .zip(seen)
        .filter(|(_, seen)| *seen != Seen::Nothing)
        .map(|(column, seen)| SeenField {
            name: column.name.clone(),
            at: None,
            seen,
            spells_null: false,
            is_whole: true,
        })
        .collect()
}

/// Where the fields of a source's objects go; adapts to the order that they come in.
#[derive(Debug)]
pub(crate) struct FieldOrder<'p> {
    plan: &'p DecodePlan,
    order: Vec<(Box<str>, Option<usize>)>,
    fields: Vec<SeenField>,
    places: HashMap<Box<str>, usize>,
    misfits: Vec<Seen>,
    grown: Vec<Seen>,
    mistyped: Vec<Seen>,
    filled: Vec<Seen>,
    lacking: BTreeSet<String>,
    unseeded: BTreeSet<String>,
    lacking_first: Option<BTreeSet<String>>,
    defaults: BTreeMap<String, FieldDefault>,
    pub(crate) ddl: Announcements,
    pub(crate) shape: SeenShape,
    pub(crate) column_orders: Vec<Vec<usize>>,
    pub(crate) sampler: Option<Sampler>,
    has_events: bool,
    position: Option<DataType>,
    position_at: Option<FoundAt>,
    file: Arc<str>,
    line: u64,
}

/// What a field of an object is.
enum Field<'a> {
    /// The value of a column.
    Of(usize),
    /// None that has a column, by its name.
    Unknown(Cow<'a, str>),
}

/// Fills a slot; true if it already had a value.
fn put<'a>(slots: &mut [Option<Raw<'a>>], column: usize, value: Raw<'a>) -> bool {
    slots
        .get_mut(column)
        .is_some_and(|slot| slot.replace(value).is_some())
}

impl<'p> FieldOrder<'p> {
    pub(crate) fn new(plan: &'p DecodePlan, file: &Arc<str>) -> Self {
        Self {
            plan,
            order: Vec::new(),
            fields: Vec::new(),
            places: HashMap::new(),
            misfits: vec![Seen::Nothing; plan.columns.len()],
            grown: vec![Seen::Nothing; plan.columns.len()],
            mistyped: vec![Seen::Nothing; plan.columns.len()],
            filled: vec![Seen::Nothing; plan.columns.len()],
            lacking: BTreeSet::new(),
            unseeded: BTreeSet::new(),
            lacking_first: None,
            defaults: BTreeMap::new(),
            ddl: Announcements::default(),
            shape: SeenShape::default(),
            column_orders: Vec::new(),
            sampler: plan.samples_forms.then(|| Sampler::new(plan)),
            has_events: false,
            position: None,
            position_at: None,
            file: Arc::clone(file),
            line: 0,
        }
    }

    pub(crate) fn plan(&self) -> &'p DecodePlan {
        self.plan
    }

    /// Says where what is found next stands.
    pub(crate) fn at(&mut self, line: u64) {
        self.line = line;
    }

    pub(crate) fn here(&self) -> FoundAt {
        FoundAt {
            file: Arc::clone(&self.file),
            line: self.line,
        }
    }

    /// The column that a source field fills.
    pub(crate) fn column(&self, name: &str) -> Option<usize> {
        self.plan.names.get(name).copied()
    }

    /// Walks an object and puts its values where their columns are; of two with one name the last.
    /// By `infer`, values of fields without column tell their types. Returns whether a field without a name makes the
    /// object invalid.
    pub(crate) fn object<'a>(
        &mut self,
        scanner: &mut Scanner<'a>,
        slots: &mut [Option<Raw<'a>>],
        infer: Infer<'_>,
    ) -> Scanned<bool> {
        let mut has_unnamed = false;
        let (mut start, mut nth, mut has_repeats) = (scanner.clone(), 0, false);
        scanner.object(|name, value| {
            match self.resolve(nth, name)? {
                Field::Of(column) => has_repeats |= put(slots, column, value),
                Field::Unknown(name) => {
                    has_unnamed |= self.plan.unnamed.rejects(&name, value);
                    self.observe_value(&name, value, infer);
                }
            }
            nth += 1;
            Ok(())
        })?;
        if !has_repeats {
            return Ok(has_unnamed);
        }
        // The repeated names may differ in case, and then are two fields.
        let mut columns = self.plan.names.bind_object(&start)?.into_iter();
        start.object(|name, value| {
            match columns.next().flatten() {
                Some(column) => _ = put(slots, column, value),
                None => self.observe_value(&name.decode()?, value, infer),
            }
            Ok(())
        })?;
        Ok(has_unnamed)
    }

    /// Notes the partition directories that have no column.
    pub(crate) fn observe_path(&mut self, values: &[PathValue]) {
        for directory in values.iter().rev().filter(|directory| directory.is_in_name) {
            let is_field = self
                .places
                .keys()
                .any(|name| same_name(name, &directory.name));
            if !is_field && directory.value.is_some() && self.column(&directory.name).is_none() {
                // Always a string: `month=12` may be followed by `month=01`.
                self.observe(&directory.name, |seen| seen.join(Seen::Text));
            }
        }
    }

    /// Whether there were events, and fields without a column.
    pub(crate) fn has_unknown(&self) -> bool {
        self.has_events && !self.fields.is_empty()
    }

    /// Rejects a file for an append table whose fields are all unknown.
    pub(crate) fn require_known(&self, has_known: bool, path: &[PathValue]) -> Result<()> {
        let from_path = path
            .iter()
            .filter(|directory| self.column(&directory.name).is_some());
        let is_exempt =
            !self.plan.files.requires_known_column || from_path.count() >= self.plan.columns.len();
        if has_known || is_exempt {
            return Ok(());
        }
        let expected: Vec<&str> = self
            .plan
            .columns
            .iter()
            .take(5)
            .map(|column| column.name.as_str())
            .collect();
        let message = format!(
            "no header or field name matches a column of the table, such as {}",
            expected.join(", ")
        );
        Err(Error::new(Code::UnknownColumn, message)
            .with_hint("map the names with source.columns, or set source.header: false if the file has no header"))
    }

    /// What the nth field of an object is.
    fn resolve<'a>(&mut self, nth: usize, name: Quoted<'a>) -> Scanned<Field<'a>> {
        let plain = name.plain();
        if let (Some((known, column)), Some(plain)) = (self.order.get(nth), plain)
            && plain == &**known
        {
            return Ok(match column {
                Some(column) => Field::Of(*column),
                None => Field::Unknown(Cow::Borrowed(plain)),
            });
        }
        let name = name.decode()?;
        let column = self.column(&name);
        let length = self.order.len();
        match self.order.get_mut(nth) {
            Some(place) => *place = ((*name).into(), column),
            None if nth == length && nth < FIELDS_MAX => {
                self.order.push(((*name).into(), column));
            }
            None => {}
        }
        Ok(column.map_or(Field::Unknown(name), Field::Of))
    }

    /// Notes a value of a field that has no column, if it tells the field's type.
    pub(crate) fn observe_value(&mut self, name: &str, value: Raw<'_>, infer: Infer<'_>) {
        if infer.takes(name)
            && !self.plan.unnamed.hides(name)
            && let Some(field) = self.observe(name, |seen| seen.observe(value))
        {
            field.note_fraction(value.0);
        }
    }

    /// Notes a value, as text, of a field that has no column.
    pub(crate) fn observe_text(&mut self, name: &str, text: &str, quoted: bool) {
        if let Some(field) = self.observe(name, |seen| seen.join(Seen::of_text(text, quoted))) {
            field.note_fraction(text);
        }
    }

    /// Notes the word `NULL` in a field that has no column.
    pub(crate) fn observe_null_word(&mut self, name: &str) {
        if let Some(field) = self.observe(name, |_| {}) {
            field.spells_null = true;
        }
    }

    /// Notes a field that has no column, with the type that a schema gives it.
    pub(crate) fn observe_type(&mut self, name: &str, data_type: DataType) {
        self.observe(name, |seen| seen.join(Seen::Typed(data_type)));
    }

    /// Notes the source type of a column.
    pub(crate) fn observe_column(&mut self, column: usize, data_type: DataType) {
        if let (Some(grown), Some(known)) =
            (self.grown.get_mut(column), self.plan.columns.get(column))
        {
            grown.join(members::missing(&known.data_type, &data_type));
        }
        if let Some(seen) = self.misfits.get_mut(column) {
            seen.join(Seen::Typed(data_type));
        }
    }

    /// Notes the defaults in a schema, which has the columns for which `has` holds.
    pub(crate) fn observe_defaults(
        &mut self,
        defaults: &[(String, serde_json::Value)],
        has: impl Fn(usize) -> bool,
    ) {
        let plan = self.plan;
        let columns = plan.columns.iter().enumerate();
        let columns = columns.filter(|(at, column)| !has(*at) && column.metadata.is_none());
        let mut lacking = BTreeSet::new();
        for (_, column) in columns {
            lacking.insert(column.name.clone());
            // Rows report only the columns that no default fills.
            if column.default.is_some() {
                self.lacking.insert(column.name.clone());
            }
        }
        for (field, value) in defaults {
            let column = self.column(field).and_then(|at| plan.columns.get(at));
            let name = column.map_or_else(|| plan.renamed(field), |own| own.name.as_str());
            let entry = self.defaults.entry(name.to_owned());
            entry.or_insert_with(|| FieldDefault {
                value: value.clone(),
                lacking: lacking.clone(),
            });
        }
    }

    /// Notes the fields of a whole row, in its order.
    pub(crate) fn observe_fields(&mut self, names: &[impl AsRef<str>]) {
        let list = self.column_names(names);
        crate::privacy::push_order(&mut self.shape.field_lists, list);
    }

    /// The fields of a row, each under the name of its column if it has one.
    pub(crate) fn column_names(&self, names: &[impl AsRef<str>]) -> Vec<String> {
        let plan = self.plan;
        let names = names.iter().map(AsRef::as_ref);
        let names = names.filter(|name| !name.is_empty() && !plan.change.is_control(name));
        let name_of = |name| match self.column(name).and_then(|at| plan.columns.get(at)) {
            Some(column) => column.name.clone(),
            None => plan.renamed(name).trim().to_owned(),
        };
        names.map(name_of).collect()
    }

    /// Notes the changes in a schema change record.
    pub(crate) fn observe_ddl(&mut self, line: &str) {
        self.ddl.add(self.plan, line, &self.here());
    }

    fn observe(&mut self, name: &str, note: impl FnOnce(&mut Seen)) -> Option<&mut SeenField> {
        let place = match self.places.get(name) {
            Some(place) => *place,
            None if self.fields.len() <= FIELDS_MAX => {
                let renamed = self.plan.renamed(name).to_owned();
                self.fields.push(SeenField {
                    name: renamed,
                    at: Some(self.here()),
                    seen: Seen::Nothing,
                    spells_null: false,
                    is_whole: true,
                });
                self.places.insert(name.into(), self.fields.len() - 1);
                self.fields.len() - 1
            }
            None => return None,
        };
        let field = self.fields.get_mut(place)?;
        note(&mut field.seen);
        Some(field)
    }

    /// Finishes a batch and keeps what it found.
    pub(crate) fn take(&mut self, mut rows: Rows<'_>) -> Result<SourceBatch> {
        self.has_events |= rows.len() > 0;
        for (grown, builder) in self.grown.iter_mut().zip(rows.builders()) {
            grown.join(builder.new_members());
        }
        for (mistyped, builder) in self.mistyped.iter_mut().zip(rows.builders()) {
            mistyped.join(builder.mistyped());
        }
        for (filled, builder) in self.filled.iter_mut().zip(rows.builders()) {
            filled.join(builder.filled());
        }
        let plan = self.plan;
        let names = |lacking: &[bool]| -> BTreeSet<String> {
            let columns = plan.columns.iter().zip(lacking).filter(|(_, own)| **own);
            columns.map(|(column, _)| column.name.clone()).collect()
        };
        self.lacking.extend(names(&rows.lacking));
        if self.lacking_first.is_none() && rows.len() > 0 {
            // Columns that come whole take no single events.
            let whole = rows.lacking.contains(&true).then_some(&rows.lacking);
            self.lacking_first = rows.lacking_first.as_ref().or(whole).map(|own| names(own));
        }
        for (seen, misfit) in self.misfits.iter_mut().zip(&rows.misfits) {
            seen.join(misfit.clone());
        }
        match (&self.position, rows.position_type()) {
            (Some(a), Some(b)) if *a != b => {
                return Err(two_positions(&self.here()));
            }
            (None, Some(position)) => {
                self.position = Some(position);
                self.position_at = Some(FoundAt {
                    line: rows.first_position().unwrap_or(self.line),
                    ..self.here()
                });
            }
            _ => {}
        }
        let seeded = plan.columns.iter().enumerate();
        let seeded = seeded.filter(|(_, column)| column.is_seeded);
        let seeded = Vec::from_iter(seeded.map(|(at, column)| (&column.name, rows.has_field(at))));
        let batch = rows.finish()?;
        for (name, has_field) in seeded {
            let values = batch.columns.column_by_name(name);
            if has_field || values.is_some_and(|own| own.null_count() < own.len()) {
                self.unseeded.insert(name.clone());
            }
        }
        Ok(batch)
    }

    pub(crate) fn findings(self) -> Findings {
        let widened = self
            .plan
            .columns
            .iter()
            .zip(self.misfits)
            .filter_map(|(column, seen)| {
                let mut needed = seen.data_type()?;
                if !column.is_exact {
                    needed = wider(column.data_type.clone(), needed);
                }
                let widens = needed != column.data_type
                    && (column.is_exact || types::widens_to(&column.data_type, &needed));
                widens.then(|| SeenField {
                    name: column.name.clone(),
                    at: None,
                    seen: Seen::Typed(needed),
                    spells_null: false,
                    is_whole: true,
                })
            });
        let mut fields = Vec::new();
        merge_fields(&mut fields, self.fields);
        let columns = &self.plan.columns;
        let names = |order: &Vec<usize>| -> Vec<String> {
            order
                .iter()
                .filter_map(|at| Some(columns.get(*at)?.name.clone()))
                .collect()
        };
        Findings {
            column_orders: self.column_orders.iter().map(names).collect(),
            samples: self
                .sampler
                .map(|sampler| sampler.finish())
                .unwrap_or_default(),
            widened: widened.collect(),
            grown: by_column(self.plan, self.grown),
            mistyped: by_column(self.plan, self.mistyped),
            filled: by_column(self.plan, self.filled),
            lacking: self.lacking,
            unseeded: self.unseeded,
            lacking_first: self.lacking_first,
            defaults: self.defaults,
            ddl: self.ddl,
            shape: self.shape,
            has_fixed_fields: self.has_events,
            fields,
            position: self.position,
            position_at: self.position_at,
            ..Findings::default()
        }
    }
}
