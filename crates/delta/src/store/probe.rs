//! Whether a store has the operations that a lake needs. The commit protocol rests on atomic creates (assumption A2).

use futures::TryStreamExt;
use futures::future::join_all;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use tidegate_change::{Code, Error, Random, Result};

use crate::error::storage;

/// Creates that race for one name.
const CONCURRENT_CREATES: u32 = 16;

/// Tries every operation on objects of its own, and deletes them.
///
/// # Errors
/// `UNSAFE_STORE` for a wrong result; the store's own failure when it cannot be asked.
pub async fn probe(store: &dyn ObjectStore, root: &Path, random: &dyn Random) -> Result<()> {
    let name = format!("probe-{:016x}", random.next_u64());
    let directory = root.clone().join("_tidegate").join(name);
    let [first, second] = ["1", "2"].map(|name| directory.clone().join(name));
    let mut outcome = race_creates(store, root, &first).await;
    let mut written = vec![&first];
    if outcome.is_ok() {
        written.push(&second);
        outcome = Box::pin(try_others(store, &directory, &first, &second)).await;
    }
    for location in written {
        if let Err(error) = store.delete(location).await {
            let error = failed("delete", location, error);
            return outcome.and(Err(match error.hint() {
                Some(_) => error,
                None => error.with_hint(
                    "if the store has no batch deletes, set `stores.batch_deletes: false`",
                ),
            }));
        }
    }
    outcome
}

fn failed(operation: &str, location: &Path, error: object_store::Error) -> Error {
    storage(location, error).context(format!("failed to {operation}"))
}

/// Uploads `second`, copies it over `first`, and reads and lists them.
async fn try_others(
    store: &dyn ObjectStore,
    directory: &Path,
    first: &Path,
    second: &Path,
) -> Result<()> {
    let at = |operation: &'static str| move |error| failed(operation, directory, error);
    let require = |holds: bool, operation: &str| {
        let message = format!("{directory}: the store returned a wrong result for {operation}");
        holds
            .then_some(())
            .ok_or_else(|| Error::new(Code::UnsafeStore, message))
    };
    store
        .put(first, PutPayload::from("replaced"))
        .await
        .map_err(at("overwrite an object"))?;
    let upload = async {
        let mut upload = store.put_multipart(second).await?;
        upload.put_part(PutPayload::from("0123456789")).await?;
        upload.complete().await
    };
    upload.await.map_err(at("upload in parts"))?;
    store
        .copy(second, first)
        .await
        .map_err(at("copy over an object"))?;
    let size = store.head(first).await.map_err(at("read a size"))?.size;
    let bytes = store
        .get_range(first, 2..5)
        .await
        .map_err(at("read a range"))?;
    require(size == 10 && bytes == "234", "a read after a copy")?;
    let all = store
        .list_with_delimiter(Some(directory))
        .await
        .map_err(at("list"))?;
    require(all.objects.len() == 2, "a listing")?;
    let later = store
        .list_with_offset(Some(directory), first)
        .try_collect::<Vec<_>>();
    let later = later.await.map_err(at("list from an offset"))?;
    require(
        later.iter().any(|own| own.location == *second),
        "a listing from an offset",
    )
}

/// Concurrent creates of one object must have exactly one winner.
async fn race_creates(store: &dyn ObjectStore, root: &Path, location: &Path) -> Result<()> {
    let creates = (0..CONCURRENT_CREATES).map(|n| {
        let payload = PutPayload::from(n.to_string());
        store.put_opts(location, payload, PutMode::Create.into())
    });
    let outcomes = join_all(creates).await;
    let winners = outcomes.iter().filter(|outcome| outcome.is_ok()).count();
    let stray = outcomes
        .into_iter()
        .filter_map(|outcome| outcome.err())
        .find(|e| !is_refusal(e));
    if winners == 0
        && let Some(error) = stray
    {
        return Err(storage(location, error));
    }
    let again = store
        .put_opts(location, PutPayload::from("again"), PutMode::Create.into())
        .await;
    if winners != 1 || again.is_ok() {
        let message = format!(
            "store of {root}: {winners} of {CONCURRENT_CREATES} concurrent creates of one object succeeded"
        );
        return Err(Error::new(Code::UnsafeStore, message)
            .with_hint("use a store that honours conditional creates (If-None-Match)"));
    }
    Ok(())
}

/// S3 answers a lost race with a conflict that surfaces as either of these.
fn is_refusal(error: &object_store::Error) -> bool {
    matches!(
        error,
        object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }
    )
}
