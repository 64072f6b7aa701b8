//! The columns that Spark infers.

use arrow::datatypes::{DataType, Field};
use tidegate_change::types::{list_of, parse_sql_type, sql_type_name};
use tidegate_change::{Code, Error, Result, Warning, WarningCode};
use tidegate_decode::Chunk;
use tidegate_expression::spark::JsonColumns;

use super::{TextFiles, is_blank};
use crate::sources::files::{FileOptions, Inference};

/// Names and types. A column without a value has the type of NULL.
#[derive(Default)]
pub(super) struct Columns(pub(super) Vec<(String, DataType)>);

impl Columns {
    fn find_or_add(&mut self, name: &str) -> usize {
        let known = self
            .0
            .iter()
            .position(|(known, _)| known.eq_ignore_ascii_case(name));
        known.unwrap_or_else(|| {
            self.0.push((name.to_owned(), DataType::Null));
            self.0.len() - 1
        })
    }

    /// Adds a CSV record. `layout` has the column of each cell, and is empty at the start of a file.
    pub(super) fn add_cells(
        &mut self,
        files: &TextFiles,
        layout: &mut Vec<usize>,
        cells: &[Option<&str>],
    ) {
        if is_blank(cells) {
            return;
        }
        if layout.is_empty() {
            layout.extend(
                files
                    .cell_names(cells)
                    .iter()
                    .map(|name| self.find_or_add(name)),
            );
            if files.has_header() {
                return;
            }
        }
        for (column, cell) in layout.iter().zip(cells) {
            self.add_value(files, *column, files.value(*cell));
        }
    }

    fn add_partitions(&mut self, files: &TextFiles, chunk: &Chunk) {
        for (name, value) in chunk.partitions() {
            let column = self.find_or_add(name);
            self.add_value(files, column, value);
        }
    }

    fn add_value(&mut self, files: &TextFiles, column: usize, value: Option<&str>) {
        if let Some(text) = value {
            let (_, known) = &mut self.0[column];
            *known = files.formats.infer_cell(known, text);
        }
    }
}

impl TextFiles {
    /// Adds the columns of the first `count` files to the options.
    pub(in crate::sources::files) async fn infer(
        &self,
        options: &mut FileOptions,
        count: usize,
        inference: Inference,
    ) -> Result<()> {
        let found = self.columns(count).await?;
        let known = options.columns.len();
        for (name, data_type) in &found {
            let is_rescued = options.rescued.as_ref() == Some(name);
            match (options.position(name), data_type) {
                (Some(position), _) => {
                    let (column, type_name) = &mut options.columns[position];
                    let column_type = grown(&parse_sql_type(type_name)?, data_type);
                    *type_name = sql_type_name(&column_type)?;
                    if !self.is_csv(0)
                        && (column.as_str() != name.as_str()
                            || lacks_fields(&column_type, data_type))
                    {
                        self.warn_of_other_case(column);
                    }
                }
                // A later batch with a value determines the type.
                (None, DataType::Null) if inference == Inference::Later => {}
                (None, _) if is_rescued => {}
                (None, DataType::Null) => options.columns.push((name.clone(), "string".to_owned())),
                (None, _) => options
                    .columns
                    .push((name.clone(), sql_type_name(data_type)?)),
            }
        }
        options.check_new_columns(known, inference)?;
        if options.columns.is_empty() {
            let message = "the files have no values to infer columns from";
            return Err(Error::new(Code::NotFound, message).with_hint("specify schema => '...'"));
        }
        if inference != Inference::Later {
            // Hinted columns take their places in the files.
            let place = |name: &str| {
                found
                    .iter()
                    .position(|(other, _)| other.eq_ignore_ascii_case(name))
            };
            options
                .columns
                .sort_by_cached_key(|(name, _)| place(name).unwrap_or(usize::MAX));
        }
        Ok(())
    }

    /// JSON names are case-sensitive, but a table cannot have both spellings.
    fn warn_of_other_case(&self, column: &str) {
        let message = "some records spell its name or a field's in another case, and those values are NULL; \
            rescuedDataColumn keeps them";
        let warning = Warning::new(WarningCode::MalformedRecords, message).in_column(column);
        self.decoder.files.warnings.add_once(warning);
    }

    async fn columns(&self, count: usize) -> Result<Vec<(String, DataType)>> {
        let mut csv = Columns::default();
        let mut json = JsonColumns::new(
            self.options
                .infers_json_timestamps
                .then(|| self.formats.clone()),
        );
        let mut partitions = Columns::default();
        for file in 0..count {
            let is_csv = self.is_csv(file);
            let needs_values = !(is_csv && self.options.infers_strings);
            let mut layout = Vec::new();
            for chunk in self.open(file)? {
                // Reading never waits, so this is where a deadline can end it.
                tokio::task::yield_now().await;
                let chunk = chunk?;
                partitions.add_partitions(self, &chunk);
                chunk.visit_text(|_, record| {
                    match record {
                        Ok(cells) if is_csv => csv.add_cells(self, &mut layout, cells),
                        Ok([Some(text)]) => json.add(text),
                        // It is reported when it is read.
                        _ => {}
                    }
                    Ok(needs_values || layout.is_empty())
                })?;
                if !needs_values {
                    break;
                }
            }
        }
        let mut columns = csv.0;
        columns.extend(json.finish());
        if self.options.infers_strings {
            columns
                .iter_mut()
                .for_each(|(_, data_type)| *data_type = DataType::Utf8);
        }
        columns.extend(partitions.0);
        Ok(columns)
    }
}

/// A known type with the struct fields that only `found` has.
fn grown(known: &DataType, found: &DataType) -> DataType {
    match (known, found) {
        (DataType::List(known), DataType::List(found)) => {
            list_of(grown(known.data_type(), found.data_type()))
        }
        (DataType::Struct(known), DataType::Struct(found)) => {
            let mut fields: Vec<Field> = known.iter().map(|field| field.as_ref().clone()).collect();
            for new in found {
                match fields
                    .iter_mut()
                    .find(|field| field.name().eq_ignore_ascii_case(new.name()))
                {
                    Some(field) => field.set_data_type(grown(field.data_type(), new.data_type())),
                    None => fields.push(new.as_ref().clone()),
                }
            }
            DataType::Struct(fields.into())
        }
        _ => known.clone(),
    }
}

/// Whether `found` has a struct field whose exact name is not in the known type.
fn lacks_fields(known: &DataType, found: &DataType) -> bool {
    match (known, found) {
        (DataType::List(known), DataType::List(found)) => {
            lacks_fields(known.data_type(), found.data_type())
        }
        (DataType::Struct(known), DataType::Struct(found)) => found.iter().any(|new| {
            known
                .find(new.name())
                .is_none_or(|(_, field)| lacks_fields(field.data_type(), new.data_type()))
        }),
        _ => false,
    }
}
