//! Converts gRPC responses to the results that both backends return.

use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{BatchId, Error, Result};
use tidegate_client::{convert_warnings, json_from, timestamp_ms, v1, version_from};
use tidegate_server::lineage::LineageEdge;
use tidegate_server::{
    CatalogStatus, HistoryLine, IcebergStatus, KeyRangeInfo, Optimized, RefreshMetrics, TableCheck,
    TableCondition, TableDescription, VacuumReport,
};

pub(super) fn version_line(version: v1::TableVersion) -> Result<HistoryLine> {
    let committed_ms = version.committed_at.as_ref().map_or(0, timestamp_ms);
    Ok(HistoryLine {
        version: version_from(version.version)?,
        timestamp_ms: committed_ms,
        operation: version.operation,
        batch_id: version.batch_id.map(BatchId),
        watermark: json_from("watermark", &version.watermark)?,
        inserted: version.inserted,
        updated: version.updated,
        deleted: version.deleted,
        files_added: version.files_added,
        files_removed: version.files_removed,
        bytes_written: version.bytes_written,
        refresh: version.refresh_ms.map(|duration_ms| RefreshMetrics {
            duration_ms,
            recompute_reason: version.recompute_reason,
        }),
    })
}

pub(super) fn description(table: v1::Table) -> Result<TableDescription> {
    let spec: ResolvedSpec = serde_json::from_str(&table.spec)
        .map_err(|e| Error::internal("failed to parse the spec in the response").with_source(e))?;
    Ok(TableDescription {
        name: table.name,
        id: table.id,
        location: table.location,
        version: version_from(table.version)?,
        watermark: json_from("watermark", &table.watermark)?,
        offsets: table.offsets,
        rows: table.rows_count,
        files: table.files_count,
        bytes: table.bytes,
        condition: TableCondition {
            dead_fraction: table.dead_fraction,
            files_by_level: table.files_by_level,
            index_bytes: table.index_bytes,
            index_bytes_per_key: table.index_bytes_per_key,
            tombstones: table.tombstones_count,
            tombstones_per_row: table.tombstones_per_row,
            log_bytes: table.log_bytes,
        },
        iceberg: table.iceberg.map(iceberg_status).transpose()?,
        catalogs: table.catalogs.into_iter().map(catalog_status).collect(),
        view: table.view.map(Into::into),
        storage: table.storage.map(Into::into),
        lineage: table
            .lineage
            .into_iter()
            .map(lineage_edge)
            .collect::<Result<_>>()?,
        key_ranges: table
            .key_ranges
            .into_iter()
            .map(key_range)
            .collect::<Result<_>>()?,
        warnings: convert_warnings(table.warnings),
        stops: table.stops.into_iter().map(Into::into).collect(),
        stop_record: Default::default(),
        spec,
    })
}

fn key_range(range: v1::KeyRangeInfo) -> Result<KeyRangeInfo> {
    Ok(KeyRangeInfo {
        last_key: json_from("last_key", &range.last_key)?,
        keys: range.keys_count,
        index_bytes: range.index_bytes,
        index_runs: range.index_runs_count,
        owner: range.owner,
        owner_endpoint: range.owner_endpoint,
    })
}

fn lineage_edge(edge: v1::LineageEdge) -> Result<LineageEdge> {
    Ok(LineageEdge {
        table: edge.table,
        input: edge.input,
        read_version: version_from(edge.read_version)?,
        latest_version: edge.latest_version.map(version_from).transpose()?,
        behind_since_ms: edge.behind_since_ms,
    })
}

fn catalog_status(status: v1::CatalogStatus) -> CatalogStatus {
    CatalogStatus {
        kind: status.kind,
        name: status.name,
        lag_versions: status.lag_versions_count,
        lag_seconds: status.lag_seconds,
        error: status.error,
    }
}

fn iceberg_status(status: v1::IcebergStatus) -> Result<IcebergStatus> {
    Ok(IcebergStatus {
        metadata_location: status.metadata_location,
        version: status.version.map(version_from).transpose()?,
        format_version: status.format_version.and_then(|own| own.try_into().ok()),
        written_bytes: status.written_bytes,
        glue_table: status.glue_table,
        lag_versions: status.lag_versions_count,
        lag_seconds: status.lag_seconds,
        error: status.error,
    })
}

pub(crate) fn optimized_of(answer: v1::OptimizeResponse, table: String) -> Result<Optimized> {
    Ok(Optimized {
        table,
        version: answer.version.map(version_from).transpose()?,
        files_removed: answer.files_removed_count,
        files_added: answer.files_added_count,
        bytes_removed: answer.bytes_removed,
        bytes_added: answer.bytes_added,
        rows: answer.rows_count,
        dead_rows_dropped: answer.dead_rows_dropped_count,
    })
}

pub(crate) fn report_of(answer: v1::VacuumResponse, table: String) -> Result<VacuumReport> {
    Ok(VacuumReport {
        table,
        oldest_version: version_from(answer.oldest_version)?,
        files: answer.files_count,
        bytes: answer.bytes,
        log_files: answer.log_files_count,
        has_more: answer.has_more,
        paths: answer.paths,
    })
}

pub(crate) fn check_of(answer: v1::VerifyResponse) -> Result<TableCheck> {
    Ok(TableCheck {
        version: version_from(answer.version)?,
        files: answer.files_count,
        bytes: answer.bytes,
        deleted_rows: answer.deleted_rows_count,
        hidden_files: answer.hidden_files_count,
        rows: answer.rows_count,
        tombstones: answer.tombstones_count,
        differences_count: answer.differences_count,
        differences: answer.differences,
    })
}
