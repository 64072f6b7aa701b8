//! Adds tables to a stored mirror and excludes them, by editing its file.

use serde_json::{Value, json};
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::PipelineRecord;
use tidegate_rpc::v1;
use tidegate_source_database::DatabaseSpec;
use tidegate_stream::host::Host;
use tidegate_stream::spec::{StreamSpec, literal_pattern};

use super::{manage, record};
use crate::derived::Dependents;
use crate::saved::definition::not_stored;
use crate::spec::{self, MirrorFile, empty_checkpoint};

/// How often an edit is repeated because another one was stored first.
const RETRIES_MAX: usize = 64;

/// Replaces the stored file by one with the requested tables. `by` names the client.
pub(crate) async fn select(
    host: &Host,
    request: &v1::SelectPipelineTablesRequest,
    by: Option<&str>,
) -> Result<()> {
    let name = &request.name;
    host.reject_foreground(name)?;
    if let Some(source) = request
        .add
        .iter()
        .find(|source| request.exclude.contains(source))
    {
        let message = format!("{source} cannot be both added and excluded");
        return Err(Error::new(Code::InvalidArgument, message));
    }
    let known = record(host, name).await?;
    let checkpoint = empty_checkpoint().with_record(&known)?;
    // A table that the mirror knows can be excluded while the database is down.
    let unknown = request
        .exclude
        .iter()
        .filter(|source| !checkpoint.sources.contains(*source));
    let required: Vec<_> = request.add.iter().chain(unknown).collect();
    require_tables(&stored_spec(name, &known)?, &required).await?;

    for _ in 0..RETRIES_MAX {
        match try_edit(host, request, by).await {
            Err(error) if error.code() == Code::CommitConflict => {}
            outcome => return outcome,
        }
    }
    try_edit(host, request, by).await
}

/// Edits the stored file. Fails with `COMMIT_CONFLICT` if that changes meanwhile.
async fn try_edit(
    host: &Host,
    request: &v1::SelectPipelineTablesRequest,
    by: Option<&str>,
) -> Result<()> {
    let name = &request.name;
    let current = record(host, name).await?;
    let checkpoint = empty_checkpoint().with_record(&current)?;
    let before = stored_spec(name, &current)?;
    let after = edited(&before, request)?;
    let state = host.sink.local_state();
    for source in request
        .add
        .iter()
        .filter(|source| before.targets(source).is_empty())
    {
        for target in after.targets(source) {
            let Some((id, _)) = state.table_named(&target.name) else {
                continue;
            };
            // A copy would replace the rows of a table that something else has written.
            let is_mirrored = checkpoint.states_of(&target.name).any(|(writer, state)| {
                state.written_to.as_ref() == Some(id)
                    && (writer == source || target.derived_from.is_none())
            });
            if !is_mirrored {
                let message = format!(
                    "table {}: already exists, and does not mirror {source}",
                    target.name
                );
                return Err(Error::new(Code::TableExists, message).with_hint(
                    "drop that table, or add an entry with another name to the pipeline file",
                ));
            }
        }
    }
    if after.json == before.json {
        return Ok(());
    }
    manage::store(host, &after.json, true, current.digest(), by).await
}

/// The warnings that an edit would cause. Nothing is changed.
pub(crate) async fn preview(
    host: &Host,
    request: &v1::SelectPipelineTablesRequest,
) -> Result<Vec<String>> {
    let known = record(host, &request.name).await?;
    let checkpoint = empty_checkpoint().with_record(&known)?;
    let spec = edited(&stored_spec(&request.name, &known)?, request)?
        .keeping_names(checkpoint.created_tables());
    Dependents::exclusion_warnings(host, &spec, &checkpoint).await
}

/// The tables of a stored mirror's database that have no target.
pub(crate) async fn unselected(host: &Host, name: &str) -> Result<Vec<String>> {
    let known = record(host, name).await?;
    let spec = stored_spec(name, &known)?;
    let sources = Box::pin(database(&spec)?.list_tables()).await?.into_keys();
    Ok(sources
        .filter(|source| spec.targets(source).is_empty())
        .collect())
}

pub(crate) fn database(spec: &StreamSpec) -> Result<&DatabaseSpec> {
    spec.section().ok_or_else(|| {
        let message = format!(
            "pipeline {}: expected a database as its source",
            spec.name()
        );
        Error::new(Code::Unsupported, message)
    })
}

fn stored_spec(name: &str, record: &PipelineRecord) -> Result<StreamSpec> {
    let spec = spec::parse(record.definition.as_ref().ok_or_else(|| not_stored(name))?)?;
    database(&spec)?;
    Ok(spec)
}

async fn require_tables(spec: &StreamSpec, sources: &[&String]) -> Result<()> {
    if sources.is_empty() {
        return Ok(());
    }
    let tables = Box::pin(database(spec)?.list_tables()).await?;
    match sources.iter().find(|source| !tables.contains_key(**source)) {
        Some(source) => Err(Error::new(
            Code::NotFound,
            format!("the database has no table {source}"),
        )
        .with_hint("write the name as schema.table")),
        None => Ok(()),
    }
}

/// The entries that `tidegate mirror` would write for some tables of a mirror's database.
fn entries(name: &str, section: &Value, sources: &[&String]) -> Result<Vec<Value>> {
    if sources.is_empty() {
        return Ok(Vec::new());
    }
    let url = section["postgres"]["url"]
        .as_str()
        .or_else(|| section["mysql"]["url"].as_str());
    let patterns: Vec<_> = sources
        .iter()
        .map(|source| literal_pattern(source))
        .collect();
    let mirror = MirrorFile::new(url.unwrap_or_default(), Some(name), None, &patterns)?;
    Ok(patterns
        .iter()
        .map(|pattern| mirror.entry(pattern))
        .collect())
}

/// The items of a list that may be absent.
pub(crate) fn items(list: &Value) -> Vec<Value> {
    list.as_array().cloned().unwrap_or_default()
}

fn edited(spec: &StreamSpec, request: &v1::SelectPipelineTablesRequest) -> Result<StreamSpec> {
    let mut file: Value = serde_json::from_str(&spec.json)
        .map_err(|e| Error::corrupt("invalid stored pipeline file").with_source(e))?;
    let mut exclusions = items(&file["exclude"]);
    for source in &request.add {
        let literal = literal_pattern(source).to_lowercase();
        exclusions.retain(|pattern| {
            pattern
                .as_str()
                .is_none_or(|text| text.to_lowercase() != literal)
        });
    }
    let excluded = request
        .exclude
        .iter()
        .filter(|source| spec.exclusion(source).is_none());
    exclusions.extend(excluded.map(|source| json!(literal_pattern(source))));
    if exclusions != items(&file["exclude"]) {
        file["exclude"] = exclusions.into();
    }
    let unmatched: Vec<_> = request
        .add
        .iter()
        .filter(|source| spec.matching_targets(source).is_empty())
        .collect();
    let added = entries(spec.name(), &file["source"], &unmatched)?;
    file["tables"] = [items(&file["tables"]), added].concat().into();
    let edited = spec::parse(&file.to_string())?;
    for source in &request.add {
        // Removing a wider pattern would also add tables that were not requested.
        if let Some(pattern) = edited.exclusion(source) {
            let message = format!(
                "{source} is excluded by the pattern {pattern}, which can match other tables"
            );
            return Err(Error::new(Code::InvalidArgument, message).with_hint(
                "edit `exclude` in the pipeline file, and run `tidegate pipeline create --replace`",
            ));
        }
    }
    Ok(edited)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "{name: shop, source: {postgres: {url: 'postgres://reader@127.0.0.1/shop'}}, \
        tables: [{match: 'public.*', name: 'shop.{table}'}], exclude: [public.Audit, 'tmp_*']}";

    fn edit(add: &str, exclude: &str) -> Result<StreamSpec> {
        let request = v1::SelectPipelineTablesRequest {
            name: "shop".to_owned(),
            add: add.split_whitespace().map(str::to_owned).collect(),
            exclude: exclude.split_whitespace().map(str::to_owned).collect(),
        };
        edited(&spec::parse(FILE)?, &request)
    }

    #[test]
    fn only_the_named_tables_change() {
        let spec = edit("public.audit sales.leads", "public.o*").unwrap();
        let targets =
            |source| Vec::from_iter(spec.targets(source).into_iter().map(|target| target.name));
        assert_eq!(targets("public.audit"), ["shop.audit"]);
        assert_eq!(targets("sales.leads"), ["shop.sales.leads"]);
        assert_eq!(targets("public.orders"), ["shop.orders"]);
        for source in ["public.o*", "public.tmp_1", "sales.other"] {
            assert!(targets(source).is_empty(), "{source}");
        }
    }

    #[test]
    fn a_name_with_a_slash_can_be_excluded() {
        let spec = edit("", "public.in/out").unwrap();
        assert!(spec.targets("public.in/out").is_empty());
        assert_eq!(spec.targets("public.in_out").len(), 1);
    }

    #[test]
    fn a_wider_exclusion_is_kept() {
        assert_eq!(
            edit("public.tmp_1", "").unwrap_err().code(),
            Code::InvalidArgument
        );
        assert_eq!(
            edit("public.orders", "public.tmp_1").unwrap().json,
            spec::parse(FILE).unwrap().json
        );
    }
}
