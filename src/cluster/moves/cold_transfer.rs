//! Sends a relation that may have [cold](super::cold) stripes.

use super::cold::layout;
use super::progress;
use super::request::Request;
use crate::cluster::metadata::map::NodeId;
use crate::cluster::transport::rpc::Rpc;
use crate::columnar::am;
use crate::columnar::mover::handover;
use crate::columnar::store::Store;
use crate::columnar::stripe::{self, cold};
use crate::pg::Rel;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::ItemPointerData;
use crate::pg::transaction::snapshot::{LatestMvcc, Snap};

/// Sends a relation to its copy on the target: cold stripes by reference, and the rest by `send_rows`, for which `None` means all rows.
/// Returns whether both now refer to the same objects.
pub fn send(
    table: Rel,
    snapshot: Snap,
    (target, relation): (NodeId, u32),
    send_rows: impl Fn(Option<&[ItemPointerData]>) -> Result<(), OrochiError>,
) -> Result<bool, OrochiError> {
    let store = am::is_columnar(table).then(|| Store::open(table)).flatten();
    let mut stripes = store.as_ref().map_or(Ok(Vec::new()), |store| stripe::list(store, snapshot))?;
    stripes.retain(|described| described.meta.cold.is_some());
    let (Some(store), Some(first)) = (store, stripes.first().and_then(|first| first.meta.cold)) else {
        return send_rows(None).map(|()| false);
    };
    let offer = Request::CanImport { relation, layout: layout(table.oid()), object: cold::key(&first, 0) };
    if !offer.ask::<bool>(target)? {
        send_rows(None)?;
        return Request::Upload { relation, is_frozen: first.frozen }.run(target).map(|()| false);
    }
    for described in &stripes {
        let stripe = handover::export(&store, described, snapshot)?;
        progress::add_rows(stripe.live_rows.into());
        Request::Import { relation, stripe }.run(target)?;
    }
    handover::other_rows(&store, snapshot, |tids| send_rows(Some(tids))).map(|()| true)
}

pub fn has_cold_stripes(table: Rel) -> Result<bool, OrochiError> {
    let Some(store) = am::is_columnar(table).then(|| Store::open(table)).flatten() else { return Ok(false) };
    Ok(stripe::list(&store, LatestMvcc::take().snap())?.iter().any(|described| described.meta.cold.is_some()))
}
