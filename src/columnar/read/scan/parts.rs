//! Scan methods for vectorized operators: see [`Part`].

use super::{AnyCursor, TableScan};
use crate::columnar::read::cursor::{Part, RowSink};
use crate::columnar::read::reader::RowReader;
use crate::columnar::store::Store;
use crate::columnar::store::row_image::Layout;
use crate::pg::access::table_stats;
use crate::pg::error::OrochiError;

impl TableScan {
    /// Advances to the next part. Must not be mixed with [`Self::next`].
    pub fn next_part(&mut self) -> Result<Part, OrochiError> {
        let Some((store, cursor, mut units)) = self.ready()? else { return Ok(Part::End) };
        let part = cursor.next_part(store, &mut units)?;
        if let Part::Vector { rows, .. } = &part {
            table_stats::count_returned(self.table(), rows.count() as i64);
        } else if matches!(part, Part::End) {
            self.release_store();
        }
        Ok(part)
    }

    /// Calls `read` with the reader of the scan's current vector.
    pub fn with_part_reader<T>(
        &mut self,
        read: impl FnOnce(&Store, &mut RowReader) -> Result<T, OrochiError>,
    ) -> Result<T, OrochiError> {
        self.with_cursor(|store, cursor| read(store, cursor.part_reader()?))
    }

    /// Passes row store rows to `sink` until it is full or the range ends. Returns the indexes of those that turned out to be deleted.
    pub fn part_rows(&mut self, layout: &Layout, sink: &mut impl RowSink) -> Result<Vec<usize>, OrochiError> {
        self.with_cursor(|store, cursor| cursor.part_rows(store, layout, sink))
    }

    fn with_cursor<T>(
        &mut self,
        visit: impl FnOnce(&Store, &mut AnyCursor) -> Result<T, OrochiError>,
    ) -> Result<T, OrochiError> {
        match self.try_state().map(|state| (&state.store, &mut state.cursor)) {
            Some((Some(store), Some(cursor))) => visit(store, cursor),
            _ => Err(OrochiError::Internal("columnar scan is not initialized".into())),
        }
    }
}
