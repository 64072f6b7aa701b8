//! Rows by their primary key.

use arrow::array::RecordBatch;
use tidegate_change::{ReadConsistency, Result, TableVersion, Warning};
use tidegate_rpc::batch::version_from;
use tidegate_rpc::v1::table_service_client::TableServiceClient;
use tidegate_rpc::warning::convert_warnings;
use tidegate_rpc::{ipc, v1};

use crate::client::{ANSWER_BYTES_MAX, Client};
use crate::repeat::Repeat;

/// What [`Client::get_rows`] reads.
#[derive(Clone, Debug, Default)]
pub struct GetRowsOptions {
    /// The columns, in order. All if empty.
    pub columns: Vec<String>,
    /// The call is retried until the table has this version.
    pub min_version: TableVersion,
    /// Which version of a mirrored table is read.
    pub consistency: ReadConsistency,
}

/// The result of [`Client::get_rows`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct KeyRows {
    /// The version that was read.
    pub version: TableVersion,
    /// The rows of the keys that were found, in the order of the request.
    pub rows: RecordBatch,
    /// The other keys, as they were given.
    pub missing_keys: Vec<String>,
    /// Why the rows may not have the requested consistency.
    pub warnings: Vec<Warning>,
}

impl Client {
    /// The rows of up to 10,000 keys. Each key is JSON, such as `7`, `"eu"` or `{"region": "eu", "id": 7}`.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `UNKNOWN_COLUMN`, `INVALID_ARGUMENT` for an invalid key or too many, or a storage error.
    pub async fn get_rows(
        &self,
        table: &str,
        keys: &[impl AsRef<str>],
        options: &GetRowsOptions,
    ) -> Result<KeyRows> {
        let message = v1::GetRowsRequest {
            table: table.to_owned(),
            keys: keys.iter().map(|key| key.as_ref().to_owned()).collect(),
            columns: options.columns.clone(),
            min_version: options.min_version.0.try_into().unwrap_or(i64::MAX),
            consistency: options.consistency.name().to_owned(),
            as_arrow: true,
        };
        let response = self.call(Repeat::Always, |channel| {
            let request = self.request(message.clone());
            let mut service =
                TableServiceClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
            async move { service.get_rows(request).await }
        });
        let response = response.await?.into_inner();
        Ok(KeyRows {
            version: version_from(response.version)?,
            rows: ipc::decode(&response.arrow_rows)?,
            missing_keys: response.missing_keys,
            warnings: convert_warnings(response.warnings),
        })
    }
}
