//! Which versions of mirrored tables a read sees.

use std::str::FromStr;

use crate::{Code, Error, Result};

/// The choice of `tidegate.readConsistency`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadConsistency {
    /// The latest version of each table.
    #[default]
    Table,
    /// All tables of a mirror as of one transaction of its database.
    Transaction,
    /// The same, and that transaction is not earlier than any that committed before the read.
    Current,
}

impl ReadConsistency {
    /// The header that stands for the setting in a call without a session.
    pub const HEADER: &str = "tidegate-read-consistency";

    /// The name that users write.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Table => "table",
            Self::Transaction => "transaction",
            Self::Current => "current",
        }
    }
}

impl FromStr for ReadConsistency {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let mut all = [Self::Table, Self::Transaction, Self::Current].into_iter();
        all.find(|own| own.name().eq_ignore_ascii_case(text))
            .ok_or_else(|| {
                let message = format!(
                    "read consistency: expected table, transaction or current, found {text:?}"
                );
                Error::new(Code::InvalidArgument, message)
            })
    }
}
