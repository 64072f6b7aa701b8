//! The functions with which plans ignore trailing spaces.

use std::sync::Arc;

use arrow::array::{AsArray, StringArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

/// What a function makes of a text, whatever trailing spaces it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Spaces {
    Removed,
    /// As a `char(n)` column of this length stores it. A longer text stays longer.
    Padded(usize),
    /// No text is less, unless it is also less without its spaces.
    LowerBound,
    /// No text is as great, unless it is greater without its spaces.
    UpperBound,
}

impl Spaces {
    pub(crate) fn of(self, text: Expr) -> Expr {
        let name = match self {
            Self::Removed => "__unpadded".to_owned(),
            Self::Padded(length) => format!("__padded<{length}>"),
            Self::LowerBound => "__lower_bound".to_owned(),
            Self::UpperBound => "__upper_bound".to_owned(),
        };
        let function = SpacesFunction {
            spaces: self,
            name,
            signature: Signature::any(1, Volatility::Immutable),
        };
        ScalarUDF::new_from_impl(function).call(vec![text])
    }

    /// The function that an expression calls, if it is one of these.
    pub(crate) fn called_by(value: &Expr) -> Option<Self> {
        let Expr::ScalarFunction(call) = value else {
            return None;
        };
        Some(call.func.inner().downcast_ref::<SpacesFunction>()?.spaces)
    }

    fn apply(self, text: &str) -> String {
        let text = text.trim_end_matches(' ');
        match self {
            Self::Removed | Self::LowerBound => text.to_owned(),
            Self::Padded(length) => {
                text.to_owned() + &" ".repeat(length.saturating_sub(text.chars().count()))
            }
            // Only control characters are less than a space, and `!` is the next character.
            Self::UpperBound => text
                .chars()
                .take_while(|c| *c >= ' ')
                .chain(['!'])
                .collect(),
        }
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct SpacesFunction {
    spaces: Spaces,
    name: String,
    signature: Signature,
}

impl ScalarUDFImpl for SpacesFunction {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Utf8)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let texts = cast(&call.args[0].to_array(call.number_rows)?, &DataType::Utf8)?;
        let texts = texts.as_string::<i32>().iter();
        let results: StringArray = match self.spaces {
            Spaces::Removed => texts
                .map(|text| Some(text?.trim_end_matches(' ')))
                .collect(),
            spaces => texts.map(|text| Some(spaces.apply(text?))).collect(),
        };
        Ok(ColumnarValue::Array(Arc::new(results)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_exclude_no_match() {
        let texts = ["", "  ", "a", "a  ", "a\t", "a b", "a!", "ab ", "é "];
        for (stored, constant) in texts.iter().flat_map(|a| texts.map(|b| (*a, b))) {
            let order = stored
                .trim_end_matches(' ')
                .cmp(constant.trim_end_matches(' '));
            assert!(order.is_lt() || *stored >= *Spaces::LowerBound.apply(constant));
            assert!(order.is_gt() || *stored < *Spaces::UpperBound.apply(constant));
        }
    }

    #[test]
    fn padding_counts_characters_and_cuts_nothing() {
        let padded = ["é", "ab    ", "abcd"].map(|text| Spaces::Padded(3).apply(text));
        assert_eq!(padded, ["é  ", "ab ", "abcd"]);
    }
}
