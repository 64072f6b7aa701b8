//! What a ledger remembers of one version of a file. Its bytes are stored, so their layout must never change.

use bytes::{Buf, BufMut};
use tidegate_change::file_trace::FileTrace;
use tidegate_change::{Error, Result};
use tidegate_decode::SAMPLED_RECORDS;

/// One version of a file that was applied. A hash is 0 where its value is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileEntry {
    /// The hash of its partition and dated directories, and of its uncompressed name below its source.
    pub place: u64,
    /// The hash of those directories alone.
    pub(super) directories: u64,
    /// The hash of the partition directories alone.
    pub(super) partitions: u64,
    /// Where it was.
    pub trace: FileTrace,
    /// The hash of its batch id, if the caller chose that.
    pub batch: u64,
    /// Orders the entries of a ledger. For `apply`, it is the table version.
    pub order: u64,
    /// Stays the same when the file grows, moves or is corrected. The keys of an append table's rows contain it.
    pub tag: u64,
    /// The round of its batch id, from 1.
    pub round: u32,
    /// Whether it corrects the earlier content at its path.
    pub replaces: bool,
    /// Whether its rows were deleted, and the user has accepted that.
    pub is_abandoned: bool,
    /// Identifies the key of the following hashes.
    pub(super) key: u32,
    /// Its uncompressed length, or its stored length if it was not read.
    pub(super) bytes: u64,
    /// The hash of its size and entity tag, if it is an object.
    pub(super) object: u64,
    /// The hash of its uncompressed content.
    pub(super) digest: u128,
    /// The hashes of some records, for an append table.
    pub(super) samples: [u32; SAMPLED_RECORDS],
}

impl FileEntry {
    /// The length of an encoded entry.
    pub(super) const BYTES: usize = 10 * 8 + 4 + 1 + 4 + 16 + 4 * SAMPLED_RECORDS;

    pub(super) fn encode(&self, bytes: &mut impl BufMut) {
        let FileTrace { path, birth } = self.trace;
        let names = [
            self.place,
            self.directories,
            self.partitions,
            path,
            birth,
            self.batch,
        ];
        for number in names
            .into_iter()
            .chain([self.order, self.tag, self.bytes, self.object])
        {
            bytes.put_u64(number);
        }
        bytes.put_u32(self.round);
        bytes.put_u8(u8::from(self.replaces) | u8::from(self.is_abandoned) << 1);
        bytes.put_u32(self.key);
        bytes.put_u128(self.digest);
        for sample in self.samples {
            bytes.put_u32(sample);
        }
    }

    pub(super) fn decode(encoded: &[u8; Self::BYTES]) -> Self {
        let mut rest = encoded.as_slice();
        let [
            place,
            directories,
            partitions,
            path,
            birth,
            batch,
            order,
            tag,
            bytes,
            object,
        ] = std::array::from_fn(|_| rest.get_u64());
        let (round, flags) = (rest.get_u32(), rest.get_u8());
        Self {
            place,
            directories,
            partitions,
            trace: FileTrace { path, birth },
            batch,
            order,
            tag,
            round,
            replaces: flags & 1 != 0,
            is_abandoned: flags & 2 != 0,
            key: rest.get_u32(),
            bytes,
            object,
            digest: rest.get_u128(),
            samples: std::array::from_fn(|_| rest.get_u32()),
        }
    }

    /// The entry in hexadecimal, without the zeros at its end.
    #[must_use]
    pub fn to_text(self) -> String {
        let mut bytes = Vec::with_capacity(Self::BYTES);
        self.encode(&mut bytes);
        hex::encode(bytes).trim_end_matches("00").to_owned()
    }

    /// The reverse of [`Self::to_text`].
    ///
    /// # Errors
    /// `CORRUPT`.
    pub fn from_text(text: &str) -> Result<Self> {
        let mut bytes = [0; Self::BYTES];
        let start = &mut bytes[..(text.len() / 2).min(Self::BYTES)];
        hex::decode_to_slice(text, start).map_err(|e| {
            Error::corrupt("invalid entry in the list of applied files").with_source(e)
        })?;
        Ok(Self::decode(&bytes))
    }

    /// The hashes of its sampled records.
    pub(super) fn samples(&self) -> impl Iterator<Item = u32> {
        self.samples.into_iter().filter(|sample| *sample != 0)
    }
}
