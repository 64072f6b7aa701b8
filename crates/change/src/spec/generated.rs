//! Generated columns, which the table computes from the other columns of each stored row.

use super::TableSpec;
use crate::Result;

impl TableSpec {
    /// The property that holds the expression of a generated column.
    #[must_use]
    pub fn generated_property(column: &str) -> String {
        format!("column.{column}.generated")
    }

    /// The Spark SQL that computes a column; None unless it is generated.
    #[must_use]
    pub fn generation(&self, column: &str) -> Option<&str> {
        let expression = self.properties.get(&Self::generated_property(column));
        expression.map(String::as_str)
    }

    /// The name and the expression of each generated column.
    pub fn generated_columns(&self) -> impl Iterator<Item = (&str, &str)> {
        self.properties.iter().filter_map(|(property, expression)| {
            let name = property
                .strip_prefix("column.")?
                .strip_suffix(".generated")?;
            Some((name, expression.as_str()))
        })
    }

    /// A value is computed after the merge, so nothing that the merge needs may depend on it.
    pub(super) fn check_generated(&self) -> Result<()> {
        for (name, _) in self.generated_columns() {
            let setting = self
                .controlling_setting(name)
                .filter(|own| *own != "partition_by");
            let problem = if !self.declares(name) || self.excludes(name) {
                "is not a declared and stored column".to_owned()
            } else if let Some(setting) = setting {
                format!("cannot be used in {setting}")
            } else if self
                .mask
                .keys()
                .any(|masked| masked.eq_ignore_ascii_case(name))
            {
                "cannot have a mask".to_owned()
            } else {
                continue;
            };
            return Err(self
                .invalid(&format!("the generated column {name} {problem}"))
                .with_hint(
                    "declare an ordinary column, and compute it in the query that writes it",
                ));
        }
        Ok(())
    }
}
