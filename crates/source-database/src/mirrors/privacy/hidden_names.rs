//! Checks the settings that name hidden columns against a source, and chooses row ids that reveal none of them.

use tidegate_capture::{Layout, RowIds};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result, SecretPlace};
use tidegate_privacy::identity::{Followed, RowIdInputs, RowSelection, has_word};
use tidegate_privacy::row_ids::RowIdKey;
use tidegate_stream::spec::{Target, invalid};

use crate::mirrors::MirrorSession;
use crate::progress::HasDatabase;
use crate::rows::renamed;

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
            && let Some(name) = followed.columns.keys().find(|name| has_word(sql, name))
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
            let is_unread = |name: &&str| query_of(target).is_none_or(|sql| !has_word(sql, name));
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
    pub(crate) async fn choose_row_ids(&self, table: &str, layout: &Layout) -> Result<RowIds> {
        let mut stored: ResolvedSpec = self.host.sink.resolved(table).await?;
        // A table that a copy replaces has its former spec until then.
        self.followed(table).apply_to(&mut stored.spec);
        let Some(target) = self.target(table) else {
            return Ok(RowIds::default());
        };
        let spec = &stored.spec;
        let selection = RowSelection {
            columns: target.settings()?.column_list.unwrap_or_default(),
            filter: target.filter.as_deref(),
            query: query_of(target),
            is_polled: target.poll.is_some(),
        };
        let fields = layout
            .source_fields()
            .iter()
            .map(|field| field.name().as_str());
        let RowIdInputs { omitted, keyed } = RowIdInputs::choose(&stored, &selection, fields);
        if let Some(name) = keyed.filter(|_| spec.mask_secret.is_none()) {
            let message = format!(
                "the source has no key, and a filter, transform or expectation may read hidden values of column {name}, so \
                 row ids would reveal them"
            );
            return Err(invalid(message)
                .with_hint("set `mask_secret` to env:NAME or file:PATH, or set `keys`"));
        }
        let place = spec.mask_secret.clone().filter(|_| keyed.is_some());
        let secret = place.as_ref().map(SecretPlace::read).transpose()?;
        let key = secret.map(|secret| RowIdKey::new(&secret));
        Ok(RowIds::new(omitted, place.zip(key)))
    }
}
