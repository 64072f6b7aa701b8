//! Decides whether a use of marked text can give another result than in its database. Pure.

use tidegate_change::spec::TextComparison as Mark;

use super::facts::UNEVEN;

/// What a query does with a value.
#[derive(Clone, Copy, Debug)]
pub(super) enum Usage<'a> {
    /// Finds the equal values of the same column.
    Group,
    /// Orders the values of the same column.
    Sort,
    Equality(Operand<'a>),
    /// `<` and its like.
    Inequality(Operand<'a>),
    Like(Operand<'a>),
    /// Spark casts text to an integer if it is combined with one.
    AsInteger,
    /// It is an argument of a function that sees trailing spaces.
    Argument,
}

/// The other side of a comparison.
#[derive(Clone, Copy, Debug)]
pub(super) enum Operand<'a> {
    Constant(&'a str),
    /// A value with these marks.
    Marked(&'a [&'a Mark]),
}

pub(super) fn may_differ(mark: &Mark, usage: Usage<'_>) -> bool {
    let has_other_order = !matches!(mark, Mark::Padded(_) | Mark::Uuid | Mark::TimeOfDay);
    match usage {
        Usage::Group => has_several_spellings(mark),
        Usage::AsInteger => *mark == Mark::Number,
        Usage::Argument => matches!(mark, Mark::Padded(_)),
        Usage::Sort => has_other_order,
        Usage::Equality(other) => may_miss(mark, other),
        Usage::Inequality(other) => has_other_order || may_miss(mark, other),
        Usage::Like(pattern) => {
            matches!(mark, Mark::IgnoresCase | Mark::Labels(_)) && may_miss(mark, pattern)
        }
    }
}

/// Whether a function of our plans can have another result than in PostgreSQL, which passes a `char(n)` without its padding.
pub(super) fn sees_padding(function: &str) -> bool {
    // These remove or keep the spaces as the database does. A search in an array is noted as a comparison.
    let is_alike = matches!(
        function,
        "rtrim" | "btrim" | "octet_length" | "regexp_like" | "array_contains"
    );
    // Casts and other internal functions have a type or underscores in their name.
    !is_alike && !function.contains('<') && !function.starts_with("__")
}

fn has_several_spellings(mark: &Mark) -> bool {
    matches!(
        *mark,
        Mark::Number | Mark::IgnoresCase | Mark::IgnoresTrailingSpaces | Mark::Value | UNEVEN
    )
}

/// Whether the database may find a value equal to an operand with other bytes.
fn may_miss(mark: &Mark, other: Operand<'_>) -> bool {
    match (mark, other) {
        (&UNEVEN, _) => true,
        (Mark::LocaleOrder | Mark::DeclaredOrder, _)
        | (Mark::Uuid | Mark::TimeOfDay, Operand::Marked(_)) => false,
        (Mark::Padded(_) | Mark::Labels(_) | Mark::CanonicalValue, Operand::Marked(marks)) => {
            !marks.contains(&mark)
        }
        (Mark::IgnoresCase, Operand::Constant(text)) => text.contains(char::is_alphabetic),
        (Mark::Padded(length), Operand::Constant(text)) => text.chars().count() != *length,
        (Mark::Labels(labels), Operand::Constant(text)) => {
            !labels.contains(&Mark::label_digest(text))
        }
        (Mark::Uuid, Operand::Constant(text)) => !has_digit_groups(text, '-', &[8, 4, 4, 4, 12]),
        (Mark::TimeOfDay, Operand::Constant(text)) => !has_digit_groups(text, ':', &[2, 2, 2]),
        _ => true,
    }
}

fn has_digit_groups(text: &str, separator: char, lengths: &[usize]) -> bool {
    text.split(separator)
        .map(str::len)
        .eq(lengths.iter().copied())
        && text
            .chars()
            .all(|character| character == separator || matches!(character, '0'..='9' | 'a'..='f'))
}

/// What the database does instead, and the remedy.
pub(super) fn explanation(mark: &Mark, usage: Usage<'_>) -> &'static str {
    match mark {
        _ if matches!(usage, Usage::AsInteger) => {
            "allows fractions, which a conversion of text to an integer rejects or loses; use CAST(... AS DECIMAL(38, 10)) first"
        }
        Mark::Number => {
            "compares numbers; use CAST(... AS DECIMAL(38, 10)), or choose a decimal type with the mirror's --numeric (source.postgres.numeric)"
        }
        Mark::FixedScaleNumber => "compares numbers; cast to DECIMAL or DOUBLE",
        Mark::IgnoresCase => {
            "ignores case, and perhaps accents; use lower(...) on each value to ignore case, or binary(...) to accept the difference"
        }
        Mark::IgnoresTrailingSpaces | Mark::Padded(_) => {
            "ignores trailing spaces; use rtrim(...) on each value"
        }
        Mark::LocaleOrder => {
            "sorts by the rules of a language; use lower(...) to ignore case, or binary(...) to accept the order of bytes"
        }
        Mark::DeclaredOrder => {
            "sorts an enum by its declaration; rank the labels with array_position(array('first', 'second'), ...)"
        }
        Mark::Labels(_) => {
            "sorts an enum or set by its declaration, and matches it by a collation; write labels as they are declared, and rank them with array_position(array('first', 'second'), ...)"
        }
        Mark::Uuid | Mark::TimeOfDay => {
            "accepts other spellings of a constant; write a UUID in lowercase with hyphens, and a time as HH:MM:SS"
        }
        Mark::CanonicalValue | Mark::Value => {
            "compares the values of a type that Delta lacks; extract the part to compare, or use binary(...) to accept the difference"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn padding_matters_only_between_different_lengths() {
        let differs = |other: Operand<'_>| may_differ(&Mark::Padded(2), Usage::Equality(other));
        assert!(!differs(Operand::Constant("NO")));
        assert!(differs(Operand::Constant("N")));
        assert!(!differs(Operand::Marked(&[&Mark::Padded(2)])));
        assert!(differs(Operand::Marked(&[&Mark::Padded(3)])));
        assert!(!may_differ(&Mark::Padded(2), Usage::Group));
    }
}
