//! A multipart upload that also fills the cache.

use std::sync::Arc;

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared, join, ready};
use object_store::{MultipartUpload, PutPayload, PutResult, Result, UploadPart};
use tokio::sync::Mutex;

use super::disk::Draft;
use super::object::Object;

#[derive(Debug)]
pub(super) struct CachedUpload {
    inner: Box<dyn MultipartUpload>,
    object: Object,
    /// None after a failure of the cache.
    draft: Arc<Mutex<Option<Draft>>>,
    /// Completes when all parts so far are appended. Parts may be awaited in any order.
    appended: Shared<BoxFuture<'static, ()>>,
}

impl CachedUpload {
    pub(super) async fn new(inner: Box<dyn MultipartUpload>, object: Object) -> Self {
        let kind = object.kind;
        let generation = object.generation;
        let draft = object
            .on_disk(move |disk, key| {
                disk.remove(key)
                    .and_then(|()| disk.draft(0, kind, generation))
            })
            .await;
        Self {
            inner,
            object,
            draft: Arc::new(Mutex::new(draft)),
            appended: ready(()).boxed().shared(),
        }
    }
}

#[async_trait]
impl MultipartUpload for CachedUpload {
    fn put_part(&mut self, part: PutPayload) -> UploadPart {
        let sent = self.inner.put_part(part.clone());
        let (earlier, object, slot) = (
            self.appended.clone(),
            self.object.clone(),
            Arc::clone(&self.draft),
        );
        let append = async move {
            earlier.await;
            let mut slot = slot.lock().await;
            if let Some(draft) = slot.take() {
                *slot = object.on_disk(move |_, _| draft.append(&part)).await;
            }
        };
        self.appended = append.boxed().shared();
        join(sent, self.appended.clone())
            .map(|(sent, ())| sent)
            .boxed()
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let result = self.inner.complete().await?;
        self.appended.clone().await;
        if let Some(draft) = self.draft.lock().await.take() {
            self.object.publish(draft, result.e_tag.clone()).await;
        }
        Ok(result)
    }

    async fn abort(&mut self) -> Result<()> {
        self.inner.abort().await
    }
}
