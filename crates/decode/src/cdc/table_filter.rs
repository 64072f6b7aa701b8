//! `source.table`: the source tables whose events a table takes.

use globset::{GlobBuilder, GlobMatcher};

/// Table names and patterns, matched regardless of case and surrounding spaces.
#[derive(Debug)]
pub struct TableFilter {
    /// Each entry as a whole, and without its database and schema.
    patterns: Vec<(Pattern, Pattern)>,
    single: Option<String>,
}

#[derive(Debug)]
struct Pattern {
    text: String,
    glob: Option<GlobMatcher>,
}

impl Pattern {
    fn new(text: &str) -> Self {
        let text = text.trim().to_lowercase();
        let mut glob = String::new();
        for c in text.chars() {
            match c {
                '*' if glob.ends_with('*') => {}
                '[' | ']' | '{' | '}' | '\\' => glob.extend(['\\', c]),
                _ => glob.push(c),
            }
        }
        // With all other syntax escaped, every pattern is valid.
        let glob = has_wildcard(&text)
            .then(|| GlobBuilder::new(&glob).backslash_escape(true).build().ok());
        Self {
            glob: glob.flatten().map(|glob| glob.compile_matcher()),
            text,
        }
    }

    fn matches(&self, parts: &[&str]) -> bool {
        let name = parts.join(".").to_lowercase();
        // A wildcard must not stand for a whole qualifier: `sales*` does not match `sales.orders`.
        let has_qualifiers = self.text.matches('.').count() + 1 >= parts.len();
        name == self.text
            || (has_qualifiers && self.glob.as_ref().is_some_and(|glob| glob.is_match(&name)))
    }
}

fn has_wildcard(text: &str) -> bool {
    text.contains(['*', '?'])
}

/// `table`, `schema.table`, `db.table` and `db.schema.table`, as far as the parts are known.
fn spellings<'a>(
    db: Option<&'a str>,
    schema: Option<&'a str>,
    table: &'a str,
) -> impl Iterator<Item = Vec<&'a str>> {
    let qualifiers = [[None, None], [None, schema], [db, None], [db, schema]];
    qualifiers.into_iter().map(move |own| {
        own.into_iter()
            .flatten()
            .chain([table])
            .map(str::trim)
            .collect()
    })
}

impl TableFilter {
    /// A filter that accepts any of these names, in which `*` and `?` are wildcards.
    #[must_use]
    pub fn new(names: &[String]) -> Self {
        let both = |name: &String| {
            (
                Pattern::new(name),
                Pattern::new(name.rsplit('.').next().unwrap_or(name)),
            )
        };
        Self {
            patterns: names.iter().map(both).collect(),
            single: match names {
                [name] if !has_wildcard(name) => Some(name.trim().to_owned()),
                _ => None,
            },
        }
    }

    /// Whether the filter accepts a table. If the source names neither database nor schema, they are not compared.
    #[must_use]
    pub fn matches(&self, db: Option<&str>, schema: Option<&str>, table: &str) -> bool {
        self.patterns.iter().any(|(whole, bare)| {
            spellings(db, schema, table).any(|parts| whole.matches(&parts))
                || (db.or(schema).is_none() && bare.matches(&[table.trim()]))
        })
    }

    /// Like [`Self::matches`], for the entries that name a schema.
    pub(super) fn matches_qualified(&self, schema: Option<&str>, table: &str) -> bool {
        let mut qualified = self
            .patterns
            .iter()
            .filter(|(whole, _)| whole.text.contains('.'));
        qualified.any(|(whole, bare)| match schema {
            Some(schema) => whole.matches(&[schema, table]),
            None => bare.glob.is_none() && bare.matches(&[table]),
        })
    }

    /// The name, if the filter is neither a list nor a pattern.
    pub(crate) fn single(&self) -> Option<&str> {
        self.single.as_deref()
    }

    /// Whether the filter is exactly this table's name, including its case.
    pub(crate) fn is_exactly(&self, db: Option<&str>, schema: Option<&str>, table: &str) -> bool {
        self.single().is_some_and(|name| {
            spellings(db, schema, table).any(|parts| parts.join(".") == name)
                || (db.or(schema).is_none() && name.rsplit('.').next() == Some(table))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_picked_by_their_true_names() {
        let picks = |name: &str| {
            TableFilter::new(&[name.to_owned()]).matches(
                Some("shop"),
                Some("public"),
                "Weird.Table [x]",
            )
        };
        for name in [
            "public.Weird.Table [x]",
            "shop.Weird.Table [x]",
            "shop.public.Weird.Table [x]",
            "Weird.Table [x]",
            " PUBLIC.weird.table [x] ",
            "public.w**[?]",
        ] {
            assert!(picks(name), "{name}");
        }
        for name in [
            "Table [x]",
            "other.Weird.Table [x]",
            "x",
            "public*",
            "shop.p*",
        ] {
            assert!(!picks(name), "{name}");
        }
    }
}
