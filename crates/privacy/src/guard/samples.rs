//! The forms of values, which decoding samples from the events of a table with hidden columns.
//!
//! The form of a value is the set of character classes in it, so all email addresses have one of a few forms.

use serde::{Deserialize, Serialize};

/// Fewest rows whose values show a migration. Fewer may have been misfiled or corrected.
pub const MIGRATION_ROWS_MIN: u32 = 3;
/// Most samples of whole rows. Eight optional fields have as many lists, so further ones are divided into pairs.
pub const SAMPLES_MAX: usize = 256;
/// Most samples of a batch, including those pairs.
const PAIRS_MAX: usize = 8_192;
/// Only the start of a longer value is examined.
const VALUE_BYTES_MAX: usize = 256;
/// Fewest digits of a number that looks like an identifier.
const LONG_DIGITS_MIN: usize = 7;

/// The classes of the characters in a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ValueForm(u8);

impl ValueForm {
    const LETTER: u8 = 1;
    const DIGIT: u8 = 2;
    const SYMBOL: u8 = 4;
    const AT_SIGN: u8 = 8;
    const LONG_NUMBER: u8 = 16;

    /// None for an empty value or a placeholder. Spaces, and the punctuation of sentences and JSON, do not count.
    #[must_use]
    pub fn of(text: &str) -> Option<Self> {
        let text = text.trim_start_matches(['"', '-']);
        if text.starts_with("__debezium_unavailable") || text.starts_with("tidegate-masked:") {
            return None;
        }
        let bytes = || text.bytes().take(VALUE_BYTES_MAX);
        let class = |byte: u8| match byte {
            b'0'..=b'9' => Self::DIGIT,
            b'@' => Self::AT_SIGN,
            b'-' | b'_' | b'+' | b'/' | b'=' | b'#' | b'$' | b'*' => Self::SYMBOL,
            _ if byte.is_ascii_alphabetic() || !byte.is_ascii() => Self::LETTER,
            _ => 0,
        };
        let classes = bytes().fold(0, |classes, byte| classes | class(byte));
        let is_long_number = classes & Self::LETTER == 0
            && bytes().filter(u8::is_ascii_digit).count() >= LONG_DIGITS_MIN;
        match classes {
            0 => None,
            _ if classes & Self::AT_SIGN != 0 => Some(Self(Self::AT_SIGN)),
            _ if is_long_number => Some(Self(Self::LONG_NUMBER)),
            _ => Some(Self(classes)),
        }
    }

    /// Whether it is only words or a short number, as the values of many unrelated columns are.
    #[must_use]
    pub fn is_common(self) -> bool {
        matches!(self.0, Self::LETTER | Self::DIGIT)
    }
}

/// Some rows that have the same fields in the same order. A sample without columns stands for the rows that had no room.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FieldSample {
    /// The columns of the fields.
    pub columns: Vec<String>,
    /// For each column: its forms, each with the number of its values.
    pub forms: Vec<Vec<(ValueForm, u32)>>,
    /// The positions of the hidden columns.
    #[serde(default)]
    pub hidden: Vec<usize>,
    /// Whether it has only the hidden fields and one other, so that only their order is known, and not their positions.
    #[serde(default)]
    pub is_pair: bool,
}

impl FieldSample {
    /// Each clear field together with the hidden ones.
    fn pairs(&self) -> impl Iterator<Item = Self> {
        let clear = (0..self.columns.len()).filter(|at| !self.hidden.contains(at));
        clear.map(|clear| {
            let mut pair = Self {
                is_pair: true,
                ..Self::default()
            };
            for at in (0..self.columns.len()).filter(|at| *at == clear || self.hidden.contains(at))
            {
                pair.columns.push(self.columns[at].clone());
                pair.forms.push(self.forms[at].clone());
            }
            pair
        })
    }

    fn has_forms_of(&self, other: &Self) -> bool {
        let covers = |&(known_form, known_count): &(ValueForm, u32),
                      &(form, count): &(ValueForm, u32)| {
            known_form == form && known_count >= count.min(MIGRATION_ROWS_MIN)
        };
        let mut columns = self.forms.iter().zip(&other.forms);
        self.columns == other.columns
            && columns.all(|(known, new)| {
                new.iter()
                    .all(|new| known.iter().any(|known| covers(known, new)))
            })
    }
}

/// Adds the samples of a later chunk that show something new.
pub fn merge_samples(samples: &mut Vec<FieldSample>, later: Vec<FieldSample>) {
    let add = |samples: &mut Vec<FieldSample>, sample: FieldSample| {
        let is_known = samples
            .iter()
            .rev()
            .any(|known| known.has_forms_of(&sample));
        if !is_known && samples.len() <= PAIRS_MAX {
            samples.push(if samples.len() < PAIRS_MAX {
                sample
            } else {
                FieldSample::default()
            });
        }
    };
    for sample in later {
        if samples.len() < SAMPLES_MAX || sample.is_pair || sample.columns.is_empty() {
            add(samples, sample);
        } else {
            sample.pairs().for_each(|pair| add(samples, pair));
        }
    }
}
