//! Decodes single values of a page.

use std::ops::Range;

use arrow::buffer::NullBuffer;
use parquet::basic::{Encoding, Type};
use parquet::errors::Result;
use parquet::schema::types::ColumnDescPtr;

use super::super::pages::deltas::Deltas;
use super::super::pages::header::Header;
use super::super::pages::hybrid::{Indices, take_levels};
use super::super::pages::{frames, invalid, plain};
use super::values::Values;

/// A page with its header, and whether it is compressed.
type Page<'a> = (&'a [u8], bool);

/// Reads the pages of one column.
pub(super) struct PageReader {
    column: ColumnDescPtr,
    dictionary: Option<Values>,
    /// Which of the current page's values are wanted; NULLs do not count.
    indices: Vec<usize>,
}

impl PageReader {
    pub(super) fn new(column: ColumnDescPtr) -> Self {
        Self {
            column,
            dictionary: None,
            indices: Vec::new(),
        }
    }

    pub(super) fn new_values(&self, rows: usize) -> Values {
        Values::new(&self.column, rows)
    }

    pub(super) fn forget_dictionary(&mut self) {
        self.dictionary = None;
    }

    pub(super) fn read_dictionary(&mut self, page: Page<'_>, buffer: &mut Vec<u8>) -> Result<()> {
        let (header, body) = Header::read(page.0)?;
        let bytes = match page.1 {
            true => frames::decompress(body, header.uncompressed_bytes, buffer),
            false => Some(body),
        };
        let mut values = self.new_values(0);
        let bytes = bytes.filter(|_| header.is_dictionary);
        let read = bytes.and_then(|bytes| match values.width() {
            Some(width) if self.column.physical_type() != Type::BOOLEAN => {
                values.push(bytes.get(..header.count * width)?)
            }
            _ => self.read_plain(bytes, 0..header.count, &mut values),
        });
        self.dictionary = Some(values);
        read.ok_or_else(|| invalid("dictionary"))
    }

    /// Appends the wanted rows of a data page, which holds the positions `held`.
    pub(super) fn read(
        &mut self,
        (page, is_compressed): Page<'_>,
        (held, wanted): (Range<u64>, &[u32]),
        buffer: &mut Vec<u8>,
        out: &mut Values,
    ) -> Result<()> {
        let (header, body) = Header::read(page)?;
        if header.is_dictionary || header.count as u64 != held.end - held.start {
            return Err(invalid("row count"));
        }
        let rows = wanted
            .iter()
            .map(|position| (u64::from(*position) - held.start) as usize);
        let read = match is_compressed {
            true => self.read_compressed((header, body), rows, buffer, out),
            false => self.read_whole((header, body), rows, out),
        };
        read.ok_or_else(|| invalid("values"))
    }

    fn read_compressed(
        &mut self,
        (header, body): (Header, &[u8]),
        rows: impl ExactSizeIterator<Item = usize>,
        buffer: &mut Vec<u8>,
        out: &mut Values,
    ) -> Option<()> {
        let bytes_max = header.uncompressed_bytes;
        let frames = frames::split(body)?;
        if frames.len() == 1 {
            let page = frames::decompress(body, bytes_max, buffer)?;
            return self.read_whole((header, page), rows, out);
        }
        if (header.encoding, self.column.physical_type()) != (Encoding::PLAIN, Type::BYTE_ARRAY) {
            return None;
        }
        let mut frames = frames.as_slice();
        let mut levels = match self.column.max_def_level() {
            0 => &[],
            _ => frames::decompress(frames.split_off_first()?, bytes_max, buffer)?,
        };
        let count = self.select(&mut levels, header.count, rows, out)?;
        let each = frames::values_per_frame(count, frames.len());
        let mut rest = self.indices.as_slice();
        while let Some(number) = rest.first().map(|index| index / each) {
            let first = number * each;
            let own = rest.split_off(..rest.partition_point(|index| *index < first + each))?;
            let values = frames::decompress(frames.get(number)?, bytes_max, buffer)?;
            self.read_plain(values, own.iter().map(|index| index - first), out)?;
        }
        Some(())
    }

    fn read_whole(
        &mut self,
        (header, mut page): (Header, &[u8]),
        rows: impl ExactSizeIterator<Item = usize>,
        out: &mut Values,
    ) -> Option<()> {
        self.select(&mut page, header.count, rows, out)?;
        let mut indices = self.indices.iter().copied();
        match header.encoding {
            _ if self.indices.is_empty() => Some(()),
            Encoding::DELTA_BINARY_PACKED => {
                let mut deltas = Deltas::new(page)?;
                indices.try_for_each(|index| out.push_integer(deltas.at(index)?))
            }
            Encoding::RLE_DICTIONARY => {
                let (mut entries, dictionary) = (Indices::new(page)?, self.dictionary.as_ref()?);
                indices.try_for_each(|index| out.push(dictionary.get(entries.at(index)?)?))
            }
            _ => self.read_plain(page, indices, out),
        }
    }

    /// Removes the definition levels from a page of `count` rows, appends which of the wanted rows are NULL, and sets
    /// `indices`. Returns the number of values in the page.
    fn select(
        &mut self,
        page: &mut &[u8],
        count: usize,
        rows: impl ExactSizeIterator<Item = usize>,
        out: &mut Values,
    ) -> Option<usize> {
        let valid = match self.column.max_def_level() {
            0 => None,
            _ => Some(take_levels(page, count)?),
        };
        self.indices.clear();
        let Some(valid) = valid.filter(|valid: &NullBuffer| valid.null_count() > 0) else {
            out.valid.append_n_non_nulls(rows.len());
            self.indices.extend(rows);
            return Some(count);
        };
        let (mut counted, mut index) = (0, 0);
        for row in rows {
            out.valid.append(valid.is_valid(row));
            if valid.is_valid(row) {
                index += valid.buffer().count_set_bits_offset(counted, row - counted);
                counted = row;
                self.indices.push(index);
            }
        }
        Some(count - valid.null_count())
    }

    fn read_plain(
        &self,
        mut bytes: &[u8],
        mut indices: impl Iterator<Item = usize>,
        out: &mut Values,
    ) -> Option<()> {
        if self.column.physical_type() == Type::BOOLEAN {
            return indices.try_for_each(|at| out.push(&[bytes.get(at / 8)? >> (at % 8) & 1]));
        }
        if let Some(width) = out.width() {
            return indices.try_for_each(|at| out.push(bytes.get(at * width..(at + 1) * width)?));
        }
        let mut next = 0;
        for index in indices {
            plain::take_values(&mut bytes, index - next)?;
            out.push(plain::take_value(&mut bytes)?)?;
            next = index + 1;
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::AsArray;
    use arrow::datatypes::{DataType, Field, Schema};
    use parquet::arrow::ArrowSchemaConverter;

    use super::super::super::pages::hybrid::encode_levels;
    use super::*;

    /// A page of storage format 3: a frame of levels, and frames of two values.
    fn split_page(rows: &[Option<&str>]) -> Vec<u8> {
        let nulls = NullBuffer::from_iter(rows.iter().map(Option::is_some));
        let mut parts = vec![encode_levels(rows.len(), Some(&nulls))];
        for values in Vec::from_iter(rows.iter().flatten()).chunks(2) {
            let mut part = Vec::new();
            for value in values {
                plain::put_value(value.as_bytes(), &mut part);
            }
            parts.push(part);
        }
        let compress = |part: &Vec<u8>| zstd::bulk::compress(part, 1).unwrap();
        let body = Vec::from_iter(parts.iter().flat_map(compress));
        let header = Header {
            is_dictionary: false,
            count: rows.len(),
            encoding: Encoding::PLAIN,
            uncompressed_bytes: parts.iter().map(Vec::len).sum(),
        };
        let mut page = Vec::new();
        header.write(&body, &mut page).unwrap();
        page
    }

    #[test]
    fn a_page_of_several_frames_is_read() {
        let page = split_page(&[
            Some("a"),
            None,
            Some("bb"),
            Some("c"),
            Some(""),
            None,
            Some("e"),
        ]);
        let schema = Schema::new(vec![Field::new("v", DataType::Utf8, true)]);
        let stored = ArrowSchemaConverter::new().convert(&schema).unwrap();
        let mut reader = PageReader::new(Arc::clone(&stored.columns()[0]));
        let mut values = reader.new_values(4);
        let wanted = (10..17, &[11, 12, 14, 16][..]);
        reader
            .read((&page, true), wanted, &mut Vec::new(), &mut values)
            .unwrap();
        let found = values.finish(&DataType::Utf8).unwrap();
        let found = Vec::from_iter(found.as_string::<i32>());
        assert_eq!(found, [None, Some("bb"), Some(""), Some("e")]);
    }
}
