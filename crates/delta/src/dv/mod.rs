//! Deletion vectors: which rows of a data file are dead.
//!
//! - [`DeletionVector`]: the set of row positions and its bytes (RoaringBitmapArray, portable form).
//! - [`read`] checks size, checksum and count; [`write_packed`] puts many vectors into one file, whose
//!   UUID (version 8) says which attempt wrote it.
//! - Storage type is always `u` in the table's root on write; `i` is read too, since other engines write it.
//!
//! Source: Delta protocol, "Deletion Vectors" and "Deletion Vector Format".

mod format;
mod name;
mod z85;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use futures::{StreamExt, TryStreamExt, stream};
use object_store::ObjectStore;
use roaring::{RoaringBitmap, RoaringTreemap};
use tidegate_change::{AttemptId, Error, Result};

pub use name::{attempt_of, file_name, file_uuid};
pub(crate) use name::{descriptor_file, is_own_descriptor};

use crate::actions::{AddFile, DeletionVectorDescriptor};
use crate::error::storage;
use crate::table::TableRoot;

/// Format version, the first byte of every file.
const FILE_VERSION: u8 = 1;
/// Files of vectors that are read at one time: a store may answer with what lies between their parts, too.
const READS_AT_ONCE: usize = 4;
/// Bytes of vectors that are read at one time, about.
const GROUP_BYTES: i64 = 16 << 20;
/// How many times more positions a vector must have than what joins it for one by one to be faster: a union writes all
/// of them anew.
const FEW: u64 = 8;
/// Bytes of the size in front of a vector, and of the checksum behind it.
const FRAME_BYTES: usize = 4;

/// The dead rows of a data file, by position.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DeletionVector(RoaringTreemap);

/// What deleting rows of a file leaves of it.
#[derive(Clone, Debug, PartialEq)]
pub enum Remains {
    /// Rows live on: the file's next vector, and how many rows died.
    Some(DeletionVector, u64),
    /// No row lives: the file goes.
    Nothing,
    /// Every position was dead before.
    Unchanged,
}

impl DeletionVector {
    /// A vector of these positions.
    pub fn from_positions(positions: impl IntoIterator<Item = u32>) -> Self {
        let mut positions: Vec<u32> = positions.into_iter().collect();
        if !positions.is_sorted() {
            positions.sort_unstable();
        }
        positions.dedup();
        if positions.is_empty() {
            return Self::default();
        }
        let bitmap = RoaringBitmap::from_sorted_iter(positions.iter().copied())
            .unwrap_or_else(|_| positions.iter().copied().collect());
        Self(RoaringTreemap::from_bitmaps([(0, bitmap)]))
    }

    /// Dead rows.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.0.len()
    }

    /// Whether no row is dead.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a row is dead.
    #[must_use]
    pub fn contains(&self, position: u64) -> bool {
        self.0.contains(position)
    }

    /// The dead positions, ascending.
    pub fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        self.0.iter()
    }

    /// The dead positions in `start..end`, ascending.
    pub fn between(&self, start: u64, end: u64) -> impl Iterator<Item = u64> + '_ {
        let mut positions = self.0.iter();
        positions.advance_to(start);
        positions.take_while(move |position| *position < end)
    }

    /// How many dead positions lie in `start..end`.
    #[must_use]
    pub fn count_between(&self, start: u64, end: u64) -> u64 {
        let below = |position: u64| position.checked_sub(1).map_or(0, |last| self.0.rank(last));
        below(end).saturating_sub(below(start))
    }

    /// The positions that are dead here and not in the other vector.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        Self(&self.0 - &other.0)
    }

    /// Adds the positions of another vector; returns how many joined.
    pub fn merge(&mut self, other: &Self) -> u64 {
        let before = self.0.len();
        if other.0.len() < before / FEW {
            self.0.extend(&other.0);
        } else {
            self.0 |= &other.0;
        }
        self.0.len() - before
    }

    /// How many bytes [`Self::to_bytes`] gives.
    #[must_use]
    pub fn encoded_bytes(&self) -> usize {
        format::encoded_bytes(self)
    }

    /// The vector's bytes, as files hold them.
    ///
    /// # Errors
    /// `INTERNAL` when the vector cannot be written.
    pub fn to_bytes(&self) -> Result<Bytes> {
        let mut bytes = Vec::with_capacity(self.encoded_bytes());
        format::encode(self, &mut bytes)?;
        Ok(bytes.into())
    }

    /// The vector that these bytes hold; `name` tells errors whose they are.
    ///
    /// # Errors
    /// `CORRUPT` when they are no vector.
    pub fn from_bytes(name: &str, bytes: &[u8]) -> Result<Self> {
        format::decode(name, bytes)
    }

    /// Adds positions of a file of `num_records` rows and says what remains of the file.
    ///
    /// # Errors
    /// `INTERNAL` when a position lies behind the file's end.
    pub fn delete(
        self,
        positions: impl IntoIterator<Item = u32>,
        num_records: u64,
    ) -> Result<Remains> {
        self.delete_all(&Self::from_positions(positions), num_records)
    }

    /// [`Self::delete`] of the positions of another vector.
    ///
    /// # Errors
    /// As [`Self::delete`].
    pub fn delete_all(mut self, dead: &Self, num_records: u64) -> Result<Remains> {
        let died = self.merge(dead);
        if self.0.max().is_some_and(|last| last >= num_records) {
            let message =
                format!("deletion vector: a position is beyond the file's {num_records} rows");
            return Err(Error::internal(message));
        }
        Ok(match died {
            0 => Remains::Unchanged,
            _ if self.len() == num_records => Remains::Nothing,
            _ => Remains::Some(self, died),
        })
    }
}

/// Reads the vector that a descriptor names and checks it against the descriptor.
///
/// # Errors
/// `CORRUPT` when size, checksum or count differ, `NOT_FOUND` when the file is gone.
pub async fn read(
    root: &TableRoot,
    descriptor: &DeletionVectorDescriptor,
) -> Result<DeletionVector> {
    let mut read = read_all(root, &[descriptor], checked).await?;
    read.pop()
        .ok_or_else(|| Error::internal("a deletion vector was not read"))
}

/// The vector of a file; empty where it has none.
///
/// # Errors
/// As [`read`].
pub async fn of_file(root: &TableRoot, file: &AddFile) -> Result<DeletionVector> {
    match &file.deletion_vector {
        None => Ok(DeletionVector::default()),
        Some(descriptor) => read(root, descriptor)
            .await
            .map_err(|e| e.context(format!("file {}", file.path))),
    }
}

/// The vectors of files, in their order; those that lie in one file are read together. See [`groups`].
///
/// # Errors
/// As [`read`].
pub async fn of_files(root: &TableRoot, files: &[Arc<AddFile>]) -> Result<Vec<DeletionVector>> {
    let descriptors = files
        .iter()
        .filter_map(|file| file.deletion_vector.as_ref());
    let read = read_all(root, &descriptors.collect::<Vec<_>>(), checked).await;
    let read = read.map_err(|e| {
        let first = files.first().map_or("", |file| &file.path);
        e.context(format!("{} files starting at {first}", files.len()))
    });
    let mut read = read?.into_iter();
    let of = |file: &Arc<AddFile>| file.deletion_vector.as_ref().and_then(|_| read.next());
    Ok(files
        .iter()
        .map(of)
        .map(Option::unwrap_or_default)
        .collect())
}

/// Files in parts, in their order, whose vectors fit into memory together.
pub fn groups(mut files: &[Arc<AddFile>]) -> impl Iterator<Item = &[Arc<AddFile>]> {
    let bytes = |file: &Arc<AddFile>| {
        let vector = file.deletion_vector.as_ref();
        vector.map_or(0, |vector| i64::from(vector.size_in_bytes))
    };
    std::iter::from_fn(move || {
        let mut held = 0;
        let fits = files.iter().take_while(|file| {
            held += bytes(file);
            held <= GROUP_BYTES
        });
        let (group, rest) = files.split_at_checked(fits.count().max(1))?;
        files = rest;
        Some(group)
    })
}

/// The bytes of vectors between their size and their checksum, as both Delta and Iceberg store them. See [`groups`].
///
/// # Errors
/// As [`read`], but the count of a vector with a checksum is not checked.
pub async fn framed(
    root: &TableRoot,
    descriptors: &[&DeletionVectorDescriptor],
) -> Result<Vec<Vec<u8>>> {
    let frame = |descriptor: &DeletionVectorDescriptor, data: &[u8]| {
        if descriptor.storage_type == "i" {
            checked(descriptor, data)?;
        }
        let (size, checksum) = (descriptor.size_in_bytes, crc32fast::hash(data));
        Ok([&size.to_be_bytes(), data, &checksum.to_be_bytes()].concat())
    };
    read_all(root, descriptors, frame).await
}

async fn read_all<T: Clone + Default>(
    root: &TableRoot,
    descriptors: &[&DeletionVectorDescriptor],
    convert: fn(&DeletionVectorDescriptor, &[u8]) -> Result<T>,
) -> Result<Vec<T>> {
    let mut vectors = vec![T::default(); descriptors.len()];
    let mut by_file = BTreeMap::<String, Vec<(usize, Range<u64>)>>::new();
    for (number, (descriptor, vector)) in descriptors.iter().zip(&mut vectors).enumerate() {
        match Place::of(descriptor)? {
            Place::Inline(data) => *vector = convert(descriptor, &data)?,
            Place::File(file, range) => by_file.entry(file).or_default().push((number, range)),
        }
    }
    let reads: Vec<_> = by_file
        .into_iter()
        .map(|(file, frames)| read_frames(root, file, frames))
        .collect();
    let mut reads = stream::iter(reads).buffer_unordered(READS_AT_ONCE);
    while let Some(frames) = reads.try_next().await? {
        for (number, frame) in frames {
            if let (Some(descriptor), Some(vector)) =
                (descriptors.get(number), vectors.get_mut(number))
            {
                *vector = convert(descriptor, &data_of(descriptor, &frame)?)?;
            }
        }
    }
    Ok(vectors)
}

/// The bytes of vectors in one file, each with the number that it came with.
async fn read_frames(
    root: &TableRoot,
    file: String,
    frames: Vec<(usize, Range<u64>)>,
) -> Result<Vec<(usize, Bytes)>> {
    let location = root.location(&file)?;
    let (numbers, ranges): (Vec<_>, Vec<_>) = frames.into_iter().unzip();
    let read = root.store().get_ranges(&location, &ranges).await;
    let read = read.map_err(|e| storage(&location, e))?;
    Ok(numbers.into_iter().zip(read).collect())
}

/// Where the bytes of a vector are.
enum Place {
    Inline(Bytes),
    /// A file below the table's root, and the part of it that holds size, vector and checksum.
    File(String, Range<u64>),
}

impl Place {
    fn of(descriptor: &DeletionVectorDescriptor) -> Result<Self> {
        let damaged = |what: &str| damaged(descriptor, what);
        let size = size_of(descriptor)?;
        match descriptor.storage_type.as_str() {
            "i" => {
                let mut bytes = z85::decode(&descriptor.path_or_inline_dv)
                    .ok_or_else(|| damaged("inline bytes are not valid Z85"))?;
                if bytes.len() < size {
                    return Err(damaged("too few bytes"));
                }
                bytes.truncate(size);
                Ok(Self::Inline(bytes.into()))
            }
            "u" => {
                let file = descriptor_file(&descriptor.path_or_inline_dv)
                    .ok_or_else(|| damaged("invalid encoded UUID"))?;
                let start = u64::try_from(descriptor.offset.unwrap_or(1))
                    .map_err(|_| damaged("negative offset"))?;
                let bytes = u64::try_from(size + 2 * FRAME_BYTES).unwrap_or(u64::MAX);
                Ok(Self::File(file, start..start.saturating_add(bytes)))
            }
            _ => Err(Error::new(
                tidegate_change::Code::Unsupported,
                format!(
                    "deletion vector {}: stored outside the table",
                    descriptor.unique_id()
                ),
            )),
        }
    }
}

fn damaged(descriptor: &DeletionVectorDescriptor, what: &str) -> Error {
    let name = descriptor.unique_id();
    Error::corrupt(format!("deletion vector {name}: {what}"))
}

fn size_of(descriptor: &DeletionVectorDescriptor) -> Result<usize> {
    usize::try_from(descriptor.size_in_bytes).map_err(|_| damaged(descriptor, "negative size"))
}

/// The vector in these bytes, if it has as many rows as its descriptor says.
fn checked(descriptor: &DeletionVectorDescriptor, data: &[u8]) -> Result<DeletionVector> {
    let vector = format::decode(&descriptor.unique_id(), data)?;
    match i64::try_from(vector.len()).is_ok_and(|count| count == descriptor.cardinality) {
        true => Ok(vector),
        false => Err(damaged(
            descriptor,
            "row count does not match its descriptor",
        )),
    }
}

/// What stands between size and checksum, if both are right.
fn data_of(descriptor: &DeletionVectorDescriptor, frame: &Bytes) -> Result<Bytes> {
    let damaged = |what: &str| damaged(descriptor, what);
    let size = size_of(descriptor)?;
    if frame.len() != size + 2 * FRAME_BYTES {
        return Err(damaged("file ends inside a vector"));
    }
    let number = |at: usize| {
        let field = frame
            .get(at..at + FRAME_BYTES)
            .and_then(|field| field.try_into().ok());
        field.map(u32::from_be_bytes)
    };
    let data = frame.slice(FRAME_BYTES..FRAME_BYTES + size);
    if number(0) != u32::try_from(size).ok() {
        return Err(damaged("size does not match its descriptor"));
    }
    if number(FRAME_BYTES + size) != Some(crc32fast::hash(&data)) {
        return Err(damaged("checksum differs"));
    }
    Ok(data)
}

/// Writes vectors of data files into one file and returns, in the same order, their descriptors.
///
/// No file is written for no vectors. `n` counts the vector files of the attempt.
///
/// # Errors
/// What the store says; `RESOURCE_EXHAUSTED` beyond the 2 GiB that offsets can tell.
pub async fn write_packed(
    root: &TableRoot,
    attempt: AttemptId,
    n: u32,
    vectors: &[DeletionVector],
) -> Result<Vec<DeletionVectorDescriptor>> {
    if vectors.is_empty() {
        return Ok(Vec::new());
    }
    let uuid = file_uuid(attempt, n)?;
    let encoded = z85::encode(uuid.as_bytes());
    let frames = vectors
        .iter()
        .map(|vector| vector.encoded_bytes() + 2 * FRAME_BYTES);
    let mut file = Vec::with_capacity(size_of_val(&FILE_VERSION) + frames.sum::<usize>());
    file.put_u8(FILE_VERSION);
    let too_large = |_| {
        let message = format!("deletion vectors of attempt {attempt}: more than 2 GiB in one file");
        Error::new(tidegate_change::Code::ResourceExhausted, message)
    };
    let mut descriptors = Vec::with_capacity(vectors.len());
    for vector in vectors {
        let offset = i32::try_from(file.len()).map_err(too_large)?;
        file.put_bytes(0, FRAME_BYTES);
        let start = file.len();
        format::encode(vector, &mut file)?;
        let size_in_bytes = i32::try_from(file.len() - start).map_err(too_large)?;
        file[start - FRAME_BYTES..start].copy_from_slice(&size_in_bytes.to_be_bytes());
        file.put_u32(crc32fast::hash(&file[start..]));
        descriptors.push(DeletionVectorDescriptor {
            storage_type: "u".into(),
            path_or_inline_dv: encoded.clone(),
            offset: Some(offset),
            size_in_bytes,
            cardinality: i64::try_from(vector.len()).unwrap_or(i64::MAX),
        });
    }
    root.write(&file_name(uuid), file).await?;
    Ok(descriptors)
}

#[cfg(test)]
mod dv_test;
