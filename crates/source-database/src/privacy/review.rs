//! Finds what the past of each source means for its targets, and forgets the part that concerns none of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidegate_capture::mirror::{MirrorName, member_name};
use tidegate_change::{Code, Error, Result, WarningCode};
use tidegate_privacy::identity::renamed;
use tidegate_privacy::identity::{
    Ancestry, Descent, Followed, MemberColumns, Needed, Rules, SourceIdentity, compare_with_table,
    find_suspicions, former_tables, inherit_hiding, lineage, stop, suspect_unseen_renames,
    take_withheld,
};
use tidegate_stream::session::Session;
use tidegate_stream::spec::Target;

use super::suspicions::{guard_reused_names, open_suspicions};
use super::withheld::{check_replacement, has_stored_target, restriction};
use crate::progress::{HasDatabase, HasDatabaseTable};
use crate::warnings::{WarningScope, end_warning, warn_once};

/// The results of a review.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// By table.
    pub(crate) followed: BTreeMap<String, Followed>,
    /// The tables that store a column whose name has passed to a hidden one.
    pub(crate) displacing: BTreeSet<String>,
    /// By member name: why a source must not be written to a table.
    pub(crate) stops: BTreeMap<String, Error>,
    /// By member name: the tables that the source was written to under its former names, each with whether
    /// the member inherits from it.
    pub(crate) former_tables: BTreeMap<String, BTreeMap<String, bool>>,
}

struct Review<'a> {
    session: &'a mut Session,
    findings: &'a mut Findings,
    /// By table.
    rules: BTreeMap<String, Arc<Rules>>,
    /// By table; empty unless it is merged.
    members: BTreeMap<String, MemberColumns>,
    /// By source: the tables that it was written to, which the file may no longer say. Built on demand.
    written: Option<BTreeMap<String, Vec<String>>>,
}

/// Reviews the polled or the logged sources, or `only` one of them. An error of one source stops only its tables.
pub(crate) async fn review(
    session: &mut Session,
    is_polled: bool,
    only: Option<&str>,
    findings: &mut Findings,
) -> Result<()> {
    let identities = session.checkpoint.database().identities(is_polled).clone();
    let sources = match only {
        Some(source) => Vec::from_iter(identities.get_key_value(source)),
        None => Vec::from_iter(&identities),
    };
    let mut review = Review {
        session,
        findings,
        rules: BTreeMap::new(),
        members: BTreeMap::new(),
        written: None,
    };
    for (source, known) in sources {
        if !known.needs_review() {
            continue;
        }
        let mut targets = review.session.spec.targets(source);
        targets.retain(|target| target.poll.is_some() == is_polled);
        match Box::pin(review.source(source, known.clone(), &targets)).await {
            Ok(identity) if identity == *known => {}
            Ok(identity) => {
                let identities = review
                    .session
                    .checkpoint
                    .database_mut()
                    .identities_mut(is_polled);
                identities.insert(source.clone(), identity);
            }
            Err(error)
                if matches!(
                    error.code(),
                    Code::Cancelled | Code::Fenced | Code::Unavailable | Code::TimedOut
                ) =>
            {
                return Err(error);
            }
            Err(error) => {
                let stops = targets
                    .iter()
                    .map(|target| (member_name(&target.name, source), error.duplicate()));
                review.findings.stops.extend(stops);
            }
        }
    }
    if only.is_none() && !is_polled {
        Box::pin(report_withheld(review.session, review.findings)).await?;
    }
    Ok(())
}

/// Warns of the columns that tables leave out, until none remains.
async fn report_withheld(session: &mut Session, findings: &Findings) -> Result<()> {
    let code = WarningCode::ColumnWithheld;
    for (table, followed) in &findings.followed {
        let scope = WarningScope::Table(table);
        if followed.withheld.is_empty() {
            let progress = session.checkpoint.tables.get(table);
            if progress.is_some_and(|progress| progress.database().raised.contains(code, None)) {
                end_warning(session, scope, code).await?;
            }
            continue;
        }
        let spec = session.host.sink.resolved(table).await?.spec;
        for (field, hidden) in &followed.withheld {
            let name = renamed(&spec, field);
            let reason = format!(
                "no source column has the hidden name {hidden}, which a migration may have added and renamed"
            );
            let error = spec.uncertain_column(name, &reason);
            let message = format!(
                "it is not stored, because {reason}; {}",
                error.hint().unwrap_or_default()
            );
            warn_once(session, scope, code, Some(name), message).await?;
        }
        scope.raised(session).insert(code, None);
    }
    Ok(())
}

impl Review<'_> {
    /// None if a table has no entry and does not exist.
    async fn rules(&mut self, table: &str, target: Option<&Target>) -> Result<Option<Arc<Rules>>> {
        if let Some(rules) = self.rules.get(table) {
            return Ok(Some(Arc::clone(rules)));
        }
        let stored = match self.session.stored(table) {
            Some(_) => Some(self.session.host.sink.resolved(table).await?),
            None => None,
        };
        let existing = stored.as_ref().map(|stored| &stored.spec);
        let Some(target) = target else {
            let settings = existing.cloned();
            return Ok(settings.map(|settings| Arc::new(Rules::new(settings, stored))));
        };
        let mut settings = target.settings()?;
        target.layers.add_hiding(&mut settings, existing);
        let rules = Arc::new(Rules::new(settings, stored));
        self.rules.insert(table.to_owned(), Arc::clone(&rules));
        Ok(Some(rules))
    }

    /// The rules of all tables that a source is or was written to.
    async fn rules_of_source(&mut self, source: &str) -> Result<Vec<Arc<Rules>>> {
        let states = &self.session.checkpoint.states;
        let written = self.written.get_or_insert_with(|| {
            let mut written = BTreeMap::<String, Vec<String>>::new();
            for name in states.keys() {
                if let Some((table, source)) = MirrorName::parse(name).member() {
                    written
                        .entry(source.to_owned())
                        .or_default()
                        .push(table.to_owned());
                }
            }
            written
        });
        let mut tables = BTreeSet::from_iter(written.get(source).into_iter().flatten().cloned());
        let targets = self.session.spec.matching_targets(source);
        tables.extend(targets.iter().map(|target| target.name.clone()));
        let mut all = Vec::new();
        for table in tables {
            let target = targets.iter().find(|target| target.name == table);
            all.extend(self.rules(&table, target).await?);
        }
        Ok(all)
    }

    /// Returns what remains of a source's identity.
    async fn source(
        &mut self,
        source: &str,
        mut identity: SourceIdentity,
        targets: &[Target],
    ) -> Result<SourceIdentity> {
        check_replacement(
            &self.session.spec,
            &self.session.checkpoint,
            source,
            &identity,
        )?;
        let mut needed = Needed::default();
        let mut ancestry = Ancestry::new();
        // Such a table may be selected or described later, as a migration's temporary table is.
        let is_pending = targets.is_empty() || identity.columns.is_empty();
        for (ancestor, descent) in &identity.ancestors {
            let rules = self.rules_of_source(ancestor).await?;
            let spec = &self.session.spec;
            if *descent == Descent::Resembles && spec.names_table(source) {
                continue;
            }
            let is_restricted = restriction(spec, source, ancestor, *descent).is_some()
                && !has_stored_target(spec, &self.session.checkpoint, source);
            let has_tables =
                *descent == Descent::Renamed && rules.iter().any(|rules| rules.stored.is_some());
            // The relation also explains the columns when the table takes its ancestor's name.
            let may_hide = (is_pending || *descent != Descent::Resembles)
                && rules.iter().any(|rules| rules.hides_columns());
            if is_restricted || has_tables || may_hide {
                needed.ancestors.insert(ancestor.clone());
            }
            ancestry.insert(ancestor.clone(), rules);
        }
        if is_pending {
            let own = self.rules_of_source(source).await?;
            if needed.ancestors.is_empty() && !own.iter().any(|rules| rules.hides_columns()) {
                identity.keep_only(&needed);
            }
            return Ok(identity);
        }
        for target in targets {
            self.target(source, &mut identity, target, &ancestry, &mut needed)
                .await?;
        }
        identity.keep_only(&needed);
        Ok(identity)
    }

    async fn target(
        &mut self,
        source: &str,
        identity: &mut SourceIdentity,
        target: &Target,
        ancestry: &Ancestry,
        needed: &mut Needed,
    ) -> Result<()> {
        let table = &target.name;
        let member = member_name(table, source);
        self.findings.stops.remove(&member);
        let Some(rules) = self.rules(table, Some(target)).await? else {
            return Ok(());
        };
        let lineage = lineage(&rules, |ancestor| target.name_for(ancestor), ancestry);
        self.findings
            .former_tables
            .insert(member.clone(), former_tables(identity, ancestry, &lineage));

        if !lineage.hides_columns() {
            return Ok(());
        }
        needed.hides_columns = true;
        if identity.is_unchecked && (target.transform.is_none() || target.filter.is_some()) {
            compare_with_table(identity, &rules);
        }
        let followed = self.findings.followed.entry(table.clone()).or_default();
        inherit_hiding(identity, &lineage, followed, needed);
        if rules
            .stored
            .as_ref()
            .is_some_and(|stored| !followed.displaced_in(stored).is_empty())
        {
            self.findings.displacing.insert(table.clone());
        }
        // Only PostgreSQL numbers its columns. MySQL's binlog has every name that a column had.
        if target.poll.is_some() || identity.columns.iter().any(|column| column.1 != 0) {
            let database = self.session.checkpoint.database();
            let sources = database
                .identities(false)
                .values()
                .chain(database.identities(true).values());
            let query = target.transform.as_deref();
            suspect_unseen_renames(identity, &sources, &lineage, query);
        }
        let reused = guard_reused_names(self.session, identity, &lineage).await?;
        if identity
            .histories
            .values()
            .all(|history| history.suspected.is_empty())
        {
            return Ok(());
        }
        let members = self.members.entry(table.clone()).or_insert_with(|| {
            let merged = rules
                .stored
                .as_ref()
                .filter(|stored| stored.spec.is_merged());
            merged
                .map(|_| member_columns(self.session, target))
                .unwrap_or_default()
        });
        let suspicions = find_suspicions(identity, members, &lineage, followed, &reused);
        let mut open = open_suspicions(self.session, source, &rules, suspicions).await?;
        needed.suspects.extend(open.keys().cloned());
        if target.poll.is_none() {
            followed
                .withheld
                .extend(take_withheld(identity, &rules, &mut open));
        }
        if let Some(error) = stop(source, identity, &rules, &open) {
            self.findings.stops.insert(member, error);
        }
        Ok(())
    }
}

fn member_columns(session: &Session, target: &Target) -> MemberColumns {
    let checkpoint = &session.checkpoint;
    let identities = checkpoint.database().identities(target.poll.is_some());
    let members = checkpoint
        .states_of(&target.name)
        .filter_map(|(source, _)| identities.get(source));
    MemberColumns::new(members)
}
