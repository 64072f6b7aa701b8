//! The result of a statement.

use std::sync::Arc;

use arrow::array::{RecordBatch, StringArray};
use arrow::datatypes::{DataType, Field, Schema};
use futures::StreamExt;
use serde_json::Value;
use tidegate_change::{Error, ExpectationReport, Result, json};
use tidegate_query::Rows;

use crate::error::from_arrow;
use crate::warnings::StatementWarnings;

/// The result of a statement.
#[derive(Debug)]
pub struct Outcome {
    /// The rows of a query, or a summary of any other statement.
    pub rows: Rows,
    /// What the statement did; None for a query.
    pub message: Option<String>,
    /// The session to run the next statement in.
    pub session: Option<String>,
    /// The warnings of a query. Those of other statements are in `message`.
    pub warnings: StatementWarnings,
}

impl Outcome {
    pub(crate) fn query(rows: Rows) -> Self {
        Self {
            rows,
            message: None,
            warnings: StatementWarnings::default(),
            session: None,
        }
    }

    pub(crate) fn summary(rows: Rows, message: String) -> Self {
        Self {
            rows,
            message: Some(message),
            warnings: StatementWarnings::default(),
            session: None,
        }
    }

    /// Adds lines to the message of a statement that is not a query.
    pub(crate) fn with_notes(mut self, notes: Vec<String>) -> Self {
        if let Some(message) = &mut self.message {
            message.extend(notes.iter().flat_map(|note| ["\n", note]));
        }
        self
    }

    /// Adds a last column with this text in every row.
    pub(crate) fn with_column(mut self, name: &str, text: Option<String>) -> Self {
        let mut fields = self.rows.schema().fields().to_vec();
        fields.push(Arc::new(Field::new(name, DataType::Utf8, true)));
        let schema = Arc::new(Schema::new(fields));
        let extended = Arc::clone(&schema);
        let batches = self.rows.into_stream().map(move |batch| {
            let (_, mut columns, rows) = batch?.into_parts();
            columns.push(Arc::new(StringArray::from(vec![text.as_deref(); rows])));
            RecordBatch::try_new(Arc::clone(&extended), columns).map_err(from_arrow)
        });
        self.rows = Rows::new(schema, batches);
        self
    }

    pub(crate) fn with_warnings(mut self, warnings: &StatementWarnings) -> Self {
        let Some(message) = &self.message else {
            self.warnings = warnings.clone();
            return self;
        };
        // A flow's batch can have found the same.
        let mut notes: Vec<_> = warnings.all().iter().map(ToString::to_string).collect();
        notes.retain(|note| !message.contains(note.as_str()));
        self.with_notes(notes)
    }

    pub(crate) fn status(message: String) -> Result<Self> {
        let rows = rows_of(
            &[("result", DataType::Utf8)],
            &[serde_json::json!([message])],
        )?;
        Ok(Self::summary(rows, message))
    }
}

/// One line for each expectation.
pub(crate) fn expectation_notes(report: &ExpectationReport) -> Vec<String> {
    let rules = report.iter();
    let notes = rules.map(|(rule, own)| {
        format!(
            "expectation {rule}: {} passed, {} failed",
            own.passed, own.failed
        )
    });
    notes.collect()
}

/// A small result; each row is a JSON array.
pub(crate) fn rows_of(columns: &[(&str, DataType)], rows: &[Value]) -> Result<Rows> {
    let (mut fields, mut arrays) = (Vec::new(), Vec::new());
    for (position, (name, data_type)) in columns.iter().enumerate() {
        let values: Vec<_> = rows.iter().map(|row| row.get(position)).collect();
        let array = json::array(data_type, &values);
        arrays.push(
            array.map_err(|_| Error::internal(format!("invalid value in result column {name}")))?,
        );
        fields.push(Field::new(*name, data_type.clone(), true));
    }
    RecordBatch::try_new(Arc::new(Schema::new(fields)), arrays)
        .map(single)
        .map_err(from_arrow)
}

pub(crate) fn single(batch: RecordBatch) -> Rows {
    Rows::new(batch.schema(), futures::stream::iter([Ok(batch)]))
}
