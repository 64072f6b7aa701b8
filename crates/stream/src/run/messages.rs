//! Reports as gRPC messages, and back.

use tidegate_change::{Error, Result, StopRemedy};
use tidegate_rpc::batch::{result_from, result_message};
use tidegate_rpc::v1;

use crate::run::{Failure, Report, TableReport};

impl From<Failure> for v1::BatchError {
    fn from(failure: Failure) -> Self {
        Self {
            code: failure.code,
            message: failure.message,
            hint: failure.hint,
            causes: Vec::new(),
            remedy: failure.remedy.as_ref().map(StopRemedy::to_json),
        }
    }
}

impl From<v1::BatchError> for Failure {
    fn from(error: v1::BatchError) -> Self {
        Self {
            code: error.code,
            message: error.message,
            hint: error.hint,
            remedy: error.remedy.as_deref().and_then(StopRemedy::from_json),
        }
    }
}

impl From<Report> for v1::RunPipelineResponse {
    fn from(report: Report) -> Self {
        let table = |table: TableReport| v1::PipelineTableResult {
            result: Some(result_message(&table.result)),
            table: table.result.table,
            batch_id: table.result.batch_id.0,
            batches_count: table.batches,
            error: table.error.map(Into::into),
            state: table.state,
        };
        Self {
            tables: report.tables.into_iter().map(table).collect(),
            error: report.error.map(Into::into),
        }
    }
}

impl TryFrom<v1::RunPipelineResponse> for Report {
    type Error = Error;

    fn try_from(response: v1::RunPipelineResponse) -> Result<Self> {
        let table = |table: v1::PipelineTableResult| {
            Ok(TableReport {
                result: result_from(
                    &table.table,
                    &table.batch_id,
                    table.result.unwrap_or_default(),
                )?,
                batches: table.batches_count,
                error: table.error.map(Into::into),
                state: table.state,
            })
        };
        Ok(Self {
            tables: response
                .tables
                .into_iter()
                .map(table)
                .collect::<Result<_>>()?,
            error: response.error.map(Into::into),
        })
    }
}
