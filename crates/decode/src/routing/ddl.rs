//! Finds the source tables that a DDL record is about.

use std::collections::BTreeSet;

use serde_json::Value;
use tidegate_change::spec::SourceFormat;

use super::{Members, members, text};

/// The qualified tables of a DDL record, where `database.*` stands for all of a database. None for other records.
///
/// DMS control records, and Canal's other statements, are routed like rows: they carry keys, loads and truncates.
pub(super) fn named_tables(format: SourceFormat, record: &Members<'_>) -> Option<BTreeSet<String>> {
    let json = |name: &str| serde_json::from_str::<Value>(record.get(name)?.get()).ok();
    let (qualifiers, table, sql, mut paths) = match format {
        SourceFormat::Debezium if record.contains_key("ddl") && !record.contains_key("op") => {
            let source = members(record.get("source")?.get())?;
            let changes = json("tableChanges").unwrap_or_default();
            let changes = changes.as_array().into_iter().flatten();
            let ids = changes
                .flat_map(|change| ["id", "previousId"].map(|name| change.get(name)?.as_str()));
            let paths: Vec<_> = ids.flatten().flat_map(names_in).collect();
            let qualifiers = [text(&source, "db"), text(&source, "schema")];
            (
                qualifiers,
                text(&source, "table"),
                text(record, "ddl"),
                paths,
            )
        }
        SourceFormat::Maxwell | SourceFormat::Canal if record.contains_key("sql") => {
            let kind = text(record, "type")?;
            let sql = text(record, "sql");
            let is_ddl = kind.starts_with("table-")
                || kind == "RENAME"
                || sql
                    .as_deref()
                    .is_some_and(|sql| drops_database(&names_in(sql)));
            is_ddl.then_some(())?;
            let path = |definition: Value| {
                let parts = ["database", "table"].map(|name| definition.get(name)?.as_str());
                parts
                    .into_iter()
                    .map(|part| part.map(str::to_owned))
                    .collect()
            };
            let paths = ["old", "def"]
                .into_iter()
                .filter_map(json)
                .filter_map(path)
                .collect();
            (
                [text(record, "database"), None],
                text(record, "table"),
                sql,
                paths,
            )
        }
        _ => return None,
    };
    let table = table.unwrap_or_default();
    // A statement about several tables lists them.
    let listed = table.split(',').chain([table.as_str()]);
    paths.extend(
        listed
            .filter(|name| !name.is_empty())
            .map(|name| vec![name.to_owned()]),
    );
    let words = names_in(&sql.unwrap_or_default());
    if paths.is_empty() && drops_database(&words) {
        paths.push(vec!["*".to_owned()]);
    }
    paths.extend(renamed(&words).cloned());
    Some(qualified(qualifiers, &paths))
}

/// Completes each path with the database and schema of the record.
fn qualified(qualifiers: [Option<String>; 2], paths: &[Vec<String>]) -> BTreeSet<String> {
    let qualifiers: Vec<_> = qualifiers
        .into_iter()
        .flatten()
        .filter(|own| !own.is_empty())
        .collect();
    let qualify = |path: &Vec<String>| {
        let lacking = (qualifiers.len() + 1).saturating_sub(path.len());
        let parts: Vec<_> = qualifiers
            .iter()
            .take(lacking)
            .chain(path)
            .map(String::as_str)
            .collect();
        parts.join(".")
    };
    paths.iter().map(qualify).collect()
}

/// The keywords and names of a statement, each as its dotted parts without quotes.
fn names_in(sql: &str) -> Vec<Vec<String>> {
    let is_word = |c: char| c.is_alphanumeric() || "_$#".contains(c);
    let (mut names, mut rest, mut is_continued) = (Vec::<Vec<String>>::new(), sql, false);
    while let Some(first) = rest.chars().next() {
        let after = &rest[first.len_utf8()..];
        let until = |end: &str| after.split_once(end).unwrap_or((after, ""));
        let (part, next) = match first {
            '/' if after.starts_with('*') => ("", until("*/").1),
            '`' => until("`"),
            '"' => until("\""),
            '[' => until("]"),
            _ if is_word(first) => rest.split_at(rest.find(|c| !is_word(c)).unwrap_or(rest.len())),
            _ => ("", after),
        };
        match names.last_mut() {
            _ if part.is_empty() => {}
            Some(name) if is_continued => name.push(part.to_owned()),
            _ => names.push(vec![part.to_owned()]),
        }
        (rest, is_continued) = (next, first == '.');
    }
    names
}

fn is_keyword(word: Option<&Vec<String>>, keywords: &[&str]) -> bool {
    let Some([word]) = word.map(Vec::as_slice) else {
        return false;
    };
    keywords.iter().any(|own| word.eq_ignore_ascii_case(own))
}

fn drops_database(words: &[Vec<String>]) -> bool {
    is_keyword(words.first(), &["drop"]) && is_keyword(words.get(1), &["database", "schema"])
}

/// The tables of `RENAME TABLE`, or the old name in `ALTER TABLE … RENAME`. Producers may report only the new one.
fn renamed(words: &[Vec<String>]) -> impl Iterator<Item = &Vec<String>> {
    let is = |at: usize, keyword: &str| is_keyword(words.get(at), &[keyword]);
    let count = match is(1, "table") || is(1, "tables") {
        true if is(0, "rename") => words.len(),
        true => usize::from(is(0, "alter") && is(3, "rename")),
        false => 0,
    };
    let names = words.iter().skip(2).take(count);
    names.filter(|word| !is_keyword(Some(*word), &["to"]))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_statement_names_each_of_its_tables() {
        use SourceFormat::{Canal, Debezium, Maxwell};
        let debezium =
            |table: &str, ddl: &str| json!({"source": {"db": "d", "table": table}, "ddl": ddl});
        let flat = |kind: &str, table: &str, sql: &str| json!({"type": kind, "database": "d", "table": table, "sql": sql});
        let changes = json!([{"id": r#""D"."S"."A","D"."S"."B""#}]);
        let oracle = json!({"source": {"db": "D", "schema": "S", "table": "B"}, "ddl": null, "tableChanges": changes});
        let swap = "/* x */ RENAME TABLE `a` TO e.`b`, c TO a";
        for (format, record, expected) in [
            (Debezium, debezium("a", "DROP TABLE a"), Some("d.a")),
            (
                Debezium,
                debezium("a,b", "DROP TABLE a, b"),
                Some("d.a d.a,b d.b"),
            ),
            (Debezium, debezium("a", swap), Some("d.a d.c e.b")),
            (
                Debezium,
                debezium("b", "alter table a rename to b"),
                Some("d.a d.b"),
            ),
            (Debezium, debezium("", "DROP DATABASE d"), Some("d.*")),
            (Debezium, debezium("", "SET x = 1"), Some("")),
            (Debezium, oracle, Some("D.S.A D.S.B")),
            (
                Maxwell,
                flat("table-drop", "a", "DROP TABLE a"),
                Some("d.a"),
            ),
            (
                Maxwell,
                flat("database-drop", "", "drop schema d"),
                Some("d.*"),
            ),
            (
                Canal,
                flat("RENAME", "b", "RENAME TABLE a TO b"),
                Some("d.a d.b"),
            ),
            (Canal, flat("TRUNCATE", "a", "TRUNCATE a"), None),
            (Canal, flat("INSERT", "a", ""), None),
        ] {
            let line = record.to_string();
            let found = named_tables(format, &members(&line).unwrap());
            let found = found.map(|names| Vec::from_iter(names).join(" "));
            assert_eq!(found.as_deref(), expected, "{line}");
        }
    }
}
