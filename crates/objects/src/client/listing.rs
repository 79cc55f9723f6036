//! Listings. Those of directory buckets are not sorted, cannot start after a key, and need a prefix that ends with a slash.

use super::{Bucket, Object};
use crate::fault::Fault;
use crate::message::{ListFrom, Listing, PAGE_KEYS};
use std::time::{Duration, Instant};

/// Time limit for skipping empty pages.
const EMPTY_PAGES_TIMEOUT: Duration = Duration::from_secs(60);
/// S3 reserves these for directory buckets and their access points.
const DIRECTORY_BUCKET_SUFFIXES: [&str; 2] = ["--x-s3", "--xa-s3"];

impl Bucket {
    /// One page of the objects whose keys begin with a prefix.
    pub async fn list(&self, prefix: &str, from: ListFrom) -> Result<Listing, Fault> {
        let is_directory = DIRECTORY_BUCKET_SUFFIXES.iter().any(|suffix| self.name.ends_with(suffix));
        let full = self.full_key(prefix);
        let sent = if is_directory { full.trim_end_matches(|c| c != '/') } else { &full };
        let request = self.client.list_objects_v2().bucket(&self.name).prefix(sent).max_keys(PAGE_KEYS as i32);
        let (mut request, after) = match from {
            ListFrom::After(key) if !is_directory => (request.start_after(self.full_key(&key)), Some(key)),
            ListFrom::Token(token) => (request.continuation_token(token), None),
            _ => (request, None),
        };
        let started = Instant::now();
        loop {
            let page = self.send(prefix, 0, || request.clone().send()).await?;
            let token = page.next_continuation_token().filter(|token| !token.is_empty());
            let is_truncated = page.is_truncated().unwrap_or(token.is_some());
            let token = token.filter(|token| Some(*token) != request.get_continuation_token().as_deref());
            let objects = page.contents().iter().filter_map(|found| {
                Some(Object {
                    key: found.key()?.strip_prefix(&self.prefix).filter(|key| key.starts_with(prefix))?.to_owned(),
                    bytes: found.size().and_then(|bytes| bytes.try_into().ok()).unwrap_or(0),
                    etag: found.e_tag().unwrap_or_default().to_owned(),
                })
            });
            let objects: Vec<_> = objects.collect();
            let keys = after.iter().chain(objects.iter().map(|object| &object.key));
            let is_sorted = !is_directory && keys.is_sorted_by(|a, b| a < b);
            let next = match (token, objects.last()) {
                _ if !is_truncated => None,
                (Some(token), _) if !page.contents().is_empty() => Some(ListFrom::Token(token.into())),
                // S3 returns truncated pages without keys where it skips many delete markers.
                (Some(token), _) if started.elapsed() <= EMPTY_PAGES_TIMEOUT => {
                    request = request.continuation_token(token);
                    continue;
                }
                (None, Some(last)) if is_sorted => Some(ListFrom::After(last.key.clone())),
                _ => {
                    let why = format!("the listing of \"{prefix}\" is truncated and does not advance");
                    return Err(Fault::Other { why });
                }
            };
            return Ok(Listing { objects, next, is_sorted });
        }
    }
}
