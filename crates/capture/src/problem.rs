//! Missing settings and grants, each with the SQL that fixes it.

use std::collections::BTreeSet;

use tidegate_change::quoting::printable;
use tidegate_change::{Code, Error, Result, StopRemedy};

/// Problems that an error spells out; the SQL covers all.
const LISTED_MAX: usize = 12;

/// Something that prevents mirroring.
#[derive(Debug)]
pub struct Problem {
    message: String,
    fix: String,
}

impl Problem {
    /// The problem, if its condition `holds`. Its `fix` is a script that may be empty.
    pub fn when(holds: bool, message: impl Into<String>, fix: impl Into<String>) -> Option<Self> {
        holds.then(|| Self {
            message: message.into(),
            fix: fix.into(),
        })
    }

    /// A further statement in the fix of other problems.
    #[must_use]
    pub fn step(fix: String) -> Self {
        Self {
            message: String::new(),
            fix,
        }
    }

    /// Fails with all problems at once.
    ///
    /// # Errors
    /// `SOURCE_NOT_READY` if there is any.
    pub fn check(problems: &[Self]) -> Result<()> {
        if problems.is_empty() {
            return Ok(());
        }
        let mut messages = distinct(problems.iter().map(|problem| problem.message.as_str()));
        let fixes = distinct(problems.iter().map(|problem| problem.fix.as_str()));
        let more = messages.len().saturating_sub(LISTED_MAX);
        messages.truncate(LISTED_MAX);
        messages.extend((more > 0).then(|| format!("and {more} more")));
        let error = Error::new(Code::SourceNotReady, printable(&messages.join("; ")));
        if fixes.is_empty() {
            return Err(error);
        }
        let sql = fixes.join("\n");
        let hint = format!("run as an administrator:\n{sql}");
        Err(error
            .with_hint(hint)
            .with_remedy(StopRemedy::RunSql { sql }))
    }
}

/// The texts that are not empty, in order and without repeats.
fn distinct<'a>(texts: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    texts
        .filter(|text| !text.is_empty() && seen.insert(*text))
        .map(str::to_owned)
        .collect()
}
