//! Follows changes of some members' columns by rewriting their stored rows.
//!
//! One batch rewrites all those members and adds their new columns, so no version has a column without its values.

use std::collections::{BTreeMap, BTreeSet};

use arrow::datatypes::Field;
use tidegate_capture::mirror::{Alteration, Altered, MemberAlterations};
use tidegate_capture::{Cell, CopyPlan, Layout, Staged, Values};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Result, Warning, WarningCode, capture, types};
use tidegate_decode::is_added_by_batch;
use tidegate_stream::session::Delivery;
use tidegate_stream::spec::is_plain;

use super::MirrorSession;
use super::keys::is_hidden;
use super::stored_events::{Origin, StoredEvents, of_sources};
use crate::mirrors::commit::arrow_sources;
use crate::mirrors::numbers::fill_digits;
use crate::rows::{renamed, union};
use crate::target;

/// The origins of the fields that a change gives values, by name.
type Origins = BTreeMap<String, Origin>;

fn field<'a>(layout: &'a Layout, name: &str) -> Option<&'a Field> {
    layout.fields.iter().find(|field| field.name() == name)
}

/// The columns that a change removes or renames.
fn removed(change: &Alteration) -> impl Iterator<Item = &String> {
    let names = change.before.fields.iter().map(Field::name);
    names.filter(|name| field(&change.layout, name).is_none())
}

/// Finds the new values of a member's stored rows. An error is the reason why only a copy has them.
fn new_values(
    change: &Alteration,
    union: &Layout,
    stored: &ResolvedSpec,
) -> Result<Origins, &'static str> {
    let spec = &stored.spec;
    // The union is that of the catalog, which may be ahead. Only its names were checked against the table's masks.
    let is_held = |wanted: &Field| {
        field(union, wanted.name())
            .is_some_and(|held| union::holds(held.data_type(), wanted.data_type()))
    };
    if !change.layout.fields.iter().all(is_held) {
        return Err("it has a column that a later statement replaces");
    }
    let mut origins = Origins::new();
    if !target::updates_rows(spec) {
        return Ok(origins);
    }
    let other_values = "its stored rows have other values now";
    if change.before.keys() != change.layout.keys() {
        return Err("a column of its key was renamed");
    }
    for new in &change.layout.fields {
        let name = new.name();
        let rename = change.renames.iter().find(|(_, to)| to == name);
        let old = field(&change.before, rename.map_or(name, |(from, _)| from));
        if old.is_some_and(|old| !types::widens_to(old.data_type(), new.data_type())) {
            return Err(other_values);
        }
        if let Some(text) = change.fills.get(name) {
            let mut values = Values::new(new.data_type());
            values
                .push(Cell::Text(text))
                .map_err(|_| "Delta cannot represent the default of a new column")?;
            origins.insert(name.clone(), Origin::Value(values.finish()));
        } else if let Some((from, _)) = rename.filter(|(from, _)| !from.eq_ignore_ascii_case(name))
        {
            let column = &stored
                .column(renamed(spec, from))
                .ok_or(other_values)?
                .column;
            let is_unconverted = column
                .data_type()
                .is_ok_and(|known| types::widens_to(&known, new.data_type()));
            if !is_unconverted || is_hidden(spec, from) || is_hidden(spec, name) {
                return Err(other_values);
            }
            origins.insert(name.clone(), Origin::Column(column.name.clone()));
        }
    }
    Ok(origins)
}

/// Whether a member's stored rows can be applied again. History would date them before changes that are still to come,
/// and a rule would judge them without their hidden values.
fn can_rewrite(layout: &Layout, stored: &ResolvedSpec) -> bool {
    let spec = &stored.spec;
    let has_rules = !spec.expectations.is_empty() || spec.apply_as_deletes.is_some();
    is_plain(spec)
        && !(has_rules
            && layout
                .fields
                .iter()
                .any(|field| is_hidden(spec, field.name())))
}

fn unfilled_warnings(change: &Alteration) -> Vec<Warning> {
    let message =
        "it was added or renamed; this table updates no row, so it is NULL in the existing rows";
    let names = change
        .fills
        .keys()
        .chain(change.renames.iter().map(|(_, to)| to));
    names
        .map(|name| Warning::new(WarningCode::ColumnNotFilled, message).in_column(name))
        .collect()
}

/// The new values of one member's rows.
struct Rewrite {
    layout: Layout,
    plan: CopyPlan,
    origins: Origins,
}

/// What the changes of some members do to their table.
#[derive(Default)]
struct Steps {
    results: BTreeMap<String, Altered>,
    rewrites: Vec<Rewrite>,
    /// The fields of the members that need no copy.
    fields: BTreeSet<String>,
    /// The columns that leave with their last member.
    dropped: Vec<String>,
    /// The fields and texts that the rewrites give to stored rows.
    fills: Vec<(String, String)>,
}

impl Steps {
    fn new(alterations: MemberAlterations, union: &Layout, stored: &ResolvedSpec) -> Self {
        let mut steps = Self::default();
        let updates_rows = target::updates_rows(&stored.spec);
        let is_in_place = |(change, _): &(Alteration, CopyPlan)| {
            new_values(change, union, stored)
                .is_ok_and(|origins| origins.is_empty() || can_rewrite(&change.layout, stored))
        };
        // A member that waits for a copy keeps its old columns until then.
        if alterations.are_all_current && alterations.members.values().all(is_in_place) {
            steps.dropped = target::unused_columns(stored, union);
        }
        for (name, (change, plan)) in alterations.members {
            let result = steps.results.entry(name).or_default();
            let origins = match new_values(&change, union, stored) {
                Ok(origins) => origins,
                Err(reason) => {
                    result.recopy = Some(reason);
                    continue;
                }
            };
            let stays = |name: &String| {
                steps
                    .dropped
                    .iter()
                    .all(|dropped| dropped != renamed(&stored.spec, name))
            };
            if !updates_rows {
                result.warnings = unfilled_warnings(&change);
            } else if !origins.is_empty() || removed(&change).any(stays) {
                if !can_rewrite(&change.layout, stored) {
                    result.recopy = Some("its stored rows have other values now");
                    continue;
                }
                steps.fills.extend(change.fills.clone());
                steps.rewrites.push(Rewrite {
                    layout: change.layout.clone(),
                    plan,
                    origins,
                });
            }
            steps.fields.extend(
                change
                    .layout
                    .fields
                    .iter()
                    .map(|field| field.name().clone()),
            );
        }
        steps
    }
}

impl MirrorSession {
    /// Returns the result of each member. It runs to its end here, because the members share the table's spec.
    pub(in crate::mirrors) async fn alter_merged(
        &mut self,
        table: &str,
        mut alterations: MemberAlterations,
    ) -> Result<BTreeMap<String, Altered>> {
        let (members, union) = self.members(table)?;
        alterations.are_all_current &= !self.has_absent_member(table, members);
        let mut union = union.clone();
        // ORDER: the decisions depend on the file's latest masks.
        self.ensure_table(table, &union.keys()).await?;
        target::hiding::hide_new_names(&self.host.sink, table, &self.followed(table)).await?;
        let stored = self.host.sink.resolved(table).await?;
        if !alterations.are_all_current {
            // A member that is behind the catalog may still have columns that no source shows.
            union::keep_stored_columns(&mut union, &stored)?;
        }
        let mut steps = Steps::new(alterations, &union, &stored);
        let after = union::select(&union, |name| {
            steps.fields.contains(name) || stored.find_column(renamed(&stored.spec, name)).is_some()
        });
        let before = union::select(&after, |name| {
            let is_filled = steps
                .rewrites
                .iter()
                .any(|rewrite| rewrite.origins.contains_key(name));
            !(is_filled
                && target::may_evolve(&stored)
                && is_added_by_batch(&stored, renamed(&stored.spec, name)))
        });
        let mut warnings = Vec::new();
        let digits = fill_digits(steps.fills.iter().map(|(field, text)| (field, text)));
        let grown = self
            .with_decimals(table, before.clone(), &digits, &[])
            .await?;
        if !target::grow(self, table, &grown, &mut warnings).await? {
            for result in steps.results.values_mut() {
                result.recopy = Some("the merged table gets another key or other types");
            }
            return Ok(steps.results);
        }
        Box::pin(self.fit_digits(table, &after, &digits)).await?;
        Box::pin(self.commit_rewrites(table, &after, steps.rewrites)).await?;
        // No batch adds the columns of members without rows.
        if after != before {
            let after = self.with_decimals(table, after, &digits, &[]).await?;
            target::grow(self, table, &after, &mut warnings).await?;
        }
        target::drop_columns(&self.host.sink, &stored, &steps.dropped).await?;
        for warning in warnings {
            self.warn(Some(table), warning).await?;
        }
        Ok(steps.results)
    }

    async fn commit_rewrites(
        &mut self,
        table: &str,
        columns: &Layout,
        rewrites: Vec<Rewrite>,
    ) -> Result<()> {
        let stored = self.host.sink.resolved(table).await?;
        let mut files: Vec<(String, Staged)> = Vec::new();
        for Rewrite {
            layout,
            plan,
            origins,
        } in rewrites
        {
            let kept = union::select(columns, |name| field(&layout, name).is_some());
            let mut events = StoredEvents::new(&stored, kept, plan)?;
            events.origins.extend(origins);
            // With its stored position, an event might not outrank its row.
            events.origins.remove(capture::SEQUENCE[1].1);
            let file = events
                .write(&self.host, &stored, of_sources([layout.source.as_str()]))
                .await?;
            files.extend(file.map(|file| (format!("stored rows of {}", layout.source), file)));
        }
        if files.is_empty() {
            return Ok(());
        }
        let delivery = Delivery {
            files: files
                .iter()
                .flat_map(|(name, file)| arrow_sources(name, file))
                .collect(),
            keys: columns.keys(),
            ..Delivery::default()
        };
        let mut errors = self
            .try_commit(BTreeMap::from([(table.to_owned(), delivery)]))
            .await?;
        // The batch of the log follows before the next refresh, and must have another number.
        self.reread(table).await?;
        errors.remove(table).map_or(Ok(()), Err)
    }
}
