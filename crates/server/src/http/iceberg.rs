//! The read-only Iceberg REST catalog. It has the tables with `iceberg: true` that the caller may read.

use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, any, get};
use axum::{Extension, Json};
use futures::{StreamExt, TryStreamExt, stream};
use serde::Deserialize;
use serde_json::Value;
use tidegate_change::{Code, Error, Result};
use tidegate_engine::access::{Caller, Permission};
use tidegate_engine::reader::resolved_spec;
use tidegate_iceberg::Published;
use tidegate_iceberg::rest::{self, Namespace};

use super::{Failure, Site};

const CONCURRENT_TABLES: usize = 8;

pub(super) fn routes() -> [(&'static str, MethodRouter<Arc<Site>>); 6] {
    [
        ("/iceberg/v1/config", get(async || Json(rest::config()))),
        (
            "/iceberg/v1/namespaces",
            get(list_namespaces).fallback(reject),
        ),
        (
            "/iceberg/v1/namespaces/{namespace}",
            get(load_namespace).head(namespace_exists).fallback(reject),
        ),
        (
            "/iceberg/v1/namespaces/{namespace}/tables",
            get(list_tables).fallback(reject),
        ),
        (
            "/iceberg/v1/namespaces/{namespace}/tables/{table}",
            get(load_table).head(table_exists).fallback(reject),
        ),
        ("/iceberg/v1/{*rest}", any(reject)),
    ]
}

/// An error in the form that Iceberg clients parse.
pub(crate) struct CatalogFailure(Failure);

impl<E: Into<Failure>> From<E> for CatalogFailure {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for CatalogFailure {
    fn into_response(self) -> Response {
        self.0.respond(|status, error| {
            let exception = match (error.code(), status) {
                (Code::TableNotFound, _) => "NoSuchTableException",
                (Code::NotFound, _) => "NoSuchNamespaceException",
                (_, StatusCode::UNAUTHORIZED) => "NotAuthorizedException",
                (_, StatusCode::FORBIDDEN) => "ForbiddenException",
                (_, StatusCode::BAD_REQUEST) => "BadRequestException",
                _ => "ServiceUnavailableException",
            };
            rest::error(status.as_u16(), exception, &error.to_string())
        })
    }
}

type Reply<T> = std::result::Result<T, CatalogFailure>;

#[derive(Deserialize)]
struct NamespacesQuery {
    #[serde(default)]
    parent: String,
}

async fn list_namespaces(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    Query(NamespacesQuery { parent }): Query<NamespacesQuery>,
) -> Reply<Json<Value>> {
    let parent = (!parent.is_empty()).then(|| Namespace::parse(&parent));
    let tables = tables_in(&site, &caller, parent.as_ref()).await?;
    Ok(Json(rest::namespaces(&tables, parent.as_ref())))
}

async fn load_namespace(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    Path(namespace): Path<String>,
) -> Reply<Json<Value>> {
    let namespace = Namespace::parse(&namespace);
    tables_in(&site, &caller, Some(&namespace)).await?;
    Ok(Json(namespace.describe()))
}

async fn namespace_exists(
    site: State<Arc<Site>>,
    caller: Extension<Caller>,
    path: Path<String>,
) -> Reply<StatusCode> {
    load_namespace(site, caller, path)
        .await
        .map(|_| StatusCode::NO_CONTENT)
}

async fn list_tables(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    Path(namespace): Path<String>,
) -> Reply<Json<Value>> {
    let namespace = Namespace::parse(&namespace);
    let tables = tables_in(&site, &caller, Some(&namespace)).await?;
    Ok(Json(namespace.tables(&tables)))
}

async fn load_table(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    Path((namespace, table)): Path<(String, String)>,
) -> Reply<Response> {
    let embedded = &site.serving()?.embedded;
    let (names, state) = (
        Namespace::parse(&namespace).candidates(&table),
        embedded.member().state(),
    );
    let known: Vec<_> = names
        .iter()
        .filter(|name| state.names.contains_key(*name))
        .collect();
    let name = known.first().copied().or_else(|| names.last());
    let name = name.ok_or_else(|| Error::new(Code::TableNotFound, "invalid table name"))?;
    caller.require(Permission::Read(name))?;
    if known.len() > 1 {
        let message =
            format!("{name} is ambiguous: it names both that table and the table {table}");
        return Err(Error::new(Code::InvalidArgument, message).into());
    }
    let snapshot = embedded.cluster().known_snapshot(name).await?;
    if !resolved_spec(name, &snapshot)?.spec.iceberg {
        let message = format!("table {name}: does not have `iceberg: true`");
        return Err(Error::new(Code::TableNotFound, message).into());
    }
    let published =
        Published::latest(&embedded.reader().root(name)?, &snapshot.metadata.id).await?;
    let unpublished = || {
        Error::new(
            Code::Unavailable,
            format!("table {name}: is not published yet"),
        )
    };
    let body = rest::table(&published.ok_or_else(unpublished)?);
    Ok(([(CONTENT_TYPE, "application/json")], body).into_response())
}

async fn table_exists(
    site: State<Arc<Site>>,
    caller: Extension<Caller>,
    path: Path<(String, String)>,
) -> Reply<StatusCode> {
    load_table(site, caller, path)
        .await
        .map(|_| StatusCode::NO_CONTENT)
}

async fn reject(method: Method) -> CatalogFailure {
    match method {
        Method::GET | Method::HEAD => {
            Error::new(Code::NotFound, "the catalog has only namespaces and tables")
        }
        _ => Error::new(Code::PermissionDenied, "the catalog is read-only"),
    }
    .into()
}

/// The caller's tables in a namespace and below it. A namespace exists while it has one.
async fn tables_in(
    site: &Site,
    caller: &Caller,
    namespace: Option<&Namespace>,
) -> Result<Vec<String>> {
    let embedded = &site.serving()?.embedded;
    let reader = embedded.reader();
    let names = reader.names_after(None).filter(|name| {
        namespace.is_none_or(|own| own.covers(name)) && caller.allows(Permission::Read(name))
    });
    let checks: Vec<_> = names.map(|name| if_published(site, name)).collect();
    let checked: Vec<_> = stream::iter(checks)
        .buffered(CONCURRENT_TABLES)
        .try_collect()
        .await?;
    let tables: Vec<_> = checked.into_iter().flatten().collect();
    match namespace.is_some() && tables.is_empty() {
        true => Err(Error::new(Code::NotFound, "the namespace does not exist")),
        false => Ok(tables),
    }
}

async fn if_published(site: &Site, name: &str) -> Result<Option<String>> {
    match site
        .serving()?
        .embedded
        .cluster()
        .known_snapshot(name)
        .await
    {
        Ok(snapshot) => Ok(resolved_spec(name, &snapshot)?
            .spec
            .iceberg
            .then(|| name.to_owned())),
        // It was dropped meanwhile.
        Err(error) if error.code() == Code::TableNotFound => Ok(None),
        // One unreadable table must not hide the others. Loading it returns the error.
        Err(_) => Ok(Some(name.to_owned())),
    }
}
