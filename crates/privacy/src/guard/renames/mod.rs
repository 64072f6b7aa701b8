//! Detects that change events may have renamed a hidden column. Events do not identify their columns, so the evidence
//! is that a hidden field vanishes as another appears, or that another field takes its position, forms or values.
//!
//! For example, if `email` vanishes and `note` starts to hold addresses, the source may have renamed `email` to `note`.
//!
//! These detectors are frozen. Their behavior is released, and every further guess would stop some healthy tables, so
//! add no sign, threshold or option. A user who needs certainty hides both names before a rename.

pub(super) mod forms;
pub(super) mod moves;
pub(super) mod versions;

use std::collections::BTreeSet;

use tidegate_change::quoting::shell_word;
use tidegate_change::spec::{HiddenColumns, ResolvedSpec, SOURCE_TABLE};
use tidegate_change::{Code, Error, Result, TableSpec, Warning, WarningCode};

use self::forms::KnownForms;
use self::moves::Evidence;
use self::versions::MovedColumn;
use super::{FieldFacts, Guard, Presence, StoredMasks, TableFacts};
use crate::Verdict;

/// Fails if a clear column may be a hidden one. Otherwise records the batch's fields.
pub(super) fn check(
    spec: &TableFacts<'_>,
    findings: &FieldFacts<'_>,
    stored: &mut StoredMasks,
) -> Verdict {
    let resolved = spec.resolved;
    let hidden = resolved.hidden();
    let is_doubtful = |name: &str| {
        let table = &resolved.spec;
        hidden.get(name).is_none()
            && !table.allows(name)
            && !table.excludes(name)
            && table.keys.iter().all(|key| key != name)
    };
    let mut new = new_columns(spec, findings);
    new.retain(|name| is_doubtful(name) && resolved.spec.column_list.is_none());
    for old in vanished(spec, &hidden, findings, stored) {
        let type_of = |name: &str| {
            resolved
                .find_column(name)
                .map(|known| &known.column.type_name)
        };
        let was_required = Guard::has_whole_rows(&resolved.spec)
            && stored.presence.get(&old.to_lowercase()) == Some(&Presence::Always);
        let may_be_renamed = |name: &&&str| {
            let is_nested = type_of(name).is_some_and(|type_name| type_name.contains('<'));
            let fits = is_nested || type_of(&old).is_none() || type_of(&old) == type_of(name);
            // Flat JSON may lack a field in any event, but an event that has both fields shows that they differ.
            let is_doubted = Guard::is_strict(&resolved.spec)
                && !resolved.spec.is_control(name)
                && !findings.has_together(&[old.as_str(), name]);
            let is_boolean =
                |name: &str| type_of(name).is_some_and(|type_name| type_name == "boolean");
            let is_unrelated = (is_boolean(name) && !is_boolean(&old))
                || (!is_nested
                    && stored
                        .forms
                        .rules_out_addresses(findings.samples, &old, name));
            findings.has_fixed_fields || (((was_required && fits) || is_doubted) && !is_unrelated)
        };
        let successors = Vec::from_iter(new.iter().filter(may_be_renamed).copied());
        if let Some(name) = successors.first() {
            let reason = match &successors[..] {
                [_] => format!(
                    "the hidden column {old} is missing from events, and the column {name} is new"
                ),
                _ => format!(
                    "the hidden column {old} is missing from events, and the columns {} are new",
                    successors.join(", ")
                ),
            };
            let error = resolved.spec.uncertain_columns(&successors, &reason);
            let hint = format!(
                "if the source renamed it, run `tidegate table alter {} --rename-column {} {}`; {}",
                resolved.spec.name,
                shell_word(&old),
                shell_word(name),
                error.hint().unwrap_or_default()
            );
            return Err(if type_of(&old).is_some() {
                error.with_hint(hint)
            } else {
                error
            });
        }
    }
    record_presence(resolved, &hidden, findings, stored);
    // The sources of a merged table may order their columns differently, and sorted fields reveal nothing.
    let is_merged = resolved.column(SOURCE_TABLE).is_some();
    for order in findings
        .column_orders
        .iter()
        .filter(|order| !is_merged && !order.is_sorted())
    {
        let before = stored
            .column_order
            .iter()
            .filter_map(|name| resolved.column_of_field(name));
        let before = Vec::from_iter(before);
        let after = Vec::from_iter(order.iter().map(String::as_str));
        let is_suspect =
            |name: &&str| is_doubtful(name) && (before.contains(name) || new.contains(name));
        for old in before.iter().filter(|name| hidden.get(name).is_some()) {
            if let Some(name) = successors(&before, &after, old)
                .into_iter()
                .find(is_suspect)
            {
                let reason =
                    format!("another field has taken the position of the hidden column {old}");
                return Err(resolved.spec.uncertain_column(name, &reason));
            }
        }
        stored.column_order.clone_from(order);
    }
    let added: &[&str] = if spec.is_first_batch {
        &[]
    } else {
        new.as_slice()
    };
    check_forms(resolved, findings, added, &mut stored.forms)
}

/// Warns if some rows were not sampled, or fails for a strict table.
fn check_coverage(resolved: &ResolvedSpec, findings: &FieldFacts<'_>) -> Result<Option<Warning>> {
    if findings
        .samples
        .iter()
        .all(|sample| !sample.columns.is_empty())
    {
        return Ok(None);
    }
    let problem = "the batch has too many different lists of fields to check all of them for renamed hidden columns";
    let remedy = "send the same fields in every record, or smaller batches";
    if Guard::is_strict(&resolved.spec) {
        let message = format!("table {}: {problem}", resolved.spec.name);
        let hint = format!(
            "{remedy}; to store such batches unchecked, set the table property hiddenColumns.strict to \"false\""
        );
        return Err(Error::new(Code::InvalidSpec, message).with_hint(hint));
    }
    let message = format!("{problem}; {remedy}, or {}", Guard::STRICT_HINT);
    Ok(Some(Warning::new(WarningCode::PossibleRename, message)))
}

/// Fails if a stored or `added` column has taken the forms of a hidden one. Otherwise records the batch's forms, and
/// returns a warning for each column that the forms cannot tell from a hidden one.
fn check_forms(
    resolved: &ResolvedSpec,
    findings: &FieldFacts<'_>,
    added: &[&str],
    known: &mut KnownForms,
) -> Verdict {
    let mut warnings = Vec::from_iter(check_coverage(resolved, findings)?);
    let table = &resolved.spec;
    let hidden = resolved.hidden();
    for sample in known.checking_order(findings.samples) {
        // Any flat JSON field may be absent, and the first values of a column contradict nothing.
        let (mut suspects, mut ambiguous): (Vec<_>, Vec<_>) =
            known.suspects(sample).into_iter().partition(|(name, old)| {
                findings.has_fixed_fields
                    || known.has_values(name)
                    || sample.columns.iter().any(|column| column == old)
            });
        ambiguous.extend(known.lookalikes(sample));
        suspects.extend(
            added
                .iter()
                .filter_map(|name| Some((*name, known.absent_original(sample, name)?))),
        );
        let is_open = |name: &str, old: &str| {
            hidden.get(old).is_some()
                && hidden.get(name).is_none()
                && !table.excludes(name)
                && table.keys.iter().all(|key| key != name)
                && !known.is_newly_allowed(name, Guard::answers(table, name))
        };
        let misfiled = suspects.extract_if(.., |(name, old)| {
            is_open(name, old) && known.may_be_misfiled(sample, name, old)
        });
        let mut misfiled = Vec::from_iter(misfiled);
        // The forms of misfiled values must not become usual, or a later exchange would pass.
        let is_typical = misfiled.is_empty();
        ambiguous.retain(|(name, old)| is_open(name, old) && !table.is_control(name));
        ambiguous.append(&mut misfiled);
        if Guard::is_strict(table) {
            suspects.append(&mut ambiguous);
        }
        for (name, old) in BTreeSet::from_iter(ambiguous) {
            let sign = format!(
                "its values look like those of the hidden column {old}, whose field has changed"
            );
            warnings.push(possible_leak(table, name, &sign));
        }
        suspects.retain(|(name, old)| is_open(name, old));
        if let Some((name, old)) = suspects.first() {
            let reason = format!(
                "the hidden column {old} has changed in the events, and another field now looks like it"
            );
            return Err(table.uncertain_column(name, &reason));
        }
        if is_typical {
            known.learn(sample, |name| hidden.get(name).is_some());
        }
    }
    for sample in findings.samples {
        known.use_answers(sample, |name| Guard::answers(table, name));
    }
    Ok(warnings)
}

fn possible_leak(table: &TableSpec, column: &str, sign: &str) -> Warning {
    let message = format!(
        "stored in clear text, although {sign}; if the source renamed that column, run `tidegate table hide {}` with \
         --mask or --exclude; {}",
        table.name,
        Guard::STRICT_HINT
    );
    Warning::new(WarningCode::NewClearColumn, message).in_column(column)
}

/// Fails if a clear column has taken the values of a hidden one, and warns if it may have. `known` predates the batch.
///
/// # Errors
/// `INVALID_SPEC` if the table must stop.
pub fn check_moves(
    table: &TableSpec,
    moved: &[MovedColumn<'_>],
    known: &KnownForms,
    stored: &mut StoredMasks,
) -> Verdict {
    let mut warnings = Vec::new();
    for &MovedColumn {
        hidden,
        clear,
        evidence,
    } in moved
    {
        let sign = match evidence {
            Evidence::Emptied if !known.was_always_filled(hidden) => continue,
            Evidence::Emptied => format!(
                "{clear} has changed in rows that lost their value of the hidden column {hidden}"
            ),
            Evidence::Ambiguous | Evidence::Conclusive => {
                format!("values have moved between {clear} and the hidden column {hidden}")
            }
        };
        // Each row shows a rename at its next update, so the answer to it must last.
        let answers = Guard::answers(table, clear);
        let used_answers = answers - u32::from(known.is_newly_allowed(clear, answers));
        let by_hidden = stored
            .answers_before_move
            .entry(clear.to_owned())
            .or_default();
        if answers > *by_hidden.entry(hidden.to_owned()).or_insert(used_answers) {
            continue;
        }
        if evidence == Evidence::Conclusive || Guard::is_strict(table) {
            return Err(table.uncertain_column(clear, &sign));
        }
        warnings.push(possible_leak(table, clear, &sign));
    }
    Ok(warnings)
}

/// Fails if a DDL record gives a hidden column the name of a stored one, and the table has not followed it. A new name
/// is left to [`check`].
pub(super) fn check_announced(resolved: &ResolvedSpec, findings: &FieldFacts<'_>) -> Result<()> {
    let hidden = resolved.hidden();
    let mut carriers: Vec<&str> = Vec::new();
    for &(from, to) in &findings.announced_renames {
        let is_carrier = carriers.iter().any(|name| name.eq_ignore_ascii_case(from));
        let is_hidden = hidden.get(from).is_some() && resolved.column_of_field(from).is_some();
        if !is_carrier && !is_hidden {
            continue;
        }
        carriers.push(to);
        if let Some(column) = resolved.column_of_field(to)
            && hidden.get(column).is_none()
            && !resolved.spec.allows(column)
        {
            let reason = "a DDL record renames a hidden column, and the table cannot follow it";
            return Err(resolved.spec.uncertain_column(column, reason));
        }
    }
    Ok(())
}

/// The columns that the batch adds. In a table's first batch, those are the ones that its first event lacks.
pub(super) fn new_columns<'a>(spec: &TableFacts<'a>, findings: &FieldFacts<'_>) -> Vec<&'a str> {
    let resolved = spec.resolved;
    let is_new = |name: &&str| match spec.stored {
        Some(before) => {
            let mut changes = resolved
                .column_changes
                .iter()
                .skip(before.column_changes.len());
            before.column(name).is_none() && !changes.any(|change| change.target() == Some(*name))
        }
        None => !resolved.spec.declares(name) && first_lacks(findings, name),
    };
    let names = resolved
        .columns
        .iter()
        .map(|known| known.column.name.as_str());
    names.filter(is_new).collect()
}

fn first_lacks(findings: &FieldFacts<'_>, name: &str) -> bool {
    findings
        .lacking_first
        .is_some_and(|names| names.contains(name))
}

/// The hidden fields that earlier events had, and that some event of the batch lacks.
fn vanished(
    spec: &TableFacts<'_>,
    hidden: &HiddenColumns,
    findings: &FieldFacts<'_>,
    stored: &StoredMasks,
) -> Vec<String> {
    let resolved = spec.resolved;
    let was_sent = |name: &&String| {
        let presence = stored.presence.get(&name.to_lowercase());
        let is_known = spec
            .stored
            .is_some_and(|before| before.column(name).is_some());
        match presence {
            Some(Presence::Always | Presence::Sometimes) => true,
            Some(Presence::Never) => !first_lacks(findings, name),
            None => is_known || !first_lacks(findings, name),
        }
    };
    // A field that was always NULL has no column.
    let untyped = stored.presence.keys().filter(|name| {
        resolved.column_of_field(name).is_none()
            && !resolved.is_dropped(name)
            && findings
                .untyped
                .iter()
                .all(|field| field.to_lowercase() != **name)
    });
    let lacking = findings.lacking.iter().chain(untyped);
    lacking
        .filter(|name| hidden.get(name).is_some())
        .filter(was_sent)
        .cloned()
        .collect()
}

fn record_presence(
    resolved: &ResolvedSpec,
    hidden: &HiddenColumns,
    findings: &FieldFacts<'_>,
    stored: &mut StoredMasks,
) {
    let has_rows = findings.has_fixed_fields || findings.lacking_first.is_some();
    if !has_rows || resolved.spec.column_list.is_some() {
        return;
    }
    let untyped = findings.untyped.iter().copied();
    // A renamed field becomes a column only with its first value.
    let may_be_renamed = untyped.clone().any(|name| hidden.get(name).is_none());
    let names = resolved.columns.iter().map(|known| &known.column.name);
    for name in names
        .chain(untyped)
        .filter(|name| hidden.get(name).is_some())
    {
        let now = match findings.lacking.contains(name) {
            false => Presence::Always,
            true if first_lacks(findings, name)
                && resolved.spec.declares(name)
                && !findings.has_together(&[name.as_str()]) =>
            {
                Presence::Never
            }
            true => Presence::Sometimes,
        };
        let known = stored.presence.entry(name.to_lowercase()).or_insert(now);
        if *known != now && !(*known == Presence::Always && may_be_renamed) {
            *known = Presence::Sometimes;
        }
    }
}

/// The names in `after` that may belong to the column that was `old` in `before`. A database keeps the order of its
/// columns when it renames or drops one, so a name that has changed its order has passed to another column.
fn successors<'a>(before: &[&str], after: &[&'a str], old: &str) -> Vec<&'a str> {
    let position = |order: &[&str], name: &str| order.iter().position(|own| *own == name);
    let positions = |name: &str| position(before, name).zip(position(after, name));
    let has_passed = |name: &str, other: &str| {
        let pairs = positions(name).zip(positions(other));
        pairs.is_some_and(|(own, other)| (own.0 < other.0) != (own.1 < other.1))
    };
    let Some(place) = position(before, old).filter(|_| before != after) else {
        return Vec::new();
    };
    let has_left = !after.contains(&old)
        || after.last() == Some(&old)
        || after.iter().any(|other| has_passed(old, other));
    if !has_left {
        return Vec::new();
    }
    let dropped = before[..place]
        .iter()
        .filter(|name| !after.contains(name))
        .count();
    let is_successor = |(at, name): &(usize, &'a str)| {
        let earlier = position(before, name);
        let shift = dropped + usize::from(earlier.is_some_and(|earlier| earlier < place));
        let has_moved = earlier.is_none()
            || (earlier == position(after, old) && has_passed(name, old))
            || after
                .iter()
                .any(|other| *other != old && has_passed(name, other));
        *name != old && (place.saturating_sub(shift)..=place).contains(at) && has_moved
    };
    let candidates = after.iter().copied().enumerate().filter(is_successor);
    candidates.map(|(_, name)| name).rev().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_takes_the_position_of_a_hidden_column_is_found() {
        let before = ["id", "name", "city", "email", "phone", "note"];
        for (after, expected) in [
            ("id name city note phone email", Some("note")),
            ("id name city phone email note", Some("phone")),
            ("id name city note phone", Some("note")),
            ("id city name phone note", Some("name")),
            ("id city email_old phone note email", Some("email_old")),
            ("id name city phone note", None),
            ("id name city phone note email", None),
            ("id name city added email phone note", None),
            ("id city email phone note added", None),
        ] {
            let order = Vec::from_iter(after.split(' '));
            assert_eq!(
                successors(&before, &order, "email").first().copied(),
                expected,
                "{after}"
            );
        }
    }
}
