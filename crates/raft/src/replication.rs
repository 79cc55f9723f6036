//! Replies to entries, and the chunks of snapshots. Their JSON is that of all releases, which must interoperate during a rolling upgrade.

use crate::types::{LogId, Membership, Snapshot, SnapshotMeta, Types, Vote};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use serde::{Deserialize, Serialize};
use std::io;

/// JSON takes up to four characters for a byte, and a message must stay within `SIZE_LIMITS`.
pub(crate) const CHUNK_BYTES: usize = 3 << 20;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendReply {
    /// The follower has all entries of the request.
    Success,
    /// It lacks the entry that precedes them.
    Conflict,
    HigherVote(Vote),
    /// It has the leader's log only up to here.
    PartialSuccess(Option<LogId>),
}

impl AppendReply {
    /// `requested` is the last entry of the request.
    pub(crate) fn new(result: AppendResult<Types>, requested: Option<LogId>) -> Self {
        match result {
            Ok(accepted) if accepted >= requested => Self::Success,
            Ok(accepted) => Self::PartialSuccess(accepted),
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }

    /// `None` for a conflict before the first entry, which no member reports.
    pub(crate) fn into_result(self, request: &AppendEntriesRequest<Types>) -> Option<AppendResult<Types>> {
        Some(match self {
            Self::Success => Ok(request.last_log_id()),
            Self::PartialSuccess(accepted) => Ok(accepted),
            Self::Conflict => Err(AppendError::Conflict { log_id: request.prev_log_id?, hint: None }),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SnapshotChunk {
    pub(crate) vote: Vote,
    meta: ChunkMeta,
    offset: usize,
    data: Vec<u8>,
    done: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct ChunkMeta {
    last_log_id: Option<LogId>,
    last_membership: Membership,
    /// Releases up to 0.5.0 tell transfers apart only by this.
    snapshot_id: String,
}

pub(crate) fn chunks(vote: Vote, snapshot: &Snapshot, chunk_bytes: usize) -> impl Iterator<Item = SnapshotChunk> {
    let SnapshotMeta { last_log_id, last_membership } = snapshot.meta.clone();
    // Another leader may serialize the same state differently, so the ID also names the sender.
    let snapshot_id = format!("{vote}-{}", last_log_id.map_or(0, |last| last.index));
    let meta = ChunkMeta { last_log_id, last_membership, snapshot_id };
    snapshot.snapshot.chunks(chunk_bytes).enumerate().map(move |(number, data)| {
        let offset = number * chunk_bytes;
        let done = offset + data.len() == snapshot.snapshot.len();
        SnapshotChunk { vote, meta: meta.clone(), offset, data: data.to_vec(), done }
    })
}

/// The chunks that have arrived of the latest transfer.
#[derive(Default)]
pub(crate) struct SnapshotReceiver {
    transfer: Option<(Vote, ChunkMeta)>,
    data: Vec<u8>,
}

impl SnapshotReceiver {
    /// Returns the snapshot once it is complete. After an error, the leader starts again with the first chunk.
    pub fn receive(&mut self, chunk: SnapshotChunk) -> io::Result<Option<Snapshot>> {
        let transfer = Some((chunk.vote, chunk.meta.clone()));
        if chunk.offset == 0 {
            self.transfer = transfer;
        } else if self.transfer != transfer || chunk.offset > self.data.len() {
            return Err(io::Error::other("the earlier chunks of the Raft snapshot are missing"));
        }
        // A chunk may arrive twice.
        self.data.truncate(chunk.offset);
        self.data.extend(chunk.data);
        if !chunk.done {
            return Ok(None);
        }
        let ChunkMeta { last_log_id, last_membership, .. } = chunk.meta;
        let meta = SnapshotMeta { last_log_id, last_membership };
        Ok(Some(Snapshot { meta, snapshot: std::mem::take(self).data }))
    }
}

#[cfg(test)]
mod tests;
