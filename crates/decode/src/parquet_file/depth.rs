//! Measures the nesting of a file's schema before the Parquet library builds it recursively, which would overflow
//! the stack. The footer uses the Thrift compact protocol, and lists the schema in preorder.

use parquet::file::reader::ChunkReader;
use tidegate_change::{Code, Error, Result};

const DEPTH_MAX: usize = 128;
/// `FileMetaData.schema` and `SchemaElement.num_children`.
const SCHEMA_FIELD: i64 = 2;
const CHILDREN_FIELD: i64 = 5;

/// Rejects a schema that is too deep. A malformed footer is left for the library to report.
pub(super) fn check(file: &impl ChunkReader) -> Result<()> {
    let is_too_deep = || {
        let end = file.len().checked_sub(8)?;
        let length = u32::from_le_bytes(*file.get_bytes(end, 4).ok()?.first_chunk::<4>()?);
        let footer = file
            .get_bytes(end.checked_sub(u64::from(length))?, length as usize)
            .ok()?;
        Thrift(&footer).is_too_deep()
    };
    if is_too_deep() == Some(true) {
        let message = format!("the Parquet schema is nested deeper than {DEPTH_MAX} levels");
        return Err(Error::new(Code::ResourceExhausted, message));
    }
    Ok(())
}

struct Thrift<'a>(&'a [u8]);

impl Thrift<'_> {
    fn is_too_deep(&mut self) -> Option<bool> {
        let mut id = 0;
        loop {
            let kind = self.field(&mut id)?;
            if id == SCHEMA_FIELD {
                break;
            }
            self.skip(kind, 0)?;
        }
        // For each open group, its children that are still to come.
        let mut open: Vec<i64> = Vec::new();
        for _ in 0..self.list()?.0 {
            while open.pop_if(|children| *children <= 0).is_some() {}
            if let Some(children) = open.last_mut() {
                *children -= 1;
            }
            open.push(self.children()?);
            if open.len() > DEPTH_MAX {
                return Some(true);
            }
        }
        Some(false)
    }

    fn children(&mut self) -> Option<i64> {
        let (mut id, mut children) = (0, 0);
        while let kind @ 1.. = self.field(&mut id)? {
            match id {
                CHILDREN_FIELD => children = self.signed()?,
                _ => self.skip(kind, 0)?,
            }
        }
        Some(children)
    }

    /// Reads a field header, updates the id, and returns the type; 0 ends a struct.
    fn field(&mut self, id: &mut i64) -> Option<u8> {
        let header = self.byte()?;
        *id = match header >> 4 {
            0 if header != 0 => self.signed()?,
            delta => id.checked_add(i64::from(delta))?,
        };
        Some(header & 15)
    }

    /// The length and element type of a list.
    fn list(&mut self) -> Option<(u64, u8)> {
        let header = self.byte()?;
        let length = if header >> 4 == 15 {
            self.unsigned()?
        } else {
            u64::from(header >> 4)
        };
        Some((length, header & 15))
    }

    /// Skips a value of the types that schema elements use: booleans, integers, strings and structs.
    fn skip(&mut self, kind: u8, depth: usize) -> Option<()> {
        match kind {
            1 | 2 => {}
            3 => _ = self.byte()?,
            4..=6 => _ = self.unsigned()?,
            8 => {
                let length = usize::try_from(self.unsigned()?).ok()?;
                self.0 = self.0.get(length..)?;
            }
            12 if depth < DEPTH_MAX => {
                while let kind @ 1.. = self.field(&mut 0)? {
                    self.skip(kind, depth + 1)?;
                }
            }
            _ => return None,
        }
        Some(())
    }

    fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    fn unsigned(&mut self) -> Option<u64> {
        let mut value = 0;
        for shift in (0..64u32).step_by(7) {
            let byte = self.byte()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    fn signed(&mut self) -> Option<i64> {
        let zigzag = self.unsigned()?;
        Some((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
    }
}
