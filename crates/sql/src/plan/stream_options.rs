//! The options in `STREAM table WITH (...)`. Pure.

use datafusion::sql::sqlparser::ast::Expr;
use tidegate_change::Result;

use crate::error::unsupported;

/// Options that change no row. With the first two, an update or a delete in the table is still an error.
const WITHOUT_EFFECT: [&str; 7] = [
    "ignorechanges",
    "ignoredeletes",
    "maxbytespertrigger",
    "maxfilespertrigger",
    "mergeschema",
    "schematrackinglocation",
    "witheventtimeorder",
];

/// How a table is streamed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StreamOptions {
    pub(crate) is_feed: bool,
    /// The first version to read, instead of the table's rows.
    pub(crate) start: Option<i64>,
    /// Whether versions that update or delete rows are left out. A feed ignores this.
    pub(crate) skips_changes: bool,
}

impl StreamOptions {
    pub(super) fn parse(options: &[Expr]) -> Result<Self> {
        let mut parsed = Self::default();
        for option in options {
            let text = option.to_string().replace(['\'', '`'], "").to_lowercase();
            let (name, value) = text.split_once(" = ").unwrap_or((&text, "true"));
            match (name, value.parse(), value.parse()) {
                ("readchangefeed", Ok(flag), _) => parsed.is_feed = flag,
                ("skipchangecommits", Ok(flag), _) => parsed.skips_changes = flag,
                ("startingversion", _, Ok(version @ 0..)) => parsed.start = Some(version),
                _ if WITHOUT_EFFECT.contains(&name) => {}
                _ => return Err(unsupported(&format!("stream option {option}"))),
            }
        }
        Ok(parsed)
    }
}
