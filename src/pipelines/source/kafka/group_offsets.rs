//! Writes the checkpoints to the consumer group, for monitoring tools.
//!
//! A consumer's own commit would make librdkafka postpone assignments until the group's coordinator has answered. The
//! admin request sends the same message, and nothing waits for it.

use super::client::{self, Client};
use super::native::PendingRequest;
use super::partition::PartitionId;
use crate::pipelines::source::Context;
use rdkafka::Offset;
use std::ffi::CString;
use std::time::{Duration, Instant};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub struct GroupOffsets {
    pipeline: String,
    group: String,
    latest: Vec<(PartitionId, Offset)>,
    /// Whether `latest` still has to be sent.
    is_due: bool,
    failed_at: Option<Instant>,
}

impl GroupOffsets {
    /// `None` if the pipeline writes none.
    pub fn new(context: &Context) -> Option<Self> {
        (context.options.flag("commit_offsets") != Some(false)).then(|| Self {
            pipeline: context.name.clone(),
            group: client::group(context),
            latest: Vec::new(),
            is_due: false,
            failed_at: None,
        })
    }

    pub fn set(&mut self, offsets: Vec<(PartitionId, Offset)>) {
        self.is_due = !offsets.is_empty();
        self.latest = offsets;
    }

    /// A request is lost with its client.
    pub fn repeat(&mut self) {
        self.is_due = !self.latest.is_empty();
    }

    /// Never waits, and has one request in flight at most. The first of a series of failures is logged.
    pub fn send(&mut self, client: &mut Client) {
        match client.offset_request.as_ref().map(PendingRequest::poll) {
            None => {}
            Some(None) => return,
            Some(Some(Ok(()))) => self.failed_at = None,
            Some(Some(Err(error))) => {
                if self.failed_at.replace(Instant::now()).is_none() {
                    let Self { pipeline, group, .. } = self;
                    pgrx::log!("pipeline \"{pipeline}\" could not write the offsets of group \"{group}\": {error}");
                }
                self.repeat();
            }
        }
        client.offset_request = None;
        if self.is_due && self.failed_at.is_none_or(|failed| failed.elapsed() >= RETRY_INTERVAL) {
            self.is_due = false;
            let group = CString::new(self.group.as_str()).unwrap_or_default();
            let offsets = client::list(&self.latest).ok();
            client.offset_request =
                offsets.and_then(|offsets| client.native.write_offsets(&group, &offsets, REQUEST_TIMEOUT));
        }
    }
}
