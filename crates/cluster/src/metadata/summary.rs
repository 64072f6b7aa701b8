//! What a list of tables needs from each spec, so that listing them reads no log.

use std::ops::Not;

use serde::{Deserialize, Serialize};
use tidegate_change::TableSpec;

/// Facts about the spec of a table's latest version. The log remains authoritative, and is read where they are missing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct SpecSummary {
    /// Whether the table stores the query of a view.
    #[serde(skip_serializing_if = "Not::not")]
    pub has_query: bool,
    /// Whether that query defines a streaming table.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_streaming: bool,
    /// Whether it has a comment.
    #[serde(skip_serializing_if = "Not::not")]
    pub has_comment: bool,
    /// Whether SQL omits it from lists.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_private: bool,
    /// Whether its spec names its location.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_external: bool,
}

impl SpecSummary {
    /// The property that holds a view's query.
    pub const QUERY: &str = "view.definition";
    /// The property that holds a table's comment.
    pub const COMMENT: &str = "comment";
    /// The property that marks a private table.
    pub const PRIVATE: &str = "table.private";

    /// Summarizes a spec.
    #[must_use]
    pub fn from_spec(spec: &TableSpec) -> Self {
        let query = spec.properties.get(Self::QUERY);
        let view = query.and_then(|text| serde_json::from_str::<serde_json::Value>(text).ok());
        Self {
            has_query: query.is_some(),
            is_streaming: view.is_some_and(|view| view["is_streaming"].as_bool() == Some(true)),
            has_comment: spec.properties.contains_key(Self::COMMENT),
            is_private: spec.properties.contains_key(Self::PRIVATE),
            is_external: spec.location.is_some(),
        }
    }
}
