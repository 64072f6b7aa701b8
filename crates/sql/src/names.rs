//! The names of settings and columns that error hints mention.

pub(crate) const ANSI: &str = "spark.sql.ansi.enabled";
pub(crate) const DOUBLE_QUOTES: &str = "spark.sql.ansi.doubleQuotedIdentifiers";
pub(crate) const FILE_RULES: &str = "tidegate.fileRules";
/// The default name of the column for values that fit no other.
pub(crate) const RESCUED_DATA: &str = "_rescued_data";
