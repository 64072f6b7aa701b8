//! What decoding needs of a spec, resolved once: columns, types, policies, the source's filter.

use std::collections::{BTreeMap, HashMap};

use arrow::datatypes::DataType;
use tidegate_change::spec::{
    AbsentFields, ColumnMark, Hiding, OnInvalid, OnUnrepresentable, ResolvedSpec, SourceFormat,
};
use tidegate_change::{Code, Digest, Error, Result, SourceBatch};

use crate::cdc::{ChangeFormat, Tabular, has_dms_messages};
use crate::chunk::{Chunk, Content};
use crate::column::{Column, TextRules};
use crate::debezium::Placeholder;
use crate::flat::Needs;
use crate::input::FileFormat;
use crate::metadata::MetadataField;
use crate::names::{ColumnNames, UnnamedField, same_name};
use crate::options::FileOptions;
use crate::order::OrderRules;
use crate::{Findings, debezium, flat, parquet_file, transcode};

/// How the events of a table are decoded.
#[derive(Debug)]
pub struct DecodePlan {
    pub(crate) columns: Vec<PlanColumn>,
    /// Source name to position in `columns`; metadata columns are not in it.
    pub(crate) names: ColumnNames,
    pub(crate) files: FileOptions,
    /// Renames of the source, for fields that have no column yet.
    pub(crate) renames: BTreeMap<String, String>,
    /// Positions in `columns` of the key columns, in key order.
    pub(crate) keys: Vec<usize>,
    /// The position of the column for the metadata field `source_table`.
    pub(crate) source_table: Option<usize>,
    pub(crate) envelope: Envelope,
    pub(crate) unnamed: UnnamedField,
    pub(crate) absent: AbsentFields,
    pub(crate) unrepresentable: OnUnrepresentable,
    pub(crate) change: ChangeFormat,
    tabular: Option<Box<Tabular>>,
    pub(crate) placeholder: Placeholder,
    /// Columns that a header must name.
    pub(crate) needs: Needs,
    /// The key of the digests of hashed values.
    pub(crate) digest_key: Option<Digest>,
    /// Whether the table has hidden columns, and its rows list their fields in the source table's order.
    pub(crate) notes_field_order: bool,
    /// Whether the table has hidden columns, and its source identifies them only by name.
    pub(crate) samples_forms: bool,
    /// Whether every row is examined for a new list of fields, instead of only the first of each chunk.
    pub(crate) lists_all_fields: bool,
}

/// How the format wraps rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Envelope {
    Flat,
    /// JSON messages of any format.
    Debezium,
}

/// A source column of the table.
#[derive(Debug)]
pub(crate) struct PlanColumn {
    pub(crate) name: String,
    pub(crate) data_type: DataType,
    pub(crate) rules: TextRules,
    /// JSON text of the value of rows that lack the column.
    pub(crate) default: Option<String>,
    /// A key or part of the sequence, where NULL cannot stand for a lost value (R-K9).
    pub(crate) strict: bool,
    /// The envelope field that fills it.
    pub(crate) metadata: Option<MetadataField>,
    pub(crate) hiding: Option<Hiding>,
    /// Whether only a seed has had it, so that an event without the field does not set it (R-H15).
    pub(crate) is_seeded: bool,
    /// Whether it copies a number without a declared precision, and so follows its digits.
    pub(crate) is_exact: bool,
}

/// What a chunk holds.
#[derive(Debug)]
pub struct Decoded {
    /// The events, in the order of the source.
    pub batches: Vec<SourceBatch>,
    /// What the plan did not know.
    pub findings: Findings,
}

fn is_source_table(column: &PlanColumn) -> bool {
    column.metadata == Some(MetadataField::SourceTable)
}

impl DecodePlan {
    /// The plan for a spec.
    ///
    /// # Errors
    /// `INVALID_SPEC` for columns that contradict themselves.
    pub fn new(spec: &ResolvedSpec) -> Result<Self> {
        let table = &spec.spec;
        let source = &table.source;
        let envelope = envelope_of(source.format);
        let source_names: HashMap<&str, &str> = source
            .columns
            .iter()
            .map(|(from, to)| (to.as_str(), from.as_str()))
            .collect();
        let sequence = table.sequence_by.iter().flat_map(|by| by.names());
        let strict: Vec<&String> = table.keys.iter().chain(sequence).collect();
        let hidden = spec.hidden();
        let mut columns = Vec::with_capacity(spec.columns.len());
        let mut names = ColumnNames::new(source.columns.keys()).with_former_names(spec);
        for (position, resolved) in spec.columns.iter().enumerate() {
            let column = &resolved.column;
            let metadata = source
                .metadata_columns
                .iter()
                .find(|(_, name)| **name == column.name);
            let metadata = metadata
                .map(|(field, _)| MetadataField::from_name(field))
                .transpose()?;
            let is_mapped_away = !source_names.contains_key(column.name.as_str())
                && source
                    .columns
                    .get(&column.name)
                    .is_some_and(|to| spec.columns.iter().any(|known| known.column.name == *to));
            if metadata.is_none() && !is_mapped_away {
                let name = source_names.get(column.name.as_str()).copied();
                names.insert(name.unwrap_or(&column.name).into(), position);
            }
            let rules = TextRules::of(spec, position, column, envelope == Envelope::Debezium)?;
            let planned = PlanColumn {
                name: column.name.clone(),
                data_type: column.data_type()?,
                rules,
                default: column.default.as_ref().map(ToString::to_string),
                strict: strict.contains(&&column.name),
                metadata,
                hiding: hidden.get(&column.name),
                is_seeded: table.has_mark(&column.name, ColumnMark::Seeded),
                is_exact: table.source.format != SourceFormat::Postgres
                    && column.type_name.contains("decimal")
                    && table.marks_number(&column.name),
            };
            planned.check_default()?;
            columns.push(planned);
        }
        let keys = table
            .keys
            .iter()
            .filter_map(|key| columns.iter().position(|c| c.name == *key));
        Ok(Self {
            keys: keys.collect(),
            digest_key: None,
            lists_all_fields: false,
            samples_forms: table.hides_columns()
                && !matches!(source.format, SourceFormat::Postgres | SourceFormat::Delta),
            notes_field_order: table.hides_columns()
                && matches!(
                    source.format,
                    SourceFormat::Debezium | SourceFormat::DebeziumFlat | SourceFormat::Maxwell
                ),
            source_table: columns.iter().position(is_source_table),
            columns,
            names,
            files: FileOptions::of(spec)?,
            renames: crate::names::renames(spec),
            envelope,
            unnamed: UnnamedField::of(table),
            absent: table.absent_fields,
            unrepresentable: table.on_unrepresentable(),
            change: ChangeFormat::new(spec),
            tabular: Tabular::new(spec)?,
            placeholder: Placeholder::new(source.unavailable_value.as_deref()),
            needs: Needs::of(spec, |name| {
                source_names.get(name).copied().unwrap_or(name).to_owned()
            }),
        })
    }

    /// Sets the rules by which source positions become sequences.
    #[must_use]
    pub fn with_order(mut self, rules: OrderRules) -> Self {
        self.change.rules = rules;
        self
    }

    /// Makes decoding find every change in the rows' lists of fields. That is worth its cost once a batch changes columns.
    #[must_use]
    pub fn listing_all_fields(mut self, is_wanted: bool) -> Self {
        self.lists_all_fields = is_wanted;
        self
    }

    /// The key columns that come from the row.
    pub(crate) fn row_keys(&self) -> impl Iterator<Item = usize> {
        let is_in_row = |at: &usize| {
            self.columns
                .get(*at)
                .is_some_and(|own| own.metadata.is_none())
        };
        self.keys.iter().copied().filter(is_in_row)
    }

    /// The plan whose columns a CSV header is checked against.
    pub(crate) fn of_rows(&self) -> &Self {
        self.tabular.as_ref().map_or(self, |tabular| &tabular.flat)
    }

    /// Whether a file's path shows that it belongs to another table than `source.table`.
    #[must_use]
    pub fn skips_file(&self, name: &str) -> bool {
        self.change.skips_file(name)
    }

    /// Decodes a chunk.
    ///
    /// # Errors
    /// What stops the whole source: a file that contradicts its format, mixed tables without
    /// `source.table`. Records that are at fault alone are in [`SourceBatch::invalid`].
    pub fn decode(&self, chunk: &Chunk) -> Result<Decoded> {
        if crate::paths::is_sink_sidecar(&chunk.name) {
            return Ok(Decoded {
                batches: Vec::new(),
                findings: Findings::default(),
            });
        }
        let named = |e: Error| e.context(&chunk.name);
        if let Content::Lines(bytes) | Content::Records(bytes) = &chunk.content
            && self.change.source.format == SourceFormat::Dms
            && has_dms_messages(bytes)
        {
            return debezium::decode_lines(self, chunk, bytes);
        }
        if let Some(tabular) = &self.tabular
            && (self.envelope == Envelope::Flat || !matches!(chunk.content, Content::Lines(_)))
        {
            return tabular.decode(self, chunk);
        }
        match (&chunk.content, self.envelope) {
            (Content::Lines(bytes) | Content::Records(bytes), Envelope::Flat)
                if transcode::is_transcoded(
                    bytes,
                    matches!(chunk.content, Content::Records(_)),
                ) =>
            {
                debezium::decode_lines(self, chunk, bytes)
            }
            (Content::Lines(bytes), Envelope::Flat) => {
                flat::decode_lines(self, chunk, bytes).map_err(named)
            }
            (Content::Records(bytes), _) => flat::decode_records(self, chunk, bytes).map_err(named),
            // Names file and line itself.
            (Content::Lines(bytes), Envelope::Debezium) => {
                debezium::decode_lines(self, chunk, bytes)
            }
            (Content::Csv { header, bytes }, Envelope::Flat) => {
                flat::decode_csv(self, chunk, header, bytes, |_| false).map_err(named)
            }
            (Content::Arrow(batch), Envelope::Flat) => {
                parquet_file::decode_batch(self, chunk, batch).map_err(named)
            }
            (Content::Parquet { file, rows }, Envelope::Flat) => {
                parquet_file::decode(self, chunk, file, *rows).map_err(named)
            }
            (
                Content::Csv { .. } | Content::Parquet { .. } | Content::Arrow(_),
                Envelope::Debezium,
            ) => {
                Err(Error::internal("a chunk does not match its plan's format")
                    .context(&chunk.name))
            }
        }
    }

    /// Whether the source's format is read from such files.
    ///
    /// # Errors
    /// `UNSUPPORTED` where it is not.
    pub(crate) fn check_kind(&self, kind: FileFormat) -> Result<()> {
        if self.of_rows().envelope == Envelope::Flat
            || !matches!(
                kind,
                FileFormat::Csv | FileFormat::Parquet | FileFormat::Arrow
            )
        {
            return Ok(());
        }
        let message = format!(
            "source format {} is read from JSON lines or Avro",
            self.change.source.format
        );
        Err(Error::new(Code::Unsupported, message))
    }

    /// The table's name of a source field.
    pub(crate) fn renamed<'a>(&'a self, field: &'a str) -> &'a str {
        let similar = || {
            self.renames.iter().find(|(from, to)| {
                same_name(from, field) && !self.columns.iter().any(|column| column.name == **to)
            })
        };
        self.renames
            .get(field)
            .or_else(|| similar().map(|(_, to)| to))
            .map_or(field, String::as_str)
    }

    /// The policy for a value that Delta cannot hold: None = it reads NULL.
    pub(crate) fn unrepresentable_policy(&self) -> Option<OnInvalid> {
        match self.unrepresentable {
            OnUnrepresentable::Null => None,
            OnUnrepresentable::Fail => Some(OnInvalid::Fail),
            OnUnrepresentable::Quarantine => Some(OnInvalid::Quarantine),
        }
    }
}

impl PlanColumn {
    /// An empty builder for the column.
    pub(crate) fn builder(&self) -> Result<Column> {
        Column::new(&self.data_type, self.rules.clone())
    }

    fn check_default(&self) -> Result<()> {
        let Some(default) = &self.default else {
            return Ok(());
        };
        self.builder()?
            .append_json(crate::scan::Raw(default))
            .map_err(|_| {
                let message = format!(
                    "column {}: the default is not a value of its type",
                    self.name
                );
                Error::new(Code::InvalidSpec, message)
            })
    }
}

fn envelope_of(format: SourceFormat) -> Envelope {
    match format {
        SourceFormat::Flat
        | SourceFormat::Dms
        | SourceFormat::SqlServerCdc
        | SourceFormat::Delta
        | SourceFormat::Postgres => Envelope::Flat,
        SourceFormat::Debezium
        | SourceFormat::DebeziumFlat
        | SourceFormat::Envelope
        | SourceFormat::Maxwell
        | SourceFormat::Canal
        | SourceFormat::GoldenGate => Envelope::Debezium,
    }
}
