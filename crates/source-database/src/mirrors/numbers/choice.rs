//! Decides the type of one column of numbers from facts about it. This module reads nothing.

use std::ops::ControlFlow;

use arrow::datatypes::DataType;
use tidegate_change::numbers::{KEY_TYPES, NumberDigits, VALUE_TYPES, has_decimals};
use tidegate_change::{Code, Error};

/// One of a layout's numbers, as its table sees it.
#[derive(Debug)]
pub(super) struct NumberColumn {
    /// Its name in the events.
    pub(super) field: String,
    /// Its name in the source.
    pub(super) origin: String,
    /// Its name in the table.
    pub(super) name: String,
    /// The type of its stored values or elements, if the table has it.
    pub(super) stored: Option<DataType>,
    /// Whether it is a key or partition column of the table, and whether the layout makes it one.
    pub(super) was_fixed: bool,
    pub(super) is_fixed: bool,
    /// Whether the `numeric` setting asks for text.
    pub(super) is_text_chosen: bool,
    /// A masked column stays text, so that its hashes stay the same.
    pub(super) is_hidden: bool,
}

/// The facts about a table that limit the types of all its numbers.
#[derive(Clone, Copy, Debug)]
pub(super) struct ConversionRules {
    /// Whether it has rows, tombstones or erased keys, all of which depend on the types of its keys.
    pub(super) has_keys: bool,
    /// Whether `NaN` or an infinity stops it, instead of becoming NULL or a reject.
    pub(super) rejects_others: bool,
    /// Whether a column may become text although no setting asks for that.
    pub(super) may_be_text: bool,
}

/// What must happen to a column before its table can take some values.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum TypeChoice {
    Keep,
    /// Its values or elements must get this type.
    Convert(DataType),
    /// No type that it may have holds these digits.
    Fail(NumberDigits),
}

impl NumberColumn {
    fn stored_decimal(&self) -> Option<&DataType> {
        self.stored.as_ref().filter(|stored| has_decimals(stored))
    }

    pub(super) fn decimal_for(&self, digits: NumberDigits) -> Option<DataType> {
        digits.decimal(if self.is_fixed {
            &KEY_TYPES
        } else {
            &VALUE_TYPES
        })
    }

    /// The decimal type that a definition of the table gives it; none for text.
    pub(super) fn declared(&self, digits: NumberDigits) -> Option<DataType> {
        match self.stored_decimal() {
            // An existing key cannot change its type, so choosing text takes effect when the table is replaced.
            Some(_) if self.is_fixed && self.is_text_chosen => None,
            Some(stored) if self.is_fixed == self.was_fixed => Some(stored.clone()),
            _ if self.stored == Some(DataType::Utf8) || self.is_text_chosen || self.is_hidden => {
                None
            }
            _ => self.decimal_for(digits),
        }
    }

    pub(super) fn outgrown(
        &self,
        pipeline: &str,
        table: &str,
        source: &str,
        digits: NumberDigits,
    ) -> Error {
        let cause = if digits.has_other {
            "found NaN or an infinity, which no decimal type holds"
        } else if self.was_fixed {
            "a value has too many digits, and a key or partition column cannot change its type"
        } else {
            "its values need more than 38 digits, and no decimal type holds them"
        };
        let copy = if self.was_fixed {
            format!("; then run `tidegate pipeline recopy {pipeline} --table {table}`")
        } else {
            String::new()
        };
        let message = format!("column {}: {cause}", self.name);
        Error::new(Code::InvalidValue, message).with_hint(format!(
            "to store it as a string, which sorts as text, set `numeric: {{{}: string}}` beside the database's \
             `url`, or run `mirror` with `--numeric string` for all such columns{copy}",
            tidegate_change::quoting::yaml_text(&format!("{source}.{}", self.origin))
        ))
    }

    /// Returns the choice that does not depend on the stored values, or else the incoming digits that need a new type.
    fn first_choice(
        &self,
        mut digits: NumberDigits,
        rules: ConversionRules,
    ) -> ControlFlow<TypeChoice, NumberDigits> {
        let Some(known) = self.stored_decimal() else {
            return ControlFlow::Break(TypeChoice::Keep);
        };
        digits.has_other &= rules.rejects_others || self.is_fixed;
        // A replacement defines a column that enters or leaves the key, or a key that becomes text.
        let is_redefined =
            self.is_fixed != self.was_fixed || (self.is_fixed && self.is_text_chosen);

        if self.is_text_chosen && !self.was_fixed {
            ControlFlow::Break(TypeChoice::Convert(DataType::Utf8))
        } else if digits.fit(known) || is_redefined {
            ControlFlow::Break(TypeChoice::Keep)
        } else if self.was_fixed && rules.has_keys {
            ControlFlow::Break(TypeChoice::Fail(digits))
        } else {
            ControlFlow::Continue(digits)
        }
    }

    /// Whether [`Self::choose`] needs the digits of the stored values, which cost a scan of the column.
    pub(super) fn needs_stored_digits(
        &self,
        incoming: NumberDigits,
        rules: ConversionRules,
        awaits_copy: impl FnOnce() -> bool,
    ) -> bool {
        let ControlFlow::Continue(digits) = self.first_choice(incoming, rules) else {
            return false;
        };
        self.decimal_for(digits).is_some() || (!rules.may_be_text && awaits_copy())
    }

    /// Chooses the type for some incoming values. `stored` is set if [`Self::needs_stored_digits`] has asked for it.
    pub(super) fn choose(
        &self,
        incoming: NumberDigits,
        stored: Option<NumberDigits>,
        rules: ConversionRules,
    ) -> TypeChoice {
        let mut digits = match self.first_choice(incoming, rules) {
            ControlFlow::Break(choice) => return choice,
            ControlFlow::Continue(digits) => digits,
        };
        let mut may_be_text = rules.may_be_text;
        if self.decimal_for(digits).is_some() {
            digits.include(stored.unwrap_or_default());
        } else {
            // A column without stored digits was added by a migration, and this is its first copy.
            may_be_text |= stored == Some(NumberDigits::default());
        }

        match self.decimal_for(digits) {
            Some(decimal) => TypeChoice::Convert(decimal),
            None if may_be_text => TypeChoice::Convert(DataType::Utf8),
            None => TypeChoice::Fail(digits),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOLLOWING: ConversionRules = ConversionRules {
        has_keys: true,
        rejects_others: true,
        may_be_text: false,
    };
    const NAN: NumberDigits = NumberDigits {
        whole: 0,
        fraction: 0,
        has_other: true,
    };

    fn digits(whole: usize, fraction: usize) -> NumberDigits {
        NumberDigits {
            whole,
            fraction,
            has_other: false,
        }
    }

    fn price() -> NumberColumn {
        NumberColumn {
            field: "price".to_owned(),
            origin: "price".to_owned(),
            name: "price".to_owned(),
            stored: Some(DataType::Decimal128(18, 6)),
            was_fixed: false,
            is_fixed: false,
            is_text_chosen: false,
            is_hidden: false,
        }
    }

    #[test]
    fn a_column_that_holds_the_values_is_kept_without_a_scan() {
        assert!(!price().needs_stored_digits(digits(12, 6), FOLLOWING, || true));
        assert_eq!(
            price().choose(digits(12, 6), None, FOLLOWING),
            TypeChoice::Keep
        );
    }

    #[test]
    fn a_wider_type_holds_the_stored_values_too() {
        assert!(price().needs_stored_digits(digits(1, 8), FOLLOWING, || false));
        let narrow = price().choose(digits(1, 8), Some(digits(12, 0)), FOLLOWING);
        assert_eq!(narrow, TypeChoice::Convert(DataType::Decimal128(28, 10)));

        let wide = price().choose(digits(1, 30), Some(digits(12, 0)), FOLLOWING);
        assert_eq!(wide, TypeChoice::Fail(digits(12, 30)));
    }

    #[test]
    fn a_key_is_converted_only_while_the_table_has_no_keys() {
        let key = NumberColumn {
            was_fixed: true,
            is_fixed: true,
            ..price()
        };
        let empty = ConversionRules {
            has_keys: false,
            ..FOLLOWING
        };

        assert_eq!(
            key.choose(digits(20, 0), None, FOLLOWING),
            TypeChoice::Fail(digits(20, 0))
        );
        assert_eq!(
            key.choose(digits(20, 0), Some(digits(0, 0)), empty),
            TypeChoice::Convert(DataType::Decimal128(38, 10))
        );
    }

    #[test]
    fn a_column_becomes_text_only_by_a_setting_or_in_its_first_copy() {
        let text = TypeChoice::Convert(DataType::Utf8);
        let chosen = NumberColumn {
            is_text_chosen: true,
            ..price()
        };
        let first_copy = ConversionRules {
            may_be_text: true,
            ..FOLLOWING
        };

        assert_eq!(chosen.choose(digits(1, 0), None, FOLLOWING), text);
        assert_eq!(price().choose(NAN, None, first_copy), text);
        assert_eq!(price().choose(NAN, Some(digits(0, 0)), FOLLOWING), text);
        assert_eq!(
            price().choose(NAN, Some(digits(1, 0)), FOLLOWING),
            TypeChoice::Fail(NAN)
        );
        assert_eq!(price().choose(NAN, None, FOLLOWING), TypeChoice::Fail(NAN));
    }

    #[test]
    fn a_value_that_becomes_null_needs_no_other_type() {
        let stores_nulls = ConversionRules {
            rejects_others: false,
            ..FOLLOWING
        };

        assert_eq!(price().choose(NAN, None, stores_nulls), TypeChoice::Keep);
    }
}
