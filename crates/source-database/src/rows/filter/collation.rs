//! The collation that the database gives to text that casts and functions derive.

use std::collections::BTreeSet;

use arrow::datatypes::DataType;
use tidegate_capture::TypeFamily;
use tidegate_expression::ast::{self, CharacterLength, Expr, Value};

use super::scope::{Scope, calls, comparison_in, count, searches_text, walk};

/// MySQL's only cast to text. Its result has the collation of the connection.
const CONNECTION_TEXT: &str = "CAST({} AS CHAR)";

/// In MySQL, the results of these functions do not inherit the collation of their arguments.
const ENCODERS: [&str; 15] = [
    "md5",
    "sha",
    "sha1",
    "sha2",
    "sha224",
    "sha256",
    "sha384",
    "sha512",
    "hex",
    "base64",
    "encode",
    "conv",
    "bin",
    "date_format",
    "to_char",
];

/// The collations that reach a result. Without any, it compares like a constant.
#[derive(Default)]
pub(super) struct Collations {
    /// The SQL that applies each of them.
    pub(super) casts: BTreeSet<String>,
    /// Whether one of them also decides equality.
    pub(super) decides_equality: bool,
}

/// A cast to text.
pub(super) struct TextCast<'a> {
    pub(super) value: &'a Expr,
    /// The database cuts the text to it, and the dialects do not.
    pub(super) length: Option<&'a CharacterLength>,
    /// Whether the type is `char`, which PostgreSQL pads.
    pub(super) is_char: bool,
}

impl<'a> TextCast<'a> {
    pub(super) fn of(node: &'a Expr) -> Option<Self> {
        use ast::DataType as T;
        let Expr::Cast {
            expr, data_type, ..
        } = node
        else {
            return None;
        };
        let (length, is_char) = match data_type {
            T::Char(length) | T::Character(length) => (length.as_ref(), true),
            T::Varchar(length) | T::CharacterVarying(length) | T::CharVarying(length) => {
                (length.as_ref(), false)
            }
            T::Text | T::String(_) => (None, false),
            _ => return None,
        };
        Some(Self {
            value: expr,
            length,
            is_char,
        })
    }
}

fn has_letters(node: &Expr) -> bool {
    let Expr::Value(constant) = node else {
        return false;
    };
    matches!(&constant.value, Value::SingleQuotedString(text) | Value::DoubleQuotedString(text) if text.contains(char::is_alphabetic))
}

impl Scope<'_> {
    fn type_of(&self, node: &Expr) -> Option<DataType> {
        let compiled = self.tree.compile(node.clone(), self.schema).ok()?;
        Some(compiled.data_type().clone())
    }

    /// Whether a node passes on the collations of its arguments. A number or a condition has none.
    fn inherits_collation(&self, node: &Expr) -> bool {
        if self.syntax.is_mysql && calls(node, &ENCODERS) {
            return false;
        }
        match self.type_of(node) {
            Some(DataType::Binary) => self.syntax.is_mysql,
            Some(data_type) => data_type.is_string() || data_type.is_nested(),
            None => true,
        }
    }

    pub(super) fn collations(&self, part: &Expr) -> Collations {
        let mut found = Collations::default();
        // The walk visits the descendants of a node directly after it.
        let mut skipped = 0;
        walk(part, |node| {
            if skipped > 0 {
                skipped -= 1;
            } else if let Some((_, column)) = self.column(node) {
                found.casts.extend(column.text_cast.clone());
                found.decides_equality |= column.family == TypeFamily::CollatedText;
            } else if self.syntax.is_mysql
                && (TextCast::of(node).is_some() || calls(node, &["string"]))
            {
                found.casts.insert(CONNECTION_TEXT.to_owned());
                skipped = count(node, |_| true) - 1;
            } else if !matches!(node, Expr::Value(_)) && !self.inherits_collation(node) {
                skipped = count(node, |_| true) - 1;
            }
        });
        found.decides_equality |= self.syntax.is_mysql && !found.casts.is_empty();
        found
    }

    /// Whether the dialect would cut, pad or compare the text that a node derives differently than the database.
    pub(super) fn mishandles_derived_text(&self, node: &Expr) -> bool {
        if let Some(cast) = TextCast::of(node) {
            return cast.length.is_some() || (cast.is_char && !self.syntax.is_mysql);
        }
        let is_derived_text = |inner: &Expr| {
            self.column(inner).is_none()
                && !self.columns(inner).is_empty()
                && self.type_of(inner) == Some(DataType::Utf8)
        };
        self.syntax.is_mysql
            && (searches_text(node) || comparison_in(node).is_some())
            && count(node, has_letters) > 0
            && count(node, is_derived_text) > 0
    }
}
