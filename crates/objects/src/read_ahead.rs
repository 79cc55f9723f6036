//! Downloads the next ranges of an object while the backend decodes the current one.

use super::client::{Bucket, Object};
use super::fault::Fault;
use std::ops::Range;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinHandle;

/// Bytes for all connections together. Without free ones, a range is downloaded on demand.
static MEMORY: Semaphore = Semaphore::const_new(128 << 20);
/// A range that is not requested is freed after this time, since its statement may have failed.
const EXPIRY: Duration = Duration::from_secs(30);

/// The downloads of one connection.
#[derive(Default)]
pub struct ReadAhead {
    /// The bucket and version that they belong to.
    source: Option<(Option<String>, Object)>,
    downloads: Vec<Download>,
}

struct Download {
    range: Range<u64>,
    /// The task holds its result and memory until this is dropped.
    claim: Option<oneshot::Sender<()>>,
    task: JoinHandle<Option<Vec<u8>>>,
}

impl ReadAhead {
    /// Returns `range`. Afterwards, only ranges in `ahead` are being downloaded.
    pub async fn get(
        &mut self,
        own: &Bucket,
        name: Option<String>,
        object: Object,
        range: Range<u64>,
        ahead: Vec<Range<u64>>,
    ) -> Result<Vec<u8>, Fault> {
        let bucket = name.as_ref().map_or_else(|| own.clone(), |name| own.named(name));
        let is_same = self.source.replace((name, object.clone())) == self.source;
        self.downloads.retain(|it| is_same && (it.range == range || ahead.contains(&it.range)));
        for range in ahead {
            if self.downloads.iter().all(|it| it.range != range) {
                self.downloads.extend(Download::start(bucket.clone(), object.clone(), range));
            }
        }
        if let Some(index) = self.downloads.iter().position(|it| it.range == range) {
            let mut download = self.downloads.swap_remove(index);
            download.claim.take();
            if let Ok(Some(bytes)) = (&mut download.task).await {
                return Ok(bytes);
            }
        }
        fetch(bucket, object, range).await
    }
}

impl Download {
    fn start(bucket: Bucket, object: Object, range: Range<u64>) -> Option<Self> {
        let memory = MEMORY.try_acquire_many((range.end - range.start).try_into().ok()?).ok()?;
        let ((claim, claimed), request) = (oneshot::channel(), fetch(bucket, object, range.clone()));
        let task = tokio::spawn(async move {
            let (_memory, bytes) = (memory, request.await.ok()?);
            tokio::time::timeout(EXPIRY, claimed).await.is_ok().then_some(bytes)
        });
        Some(Self { range, claim: Some(claim), task })
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn fetch(bucket: Bucket, object: Object, range: Range<u64>) -> Result<Vec<u8>, Fault> {
    Box::pin(bucket.get(&object.key, Some(range), Some(object.etag).filter(|etag| !etag.is_empty()))).await
}
