//! `GetRows`.

use serde_json::Value;
use tidegate_change::{Code, Error, ReadConsistency, Result, TableVersion, Warning};
use tidegate_engine::reader::require_version;
use tidegate_query::Scan;
use tidegate_rpc::status::status_of;
use tidegate_rpc::warning::convert_warnings;
use tidegate_rpc::{ipc, v1};
use tonic::{Request, Response, Status};

use super::TableApi;
use crate::extension::mirrors::consistency_header;
use crate::services::rows::objects;
use crate::transport::deadline;

impl TableApi {
    pub(super) async fn get_rows(
        &self,
        request: Request<v1::GetRowsRequest>,
    ) -> Result<Response<v1::GetRowsResponse>, Status> {
        let answer = deadline::bounded(request.metadata(), Box::pin(self.look_up(&request))).await;
        answer.map(Response::new).map_err(|e| status_of(&e))
    }

    async fn look_up(&self, request: &Request<v1::GetRowsRequest>) -> Result<v1::GetRowsResponse> {
        let asked = request.get_ref();
        let keys = parse_keys(&asked.keys)?;
        let (scan, warnings) = self.version_for(request).await?;
        require_version(&asked.table, scan.snapshot.version, asked.min_version)?;

        let columns = Some(asked.columns.as_slice()).filter(|columns| !columns.is_empty());
        let found = scan.get_rows(&keys, columns).await;
        let found = found.map_err(|e| e.context(format!("table {}", asked.table)))?;
        let missing = found
            .missing
            .iter()
            .filter_map(|at| asked.keys.get(*at as usize));
        let mut response = v1::GetRowsResponse {
            version: found.version.0.cast_signed(),
            missing_keys: missing.cloned().collect(),
            warnings: convert_warnings(warnings),
            ..v1::GetRowsResponse::default()
        };
        match asked.as_arrow {
            true => response.arrow_rows = ipc::encode(&found.rows)?,
            false => response.rows = objects(&found.rows)?,
        }
        Ok(response)
    }

    async fn version_for(
        &self,
        request: &Request<v1::GetRowsRequest>,
    ) -> Result<(Scan, Vec<Warning>)> {
        let asked = request.get_ref();
        let consistency = match asked.consistency.as_str() {
            "" => consistency_header(request.metadata())?.unwrap_or_default(),
            name => name.parse()?,
        };
        if let Some(mirrors) = self
            .mirrors
            .as_ref()
            .filter(|_| consistency != ReadConsistency::Table)
        {
            let limit = self.serving.config.limits.query_timeout.duration();
            let timeout =
                deadline::remaining(request.metadata()).map_or(limit, |own| own.min(limit));
            return mirrors.scan(&asked.table, consistency, timeout).await;
        }
        let reader = self.serving.embedded.current_reader().await?;
        let least = TableVersion(asked.min_version.try_into().unwrap_or(0));
        Ok((
            reader.acknowledged_scan(&asked.table, least).await?,
            Vec::new(),
        ))
    }
}

fn parse_keys(keys: &[String]) -> Result<Vec<Value>> {
    let parse = |(position, text): (usize, &String)| {
        serde_json::from_str(text).map_err(|e| {
            let message = format!("key {} of {}: expected JSON", position + 1, keys.len());
            Error::new(Code::InvalidArgument, message)
                .with_hint("put a string in double quotes")
                .with_source(e)
        })
    };
    keys.iter().enumerate().map(parse).collect()
}
