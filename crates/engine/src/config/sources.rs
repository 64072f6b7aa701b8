//! The locations that a node may read from or export to.

use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Places whose files batches may name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Sources {
    /// Local directories.
    pub directories: Vec<PathBuf>,
    /// Object store prefixes, such as `s3://bucket/landing`.
    pub prefixes: Vec<String>,
}
