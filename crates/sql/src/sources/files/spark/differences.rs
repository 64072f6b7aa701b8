//! Warns where Tidegate's rules for CSV and JSON give another result than Spark's, although neither fails.

use std::collections::BTreeSet;

use arrow::datatypes::DataType;
use futures::TryStreamExt;
use tidegate_change::types::parse_sql_type;
use tidegate_change::{Result, Warning, WarningCode};
use tidegate_decode::{Findings, evolve};
use tidegate_expression::spark::{JsonColumns, TimeFormats};

use super::TextFiles;
use super::columns::Columns;
use crate::error::from_datafusion;
use crate::names::FILE_RULES;
use crate::sources::files::{Decoder, FileOptions, Files};
use crate::syntax::types::sql_name;

/// The files and records that are compared. More are read only to confirm that a CSV type differs.
const SAMPLED_FILES: usize = 1_000;
const SAMPLED_RECORDS: usize = 250_000;

const PARTIAL: &str = "only the start of the input was compared with Spark's rules";

struct Comparison {
    files: TextFiles,
    /// The columns whose types Tidegate inferred.
    inferred: Vec<(String, DataType)>,
    by_spark: Columns,
    records: usize,
    /// Whether some of the input was not compared.
    is_partial: bool,
}

/// `inferred` has the names and types that were just inferred from the first `count` files.
pub(in crate::sources::files) async fn warn_of_differences(
    files: &Files,
    options: &FileOptions,
    inferred: &[(String, String)],
    count: usize,
) -> Result<()> {
    let inferred = inferred
        .iter()
        .map(|(name, type_name)| Ok((name.clone(), parse_sql_type(type_name)?)));
    let mut comparison = Comparison {
        files: TextFiles::new(
            files,
            options,
            TimeFormats::new(None, None).map_err(from_datafusion)?,
        )?,
        inferred: inferred.collect::<Result<_>>()?,
        by_spark: Columns::default(),
        records: 0,
        is_partial: false,
    };
    comparison.read(count).await?;
    if comparison.is_partial {
        files.warnings.add_once(general_warning(PARTIAL));
    }
    for (name, ours, sparks) in comparison.other_types() {
        let effect = if *sparks == DataType::Int32 && *ours == DataType::Int64 {
            ", which has other hashes"
        } else {
            ""
        };
        let difference = format!(
            "inferred {}, where Spark infers {}{effect}",
            sql_name(ours)?,
            sql_name(sparks)?
        );
        files.warnings.add_once(warning(name, &difference));
    }
    Ok(())
}

impl Files {
    /// Compares files that a table decodes itself. `options` has the table's columns.
    pub(crate) async fn compare_with_spark(&self, mut options: FileOptions) {
        let compared = async {
            let inferred = self.sample_new_columns(&options).await?;
            options.columns.extend_from_slice(&inferred);
            warn_of_differences(self, &options, &inferred, self.len()).await
        };
        // The table decides whether a faulty file fails its batch. The message could quote a value.
        if let Err(error) = compared.await {
            let cause = format!(
                "failed to compare the input with Spark's rules ({})",
                error.code()
            );
            self.warnings.add_once(general_warning(&cause));
        }
    }

    /// The names and types of the columns that the start of the CSV and JSON files adds.
    async fn sample_new_columns(&self, options: &FileOptions) -> Result<Vec<(String, String)>> {
        let decoder = Decoder::new(self, options)?;
        let mut findings = Findings::default();
        let mut records = 0;
        'sample: for file in 0..self.len() {
            if !decoder.is_text(file) {
                continue;
            }
            let mut chunks = decoder.chunks(file);
            while let Some(decoded) = chunks.try_next().await? {
                if file >= SAMPLED_FILES || records >= SAMPLED_RECORDS {
                    self.warnings.add_once(general_warning(PARTIAL));
                    break 'sample;
                }
                for batch in &decoded.batches {
                    records += batch.len() + batch.invalid.len();
                }
                findings.merge(decoded.findings)?;
            }
        }
        let evolved = evolve(&options.spec(true)?, &findings, true)?;
        let columns = evolved
            .into_iter()
            .flat_map(|spec| spec.columns)
            .skip(options.columns.len());
        Ok(columns
            .map(|new| (new.column.name, new.column.type_name))
            .collect())
    }
}

impl Comparison {
    async fn read(&mut self, count: usize) -> Result<()> {
        let infers_timestamps = self.files.options.infers_json_timestamps;
        let mut json = JsonColumns::new(infers_timestamps.then(|| self.files.formats.clone()));
        for file in 0..count {
            if self.files.is_csv(file) {
                self.read_csv(file).await?;
            } else if self.files.decoder.is_text(file) && !self.inferred.is_empty() {
                self.read_json(file, &mut json).await?;
            }
            if self.is_partial {
                // The rest could widen the types of JSON.
                return Ok(());
            }
        }
        self.by_spark.0.extend(json.finish());
        Ok(())
    }

    /// Counts a record of a file, and tells whether the sample includes it.
    fn admit(&mut self, file: usize) -> bool {
        let is_beyond = file >= SAMPLED_FILES || self.records >= SAMPLED_RECORDS;
        self.records += 1;
        self.is_partial = is_beyond && self.other_types().next().is_none();
        !self.is_partial
    }

    async fn read_json(&mut self, file: usize, json: &mut JsonColumns) -> Result<()> {
        for chunk in self.files.open(file)? {
            tokio::task::yield_now().await;
            let visited = chunk?.visit_text(|_, record| {
                if let Ok([Some(text)]) = record {
                    json.add(text);
                }
                Ok(self.admit(file))
            });
            // The visit fails only for a binary format, which has its own types.
            if visited.is_err() || self.is_partial {
                break;
            }
        }
        Ok(())
    }

    async fn read_csv(&mut self, file: usize) -> Result<()> {
        let mut layout = Vec::new();
        let mut names = Vec::new();
        let mut empty_cells = BTreeSet::new();
        for chunk in self.files.open(file)? {
            tokio::task::yield_now().await;
            chunk?.visit_text(|_, record| {
                // A record that cannot be split is reported when it is read.
                let Ok(cells) = record else { return Ok(true) };
                if names.is_empty() {
                    names = self.files.cell_names(cells);
                }
                if !self.inferred.is_empty() {
                    self.by_spark.add_cells(&self.files, &mut layout, cells);
                }
                empty_cells
                    .extend((0..cells.len()).filter(|position| cells[*position] == Some("")));
                Ok(self.admit(file))
            })?;
            if self.is_partial {
                break;
            }
        }
        self.compare_cells(file, &names, &empty_cells);
        Ok(())
    }

    fn compare_cells(&self, file: usize, names: &[String], empty_cells: &BTreeSet<usize>) {
        let options = &self.files.options;
        let warn = |column: &str, difference: &str| {
            let warnings = &self.files.decoder.files.warnings;
            warnings.add_once(warning(column, difference).at(self.files.name(file)));
        };
        let column_of = |cell: usize| {
            if self.files.has_header() {
                options.position(names.get(cell)?)
            } else {
                Some(cell)
            }
        };
        let mut declared = options.columns.iter().enumerate().take(names.len());
        if self.files.matches_by_position()
            && let Some((_, (name, _))) =
                declared.find(|(position, _)| column_of(*position) != Some(*position))
        {
            warn(
                name,
                "the header has another name in its position; the schema was matched by name, where Spark matches by position",
            );
        }
        if self.files.value(Some("")).is_none() {
            let columns = empty_cells
                .iter()
                .filter_map(|cell| options.columns.get(column_of(*cell)?));
            for (name, _) in columns.filter(|(_, type_name)| type_name == "string") {
                warn(name, "\"\" is an empty string, where Spark reads NULL");
            }
        }
    }

    /// The columns whose types differ in a way that can change results, with Tidegate's type and Spark's.
    fn other_types(&self) -> impl Iterator<Item = (&str, &DataType, &DataType)> {
        let options = &self.files.options;
        let has_formats = options.date_format.is_some() || options.timestamp_format.is_some();
        self.inferred.iter().filter_map(move |(name, ours)| {
            let (_, sparks) = self.by_spark.0.iter().find(|(other, _)| other == name)?;
            let differs = match (ours, sparks) {
                (_, DataType::Null) => false,
                (DataType::Int64, DataType::Int32) => options.is_hashed,
                _ => types_differ(ours, sparks) && !(has_formats && ours.is_temporal()),
            };
            differs.then_some((name.as_str(), ours, sparks))
        })
    }
}

/// Ignores the order of fields, and those that only one side has.
fn types_differ(ours: &DataType, sparks: &DataType) -> bool {
    match (ours, sparks) {
        (DataType::List(ours), DataType::List(sparks)) => {
            types_differ(ours.data_type(), sparks.data_type())
        }
        (DataType::Struct(ours), DataType::Struct(sparks)) => ours.iter().any(|field| {
            sparks
                .find(field.name())
                .is_some_and(|(_, other)| types_differ(field.data_type(), other.data_type()))
        }),
        _ => ours != sparks,
    }
}

fn warning(column: &str, difference: &str) -> Warning {
    general_warning(difference).in_column(column)
}

fn general_warning(difference: &str) -> Warning {
    let message = format!(
        "{difference}; SET {FILE_RULES} = spark for its result, or = tidegate to keep this one"
    );
    Warning::new(WarningCode::SparkDiffers, message)
}
