//! Gives the retry of a script the variables that its skipped writes have used.
//!
//! Suppose that a script sets `high` to the greatest id, copies the rows up to it, and fails. Its retry sets `high` again, to a
//! greater value, and skips the copy. If it then stored that value as its watermark, the rows in between would be lost. The job
//! of each write therefore keeps the variables, and skipping the write restores them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidegate_change::{Code, Digest, Error, Result};
use tidegate_cluster::format::Feature;
use tidegate_engine::privacy::SealedValues;

use crate::context::Context;
use crate::delegation::{from_json, to_json};

/// The variables of a session when it ran a write.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct KeptVariables {
    /// All of them, until an erasure discards them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) sealed: Option<SealedValues>,
    /// A keyed digest of the statement and of those that it may use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) used: Option<Digest>,
}

/// None unless a statement or a temporary view names a variable.
async fn digest_of_used(context: &Context, sql: &str) -> Result<Option<Digest>> {
    let session = &context.session;
    let texts = session
        .views
        .values()
        .map(|view| view.sql.as_str())
        .chain([sql]);
    let words = texts.flat_map(|text| text.split(|c: char| !c.is_alphanumeric() && c != '_'));
    let words = BTreeSet::from_iter(words.map(str::to_ascii_lowercase));
    let used = BTreeMap::from_iter(
        session
            .variables
            .iter()
            .filter(|(name, _)| words.contains(*name)),
    );
    if used.is_empty() {
        return Ok(None);
    }
    let keys = context.engine.host.writer().await?.metadata_keys().await?;
    Ok(Some(
        keys.stored(Digest::of(to_json(&(sql, used))?.as_bytes())),
    ))
}

impl KeptVariables {
    /// Those with which a statement is about to run.
    pub(super) async fn of(context: &Context, sql: &str) -> Result<Self> {
        if context.session.variables.is_empty() {
            return Ok(Self::default());
        }
        let tables = context.engine.host.writer().await?;
        // An older node would not discard them.
        if !Feature::RERUNS.is_in(tables.member().protocol()) {
            return Ok(Self::default());
        }
        Ok(Self {
            sealed: Some(SealedValues::new(&tables, to_json(&context.session.variables)?).await?),
            used: digest_of_used(context, sql).await?,
        })
    }

    /// Gives them to the session that skips the statement.
    pub(super) async fn restore(&self, context: &mut Context, sql: &str) -> Result<()> {
        if let Some(sealed) = &self.sealed
            && let Some(text) = sealed.open(&*context.engine.host.writer().await?).await?
        {
            context
                .session
                .variables
                .extend(from_json::<BTreeMap<_, _>>(&text)?);
        } else if self.used.is_some() && self.used != digest_of_used(context, sql).await? {
            let message = "an earlier try ran this statement with other values of its variables, which are no longer known";
            return Err(Error::new(Code::BatchContentMismatch, message)
                .with_hint("set the variables to the values of that try, or run only the remaining statements under a new retry id"));
        }
        Ok(())
    }
}
