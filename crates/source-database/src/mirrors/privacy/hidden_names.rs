//! Checks the settings that name hidden columns against a source, and chooses row ids that reveal none of them.

use tidegate_capture::{Layout, RowIds};
use tidegate_change::spec::{Hiding, Mask, ResolvedSpec};
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::format::Feature;
use tidegate_stream::spec::{Target, invalid};

use super::MirrorSession;
use crate::identity::Followed;
use crate::progress::HasDatabase;
use crate::rows::renamed;

/// Whether SQL text has a name as a whole word.
pub(super) fn mentions(sql: &str, name: &str) -> bool {
    let sql = sql.to_lowercase();
    let is_part = |character: char| character.is_alphanumeric() || character == '_';
    sql.match_indices(&name.to_lowercase()).any(|(at, word)| {
        !sql[..at].ends_with(is_part) && !sql[at + word.len()..].starts_with(is_part)
    })
}

fn has_field(layout: &Layout, name: &str) -> bool {
    layout
        .fields
        .iter()
        .any(|field| field.name().eq_ignore_ascii_case(name))
}

/// The query of a `transform` that is more than a filter.
pub(super) fn query_of(target: &Target) -> Option<&str> {
    target
        .transform
        .as_deref()
        .filter(|_| target.filter.is_none())
}

impl MirrorSession {
    /// Fails if a copy would store values that the settings are meant to hide.
    pub(super) async fn check_hidden_names(
        &self,
        table: &str,
        layout: &Layout,
        followed: &Followed,
    ) -> Result<()> {
        let Some(target) = self.target(table) else {
            return Ok(());
        };
        if let Some(sql) = query_of(target)
            && let Some(name) = followed.columns.keys().find(|name| mentions(sql, name))
            && !has_field(&self.received(table, layout).await?, name)
        {
            let message =
                format!("transform: it reads column {name}, which was hidden under a former name");
            return Err(invalid(message)
                .with_hint("select the column under its own name, or remove it from the query"));
        }
        if self.stored(table).is_some() {
            return Ok(());
        }
        let settings = target.settings()?;
        if target.layers.required.is_empty() {
            return Ok(());
        }
        let received = match self.is_merged(table) {
            true => self.members(table)?.1.clone(),
            false => self.received(table, layout).await?,
        };
        let mut known = Vec::from_iter(received.fields.iter().map(|field| field.name().as_str()));
        known.extend(
            received
                .fields
                .iter()
                .map(|field| renamed(&settings, field.name())),
        );
        known.extend(
            settings
                .source
                .metadata_columns
                .values()
                .map(String::as_str),
        );
        if let Some(identity) = self
            .checkpoint
            .database()
            .identities(self.is_polled(table))
            .get(&layout.source)
        {
            // A query that does not read a column cannot return it under another name.
            let is_unread = |name: &&str| query_of(target).is_none_or(|sql| !mentions(sql, name));
            known.extend(
                identity
                    .columns
                    .iter()
                    .map(|column| column.0.as_str())
                    .filter(is_unread),
            );
            let histories = identity.histories.values();
            known.extend(
                histories
                    .flat_map(|history| &history.former_names)
                    .map(String::as_str),
            );
        }
        let mut required = target.layers.required.iter();
        let Some(name) =
            required.find(|name| !known.iter().any(|known| known.eq_ignore_ascii_case(name)))
        else {
            return Ok(());
        };
        let place =
            query_of(target).map_or(layout.source.as_str(), |_| "the result of the transform");
        let message = format!(
            "`mask` or `except_column_list` names the column {name}, which {place} does not have"
        );
        Err(Error::new(Code::UnknownColumn, message)
            .with_hint("correct or remove the name; only `defaults` and entries with a wildcard may name absent columns")
            .suggesting(name, known.iter().copied()))
    }

    /// The ids for the rows of a source without a key.
    ///
    /// A logged delete removes any row with its hash. So the hash must cover each hidden column that affects a stored
    /// row, which requires the secret, and it omits the others.
    pub(super) async fn choose_row_ids(&self, table: &str, layout: &Layout) -> Result<RowIds> {
        let mut stored: ResolvedSpec = self.host.sink.resolved(table).await?;
        // A table that a copy replaces has its former spec until then.
        self.followed(table).apply_to(&mut stored.spec);
        let Some(target) = self.target(table) else {
            return Ok(RowIds::default());
        };
        let hidden = stored.hidden();
        let spec = &stored.spec;
        let selected = target.settings()?.column_list.unwrap_or_default();
        let rules = spec.expectations.iter().map(|rule| &rule.expect);
        let conditions =
            Vec::from_iter(rules.chain(target.filter.as_ref().or(target.transform.as_ref())));
        let mut omitted = Vec::new();
        let mut keyed = None;
        for (position, field) in layout.source_fields().iter().enumerate() {
            let name = renamed(spec, field.name());
            let is_read = conditions
                .iter()
                .any(|sql| mentions(sql, name) || mentions(sql, field.name()));
            let is_newly_selected =
                selected.iter().any(|listed| listed == name) && !spec.was_excluded(name);
            let hiding = match hidden.get(name) {
                Some(Hiding::Excluded) if is_newly_selected => {
                    spec.mask.get(name).copied().map(Hiding::Masked)
                }
                hiding => hiding,
            };
            // A query may return a column under a hidden name.
            let may_be_hidden = query_of(target).is_some() && spec.hides_columns();
            match hiding {
                Some(Hiding::Masked(Mask::Hash)) => keyed = Some(name),
                None if !may_be_hidden => {}
                None | Some(_) if target.poll.is_some() && spec.mask_secret.is_none() => {
                    omitted.push(position);
                }
                Some(_) if !is_read => omitted.push(position),
                None | Some(_) => keyed = Some(name),
            }
        }
        // A node of an older release may take over, and would not find the rows of logged deletes.
        let is_supported =
            target.poll.is_some() || Feature::HIDING.is_in(self.host.sink.local_state().protocol);
        if !is_supported && (keyed.is_some() || !omitted.is_empty()) {
            return Ok(RowIds::revealing());
        }
        if let Some(name) = keyed.filter(|_| spec.mask_secret.is_none()) {
            let message = format!(
                "the source has no key, and a filter, transform or expectation may read hidden values of column {name}, so \
                 row ids would reveal them"
            );
            return Err(invalid(message)
                .with_hint("set `mask_secret` to env:NAME or file:PATH, or set `keys`"));
        }
        RowIds::new(
            omitted,
            spec.mask_secret.clone().filter(|_| keyed.is_some()),
        )
    }
}
