//! Positions in a database's log.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use tidegate_change::{Error, Result};

use crate::Dialect;

/// A log sequence number: it counts bytes in PostgreSQL, whose notation it uses, and transactions in MySQL. It is
/// signed, like the positions that tables store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Lsn(pub i64);

impl Lsn {
    /// The distance from an earlier position to this one; 0 if it is not earlier.
    #[must_use]
    pub fn since(self, earlier: Self) -> u64 {
        u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(0)
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 & 0xffff_ffff)
    }
}

impl FromStr for Lsn {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let part = |digits| u32::from_str_radix(digits, 16).ok().map(i64::from);
        let halves = text.split_once('/');
        let value = halves.and_then(|(high, low)| part(high)?.checked_mul(1 << 32).zip(part(low)));
        let value = value.map(|(high, low)| Self(high | low));
        value.ok_or_else(|| Dialect::Postgres.malformed("log position"))
    }
}
