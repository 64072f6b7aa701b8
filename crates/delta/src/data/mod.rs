//! Parquet files of a table: data files, and private files of any shape.
//!
//! - [`DataFileWriter`] and [`encode_file`]: rows of the table to a data file and its `add` action.
//! - [`read_file`]: rows of a data file by position, with its deletion vector applied or not.
//! - [`read_floors`]: the deletes below the rows of a data file; [`write_floors`]: those that rows get later.
//! - [`write_rows`], [`read_rows`] and [`look_up_rows`]: hidden state, rejects and the like.
//!
//! `chunks` encodes columns, `points` reads them by position, and `pages` holds the encodings that both use.
//! [`MetadataCache`] keeps what a node knows of the files that each batch looks into.
//!
//! Data files hold hidden columns (`__tidegate_…`) beside the visible ones; readers that go by the
//! table's schema do not see them.

mod chunks;
mod column_orders;
mod compression;
#[cfg(test)]
mod data_test;
mod floors;
mod key_range;
mod metadata_cache;
mod object;
mod pages;
mod plain;
mod points;
pub(crate) mod read_ahead;
mod reader;
mod row_groups;
mod row_widths;
mod scan;
mod stats;
mod writer;

pub use column_orders::declare_type_defined_orders;
pub use compression::zstd_level;
pub use floors::{FileFloors, Floors, later_floors, read_floors, write_floors};
pub use metadata_cache::MetadataCache;
pub use pages::hybrid::put_repeated;
pub use plain::{RowsFile, look_up_rows, read_rows, write_rows};
pub use reader::{FileBatch, FileStream, ReadOptions, RowSelection, read_file, read_rest};
pub use row_groups::{RowGroupBounds, row_group_bounds};
pub use writer::{
    DataFileWriter, EncodedFile, ROW_GROUP_ROWS, SPARSE_COLUMNS, WriterOptions, encode_file,
    has_sparse_rows,
};

pub(crate) use object::ObjectReader;
pub(crate) use plain::write_for_scans;
pub(crate) use reader::rows_count;
