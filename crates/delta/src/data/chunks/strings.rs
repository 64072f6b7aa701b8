//! A column of strings or binaries: a dictionary while values repeat, and otherwise small plain pages.

use arrow::array::{Array, AsArray, BinaryArray};
use parquet::basic::{ConvertedType, Encoding};
use parquet::errors::{ParquetError, Result};
use parquet::file::properties::WriterProperties;
use parquet::schema::types::ColumnDescPtr;

use super::super::pages::frames::{self, Effort};
use super::super::pages::{hybrid, plain};
use super::byte_bounds::ByteBounds;
use super::byte_value::ByteValue;
use super::chunk::Chunk;
use super::dictionary::Dictionary;
use super::{Closed, Layout, Sizes};

/// Most rows of a page for point reads.
const POINT_PAGE_ROWS: usize = 4096;
/// Plain values are collected up to this size, and then divided into pages.
const PAGE_BYTES: usize = 64 << 10;
/// Long values need neighbours to compress well, so their pages grow to this many rows or bytes.
const LONG_PAGE_ROWS: usize = 256;
const LONG_PAGE_BYTES: usize = 1 << 20;
/// Rows between two checks of the open page's size, unless they exceed [`PAGE_BYTES`].
const STEP_ROWS: usize = 256;
/// Small pages may make a chunk larger by one part in this many.
const GROWTH_PARTS: usize = 5;
/// Skipping short matches may make a page larger by one part in this many. It halves the time to compress hashes.
const QUICK_GROWTH_PARTS: usize = 10;
/// A smaller page says too little about its chunk.
const FITTED_BYTES_MIN: usize = 8 << 10;
/// Longer bounds are truncated. Files are sorted by key, so neighbouring keys may share a long prefix.
const BOUND_BYTES_MAX: usize = 64;
const KEY_BOUND_BYTES_MAX: usize = 1 << 10;

pub(super) struct StringColumn {
    chunk: Chunk,
    dictionary: Option<Dictionary>,
    dictionary_bytes_max: usize,
    /// The values of the open page: indices while there is a dictionary, and otherwise plain values.
    indices: Vec<u32>,
    values: Vec<u8>,
    page_bytes: usize,
    page_rows: usize,
    /// Whether the page size and the compression were fitted to the values of this chunk.
    is_fitted: bool,
    /// The values of a dictionary are added when it ends.
    bounds: ByteBounds,
}

impl StringColumn {
    pub(super) fn new(
        column: &ColumnDescPtr,
        properties: &WriterProperties,
        layout: &Layout,
        scan_page_rows: Option<usize>,
    ) -> Self {
        let chunk = Chunk::new(column, properties, layout.zstd_level);
        let has_dictionary = properties.dictionary_enabled(column.path());
        let (page_bytes, bound_bytes) = match layout.keys.iter().any(|key| key == column.name()) {
            true => (layout.key_page_bytes, KEY_BOUND_BYTES_MAX),
            false => (layout.page_bytes, BOUND_BYTES_MAX),
        };
        Self {
            page_bytes,
            page_rows: scan_page_rows.unwrap_or(POINT_PAGE_ROWS),
            chunk,
            dictionary: has_dictionary.then(Dictionary::default),
            dictionary_bytes_max: properties.dictionary_page_size_limit(),
            indices: Vec::new(),
            values: Vec::new(),
            is_fitted: false,
            bounds: ByteBounds::new(bound_bytes, column.converted_type() == ConvertedType::UTF8),
        }
    }

    pub(super) fn write(&mut self, values: &dyn Array) -> Result<()> {
        let values = match (values.as_string_opt::<i32>(), values.as_binary_opt::<i32>()) {
            (Some(strings), _) => BinaryArray::from(strings.clone()),
            (_, Some(binaries)) => binaries.clone(),
            _ => {
                let message = format!("expected byte arrays, found {}", values.data_type());
                return Err(ParquetError::General(message));
            }
        };
        let mut start = 0;
        while let [first, ends @ ..] = &values.value_offsets()[start..]
            && !ends.is_empty()
        {
            let room = STEP_ROWS.min(self.page_rows - self.chunk.open_rows());
            let ends = &ends[..ends.len().min(room)];
            let rows = ends
                .partition_point(|end| (end - first) as usize <= PAGE_BYTES)
                .max(1);
            self.push(&values.slice(start, rows))?;
            start += rows;
        }
        Ok(())
    }

    pub(super) fn sizes(&self) -> Sizes {
        let (entries, table) = self
            .dictionary
            .as_ref()
            .map_or((0, 0), |own| (own.bytes(), own.memory_bytes()));
        self.chunk.sizes(Sizes {
            encoded: entries + self.indices.len() + self.values.len(),
            memory: table + self.indices.capacity() * size_of::<u32>() + self.values.capacity(),
        })
    }

    pub(super) fn close(mut self) -> Result<Closed> {
        self.end_page()?;
        self.end_dictionary()?;
        let statistics = self.bounds.statistics(self.chunk.null_count());
        self.chunk.close(statistics)
    }

    fn push(&mut self, values: &BinaryArray) -> Result<()> {
        self.chunk.add_rows(values)?;
        let offsets = values.value_offsets();
        *self.chunk.value_bytes.get_or_insert(0) += i64::from(offsets[values.len()] - offsets[0]);
        let valid = ByteValue::all(values);
        match &mut self.dictionary {
            Some(dictionary) => {
                valid.for_each(|value| self.indices.push(dictionary.index_of(value)));
                if dictionary.bytes() > self.dictionary_bytes_max {
                    self.end_dictionary()?;
                }
            }
            None => self
                .bounds
                .add(valid.inspect(|value| plain::put_value(value.bytes, &mut self.values))),
        }
        let (rows, bytes) = (self.chunk.open_rows(), self.values.len());
        let bytes_max = if rows < LONG_PAGE_ROWS {
            LONG_PAGE_BYTES
        } else {
            PAGE_BYTES
        };
        if rows >= self.page_rows || bytes >= bytes_max {
            self.end_page()?;
        }
        Ok(())
    }

    /// Whether the dictionary so far saves nothing: no page uses it, and at most one value in 16 is a repeat.
    fn is_useless(&self, dictionary: &Dictionary) -> bool {
        let values = self.indices.len();
        !self.chunk.has_pages() && values > 0 && values - dictionary.len() <= values / 16
    }

    /// Continues with plain values.
    fn end_dictionary(&mut self) -> Result<()> {
        let Some(dictionary) = self.dictionary.take() else {
            return Ok(());
        };
        self.bounds.add(dictionary.values());
        if self.is_useless(&dictionary) {
            for index in std::mem::take(&mut self.indices) {
                plain::put_value(dictionary.value(index).bytes, &mut self.values);
            }
            return Ok(());
        }
        if self.chunk.open_rows() > 0 {
            self.end_indexed_page(dictionary.len())?;
        }
        self.chunk
            .add_dictionary(dictionary.len(), dictionary.into_plain())
    }

    fn end_page(&mut self) -> Result<()> {
        if self
            .dictionary
            .as_ref()
            .is_some_and(|own| self.is_useless(own))
        {
            self.end_dictionary()?;
        }
        match &self.dictionary {
            _ if self.chunk.open_rows() == 0 => Ok(()),
            Some(dictionary) => self.end_indexed_page(dictionary.len()),
            None => self.end_plain_page(),
        }
    }

    fn end_indexed_page(&mut self, entries: usize) -> Result<()> {
        let encoded = hybrid::encode_indices(&self.indices, entries);
        self.indices.clear();
        self.chunk.end_page(Encoding::RLE_DICTIONARY, &encoded)
    }

    fn end_plain_page(&mut self) -> Result<()> {
        let Some(level) = self.chunk.zstd_level else {
            self.chunk.end_page(Encoding::PLAIN, &self.values)?;
            self.values.clear();
            return Ok(());
        };
        if !self.is_fitted && self.values.len() >= FITTED_BYTES_MIN {
            (self.page_bytes, self.chunk.has_few_matches) =
                fit(&self.values, self.page_bytes, level)?;
            self.is_fitted = true;
        }
        self.chunk.end_pages(&self.values, self.page_bytes)?;
        self.values.clear();
        Ok(())
    }
}

/// Chooses a chunk's page size, and whether to seek only few matches, by compressing a sample in several ways.
fn fit(sample: &[u8], mut page_bytes: usize, level: i32) -> Result<(usize, bool)> {
    let size = |page_bytes: usize, has_few_matches| {
        let (effort, mut pages) = (
            Effort {
                level,
                has_few_matches,
            },
            Vec::new(),
        );
        let mut pieces = sample.chunks(page_bytes);
        pieces
            .try_for_each(|page| frames::compress(page, effort, &mut pages))
            .map(|()| pages.len())
    };
    let whole = size(usize::MAX, false)?;
    let mut paged = if page_bytes < sample.len() {
        size(page_bytes, false)?
    } else {
        whole
    };
    // Values that mostly repeat their neighbours, such as JSON documents, need larger pages.
    while paged > whole + whole / GROWTH_PARTS {
        page_bytes = page_bytes.saturating_mul(2);
        paged = size(page_bytes, false)?;
    }
    Ok((
        page_bytes,
        size(page_bytes, true)? <= paged + paged / QUICK_GROWTH_PARTS,
    ))
}
