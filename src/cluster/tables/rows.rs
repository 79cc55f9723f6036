//! Sending the rows of a table to other nodes.

use crate::cluster::codec::Encoder;
use crate::cluster::connection::{Link, copy_row};
use crate::pg::commands::progress::{Phase, Progress};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::values::attributes;
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::{OpenRel, Rel, check_for_interrupts, server};
use pgrx::spi;
use std::rc::Rc;

/// Bytes that are sent at a time.
const BATCH: usize = 1 << 20;

/// Appends the rows of a table to one of other nodes with the same columns, which is called `to` there.
///
/// The table must be locked against writers. All its current rows are sent, whatever the isolation level and its policies.
pub fn send(from: Oid, to: &str, links: &[Rc<Link>]) -> Result<(), spi::Error> {
    let open = OpenRel::table(from, pg_sys::AccessShareLock);
    let table = open.rel();
    // SAFETY: the descriptor is valid while the table is open.
    let stored =
        unsafe { attributes(table.desc()) }.iter().filter(|column| !column.attisdropped && column.attgenerated == 0);
    let mut columns: Vec<_> = stored.map(|column| (column.attnum, Encoder::new(column.atttypid))).collect();
    let names = Vec::from_iter(columns.iter().map(|(column, _)| table.sql_column(*column))).join(", ");
    let copy =
        if names.is_empty() { format!("COPY {to} FROM STDIN") } else { format!("COPY {to} ({names}) FROM STDIN") };
    let progress = Progress::begin(from, Phase::Writing);
    let flush = |batch: &mut Vec<u8>, sent| {
        links.iter().try_for_each(|link| send_batch(link, &copy, batch)).or_raise();
        batch.clear();
        progress.written(sent);
    };
    let (mut batch, mut sent) = (Vec::new(), 0);
    server::with_portable_text(|| {
        scan(table, |values, nulls| {
            let _scratch = ScratchContext::enter();
            let texts = columns.iter_mut().map(|(column, encoder)| {
                let position = *column as usize - 1;
                // SAFETY: the value is not null, and the encoder is for its column's type.
                (!nulls[position]).then(|| unsafe { encoder.encode(values[position]) }.to_bytes().to_vec())
            });
            copy_row(&mut batch, Vec::from_iter(texts).iter().map(Option::as_deref));
            sent += 1;
            if batch.len() >= BATCH {
                flush(&mut batch, sent);
            }
        });
        if !batch.is_empty() {
            flush(&mut batch, sent);
        }
    });
    Ok(())
}

/// Calls `take` with each row that the latest snapshot sees.
fn scan(table: Rel, mut take: impl FnMut(&[pg_sys::Datum], &[bool])) {
    // SAFETY: the table stays open and the snapshot registered during the scan. The slot is the table's, and is fully deformed.
    unsafe {
        pg_sys::CommandCounterIncrement();
        let snapshot = pg_sys::RegisterSnapshot(pg_sys::GetLatestSnapshot());
        let slot = pg_sys::table_slot_create(table.raw(), std::ptr::null_mut());
        let scan = pg_sys::table_beginscan(table.raw(), snapshot, 0, std::ptr::null_mut());
        let count = (*table.desc()).natts as usize;
        while pg_sys::table_scan_getnextslot(scan, pg_sys::ScanDirection::ForwardScanDirection, slot) {
            check_for_interrupts();
            pg_sys::slot_getallattrs(slot);
            take(
                std::slice::from_raw_parts((*slot).tts_values, count),
                std::slice::from_raw_parts((*slot).tts_isnull, count),
            );
        }
        pg_sys::ExecDropSingleTupleTableSlot(slot);
        pg_sys::table_endscan(scan);
        pg_sys::UnregisterSnapshot(snapshot);
    }
}

fn send_batch(link: &Link, copy: &str, batch: &[u8]) -> Result<(), OrochiError> {
    let begun = link.begin_copy(copy)?;
    link.copy(batch)?;
    link.copied(begun).map(drop)
}
