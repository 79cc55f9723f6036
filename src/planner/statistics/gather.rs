//! Merges the per-stripe statistics of a column.

use super::growth::Distinct;
use crate::columnar::store::Store;
use crate::columnar::stripe::{self, CachePolicy, OpenStripe, StripeDescriptor, columns};
use crate::pg::error::OrochiError;
use crate::pg::executor::values;
use crate::pg::pg_sys::{self, Datum};
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{Rel, check_for_interrupts};
use orochi_encoding::{ColumnEntry, ColumnStatistics, ColumnType, MAX_VECTOR_ROWS, Order, Selection, Sketch, Vector};
use std::rc::Rc;

/// The number of stripes to sample.
const MAX_STRIPES: usize = 64;
/// The vectors to read from all stripes without statistics together. At least one of each is read.
const MAX_VECTORS: usize = 128;
const MAX_SAMPLE_SIZE: usize = 8192;
/// The total size of the vectors that are read.
const MAX_VECTOR_BYTES: u64 = 32 << 20;
/// Longer values are not sorted.
const MAX_WIDTH: usize = 1024;

/// Stripes whose widths are averaged.
const WIDTH_STRIPES: usize = 8;

/// Average bytes of the values of each column; 0 where there are none.
pub fn widths(table: Rel) -> Result<Vec<i32>, OrochiError> {
    let Some(store) = Store::open(table) else { return Ok(Vec::new()) };
    let all = stripe::list(&store, Snap::latest())?;
    let attributes = table.descriptor().attributes();
    let mut sums = vec![(0.0, 0.0); attributes.len()];
    for described in all.iter().step_by(all.len().div_ceil(WIDTH_STRIPES).max(1)) {
        let Ok(open) = stripe::open_described(&store, *described) else { continue };
        let rows = f64::from(described.meta.row_count);
        for ((sum, attribute), entry) in sums.iter_mut().zip(attributes).zip(open.footer().columns()) {
            sum.0 += value_bytes(entry, attribute, rows);
            sum.1 += rows - f64::from(entry.null_count);
        }
    }
    Ok(sums.iter().map(|(bytes, values)| if *values > 0.0 { (bytes / values) as i32 } else { 0 }).collect())
}

/// Bytes of a column's values in a stripe of so many rows.
fn value_bytes(entry: &ColumnEntry, attribute: &pg_sys::FormData_pg_attribute, rows: f64) -> f64 {
    let values = rows - f64::from(entry.null_count);
    match attribute.attlen {
        len @ 1.. => values * f64::from(len),
        // Besides its bytes each value has its end in memory.
        _ => (entry.plain_len as f64 - 4.0 * rows).max(values),
    }
}

/// A sampled value.
pub struct Weighted {
    pub datum: Datum,
    /// How many values of the table come before it.
    pub position: f64,
    /// How many it stands for.
    pub weight: f64,
}

/// The merged statistics of a column.
#[derive(Default)]
pub struct Gathered {
    /// Rows of the sampled stripes.
    pub rows: f64,
    /// Rows of all stripes.
    pub all_rows: f64,
    pub nulls: f64,
    /// Bytes of the values that are not NULL.
    pub bytes: f64,
    pub distinct: Distinct,
    /// Sampled values in the order of the table. They point into `owners`.
    pub sample: Vec<Weighted>,
    /// Values that are too long to be sampled, and whether all others are in the sample.
    pub wide: f64,
    pub complete: bool,
    /// Least and greatest value, for integers.
    pub bounds: Option<(i64, i64)>,
    owners: Vec<Rc<Vector>>,
}

/// Values of one stripe, before it is known how many each stands for.
#[derive(Default)]
struct StripeSample {
    datums: Vec<Datum>,
    wide: usize,
}

/// Samples the stripes of a table; `None` if it has none. Unreadable ones are skipped, so that planning does not fail.
pub fn gather(table: Rel, column: usize) -> Result<Option<Gathered>, OrochiError> {
    let Some(store) = Store::open(table) else { return Ok(None) };
    let attributes = table.descriptor().attributes();
    let Some(attribute) = attributes.get(column) else { return Ok(None) };
    let all = stripe::list(&store, Snap::latest())?;
    let step = all.len().div_ceil(MAX_STRIPES).max(1);
    let chosen: Vec<&StripeDescriptor> = all.iter().step_by(step).collect();
    let mut gatherer = Gatherer {
        store: &store,
        column,
        attribute,
        vectors: (MAX_VECTORS / chosen.len().max(1)).max(1),
        share: MAX_VECTOR_BYTES / chosen.len().max(1) as u64,
        bytes: MAX_VECTOR_BYTES,
        gathered: Gathered { complete: step == 1, ..Default::default() },
    };
    gatherer.gathered.all_rows = all.iter().map(|described| f64::from(described.meta.row_count)).sum();
    let mut parts = Vec::new();
    for described in chosen {
        check_for_interrupts();
        parts.push(gatherer.stripe(described));
    }
    let mut gathered = gatherer.gathered;
    gathered.merge_samples(parts);
    Ok((gathered.rows > 0.0).then_some(gathered))
}

struct Gatherer<'a> {
    store: &'a Store<'a>,
    column: usize,
    attribute: &'a pg_sys::FormData_pg_attribute,
    /// The vectors to read from each stripe without statistics.
    vectors: usize,
    /// The byte budget per stripe, which its first vector may exceed.
    share: u64,
    /// The remaining byte budget.
    bytes: u64,
    gathered: Gathered,
}

impl Gatherer<'_> {
    /// Adds a stripe and returns its sampled values with the number that they stand for.
    fn stripe(&mut self, described: &StripeDescriptor) -> Option<(StripeSample, f64)> {
        let open = self.readable(stripe::open_described(self.store, *described))?;
        let rows = f64::from(described.meta.row_count);
        let expected = columns::column_type(self.attribute);
        let Some(entry) = open.footer().columns().get(self.column) else {
            return self.missing(&expected, rows);
        };
        if entry.column_type.physical != expected.physical {
            self.gathered.complete = false;
            return None;
        }
        let values = rows - f64::from(entry.null_count);
        self.gathered.rows += rows;
        self.gathered.nulls += f64::from(entry.null_count);
        self.gathered.bytes += value_bytes(entry, self.attribute, rows);
        if let (Order::Signed, Some(zone)) = (entry.column_type.order, entry.zone) {
            let bound = |key: u64| (key ^ 1 << 63) as i64;
            let (low, high) = self.gathered.bounds.unwrap_or((i64::MAX, i64::MIN));
            self.gathered.bounds = Some((low.min(bound(zone.min)), high.max(bound(zone.max))));
        }
        let found = open.statistics(self.store, self.column);
        let part = match self.readable(found)? {
            Some(found) => self.stored(found, values),
            // Planning is not worth a request to the object store.
            None if described.meta.cold.is_some() => {
                self.gathered.complete = false;
                return None;
            }
            None => {
                let read = self.read(&open, &expected, values);
                self.readable(read)?
            }
        };
        Some((part, values))
    }

    /// Marks the sample as incomplete after an error.
    fn readable<T>(&mut self, result: Result<T, OrochiError>) -> Option<T> {
        self.gathered.complete &= result.is_ok();
        result.ok()
    }

    /// In a stripe that predates the column, all rows have the same value.
    fn missing(&mut self, column: &ColumnType, rows: f64) -> Option<(StripeSample, f64)> {
        self.gathered.rows += rows;
        let Some(datum) = self.store.table().descriptor().missing_value(self.column) else {
            self.gathered.nulls += rows;
            return None;
        };
        let mut sketch = Sketch::default();
        // SAFETY: `datum` is the missing value of this attribute, which the open table's descriptor owns.
        unsafe {
            self.gathered.bytes += rows * values::size(datum, self.attribute) as f64;
            let word = datum.value().to_le_bytes();
            let bytes = match self.attribute.attlen {
                len @ 1.. if self.attribute.attbyval => word.get(..len as usize).unwrap_or_default(),
                len => values::pointed_bytes(datum, len),
            };
            sketch.add(column, bytes);
        }
        self.gathered.distinct.add(&sketch, rows);
        self.gathered.complete = false;
        // Enough copies to make it a most common value.
        Some((StripeSample { datums: vec![datum; 64], wide: 0 }, rows))
    }

    /// Uses the statistics stored in the stripe.
    fn stored(&mut self, found: ColumnStatistics, values: f64) -> StripeSample {
        self.gathered.complete = false;
        self.gathered.distinct.add(&found.distinct, values);
        let mut part = StripeSample { datums: Vec::new(), wide: found.wide };
        self.add_vector(Rc::new(found.sample), &mut part);
        part
    }

    /// Samples the vectors of a stripe without statistics.
    fn read(&mut self, open: &Rc<OpenStripe>, column: &ColumnType, values: f64) -> Result<StripeSample, OrochiError> {
        let count = open.footer().vector_count();
        let step = count.div_ceil(self.vectors).max(1);
        self.gathered.complete &= step == 1;
        let mut part = StripeSample::default();
        let directory = open.directory(self.store, self.column)?;
        let (mut sketches, mut read) = (Vec::new(), 0);
        for (vector, entry) in directory.entries().iter().enumerate().step_by(step) {
            let len = match open.footer().is_shredded(self.column) {
                true => open.footer().columns()[self.column].plain_len / count as u64,
                false => u64::from(entry.raw_len),
            };
            if len > self.bytes || (!sketches.is_empty() && read + len > self.share) {
                self.gathered.complete = false;
                continue;
            }
            self.bytes -= len;
            read += len;
            let found = open.vector(self.store, self.column, vector, CachePolicy::Bypass, None)?;
            let found = open.finish(self.store, self.column, found, &Selection::first(MAX_VECTOR_ROWS))?;
            let mut sketch = Sketch::default();
            let rows = 0..usize::from(entry.rows);
            rows.filter_map(|row| found.get(row)).for_each(|value| sketch.add(column, value));
            sketches.push((sketch, f64::from(entry.rows - entry.null_count)));
            self.add_vector(found, &mut part);
        }
        // All values of the stripe have been read.
        if step == 1 && sketches.len() == count {
            let mut whole = Sketch::default();
            sketches.iter().for_each(|(sketch, _)| whole.merge(sketch));
            self.gathered.distinct.add(&whole, values);
        } else {
            sketches.iter().for_each(|(sketch, values)| self.gathered.distinct.add(sketch, *values));
        }
        Ok(part)
    }

    /// Adds the values of a vector to the sample.
    fn add_vector(&mut self, vector: Rc<Vector>, part: &mut StripeSample) {
        for row in 0..MAX_VECTOR_ROWS {
            let Some(value) = vector.get(row) else { continue };
            // A compressed value would have to be decompressed for each comparison.
            let compressed = self.attribute.attlen == -1 && value.first().is_some_and(|byte| byte & 3 == 2);
            if value.len() > MAX_WIDTH || compressed {
                part.wide += 1;
            } else if self.attribute.attbyval {
                part.datums.extend(vector.word(row).map(|word| Datum::from(word as usize)));
            } else {
                part.datums.push(Datum::from(value.as_ptr()));
            }
        }
        self.gathered.owners.push(vector);
    }
}

impl Gathered {
    /// Merges the stripes' samples into one of bounded size, weighting each value by the rows that it represents.
    fn merge_samples(&mut self, parts: Vec<Option<(StripeSample, f64)>>) {
        let total: usize = parts.iter().flatten().map(|(part, _)| part.datums.len()).sum();
        self.complete &= total <= MAX_SAMPLE_SIZE;
        let (mut position, mut random) = (0.0, Random(0));
        for (part, values) in parts.into_iter().flatten() {
            let sampled = part.datums.len() + part.wide;
            if sampled == 0 {
                continue;
            }
            let narrow = values * part.datums.len() as f64 / sampled as f64;
            self.wide += values - narrow;
            self.complete &= part.wide == 0;
            let kept = if total > MAX_SAMPLE_SIZE {
                (part.datums.len() * MAX_SAMPLE_SIZE).div_ceil(total)
            } else {
                part.datums.len()
            };
            let weight = narrow / kept.max(1) as f64;
            for index in 0..kept {
                let (start, end) = (index * part.datums.len() / kept, (index + 1) * part.datums.len() / kept);
                // A random one of each interval, because values may be periodic.
                let chosen = start + random.below(end - start);
                let Some(datum) = part.datums.get(chosen) else { continue };
                self.sample.push(Weighted { datum: *datum, position, weight });
                position += weight;
            }
        }
    }
}

/// A deterministic generator, so that plans are reproducible.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % limit.max(1)
    }
}
