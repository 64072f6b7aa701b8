//! Reads some data files of one version.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow::array::{RecordBatch, new_null_array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{can_cast_types, cast, filter_record_batch};
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use delta_kernel::engine::arrow_data::EngineDataArrowExt;
use delta_kernel::scan::Scan;
use delta_kernel::scan::state::{ScanFile, transform_to_logical};
use delta_kernel::{Engine, FileMeta, KernelError, KernelResult};
use tidegate_delta::schema::conform;

use crate::engine::SourceEngine;
use crate::foreign::Foreign;

pub(super) struct Files {
    engine: Arc<SourceEngine>,
    scan: Scan,
    by_path: HashMap<String, ScanFile>,
    /// The columns to return, which may be those of the next version.
    columns: SchemaRef,
}

impl Files {
    /// Those of the paths that a version has.
    pub(super) fn find<'a>(
        table: &Foreign,
        version: u64,
        paths: impl Iterator<Item = &'a String>,
        columns: &SchemaRef,
    ) -> KernelResult<Self> {
        let (engine, columns) = (Arc::clone(&table.engine), Arc::clone(columns));
        let scan = table.at(version)?.scan_builder().build()?;
        let (wanted, mut by_path) = (paths.collect::<HashSet<_>>(), HashMap::new());
        for metadata in scan.scan_metadata(engine.as_ref())? {
            for file in metadata?.visit_scan_files(Vec::new(), Vec::push)? {
                if wanted.contains(&file.path) {
                    by_path.insert(file.path.clone(), file);
                }
            }
        }
        Ok(Self {
            engine,
            scan,
            by_path,
            columns,
        })
    }

    /// Whether rows may have come unchanged from the files of the previous version. If a column was replaced or has
    /// another type, a target needs even the rows that look equal.
    pub(super) fn may_copy_from(&self, before: &Self) -> bool {
        let keeps_columns = before.scan.logical_schema().fields().all(|old| {
            let new = self.scan.logical_schema().field(old.name());
            new.is_some_and(|new| {
                new.column_mapping_id() == old.column_mapping_id() && new.data_type == old.data_type
            })
        });
        keeps_columns
            && self
                .by_path
                .keys()
                .any(|path| !before.by_path.contains_key(path))
    }

    /// Visits the live rows of files, always in the same order, except those that are live in the `other` version too.
    pub(super) fn read(
        &self,
        paths: &[String],
        other: Option<&Self>,
        mut visit: impl FnMut(RecordBatch) -> KernelResult<()>,
    ) -> KernelResult<()> {
        for path in paths {
            match (self.by_path.get(path), other) {
                (Some(file), _) => self.read_file(
                    file,
                    other.and_then(|own| own.by_path.get(path)),
                    &mut visit,
                )?,
                (None, Some(_)) => {}
                (None, None) => return Err(KernelError::FileNotFound(path.clone())),
            }
        }
        Ok(())
    }

    fn read_file(
        &self,
        file: &ScanFile,
        other: Option<&ScanFile>,
        visit: &mut dyn FnMut(RecordBatch) -> KernelResult<()>,
    ) -> KernelResult<()> {
        let (engine, root) = (self.engine.as_ref(), self.scan.table_root());
        // A selection ends at its last deleted row.
        let selection = |file: &ScanFile| {
            file.dv_info
                .get_selection_vector(engine, root)
                .map(Option::unwrap_or_default)
        };
        let (live, shared) = (selection(file)?, other.map(selection).transpose()?);
        let is_wanted = |row: usize| {
            live.get(row) != Some(&false)
                && shared
                    .as_ref()
                    .is_none_or(|own| own.get(row) == Some(&false))
        };
        if shared
            .as_ref()
            .is_some_and(|own| !(0..own.len()).any(is_wanted))
        {
            return Ok(());
        }
        let meta = FileMeta {
            location: root.join(&file.path)?,
            last_modified: file.modification_time,
            size: file.size.cast_unsigned(),
        };
        let (physical, logical) = (self.scan.physical_schema(), self.scan.logical_schema());
        let mut start = 0;
        for data in
            engine
                .parquet_handler()
                .read_parquet_files(&[meta], Arc::clone(physical), None)?
        {
            let data =
                transform_to_logical(engine, data?, physical, logical, file.transform.clone())?;
            let rows = data.try_into_record_batch()?;
            let mask = BooleanBuffer::collect_bool(rows.num_rows(), |row| is_wanted(start + row));
            start += rows.num_rows();
            visit(self.conformed(&filter_record_batch(&rows, &mask.into())?)?)?;
        }
        Ok(())
    }

    fn conformed(&self, rows: &RecordBatch) -> Result<RecordBatch, ArrowError> {
        let columns =
            self.columns
                .fields()
                .iter()
                .map(|field| match rows.column_by_name(field.name()) {
                    // Only removed rows have another type. A value that the new type cannot hold becomes NULL.
                    Some(column) => conform(column, field.data_type()).or_else(|_| {
                        match can_cast_types(column.data_type(), field.data_type()) {
                            true => cast(column, field.data_type()),
                            false => Ok(new_null_array(field.data_type(), rows.num_rows())),
                        }
                    }),
                    None => Ok(new_null_array(field.data_type(), rows.num_rows())),
                });
        RecordBatch::try_new(
            Arc::clone(&self.columns),
            columns.collect::<Result<_, _>>()?,
        )
    }
}
