//! What a table has learned about a column, as the property `column.NAME.MARK`.

use super::TableSpec;

/// A fact about a column that no spec file states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnMark {
    /// Its type in `schema` is that of a flow's query, so a long may become a double.
    Inferred,
    /// A seed has filled it, and no event has had it. A new row version does not inherit it (R-H15).
    Seeded,
}

impl ColumnMark {
    const ALL: [Self; 2] = [Self::Inferred, Self::Seeded];

    /// The property that marks a column.
    #[must_use]
    pub fn property(self, column: &str) -> String {
        match self {
            Self::Inferred => format!("column.{column}.inferred"),
            Self::Seeded => format!("column.{column}.seeded"),
        }
    }
}

impl TableSpec {
    /// Whether a column has a mark.
    #[must_use]
    pub fn has_mark(&self, column: &str, mark: ColumnMark) -> bool {
        let value =
            (!self.properties.is_empty()).then(|| self.properties.get(&mark.property(column)));
        value.flatten().is_some_and(|value| value == "true")
    }

    /// Gives a column a mark.
    pub fn set_mark(&mut self, column: &str, mark: ColumnMark) {
        self.properties
            .insert(mark.property(column), true.to_string());
    }

    /// Keeps the marks of the table that this spec alters, unless it sets them to `false`.
    pub fn inherit_marks<'a>(&mut self, stored: &Self, columns: impl Iterator<Item = &'a str>) {
        for column in columns {
            for mark in ColumnMark::ALL {
                if stored.has_mark(column, mark) {
                    let value = self.properties.entry(mark.property(column));
                    value.or_insert_with(|| true.to_string());
                }
            }
        }
    }
}
