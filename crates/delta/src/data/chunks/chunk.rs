//! The pages of one column in one row group, and their metadata.

use std::sync::Arc;

use arrow::array::{Array, NullBufferBuilder};
use arrow::buffer::NullBuffer;
use parquet::basic::{Encoding, PageType};
use parquet::column::writer::ColumnCloseResult;
use parquet::errors::{ParquetError, Result};
use parquet::file::metadata::{ColumnChunkMetaData, PageEncodingStats};
use parquet::file::page_index::offset_index::{OffsetIndexMetaData, PageLocation};
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::statistics::{Statistics, ValueStatistics};
use parquet::schema::types::ColumnDescPtr;

use super::super::compression::compression;
use super::super::pages::header::Header;
use super::super::pages::{frames, hybrid, invalid, plain};
use super::{Closed, Sizes};

pub(super) struct Chunk {
    pub(super) column: ColumnDescPtr,
    pub(super) zstd_level: Option<i32>,
    pub(super) has_few_matches: bool,
    pub(super) has_statistics: bool,
    /// The total length of its values, if they are byte arrays. A dictionary hides it from readers.
    pub(super) value_bytes: Option<i64>,
    /// Which rows of the open page have a value.
    valid: NullBufferBuilder,
    bytes: Vec<u8>,
    locations: Vec<PageLocation>,
    /// Readers use a dictionary directly only if these show that no page is plain.
    pages: Vec<PageEncodingStats>,
    rows: usize,
    nulls: usize,
    uncompressed_bytes: usize,
    dictionary_bytes: usize,
}

impl Chunk {
    pub(super) fn new(
        column: &ColumnDescPtr,
        properties: &WriterProperties,
        zstd_level: Option<i32>,
    ) -> Self {
        Self {
            column: Arc::clone(column),
            zstd_level,
            has_few_matches: false,
            has_statistics: properties.statistics_enabled(column.path()) != EnabledStatistics::None,
            value_bytes: None,
            valid: NullBufferBuilder::new(0),
            bytes: Vec::new(),
            locations: Vec::new(),
            pages: Vec::new(),
            rows: 0,
            nulls: 0,
            uncompressed_bytes: 0,
            dictionary_bytes: 0,
        }
    }

    /// Counts rows for the open page.
    pub(super) fn add_rows(&mut self, values: &dyn Array) -> Result<()> {
        match values.nulls().filter(|nulls| nulls.null_count() > 0) {
            None => self.valid.append_n_non_nulls(values.len()),
            Some(_) if self.column.max_def_level() == 0 => {
                let message = format!("required column {} has a NULL", self.column.name());
                return Err(ParquetError::General(message));
            }
            Some(nulls) => self.valid.append_buffer(nulls),
        }
        self.nulls += values.null_count();
        Ok(())
    }

    pub(super) fn open_rows(&self) -> usize {
        self.valid.len()
    }

    pub(super) fn null_count(&self) -> u64 {
        self.nulls as u64
    }

    /// Removes the open rows for a later [`Self::put_page`]. Returns their number, and which have a value.
    pub(super) fn take_rows(&mut self) -> (usize, Option<NullBuffer>) {
        (self.valid.len(), self.valid.finish())
    }

    pub(super) fn has_pages(&self) -> bool {
        !self.locations.is_empty()
    }

    pub(super) fn end_page(&mut self, encoding: Encoding, values: &[u8]) -> Result<()> {
        let (count, nulls) = self.take_rows();
        self.put_page(encoding, (count, nulls.as_ref()), values)
    }

    /// Ends the open rows, whose values are plain byte arrays, as pages of about so many bytes.
    pub(super) fn end_pages(&mut self, mut values: &[u8], page_bytes: usize) -> Result<()> {
        let (rows, nulls) = self.take_rows();
        let each = rows.div_ceil((values.len() / page_bytes).max(1)).max(1);
        for first in (0..rows).step_by(each) {
            let count = each.min(rows - first);
            let nulls = nulls.as_ref().map(|all| all.slice(first, count));
            let present = count - nulls.as_ref().map_or(0, NullBuffer::null_count);
            let page = match first + count == rows {
                true => values,
                false => {
                    plain::take_values(&mut values, present).ok_or_else(|| invalid("value"))?
                }
            };
            self.put_page(Encoding::PLAIN, (count, nulls.as_ref()), page)?;
        }
        Ok(())
    }

    pub(super) fn put_page(
        &mut self,
        encoding: Encoding,
        (count, nulls): (usize, Option<&NullBuffer>),
        values: &[u8],
    ) -> Result<()> {
        let mut page = match self.column.max_def_level() {
            0 => Vec::new(),
            _ => hybrid::encode_levels(count, nulls),
        };
        page.extend_from_slice(values);
        let header = Header {
            is_dictionary: false,
            count,
            encoding,
            uncompressed_bytes: page.len(),
        };
        let offset = self.bytes.len();
        let size = self.put(header, &self.stored(page)?)?;
        self.locations.push(PageLocation {
            offset: offset as i64,
            compressed_page_size: i32::try_from(size)?,
            first_row_index: self.rows as i64,
        });
        self.rows += count;
        Ok(())
    }

    /// Puts a dictionary of plain values before the pages.
    pub(super) fn add_dictionary(&mut self, count: usize, values: Vec<u8>) -> Result<()> {
        let header = Header {
            is_dictionary: true,
            count,
            encoding: Encoding::PLAIN,
            uncompressed_bytes: values.len(),
        };
        self.dictionary_bytes = self.put(header, &self.stored(values)?)?;
        self.bytes.rotate_right(self.dictionary_bytes);
        for location in &mut self.locations {
            location.offset += self.dictionary_bytes as i64;
        }
        Ok(())
    }

    /// The sizes of the ended pages, plus what the column holds for the open one.
    pub(super) fn sizes(&self, open: Sizes) -> Sizes {
        Sizes {
            encoded: self.bytes.len() + open.encoded,
            memory: self.bytes.capacity() + open.memory,
        }
    }

    /// Ends the chunk, whose last page has ended.
    pub(super) fn close<T>(self, statistics: ValueStatistics<T>) -> Result<Closed>
    where
        Statistics: From<ValueStatistics<T>>,
    {
        let is_signed = self.column.sort_order().is_signed();
        let mut metadata = ColumnChunkMetaData::builder(self.column)
            .set_compression(compression(self.zstd_level)?)
            .set_encodings(
                self.pages
                    .iter()
                    .map(|own| own.encoding)
                    .chain([Encoding::RLE])
                    .collect(),
            )
            .set_page_encoding_stats(self.pages)
            .set_num_values(self.rows as i64)
            .set_total_compressed_size(self.bytes.len() as i64)
            .set_total_uncompressed_size(self.uncompressed_bytes as i64)
            .set_unencoded_byte_array_data_bytes(self.value_bytes)
            .set_dictionary_page_offset((self.dictionary_bytes > 0).then_some(0))
            .set_data_page_offset(self.dictionary_bytes as i64);
        if self.has_statistics {
            let statistics = statistics.with_backwards_compatible_min_max(is_signed);
            metadata = metadata.set_statistics(statistics.into());
        }
        let result = ColumnCloseResult {
            bytes_written: self.bytes.len() as u64,
            rows_written: self.rows as u64,
            metadata: metadata.build()?,
            bloom_filter: None,
            column_index: None,
            offset_index: Some(OffsetIndexMetaData {
                page_locations: self.locations,
                unencoded_byte_array_data_bytes: None,
            }),
        };
        Ok(Closed::Own(self.bytes.into(), Box::new(result)))
    }

    /// Appends a page, and returns its size with the header.
    fn put(&mut self, header: Header, body: &[u8]) -> Result<usize> {
        let start = self.bytes.len();
        header.write(body, &mut self.bytes)?;
        let size = self.bytes.len() - start;
        self.uncompressed_bytes += size - body.len() + header.uncompressed_bytes;
        let page_type = if header.is_dictionary {
            PageType::DICTIONARY_PAGE
        } else {
            PageType::DATA_PAGE
        };
        let encoding = header.encoding;
        match self
            .pages
            .iter_mut()
            .find(|own| (own.page_type, own.encoding) == (page_type, encoding))
        {
            Some(known) => known.count += 1,
            None => self.pages.push(PageEncodingStats {
                page_type,
                encoding,
                count: 1,
            }),
        }
        Ok(size)
    }

    fn stored(&self, bytes: Vec<u8>) -> Result<Vec<u8>> {
        let Some(level) = self.zstd_level else {
            return Ok(bytes);
        };
        let (has_few_matches, mut frame) = (self.has_few_matches, Vec::new());
        frames::compress(
            &bytes,
            frames::Effort {
                level,
                has_few_matches,
            },
            &mut frame,
        )?;
        Ok(frame)
    }
}
