//! Gives a table the hidden columns and erased keys of its source's former names, before it receives rows.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_apply::{Masks, load_masks};
use tidegate_capture::mirror::{MirrorName, member_name};
use tidegate_capture::{Dialect, Layout};
use tidegate_change::spec::{Hiding, ResolvedSpec};
use tidegate_change::{Result, Warning, WarningCode};
use tidegate_privacy::identity::{self, Age, Followed, Sighting};
use tidegate_stream::source::Listing;
use tidegate_stream::spec::{Target, invalid, is_plain, match_line};

use crate::mirrors::MirrorSession;
use crate::privacy::{self, Findings, describe_layout};
use crate::progress::HasDatabase;
use crate::rows::Stored;
use crate::spec::DatabaseSpec;
use crate::target;

impl MirrorSession {
    pub(crate) fn is_polled(&self, table: &str) -> bool {
        self.target(table)
            .is_some_and(|target| target.poll.is_some())
    }

    /// The spec of a target's table, or else that of its entry.
    pub(crate) async fn resolved_spec(&self, target: &Target) -> Result<ResolvedSpec> {
        if self.stored(&target.name).is_some() && !self.has_missing_files(&target.name) {
            return self.host.sink.resolved(&target.name).await;
        }
        let mut settings = target.settings()?;
        target.layers.add_hiding(&mut settings, None);
        Ok(ResolvedSpec::declared(settings))
    }

    fn findings_of(&self, table: &str) -> &Findings {
        &self.findings[usize::from(self.is_polled(table))]
    }

    pub(crate) fn followed(&self, table: &str) -> Followed {
        self.findings_of(table)
            .followed
            .get(table)
            .cloned()
            .unwrap_or_default()
    }

    pub(crate) async fn postgres_database(
        &mut self,
        connection: &mut tidegate_postgres::Connection,
    ) -> Result<u32> {
        match self.database_id {
            Some(id) => Ok(id),
            None => Ok(*self
                .database_id
                .insert(privacy::postgres_database(connection).await?)),
        }
    }

    pub(crate) fn follow_catalog(&mut self, is_polled: bool, sighting: &Sighting) {
        let spec = &self.session.spec;
        let identities = self
            .session
            .checkpoint
            .database_mut()
            .identities_mut(is_polled);
        identity::follow_catalog(identities, sighting, |source| {
            spec.exclusion(source).is_some()
        });
    }

    /// Reviews the sources after a reading of the catalog. Returns those that must not be followed.
    pub(crate) async fn review_sources(
        &mut self,
        is_polled: bool,
        listing: &mut Listing,
    ) -> Result<BTreeSet<String>> {
        self.rename_history.expire_catalog();
        let session = &mut self.session;
        let mut findings = Findings::default();
        Box::pin(privacy::review(session, is_polled, None, &mut findings)).await?;
        self.findings[usize::from(is_polled)] = findings;
        let mut identities = session.checkpoint.database().identities(is_polled).clone();
        identity::forget_gone(&mut identities, |source| {
            listing.names.contains(source)
                || privacy::has_stored_target(&session.spec, &session.checkpoint, source)
        });
        let withheld = privacy::withhold(&session.spec, &session.checkpoint, &identities, listing);
        *session.checkpoint.database_mut().identities_mut(is_polled) = identities;
        Ok(withheld)
    }

    /// Fails if a column of a source may hold hidden values. A new table is created first, so that the user can decide.
    pub(crate) fn check_identity(&self, table: &str, source: &str) -> Result<()> {
        match self
            .findings_of(table)
            .stops
            .get(&member_name(table, source))
        {
            Some(error) if self.stored(table).is_some() => Err(error.duplicate()),
            _ => Ok(()),
        }
    }

    /// Why a table that follows a source must be copied again. Fails if it must stop.
    pub(crate) fn identity_change(&self, name: &str, source: &str) -> Result<Option<&'static str>> {
        let table = MirrorName::parse(name).table;
        // Its rows cannot change while its files are missing, and it must keep its position.
        if self.has_missing_files(table) {
            return Ok(None);
        }
        self.check_identity(table, source)?;
        let findings = self.findings_of(table);
        let is_displacing = findings.displacing.contains(table)
            && self.prepared.get(table) != findings.followed.get(table);
        Ok(is_displacing.then_some("a hidden column took the name of a stored one"))
    }

    /// The defaults of new hidden columns, in a form that may be stored and that gives the same rows.
    pub(crate) async fn mask_fills(
        &self,
        table: &str,
        fills: &BTreeMap<String, String>,
    ) -> Result<BTreeMap<String, Option<String>>> {
        let mut masked = BTreeMap::new();
        let Some(entry) = self.target(table).filter(|_| !fills.is_empty()) else {
            return Ok(masked);
        };
        let mut resolved = self.resolved_spec(entry).await?;
        self.followed(table).apply_to(&mut resolved.spec);
        let hidden = resolved.hidden();
        let excluded = target::hiding::exclusions(self, table)?;
        for (field, text) in fills {
            let name = target::renamed(&resolved.spec, field);
            let is_listed = excluded
                .iter()
                .any(|listed| listed.eq_ignore_ascii_case(name));
            let hiding = is_listed
                .then_some(Hiding::Excluded)
                .or_else(|| hidden.get(name));
            if hiding.is_some() {
                let kept = Masks::stored_default(
                    load_masks(&resolved)?.as_ref(),
                    hiding,
                    &text.as_str().into(),
                );
                masked.insert(
                    field.clone(),
                    kept.and_then(|value| value.as_str().map(str::to_owned)),
                );
            }
        }
        Ok(masked)
    }

    /// Runs before a table is created or altered for a copy. Returns the warnings for it.
    pub(crate) async fn hide_before_copy(
        &mut self,
        table: &str,
        layout: &Layout,
    ) -> Result<Vec<Warning>> {
        let is_mysql = self
            .spec
            .section::<DatabaseSpec>()
            .is_some_and(|source| source.dialect == Dialect::Mysql);
        if is_mysql && !self.is_polled(table) {
            // The catalog may be ahead of the binlog at other times. Now a difference is one that no statement explains.
            let identities = self.checkpoint.database_mut().identities_mut(false);
            let before = identities.clone();
            let described = describe_layout(layout);
            identity::relate_to_namesakes(identities, &before, &described);
            identity::describe(identities, &described);
            let [findings, _] = &mut self.findings;
            Box::pin(privacy::review(
                &mut self.session,
                false,
                Some(&layout.source),
                findings,
            ))
            .await?;
        }
        self.check_identity(table, &layout.source)?;
        let followed = self.followed(table);
        Box::pin(self.check_hidden_names(table, layout, &followed)).await?;
        if self.stored(table).is_none() {
            return Ok(followed.warnings());
        }
        let sink = self.host.sink.clone();
        let stored = sink.resolved(table).await?;
        let displaced = Vec::from_iter(followed.displaced_in(&stored));
        // The copy replaces any other table together with its spec.
        if !displaced.is_empty() && (self.is_merged(table) || !is_plain(&stored.spec)) {
            // ORDER: the checkpoint shows that all members wait for a copy before their values go.
            Box::pin(self.session.save()).await?;
            target::remove_displaced(&sink, table, &displaced, self.may_have_absent_rows(table))
                .await?;
        }
        target::hiding::hide_new_names(&sink, table, &followed).await?;
        let mut warnings = followed.lacking_in(&stored).warnings();
        if let Some(target) = self
            .target(table)
            .filter(|target| target.transform.is_none() || target.filter.is_some())
        {
            warnings.extend(target::hiding::unselected_successor(
                &stored,
                &target.settings()?,
                layout,
            ));
        }
        Ok(warnings)
    }

    /// Runs when a table exists and is ready for the copy of a source.
    pub(crate) async fn admit_copy(&mut self, table: &str, source: &str) -> Result<()> {
        self.check_identity(table, source)?;
        Box::pin(self.guard_added_columns(table, source)).await?;
        let former_tables = self
            .findings_of(table)
            .former_tables
            .get(&member_name(table, source));
        for (former, inherits) in former_tables.cloned().unwrap_or_default() {
            // Once a table has the source's rows, erasures reach it directly.
            let has_source = match self.is_merged(table) {
                true => self.stored_sources(table).any(|stored| stored == source),
                false => {
                    self.progress(table).batch > 0
                        && self.progress(table).former_tables.contains(&former)
                }
            };
            if inherits && !has_source && !self.inherit_erased_keys(&former, table).await? {
                self.report_lost_erasures(&former, table, source).await?;
            }
            if former != table {
                self.progress(table).former_tables.insert(former);
            }
        }
        let followed = self.followed(table);
        if followed.columns.is_empty() {
            self.prepared.remove(table);
        } else {
            self.prepared.insert(table.to_owned(), followed);
        }
        Ok(())
    }

    /// Has the guard check the columns that migrations added. A table that was created after them does not know them.
    async fn guard_added_columns(&mut self, table: &str, source: &str) -> Result<()> {
        let identities = self.checkpoint.database().identities(self.is_polled(table));
        let histories = identities
            .get(source)
            .into_iter()
            .flat_map(|identity| &identity.histories);
        let added = Vec::from_iter(
            histories
                .filter(|(_, history)| history.age != Age::Original)
                .map(|(name, _)| name.clone()),
        );
        if added.is_empty() || self.progress(table).batch > 0 {
            return Ok(());
        }
        let derive = |stored: &ResolvedSpec| {
            let mut spec = stored.spec.clone();
            for field in added.iter().filter(|_| stored.spec.hides_columns()) {
                spec.guard_added(target::renamed(&stored.spec, field));
            }
            Ok(spec)
        };
        self.host.sink.alter(table, &derive).await?;
        self.reread(table).await
    }

    /// Returns false if the erased keys of the former table cannot keep their rows out of the new one.
    async fn inherit_erased_keys(&mut self, former: &str, table: &str) -> Result<bool> {
        if self.stored(former).is_none() || !Stored::open(&self.host, former).await?.has_erasures()
        {
            return Ok(true);
        }
        // The key of a merged table includes the source's name.
        if self.is_merged(table) || former == table {
            return Ok(!self.is_merged(table));
        }
        let is_inherited = self
            .host
            .sink
            .tables()
            .inherit_erased_keys(former, table)
            .await?;
        self.reread(table).await?;
        Ok(is_inherited)
    }

    async fn report_lost_erasures(
        &mut self,
        former: &str,
        table: &str,
        source: &str,
    ) -> Result<()> {
        let message = format!(
            "{source} was renamed, and the keys that were erased from table {former} cannot follow it"
        );
        if self.spec.names_exactly(source) {
            let message =
                format!("{message}; if the source still has their rows, erase them again");
            return self
                .warn(
                    Some(table),
                    Warning::new(WarningCode::ErasedKeyInSource, message),
                )
                .await;
        }

        Err(invalid(message).with_hint(format!(
            "delete the erased rows in the source, and confirm that with the entry `{{{}, name: {table}}}`",
            match_line(source)
        )))
    }
}
