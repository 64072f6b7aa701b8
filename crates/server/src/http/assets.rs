//! The console's files, embedded in the binary.

use axum::extract::Path;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{Html, IntoResponse, Response};

const SCRIPT: &str = "text/javascript; charset=utf-8";

pub(super) async fn index() -> Html<&'static str> {
    Html(include_str!("console/index.html"))
}

pub(super) async fn icon() -> Response {
    (
        [(CONTENT_TYPE, "image/svg+xml")],
        include_str!("console/icon.svg"),
    )
        .into_response()
}

pub(super) async fn file(Path(name): Path<String>) -> Response {
    let (content_type, text) = match name.as_str() {
        "style.css" => ("text/css; charset=utf-8", include_str!("console/style.css")),
        "api.js" => (SCRIPT, include_str!("console/api.js")),
        "app.js" => (SCRIPT, include_str!("console/app.js")),
        "charts.js" => (SCRIPT, include_str!("console/charts.js")),
        "cluster.js" => (SCRIPT, include_str!("console/cluster.js")),
        "elements.js" => (SCRIPT, include_str!("console/elements.js")),
        "format.js" => (SCRIPT, include_str!("console/format.js")),
        "jobs.js" => (SCRIPT, include_str!("console/jobs.js")),
        "lineage.js" => (SCRIPT, include_str!("console/lineage.js")),
        "mirror.js" => (SCRIPT, include_str!("console/mirror.js")),
        "mirror-actions.js" => (SCRIPT, include_str!("console/mirror-actions.js")),
        "mirror-options.js" => (SCRIPT, include_str!("console/mirror-options.js")),
        "mirror-status.js" => (SCRIPT, include_str!("console/mirror-status.js")),
        "pipelines.js" => (SCRIPT, include_str!("console/pipelines.js")),
        "preact.js" => (SCRIPT, include_str!("console/vendor/preact.js")),
        "preact-license.txt" => (
            "text/plain; charset=utf-8",
            include_str!("console/vendor/preact-license.txt"),
        ),
        "problems.js" => (SCRIPT, include_str!("console/problems.js")),
        "sql.js" => (SCRIPT, include_str!("console/sql.js")),
        "tables.js" => (SCRIPT, include_str!("console/tables.js")),
        "tasks.js" => (SCRIPT, include_str!("console/tasks.js")),
        "views.js" => (SCRIPT, include_str!("console/views.js")),
        _ => return StatusCode::NOT_FOUND.into_response(),
    };
    ([(CONTENT_TYPE, content_type)], text).into_response()
}
