//! What is asked of object stores beyond their interface.

/// Extension of a read: a store whose objects are files of this machine may answer with the open file
/// instead of its bytes, so that the reader can map it. Other stores answer as ever.
#[derive(Clone, Copy, Debug)]
pub struct FileWanted;

/// The disk cache in front of a store, which learns from its readers what to keep. Locations are paths in that store.
pub trait DiskCache: std::fmt::Debug + Send + Sync {
    /// Names the runs of a table's current index, which data must not evict. Its other runs lose that protection.
    fn set_live_runs(&self, table: &str, locations: Vec<String>);

    /// The most bytes that it holds.
    fn capacity(&self) -> u64;

    /// Whether it holds an object.
    fn contains(&self, location: &str) -> bool;

    /// Whether it needs the room of a file that is open. A reader that still needs the file opens it again.
    fn wants_closed(&self, location: &str) -> bool;

    /// Announces reads of single rows of a data file, which is cached once they have cost as much as its download.
    fn begin_point_reads(&self, location: &str, size: u64);
}
