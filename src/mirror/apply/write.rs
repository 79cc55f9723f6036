//! Writes a [`Batch`] with one DELETE and one COPY, which reach chunks and shards like a user's statements.

use super::batch::{Batch, Row};
use super::line;
use super::lookup::Lookup;
use crate::mirror::environment::Work;
use crate::mirror::errors;
use crate::mirror::local::{self, join};
use crate::mirror::schema::{Column, Definition};
use crate::mirror::source::pgoutput::Field;
use crate::mirror::target::Target;
use crate::pg::error::OrRaise;
use crate::pg::spi;
use crate::pg::storage::temp_file::TempFile;
use std::collections::HashMap;

/// Few, because these rows have TOASTed values.
const FETCH_ROWS: i64 = 8;

pub struct Writer<'a> {
    pub target: &'a Target,
    pub definition: &'a Definition,
    pub is_damaged: bool,
}

impl Writer<'_> {
    /// False if a row needs a value that retention has dropped, so that the table must be copied again.
    pub fn write(&self, batch: Batch) -> bool {
        self.target.require_columns(self.definition);
        self.definition.environment.apply(Work::Lookup, || self.write_rows(batch))
    }

    fn write_rows(&self, mut batch: Batch) -> bool {
        if batch.is_truncated {
            self.target.delete(self.definition, "true");
        }
        batch.rows.retain(|row| row.copies != 0 && self.is_retained(&row.line));
        let partial = Vec::from_iter(batch.rows.extract_if(.., |row| row.origin.is_some()));
        let (mut spool, completed) = self.complete(&partial);
        self.delete_keys(&Vec::from_iter(batch.deleted.iter().map(|key| &**key)));
        self.delete_images(&mut Vec::from_iter(batch.rows.iter_mut().filter(|row| row.copies < 0)));
        if let Some(&key) = self.definition.key_positions().first().filter(|_| self.definition.slice_column().is_some())
        {
            // For the locality of index insertions, and for narrow zone maps.
            batch.rows.sort_by_cached_key(|row| line::fields(&row.line).nth(key).and_then(|it| it.parse::<i64>().ok()));
        }
        let mut lines = batch.rows.iter().flat_map(|row| (0..row.copies).map(|_| row.line.as_bytes())).peekable();
        if lines.peek().is_some() || completed > 0 {
            self.target.copy(self.definition, |buffer| {
                let found = lines.next().map(|line| buffer.extend_from_slice(line));
                let found = found.or_else(|| read_line(spool.as_mut()?, buffer));
                found.map(|()| buffer.push(b'\n')).is_some()
            });
        }
        spool.into_iter().for_each(TempFile::close);
        completed == partial.len() || self.is_damaged && self.target.horizon.is_none()
    }

    fn is_retained(&self, line: &str) -> bool {
        let Some(horizon) = &self.target.horizon else { return true };
        let time = self.definition.stored().zip(line::fields(line)).find(|(column, _)| column.name == horizon.column);
        time.and_then(|(_, field)| line::decode(field)).is_none_or(|time| horizon.retains(&time))
    }

    fn by_key(&self, keys: &[&str]) -> Lookup<'_> {
        Lookup::new(self.definition.key.iter().filter_map(|number| self.definition.column(*number)).collect(), keys)
    }

    /// Fills in unchanged values from the stored rows. Their size is unknown, so the lines go to a file. Also returns their number.
    fn complete(&self, rows: &[Row]) -> (Option<TempFile>, usize) {
        if rows.is_empty() {
            return (None, 0);
        }
        let lookup = self.by_key(&Vec::from_iter(rows.iter().filter_map(|row| row.origin.as_deref())));
        let output = |column: &Column| format!("CASE WHEN num_nulls(t.{0}) = 0 THEN concat(t.{0}) END", column.sql());
        let (values, table) = (join(self.definition.stored().map(output), ", "), &self.target.sql);
        let query = format!("SELECT k.n, ARRAY[{values}] FROM {table} t, {}", lookup.join());
        let cursor = spi::Cursor::open_writable(&query, &lookup.arguments);
        // SAFETY: `write_rows` closes the file before it returns, and so before the current memory context ends.
        let (mut spool, mut count) = (unsafe { TempFile::create() }, 0);
        while let found @ [_, ..] = &fetch(&cursor)[..] {
            for (number, values) in found {
                let stored = line::encode(values.iter().map(|value| value.as_deref().map_or(Field::Null, Field::Text)));
                let line = line::complete(&rows[*number as usize - 1].line, &stored);
                spool.write(&line.len().to_ne_bytes());
                spool.write(line.as_bytes());
                count += 1;
            }
        }
        spool.rewind().or_raise();
        (Some(spool), count)
    }

    fn delete_keys(&self, keys: &[&str]) {
        if keys.is_empty() {
            return;
        }
        let lookup = self.by_key(keys);
        let found =
            spi::execute(&format!("DELETE FROM {} t {}", self.target.sql, lookup.restriction()), &lookup.arguments);
        // A key does not tell whether retention has dropped its row.
        if found > keys.len() || found < keys.len() && !self.is_damaged && self.target.horizon.is_none() {
            let detail = format!("The source has changed {} rows, whose keys match {found} rows here.", keys.len());
            errors::diverged(&self.target.name, detail).raise();
        }
    }

    /// Without a key, deletes all rows that equal one of these, in one scan. Their `copies` become the numbers to insert again.
    fn delete_images(&self, rows: &mut [&mut Row]) {
        if rows.is_empty() {
            return;
        }
        let mut lookup =
            Lookup::new(self.definition.stored().collect(), &Vec::from_iter(rows.iter().map(|row| &*row.line)));
        // Rows are compared as text, because equal values can differ and some types have no equality.
        let (images, image) = (lookup.images(), format!("ROW({})::text", self.definition.sql_columns()));
        lookup.arguments.push(Vec::from_iter(images.iter().map(String::as_str)).into());
        let statement = format!(
            "WITH deleted (image) AS (DELETE FROM {} t WHERE {} AND {image} = ANY (${}) RETURNING {image})
            SELECT json_build_array(image, count(*)) FROM deleted GROUP BY image",
            self.target.sql,
            lookup.filter(),
            lookup.arguments.len()
        );
        let mut remaining: HashMap<String, i64> = local::query(&statement, &lookup.arguments).into_iter().collect();
        for (row, image) in rows.iter().zip(&images) {
            let left = remaining.get_mut(image).map(|count| {
                *count += row.copies;
                *count
            });
            if left < Some(0) && !self.is_damaged {
                errors::diverged(&self.target.name, "The source has changed a row that does not exist here.").raise();
            }
        }
        rows.iter_mut().zip(&images).for_each(|(row, image)| row.copies = remaining.remove(image).unwrap_or(0));
    }
}

/// Closes the cursor at its end. Each call has its own SPI connection, which frees the rows.
fn fetch(cursor: &spi::Cursor) -> Vec<(i64, Vec<Option<String>>)> {
    let _scratch = crate::pg::memory::ScratchContext::enter();
    cursor.fetch(FETCH_ROWS, |row| (row.value(1), row.value(2)))
}

fn read_line(spool: &mut TempFile, buffer: &mut Vec<u8>) -> Option<()> {
    let (mut length, start) = ([0; size_of::<usize>()], buffer.len());
    spool.read(&mut length).or_raise().then(|| {
        buffer.resize(start + usize::from_ne_bytes(length), 0);
        spool.read(&mut buffer[start..]).or_raise();
    })
}
