//! Source formats and their capabilities.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The layout of a change event, independent of the file format that carries it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum SourceFormat {
    /// Plain rows; the spec names the sequence and the delete condition.
    #[default]
    #[serde(rename = "flat")]
    Flat,
    /// Debezium envelopes.
    #[serde(rename = "debezium")]
    Debezium,
    /// Debezium events flattened by `ExtractNewRecordState`.
    #[serde(rename = "debezium-flat")]
    DebeziumFlat,
    /// AWS DMS full-load and change files.
    #[serde(rename = "dms")]
    Dms,
    /// JSON objects with an operation, a timestamp, and the row before and after.
    #[serde(rename = "envelope")]
    Envelope,
    /// Maxwell's JSON.
    #[serde(rename = "maxwell")]
    Maxwell,
    /// Canal's flat JSON messages.
    #[serde(rename = "canal")]
    Canal,
    /// Oracle GoldenGate JSON.
    #[serde(rename = "goldengate")]
    GoldenGate,
    /// Rows of SQL Server change tables.
    #[serde(rename = "sqlserver-cdc")]
    SqlServerCdc,
    /// The change feed of a Delta table.
    #[serde(rename = "delta")]
    Delta,
    /// Changes that a pipeline captures from PostgreSQL or MySQL.
    #[serde(rename = "database")]
    Postgres,
}

impl SourceFormat {
    /// Whether the format itself supplies each event's operation and position.
    #[must_use]
    pub fn has_envelope(self) -> bool {
        match self {
            Self::Flat => false,
            Self::Debezium
            | Self::DebeziumFlat
            | Self::Dms
            | Self::Envelope
            | Self::Maxwell
            | Self::Canal
            | Self::GoldenGate
            | Self::SqlServerCdc
            | Self::Delta
            | Self::Postgres => true,
        }
    }
}

impl fmt::Display for SourceFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
