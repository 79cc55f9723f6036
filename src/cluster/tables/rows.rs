//! Sending the rows of a table to other nodes.

use crate::cluster::connection::{Link, copy_row};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::progress::{Phase, Progress};
use crate::pg::{OpenRel, server};
use pgrx::Spi;
use pgrx::pg_sys::{self, Oid};
use pgrx::spi;
use std::rc::Rc;

/// Rows that are read at a time.
const FETCH: i64 = 1000;
/// Bytes that are sent at a time.
const BATCH: usize = 1 << 20;

/// Appends the rows of a table to one of other nodes with the same columns, which is called `to` there.
pub fn send(from: Oid, to: &str, links: &[Rc<Link>]) -> Result<(), spi::Error> {
    let columns = "SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum),
            string_agg(format('CASE WHEN %1$I IS DISTINCT FROM NULL THEN format(''%%s'', %1$I) END', attname), ', ' ORDER BY attnum)
        FROM pg_catalog.pg_attribute WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped AND attgenerated = ''";
    let (names, values) = Spi::get_two_with_args::<String, String>(columns, &[from.into()])?;
    let (Some(names), Some(values)) = (names, values) else { return Ok(()) };
    let source = OpenRel::table(from, pg_sys::AccessShareLock).rel().sql_name();
    let copy = format!("COPY {to} ({names}) FROM STDIN");
    let progress = Progress::begin(from, Phase::Writing);
    // Rows are read as a superuser, since policies could hide some from the owner; only output functions run. They are sent as the current user.
    let read = || {
        Spi::connect(|client| {
            let mut cursor =
                server::as_superuser(|| client.try_open_cursor(&format!("SELECT {values} FROM ONLY {source}"), &[]))?;
            let (mut batch, mut sent) = (Vec::new(), 0);
            loop {
                let rows = server::as_superuser(|| cursor.fetch(FETCH))?;
                let is_last = rows.is_empty();
                sent += rows.len() as u64;
                for row in rows {
                    let count = row.columns();
                    let values: Result<Vec<Option<String>>, spi::Error> =
                        (1..=count).map(|column| row.get(column)).collect();
                    copy_row(&mut batch, values?.iter().map(|value| value.as_deref().map(str::as_bytes)));
                }
                if batch.len() >= BATCH || (is_last && !batch.is_empty()) {
                    links.iter().try_for_each(|link| send_batch(link, &copy, &batch)).or_raise();
                    batch.clear();
                    progress.written(sent);
                }
                if is_last {
                    return Ok(());
                }
            }
        })
    };
    server::with_portable_text(read)
}

fn send_batch(link: &Link, copy: &str, batch: &[u8]) -> Result<(), OrochiError> {
    let begun = link.begin_copy(copy)?;
    link.copy(batch)?;
    link.copied(begun).map(drop)
}
