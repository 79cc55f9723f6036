//! Divides the rows of a table among tables on any nodes, in one scan.
//!
//! A connection runs one COPY at a time, so the rows for each remote table are buffered, and each full buffer is a COPY of its own.
//! The buffers share `maintenance_work_mem`.

use super::loader::LocalCopy;
use super::send::{RowEncoder, copy_statement};
use super::{stored_columns, with_exact_text};
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::transport;
use crate::pg::Rel;
use crate::pg::access::row_scan;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Datum;
use crate::pg::server::core_settings;
use crate::pg::transaction::snapshot::Snap;
use serde::{Deserialize, Serialize};

const MIN_BUFFER_BYTES: usize = 16 << 10;
const MAX_BUFFER_BYTES: usize = 8 << 20;

/// A table that this transaction fills, with its OID and name on its node.
#[derive(Clone, Serialize, Deserialize)]
pub struct Destination {
    pub node: NodeId,
    pub oid: u32,
    pub name: String,
}

/// `route` returns the index of a row's destination.
pub fn scatter_rows(
    from: Rel,
    snapshot: Snap,
    destinations: &[Destination],
    mut route: impl FnMut(&[Datum], &[bool]) -> Result<usize, OrochiError>,
) -> Result<(), OrochiError> {
    let me = map::current()?.map(|map| map.me);
    let begin = |to: &Destination| (Some(to.node) == me).then(|| LocalCopy::begin(from, to.oid.into())).transpose();
    let mut local = destinations.iter().map(begin).collect::<Result<Vec<_>, _>>()?;
    let (mut buffers, mut encoder) = (vec![Vec::new(); destinations.len()], RowEncoder::new(&stored_columns(from)));
    let share = core_settings::maintenance_work_mem_kb() as usize * 1024 / destinations.len().max(1);
    let flush = |to: &Destination, rows: Vec<u8>| {
        let link = transport::to(to.node)?;
        let copy = link.begin_copy(&copy_statement(from, &to.name).0)?;
        link.copy(&rows)?;
        link.copied(copy).map(drop)
    };
    with_exact_text(|| {
        row_scan::for_each_row(from, snapshot, None, |values, nulls| {
            let index = route(values, nulls)?;
            // SAFETY: the scan is of the open table for which the copies and the encoder were created.
            unsafe {
                match &mut local[index] {
                    Some(copy) => copy.push(values, nulls),
                    None => encoder.append(&mut buffers[index], values, nulls),
                }
            }
            if buffers[index].len() < share.clamp(MIN_BUFFER_BYTES, MAX_BUFFER_BYTES) {
                return Ok(());
            }
            flush(&destinations[index], std::mem::take(&mut buffers[index]))
        })?;
        destinations.iter().zip(buffers).filter(|(_, rows)| !rows.is_empty()).try_for_each(|(to, rows)| flush(to, rows))
    })?;
    local.into_iter().flatten().for_each(LocalCopy::finish);
    Ok(())
}
