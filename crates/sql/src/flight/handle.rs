//! The content of Flight SQL's tickets and prepared statement handles.

use std::sync::Arc;

use arrow::array::{RecordBatch, new_null_array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow_flight::decode::FlightRecordBatchStream;
use arrow_flight::error::FlightError;
use arrow_flight::sql::{Any, Command};
use datafusion::common::ScalarValue;
use futures::{TryStreamExt, future};
use prost::Message;
use serde_json::Value;
use tidegate_change::variant::relabel;
use tidegate_change::{Code, Error, ReadConsistency, Result, json, types};
use tidegate_query::Rows;
use tidegate_server::extension::FlightMessages;

use crate::context::Context;
use crate::error::{from_arrow, from_datafusion, unsupported};
use crate::functions::{convert, sql_type, table_type};
use crate::outcome::single;
use crate::script::Step;
use crate::script::run::parse;
use crate::syntax::Fragment;

/// A script and its parameters; without a script, the result of one that has run.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Handle {
    #[prost(string, optional, tag = "1")]
    sql: Option<String>,
    #[prost(message, repeated, tag = "2")]
    columns: Vec<Column>,
    /// What the header of `GetFlightInfo` asked for, because a client need not repeat it with the ticket.
    #[prost(string, optional, tag = "3")]
    consistency: Option<String>,
    /// Whether `GetFlightInfo` has planned the query, and so has made the wait of a current read.
    #[prost(bool, tag = "4")]
    is_planned: bool,
}

/// Values as JSON, whose decoded size is bounded by the size of the handle.
#[derive(Clone, PartialEq, Message)]
struct Column {
    #[prost(string, tag = "1")]
    name: String,
    /// Missing for an untyped NULL.
    #[prost(string, optional, tag = "2")]
    type_name: Option<String>,
    #[prost(string, tag = "3")]
    values: String,
}

fn malformed(error: impl std::fmt::Display) -> Error {
    Error::new(
        Code::InvalidArgument,
        format!("invalid Flight SQL message: {error}"),
    )
}

pub(super) fn command_of(bytes: &[u8]) -> Result<Command> {
    Any::decode(bytes)
        .map_err(malformed)?
        .try_into()
        .map_err(malformed)
}

impl Handle {
    /// The statement of a command; None for a command without one.
    pub(super) fn of(command: &Command) -> Result<Option<Self>> {
        let decode = |bytes: &[u8]| Self::decode(bytes).map(Some).map_err(malformed);
        let (sql, transaction) = match command {
            Command::CommandStatementQuery(own) => (&own.query, &own.transaction_id),
            Command::CommandStatementUpdate(own) => (&own.query, &own.transaction_id),
            Command::ActionCreatePreparedStatementRequest(own) => (&own.query, &own.transaction_id),
            Command::TicketStatementQuery(own) => return decode(&own.statement_handle),
            Command::CommandPreparedStatementQuery(own) => {
                return decode(&own.prepared_statement_handle);
            }
            Command::CommandPreparedStatementUpdate(own) => {
                return decode(&own.prepared_statement_handle);
            }
            _ => return Ok(None),
        };
        match transaction {
            Some(id) if !id.is_empty() => Err(unsupported("a transaction")),
            _ => Ok(Some(Self {
                sql: Some(sql.clone()),
                ..Self::default()
            })),
        }
    }

    pub(super) fn planned_with(self, consistency: Option<ReadConsistency>) -> Self {
        Self {
            consistency: consistency.map(|consistency| consistency.name().to_owned()),
            is_planned: true,
            ..self
        }
    }

    pub(super) fn finished(rows: &RecordBatch) -> Result<Self> {
        let mut columns = Vec::new();
        for (field, column) in rows.schema_ref().fields().iter().zip(rows.columns()) {
            // A client's long strings are not variants.
            let typed = convert(column, &sql_type(column.data_type()), false)
                .and_then(|own| relabel(&own, &table_type(own.data_type())))
                .map_err(from_arrow)?;
            let values = (0..typed.len())
                .map(|row| json::value_at(&typed, row))
                .collect::<Result<Value>>()?;
            let type_name = (!column.data_type().is_null())
                .then(|| types::type_name(typed.data_type()))
                .transpose()?;
            columns.push(Column {
                name: field.name().clone(),
                type_name,
                values: values.to_string(),
            });
        }
        Ok(Self {
            columns,
            ..Self::default()
        })
    }

    fn values(&self) -> Result<RecordBatch> {
        let mut columns = Vec::new();
        for column in &self.columns {
            let data_type = column
                .type_name
                .as_deref()
                .map_or(Ok(DataType::Null), types::parse_type)?;
            let values: Vec<Value> = serde_json::from_str(&column.values).map_err(malformed)?;
            let array = json::array(&data_type, &values.iter().map(Some).collect::<Vec<_>>());
            columns.push((
                &column.name,
                array.map_err(|_| malformed("a value does not match its type"))?,
                true,
            ));
        }
        RecordBatch::try_from_iter_with_nullable(columns).map_err(malformed)
    }

    /// The types of the parameters, if there are any, and the columns of the result unless the script writes.
    pub(super) async fn prepare(
        &self,
        context: Context,
    ) -> Result<(Option<SchemaRef>, Option<SchemaRef>)> {
        let sql = self.sql.as_deref().unwrap_or_default();
        if !Fragment::of(sql)?.has_parameters() {
            return Ok((None, self.preview(context).await?));
        }
        let parameters = Arc::new(super::parameters::schema(&context, sql).await?);
        let fields = parameters.fields().iter();
        let nulls = fields.map(|field| new_null_array(field.data_type(), 1));
        let nulls =
            RecordBatch::try_new(Arc::clone(&parameters), nulls.collect()).map_err(from_arrow)?;
        let trial = Self {
            sql: self.sql.clone(),
            ..Self::finished(&nulls)?
        };
        // A plan may need the real values, and reports its errors once it has them. Until then, any column tells JDBC
        // that the statement returns rows.
        let unknown = || {
            Arc::new(Schema::new(vec![Field::new(
                "result",
                DataType::Null,
                true,
            )]))
        };
        let result = trial
            .preview(context)
            .await
            .unwrap_or_else(|_| Some(unknown()));
        Ok((Some(parameters), result))
    }

    /// As [`Self::describe`], but a current read waits only if it lacks a table or a column. Its execution waits anyway.
    async fn preview(&self, context: Context) -> Result<Option<SchemaRef>> {
        let without_wait = Context {
            skips_wait: true,
            ..context.clone()
        };
        match self.describe(without_wait).await {
            Err(error) if matches!(error.code(), Code::TableNotFound | Code::UnknownColumn) => {
                self.describe(context).await
            }
            described => described,
        }
    }

    /// One handle for each row of parameters, or this one if the client sends none.
    pub(super) async fn bind(
        self,
        messages: FlightMessages,
        bytes_max: usize,
    ) -> Result<Vec<Self>> {
        let messages =
            messages.try_filter(|message| future::ready(!message.data_header.is_empty()));
        let mut batches =
            FlightRecordBatchStream::new_from_flight_data(messages.map_err(FlightError::from));
        let (mut bound, mut bytes) = (Vec::new(), 0);
        while let Some(batch) = batches.try_next().await.map_err(malformed)? {
            for row in 0..batch.num_rows() {
                let handle = Self {
                    sql: self.sql.clone(),
                    ..Self::finished(&batch.slice(row, 1))?
                };
                bytes += handle.encoded_len() + size_of::<Self>();
                if bytes > bytes_max {
                    return Err(Error::new(
                        Code::InvalidArgument,
                        "the parameters exceed limits.flight_message_bytes",
                    ));
                }
                bound.push(handle);
            }
        }
        let has_columns = batches
            .schema()
            .is_some_and(|schema| !schema.fields().is_empty());
        Ok(if has_columns { bound } else { vec![self] })
    }

    async fn script(&self, context: &mut Context) -> Result<Vec<Step>> {
        let script = parse(self.sql.as_deref().unwrap_or_default(), 0).await?;
        if script
            .last()
            .is_some_and(|last| last.located.statement.is_session_only())
        {
            return Err(
                unsupported("keeping USE or a temporary view between Flight SQL calls").with_hint(
                    "send it in one call with the statements that need it, separated by semicolons; for \
                     tidegate.readConsistency, you can also send the header tidegate-read-consistency",
                ),
            );
        }
        let asks_anew =
            self.consistency.is_none() && context.consistency == Some(ReadConsistency::Current);
        context.skips_wait |= self.is_planned && !asks_anew;
        if let Some(name) = &self.consistency {
            context.consistency = Some(name.parse()?);
        }
        if !self.columns.is_empty() {
            let row = Some(self.values()?)
                .filter(|row| row.num_rows() == 1)
                .ok_or_else(|| malformed("expected one row of parameters"))?;
            let values = row
                .columns()
                .iter()
                .map(|column| ScalarValue::try_from_array(column, 0));
            context.parameters = values.collect::<Result<_, _>>().map_err(from_datafusion)?;
        }
        Ok(script)
    }

    /// The columns of the result; None for a script that writes.
    pub(super) async fn describe(&self, mut context: Context) -> Result<Option<SchemaRef>> {
        let script = self.script(&mut context).await?;
        if script.iter().any(|step| step.part.writes) {
            return Ok(None);
        }
        context.plans_only = true;
        Ok(Some(context.run(script).await?.rows.schema().to_owned()))
    }

    pub(super) async fn run(&self, mut context: Context) -> Result<Rows> {
        if self.sql.is_none() {
            return self.values().map(single);
        }
        let script = self.script(&mut context).await?;
        Ok(context.run(script).await?.rows)
    }
}
