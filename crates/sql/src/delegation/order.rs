//! The JSON that a node and its delegate exchange.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidegate_change::{Digest, Error, Result, SecretPlace, Warning};
use tidegate_cluster::metadata::Epoch;
use tidegate_engine::access::DelegatedCaller;

use crate::session::Session;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct DelegatedOrder {
    pub(crate) work: DelegatedWork,
    /// The delegate's epoch, as far as the sender knows it. A write runs only under this one.
    pub(crate) epoch: Option<Epoch>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DelegatedWork {
    Statement(Box<DelegatedStatement>),
    /// The triggered refresh of a view at these versions of its inputs, by table id.
    Refresh {
        view: String,
        versions: BTreeMap<String, u64>,
        is_slow: bool,
    },
}

/// One statement of a client's script.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct DelegatedStatement {
    pub(crate) caller: DelegatedCaller,
    /// Its text, with the session's parameters substituted.
    pub(crate) sql: String,
    pub(crate) line_offset: u64,
    /// Its position in the script, which is part of its batch id.
    pub(crate) number: usize,
    pub(crate) session: Session,
    pub(crate) consistency: Option<String>,
    pub(crate) skips_wait: bool,
    pub(crate) timeout: Option<Duration>,
    /// The id and the digest of the script.
    pub(crate) retry_key: Option<(String, Digest)>,
    /// The `work` of its job, which shows whether it must stop.
    pub(crate) job_work: Option<String>,
    /// The secret with which the written table hashes its masked columns.
    pub(crate) secret: Option<SecretPlace>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OrderReport {
    /// Nothing was done, because the delegate has this other epoch.
    OtherEpoch(Epoch),
    /// Nothing was done, because the delegate lacks the secret.
    Unsuitable,
    /// The rows follow.
    Started {
        message: Option<String>,
        session: Option<String>,
    },
    /// All rows were sent.
    Ended(Vec<Warning>),
}

pub(crate) fn to_json(value: &impl Serialize) -> Result<String> {
    serde_json::to_string(value)
        .map_err(|e| Error::internal("failed to encode a message for another node").with_source(e))
}

pub(crate) fn from_json<T: DeserializeOwned>(text: &str) -> Result<T> {
    serde_json::from_str(text)
        .map_err(|e| Error::internal("another node sent an invalid message").with_source(e))
}
