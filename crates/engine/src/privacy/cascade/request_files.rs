//! The files of stored requests.
//!
//! The store cannot reject the writes of a node that has lost its job, so no file is ever overwritten. A run writes a
//! new file, and then deletes only files that it wrote, or that it listed while it owned the job. A request can
//! therefore have several files, named `REQUEST.RANDOM.json`, which readers merge.

use tidegate_change::{Code, Error, Result};
use tidegate_delta::TableRoot;

use super::request::Request;
use crate::privacy::{Eraser, KeyOrder};

/// How often a directory is listed if its files are replaced while they are read.
const LISTING_TRIES: u32 = 8;

pub(super) struct RequestFile {
    pub path: String,
    pub request: Request,
}

impl RequestFile {
    /// A concurrent order with the same condition may have selected rows that `request` lacks.
    fn is_continued_by(&self, request: &Request) -> bool {
        request.merged_paths.contains(&self.path)
            || self.request.values.hashes.is_subset(&request.values.hashes)
    }
}

/// Reads the files of a directory whose request names pass a test. The latest run comes first.
pub(super) async fn read_all(
    lake: &TableRoot,
    directory: &str,
    is_wanted: &(dyn Fn(&str) -> bool + Sync),
) -> Result<Vec<RequestFile>> {
    'listing: for _ in 0..LISTING_TRIES {
        let mut files = Vec::new();
        for object in lake.list(directory).await? {
            let file_name = object.location.filename().unwrap_or_default();
            let parts = file_name.split_once('.');
            if !parts.is_some_and(|(request_name, _)| is_wanted(request_name)) {
                continue;
            }
            let path = format!("{directory}/{file_name}");
            let Some(request) = Request::read(lake, &path).await? else {
                continue 'listing;
            };
            files.push(RequestFile { path, request });
        }
        files.sort_by_key(|file| std::cmp::Reverse(file.request.started_ms));
        return Ok(files);
    }
    let message =
        format!("{directory}: failed to read the requests because of concurrent erasures");
    Err(Error::new(Code::Unavailable, message))
}

/// Reads the files of the request at `DIRECTORY/REQUEST`.
pub(super) async fn read(lake: &TableRoot, request_path: &str) -> Result<Vec<RequestFile>> {
    let (directory, request_name) = request_path.rsplit_once('/').unwrap_or_default();
    read_all(lake, directory, &|name| name == request_name).await
}

/// The files that one run of an order may delete.
pub(super) struct RequestFiles<'a> {
    eraser: &'a Eraser,
    request_path: &'a str,
    /// The files of this run, and of its job's earlier runs.
    of_order: Vec<String>,
    /// The files of the earlier orders that this order continues.
    of_earlier_orders: Vec<String>,
}

impl<'a> RequestFiles<'a> {
    /// Stores the request of a run that starts, after noting whether an unfinished run has found rows.
    pub(super) async fn start(
        eraser: &'a Eraser,
        request_path: &'a str,
        order: &KeyOrder,
        request: &mut Request,
    ) -> Result<Self> {
        let mut files = Self {
            eraser,
            request_path,
            of_order: Vec::new(),
            of_earlier_orders: Vec::new(),
        };
        for file in read(&eraser.tables.lake().top(), request_path).await? {
            request.has_derived_match |=
                file.request.has_derived_match && !file.request.is_complete;
            if order.terms.id.is_some() && file.request.order_id == order.terms.id {
                files.of_order.push(file.path);
            } else if file.is_continued_by(request) {
                files.of_earlier_orders.push(file.path);
            }
        }
        request.order_id.clone_from(&order.terms.id);
        request.started_ms = Some(eraser.tables.options.clock.now_ms());
        files.store(request).await?;
        Ok(files)
    }

    /// Replaces the order's files by a new one. Fails with `FENCED` if this run has lost its job.
    pub(super) async fn store(&mut self, request: &Request) -> Result<()> {
        let lake = self.eraser.tables.lake().top();
        let suffix = self.eraser.tables.options.random.next_u64();
        let path = format!("{}.{suffix:016x}.json", self.request_path);
        request.write(&lake, &path).await?;
        // ORDER: the check follows the write, so the job's next owner lists every file that passes it.
        if let Err(error) = self.eraser.require_job_ownership().await {
            if let Err(error) = lake.delete(&path).await {
                tracing::warn!(%error, "failed to delete the request of an interrupted erasure");
            }
            return Err(error);
        }
        self.withdraw().await?;
        self.of_order.push(path);
        Ok(())
    }

    /// Deletes the order's files.
    pub(super) async fn withdraw(&mut self) -> Result<()> {
        delete(&self.eraser.tables.lake().top(), &mut self.of_order).await
    }

    /// Deletes the files of the earlier orders.
    pub(super) async fn supersede_earlier_orders(&mut self) -> Result<()> {
        delete(
            &self.eraser.tables.lake().top(),
            &mut self.of_earlier_orders,
        )
        .await
    }
}

async fn delete(lake: &TableRoot, paths: &mut Vec<String>) -> Result<()> {
    while let Some(path) = paths.pop() {
        lake.delete(&path).await?;
    }
    Ok(())
}
