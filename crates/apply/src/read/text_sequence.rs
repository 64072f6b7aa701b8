//! Orders events by the value of a sequence column that inference made a string (R-S1).
//!
//! As text, `"9"` comes after `"10"`, and `10:00:00Z` after `10:00:00.250Z`. Readers therefore report the forms of the
//! values. If a table's first values are all integers or all times, its sequence gets that type, and the column stays a
//! string. Otherwise the sequence remains text for as long as the forms of a batch and of the watermark sort correctly.
//! When they no longer do, the table is rewritten with the other type if there is one, and stops if there is none.
//!
//! The watermark stands for all stored sequences only if they have passed this check: `"99"` is the greatest text even if
//! `"100"` is stored. The sequences of a table from an earlier release are therefore read once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, Field};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::spec::{PSEUDO_COLUMNS, ResolvedSpec, SourceFormat, TableMode};
use tidegate_change::{Result, TableSpec, Warning, WarningCode, hidden, json, types};
use tidegate_decode::{TypeConversion, parse_instant};
use tidegate_delta::Domain;
use tidegate_delta::actions::DomainMetadata;
use tidegate_delta::data::{RowSelection, read_rows};

use super::classify::nanoseconds::with_nanoseconds;
use super::spec::ReadSpec;
use crate::table::progress::{PROGRESS, Progress, STATE, StateManifest};
use crate::work::Work;

const MICROSECOND_DIGITS: usize = 6;
const EPOCH_DIGITS_MIN: usize = 9;
const MONTHS: [&str; 12] = [
    "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum TextKind {
    Integer,
    /// An integer with a leading zero, which may be the start of a hexadecimal number.
    Padded,
    /// Times sort as text only with the same offset, and the same character after the date.
    Time(Option<i32>, Option<u8>),
    /// Text without digits, which sorts correctly at any width.
    Word,
    /// Letters and digits that name something, as in `evt_9x`.
    Identifier,
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct TextForm {
    kind: TextKind,
    width: usize,
    /// Whether values of this form sort correctly as text.
    is_sortable: bool,
    /// Whether it is a time that is written with more than six digits after the point.
    has_nanos: bool,
}

impl TextForm {
    fn of(text: &str, may_be_time: bool) -> Self {
        let bytes = epoch_seconds(text).unwrap_or(text).as_bytes();
        let (kind, is_sortable) = match text.parse::<i64>() {
            Err(_) if bytes.len() < text.len() => (TextKind::Other, true),
            Ok(_) if bytes.len() > 1 && text.starts_with('0') => (TextKind::Padded, true),
            Ok(number) => (TextKind::Integer, number >= 0),
            Err(_) if !bytes.iter().any(u8::is_ascii_digit) => (TextKind::Word, true),
            Err(_) => match may_be_time.then(|| parse_instant(text)).flatten() {
                Some((time, _)) => {
                    let is_year_first = matches!(bytes, [_, _, _, _, a, _, _, b, ..] if a == b && b"-/.".contains(a));
                    let kind = TextKind::Time(time.offset_s, bytes.get(10).copied());
                    (kind, is_year_first && !text.contains('M'))
                }
                None if is_date_without_order(text) => (TextKind::Other, false),
                None if is_identifier(text) => (TextKind::Identifier, true),
                None => (TextKind::Other, true),
            },
        };
        let has_nanos = matches!(kind, TextKind::Time(..))
            && text.rsplit_once('.').is_some_and(|(_, fraction)| {
                fraction.bytes().take_while(u8::is_ascii_digit).count() > MICROSECOND_DIGITS
            });
        Self {
            kind,
            width: bytes.len(),
            is_sortable,
            has_nanos,
        }
    }
}

/// The whole part of an epoch with a fraction, whose width alone decides whether it sorts as text. Shorter numbers may be
/// versions, where `1.10` follows `1.9`.
fn epoch_seconds(text: &str) -> Option<&str> {
    let (whole, fraction) = text.split_once('.')?;
    let mut digits = whole.bytes().chain(fraction.bytes());
    (whole.len() >= EPOCH_DIGITS_MIN && digits.all(|b| b.is_ascii_digit())).then_some(whole)
}

fn is_identifier(text: &str) -> bool {
    text.bytes().any(|b| b.is_ascii_alphabetic())
        && (text.bytes()).all(|b| b.is_ascii_alphanumeric() || b"_-.".contains(&b))
}

/// Whether text has a month's name, as in `01-MAY-26`, or starts with a day and a month, as in `12/31/2025`.
fn is_date_without_order(text: &str) -> bool {
    let parts = || text.split(['/', '-', '.', ' ', ',', 'T']);
    let digits = |part: &str| {
        part.bytes()
            .all(|b| b.is_ascii_digit())
            .then_some(part.len())
    };
    let is_month = |part: &str| MONTHS.iter().any(|name| name.eq_ignore_ascii_case(part));

    let mut widths = parts().map(digits);
    let starts_with_day = match [(); 3].map(|()| widths.next().flatten()) {
        [Some(1 | 2), Some(1 | 2), Some(4)] => true,
        [Some(1 | 2), Some(1 | 2), Some(2)] => text.contains('/'),
        _ => false,
    };
    starts_with_day || (parts().any(is_month) && parts().filter_map(digits).count() >= 2)
}

/// The forms of the values of one sequence column.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct ColumnForms(BTreeSet<TextForm>);

impl ColumnForms {
    fn add<'a>(&mut self, texts: impl Iterator<Item = &'a str>) {
        let mut previous = None;
        // Failing to parse a time is slow, and one such failure decides the matter.
        let mut may_be_time = true;
        // A resync fills omitted members with the greatest character.
        for text in texts.filter(|text| !text.is_empty() && !text.starts_with(char::MAX)) {
            let form = TextForm::of(text, may_be_time);
            may_be_time &= !matches!(form.kind, TextKind::Identifier | TextKind::Other);
            if previous.replace(form) != Some(form) {
                self.0.insert(form);
            }
        }
    }

    fn all(&self, holds: impl Fn(TextKind) -> bool) -> bool {
        self.0.iter().all(|form| holds(form.kind))
    }

    /// The type that reads every value.
    fn value_type(&self) -> Option<DataType> {
        if self.all(|kind| matches!(kind, TextKind::Integer | TextKind::Padded)) {
            return Some(DataType::Int64);
        }
        self.all(|kind| matches!(kind, TextKind::Time(..)))
            .then(types::timestamp_utc)
    }

    /// Whether later values are likely to have another form. Padded numbers and dates without a time keep theirs.
    fn may_vary(&self) -> bool {
        self.all(|kind| !matches!(kind, TextKind::Padded | TextKind::Time(_, None)))
    }

    /// Whether the values are ids. After another column, these only break ties, and any fixed order does that.
    fn are_identifiers(&self) -> bool {
        self.0.iter().any(|form| form.kind == TextKind::Identifier)
            && self.all(|kind| !matches!(kind, TextKind::Time(..) | TextKind::Other))
    }

    fn sort_as_text(&self) -> bool {
        let widths: BTreeSet<usize> = self.0.iter().map(|form| form.width).collect();
        let are_unlike_times =
            self.0.len() > 1 && self.all(|kind| matches!(kind, TextKind::Time(..)));
        self.0.iter().all(|form| form.is_sortable)
            && !are_unlike_times
            && (widths.len() <= 1 || self.all(|kind| kind == TextKind::Word))
    }
}

/// The forms of a batch's sequences, by the position of their column in `sequence_by`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct SequenceForms(BTreeMap<usize, ColumnForms>);

impl SequenceForms {
    /// The forms of these members of the sequences, where they are still text.
    pub(crate) fn of(sequences: &[&ArrayRef], members: &[usize]) -> Self {
        let mut forms = Self::default();
        for sequences in sequences.iter().filter(|sequences| !sequences.is_empty()) {
            for position in members {
                let member = match sequences.as_struct_opt() {
                    Some(members) => members.columns().get(*position),
                    None => Some(*sequences),
                };
                if let Some(texts) = member.and_then(|member| member.as_string_opt::<i32>()) {
                    let column = forms.0.entry(*position).or_default();
                    column.add(texts.iter().flatten());
                }
            }
        }
        forms
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (position, forms) in &other.0 {
            self.0.entry(*position).or_default().0.extend(&forms.0);
        }
    }
}

/// The positions in `sequence_by` of the columns that are not declared, or only by a flow's query.
pub(crate) fn inferred_members(spec: &TableSpec) -> Vec<usize> {
    let is_inferred = |name: &String| {
        let property = TableSpec::inferred_property(name);
        let is_pseudo = PSEUDO_COLUMNS.contains(&name.as_str());
        !is_pseudo && (!spec.declares(name) || spec.properties.contains_key(&property))
    };
    // A mirror follows the types in its database's catalog.
    if spec.mode == TableMode::Append || spec.source.format == SourceFormat::Postgres {
        return Vec::new();
    }
    let names = spec.sequence_by.iter().flat_map(|by| by.names());
    let inferred = names.enumerate().filter(|(_, name)| is_inferred(name));
    inferred.map(|(position, _)| position).collect()
}

/// The sequences that a table has accepted, as far as they decide its order.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct StoredSequences {
    /// The greatest one as JSON, or null.
    watermark: Value,
    /// Whether no file holds any.
    is_empty: bool,
    /// The forms of all of them, unless an earlier batch has checked those.
    unchecked: Option<SequenceForms>,
}

impl StoredSequences {
    pub(super) async fn load(work: &Work) -> Result<Self> {
        let snapshot = &work.snapshot;
        let has_text = has_text(&work.resolved);
        let progress: Progress = if has_text {
            snapshot.domain(PROGRESS)?
        } else {
            Progress::default()
        };
        let is_unchecked = has_text && !snapshot.domains.contains_key(Domain::TextOrder);
        Ok(Self {
            is_empty: snapshot.files.is_empty() && progress.watermark.is_null(),
            watermark: progress.highest_watermark().clone(),
            unchecked: match is_unchecked {
                true => Some(Box::pin(read_forms(work)).await?),
                false => None,
            },
        })
    }

    /// The domain that spares later batches the reading, if this batch has been compared with all stored text.
    pub(super) fn mark_checked(&self, batch: &SequenceForms) -> Option<DomainMetadata> {
        let has_text = batch.0.values().any(|forms| !forms.0.is_empty());
        (has_text && self.unchecked.is_some())
            .then(|| DomainMetadata::set(Domain::TextOrder, "{}".to_owned()))
    }
}

/// The forms of the sequences of a table's rows and tombstones.
async fn read_forms(work: &Work) -> Result<SequenceForms> {
    let states: StateManifest = work.snapshot.domain(STATE)?;
    let mut paths = Vec::from_iter(states.files.into_iter().map(|file| file.path));
    for file in work.snapshot.files.iter().filter(|file| file.is_own()) {
        paths.push(file.relative_path()?);
    }
    let members = inferred_members(&work.resolved.spec);
    let mut forms = SequenceForms::default();
    for path in paths {
        let columns = [hidden::SEQUENCE];
        let mut file = read_rows(&work.root, &path, Some(&columns), RowSelection::All).await?;
        while let Some((rows, _)) = file.next_batch().await? {
            let sequences = Vec::from_iter(rows.columns());
            forms.merge(&SequenceForms::of(&sequences, &members));
        }
    }
    Ok(forms)
}

/// Whether the sequence has an inferred column that compares as text, or one that is not known yet.
pub(super) fn has_text(resolved: &ResolvedSpec) -> bool {
    let fixed = resolved.sequence_type.as_ref();
    if fixed.is_some_and(|name| !name.contains("string")) {
        return false;
    }
    let names = resolved.spec.sequence_by.as_ref().map(|by| by.names());
    inferred_members(&resolved.spec).iter().any(|position| {
        let column = names.and_then(|names| resolved.column(&names[*position]));
        column.is_none_or(|known| matches!(known.column.data_type(), Ok(DataType::Utf8)))
    })
}

/// What the forms of a batch require.
#[derive(Debug)]
pub(super) enum TextOrder {
    /// The batch is read again with this type of sequence.
    Typed(Box<TypeConversion>),
    /// The type stays. A warning stops the table unless it is acknowledged.
    Kept(Vec<Warning>),
}

/// Decides how the text in a table's sequence compares from this batch on.
///
/// # Errors
/// `INVALID_SPEC` if a stored type is invalid.
pub(super) fn decide(spec: &ReadSpec, batch: &SequenceForms) -> Result<TextOrder> {
    let resolved = &spec.resolved;
    let stored = &spec.sequences;
    let names = resolved.spec.sequence_by.as_ref().map(|by| by.names());
    let Some(names) = names else {
        return Ok(TextOrder::Kept(Vec::new()));
    };
    let accepted = spec.accepted.as_ref();
    let code = WarningCode::TextSequence.as_str();
    let may_convert = |name: &str| {
        (stored.is_empty || spec.can_convert_text)
            && accepted.is_some_and(|causes| !causes.contains(code, name))
    };

    let mut typed = resolved.clone();
    let mut changes = Vec::new();
    let mut warnings = Vec::new();
    for (position, forms) in batch.0.iter().filter(|(_, forms)| !forms.0.is_empty()) {
        let name = &names[*position];
        let mut forms = forms.clone();
        let watermark = stored.watermark.get(name).unwrap_or(&stored.watermark);
        forms.add(watermark.as_str().into_iter());

        if let Some(own) = (stored.unchecked.as_ref()).and_then(|all| all.0.get(position)) {
            forms.0.extend(&own.0);
        }

        let is_ordered = forms.sort_as_text() || (*position > 0 && forms.are_identifiers());
        let should_convert =
            may_convert(name) && (!is_ordered || (stored.is_empty && forms.may_vary()));
        let converted = match forms.value_type().filter(|_| should_convert) {
            Some(data_type) => with_member(&typed, *position, data_type, &stored.watermark)?,
            None => None,
        };
        if let Some(converted) = converted {
            let keeps_nanos = spec.is_unwritten
                && position + 1 == names.len()
                && forms.0.iter().any(|form| form.has_nanos);
            let extended = keeps_nanos.then(|| with_nanoseconds(&converted));
            typed = extended.flatten().unwrap_or(converted);
            changes.extend((!stored.is_empty).then(|| rewritten().in_column(name)));
        } else if !is_ordered {
            warnings.push(unordered().in_column(name));
        }
    }

    if typed == *resolved {
        return Ok(TextOrder::Kept(warnings));
    }
    Ok(TextOrder::Typed(Box::new(TypeConversion {
        resolved: typed,
        warnings: changes,
    })))
}

/// The spec with another type for one member of its sequence. None if the watermark or `open_end` is no value of that
/// type, because the log keeps its sequences as they are.
fn with_member(
    resolved: &ResolvedSpec,
    position: usize,
    data_type: DataType,
    watermark: &Value,
) -> Result<Option<ResolvedSpec>> {
    let sequence = match resolved.layout()?.sequence_type {
        Some(DataType::Struct(fields)) => {
            let mut fields = fields.to_vec();
            fields[position] = Arc::new(Field::new(fields[position].name(), data_type, true));
            DataType::Struct(fields.into())
        }
        _ => data_type,
    };
    let typed = ResolvedSpec {
        sequence_type: Some(types::type_name(&sequence)?),
        ..resolved.clone()
    };
    let fits = json::scalar(&sequence, watermark).is_ok() && typed.layout().is_ok();
    Ok(fits.then_some(typed))
}

fn rewritten() -> Warning {
    let message = "the sequence no longer sorts as text, so the table is rewritten to compare its values; if it has \
                   history or soft deletes, restart other engines' streams after that version";
    Warning::new(WarningCode::ColumnChanged, message)
}

fn unordered() -> Warning {
    let cause = "the sequence would compare as text, which misorders values of different widths or time zones, and \
                 dates that do not start with the year";
    Warning::new(WarningCode::TextSequence, cause).with_remedy(
        "if the order of the text is right, declare this column as string with `tidegate table alter`; otherwise load \
         a new table that declares it as a number, or as a timestamp with its `format`",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forms(texts: &[&str]) -> ColumnForms {
        let mut forms = ColumnForms::default();
        forms.add(texts.iter().copied());
        forms
    }

    #[test]
    fn text_of_one_form_sorts_correctly() {
        for texts in [
            ["0999", "1000"],
            ["00000027", "0000002a"],
            ["0/16B3748", "0/16B3A00"],
            ["2026-05-01 10:00:00", "2027-01-01 09:00:00"],
            ["insert", "update_after"],
            ["1.2.10", "1.2.11"],
            ["1714557600.5", "1714557601.25"],
            ["1714557600", "1714557600.25"],
        ] {
            assert!(forms(&texts).sort_as_text(), "{texts:?}");
        }
    }

    #[test]
    fn other_text_needs_a_type() {
        let time = Some(types::timestamp_utc());
        for (texts, expected) in [
            (["9", "10"], Some(DataType::Int64)),
            (["-1", "-2"], Some(DataType::Int64)),
            (["0999", "10000"], Some(DataType::Int64)),
            (
                ["2026-05-01T10:00:00Z", "2026-05-01T10:00:00.2Z"],
                time.clone(),
            ),
            (["2026-05-01T10:00+01", "2026-05-01T10:30+02"], time.clone()),
            (["2026-05-01T10:00", "2026-05-01 11:00"], time.clone()),
            (["2026/05/01 11:00 AM", "2026/05/01 01:00 PM"], time.clone()),
            (["01-MAY-2026", "01-JUN-2026"], time),
            (["01-MAY-26", "01-JUN-26"], None),
            (["12/31/2025 09:00", "01/02/2026 09:00"], None),
            (["31.12.2025", "02.01.2026"], None),
            (["v9", "v10"], None),
            (["9.5", "10.25"], None),
            (["1.9", "1.10"], None),
            (["999999999.25", "1000000000.5"], None),
        ] {
            let forms = forms(&texts);
            assert!(!forms.sort_as_text(), "{texts:?}");
            assert_eq!(forms.value_type(), expected, "{texts:?}");
        }
    }
}
