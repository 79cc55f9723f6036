//! Reads one column of a local stripe for batches and predicates.

use super::cache::{self, Entry, Part, StatementCounter};
use super::window::Window;
use super::{CachePolicy, MAX_RAW, OpenStripe, shared_cache, with_scratch};
use crate::columnar::settings;
use crate::columnar::store::Store;
use crate::pg::error::OrochiError;
use crate::pg::server::process::is_parallel_worker;
use crate::pg::server::statement_start;
use orochi_encoding::{ColumnDirectory, ColumnType, Encoding, Method, Physical, Vector, image};
use std::rc::Rc;

/// A smaller vector is decoded in less time than the cache misses of a lookup take.
const MIN_CACHED_BYTES: u32 = 512;
const PREFETCH_BYTES: usize = 8 << 10;

thread_local! {
    /// The bytes of cached vectors that the statement has used.
    static USED: StatementCounter = StatementCounter::default();
    /// The same for the shared cache.
    static USED_SHARED: StatementCounter = StatementCounter::default();
}

/// Decompressing strings costs more than most operators do, so a session caches the string vectors that it scans repeatedly.
/// A statement adds no more once it has used three quarters of the cache. A larger scan thus keeps its first vectors instead of cycling through the cache.
/// Parallel workers and new sessions find the vectors in the shared cache, of which each process of a statement may use a quarter.
#[derive(Default)]
pub struct ColumnScan {
    layout: Option<Layout>,
    window: Window,
    is_repeated: Option<bool>,
    is_shared: Option<bool>,
}

impl ColumnScan {
    pub fn vector(
        &mut self,
        store: &Store,
        stripe: &OpenStripe,
        column: usize,
        vector: u32,
        recycled: Option<Rc<Vector>>,
    ) -> Result<Rc<Vector>, OrochiError> {
        let (file, blob, part) = (stripe.file, stripe.meta.blob.id, Part::Vector(column as u32, vector));
        let is_compressed = is_compressed_text(self.layout(store, stripe, column)?, vector);
        let is_cacheable = is_compressed && *self.is_repeated.get_or_insert_with(|| mark_scanned(stripe, column));
        if is_cacheable && let Some(Entry::Vector(found)) = cache::get(file, blob, part) {
            orochi_simd::prefetch(&found.data()[..found.data().len().min(PREFETCH_BYTES)]);
            charge(found.memory());
            return Ok(found);
        }
        let is_shared = is_compressed
            && *self.is_shared.get_or_insert_with(|| shared_cache::mark_scanned(stripe, column, statement_start()));
        let mut found = recycled.filter(|spare| Rc::strong_count(spare) == 1).unwrap_or_default();
        let is_hit = is_shared
            && Rc::get_mut(&mut found)
                .and_then(|into| shared_cache::get_scanned(stripe, column, vector, into))
                .is_some();
        if !is_hit {
            found = self.read(store, stripe, column, vector as usize, found)?;
        }
        if is_shared
            && USED_SHARED.with(|used| used.add(image::len(&found))) <= settings::shared_cache_bytes() / 4
            && !is_hit
        {
            shared_cache::put_scanned(stripe, column, vector, &found);
        }
        if is_cacheable && charge(found.memory()) {
            cache::put(file, blob, part, Entry::Vector(found.clone()));
        }
        Ok(found)
    }

    fn layout(&mut self, store: &Store, stripe: &OpenStripe, column: usize) -> Result<&Layout, OrochiError> {
        match &mut self.layout {
            Some(layout) => Ok(layout),
            empty => Ok(empty.insert(Layout::read(store, stripe, column)?)),
        }
    }

    /// Decodes a vector into the memory of `spare`, through the window if it is small.
    fn read(
        &mut self,
        store: &Store,
        stripe: &OpenStripe,
        column: usize,
        vector: usize,
        mut spare: Rc<Vector>,
    ) -> Result<Rc<Vector>, OrochiError> {
        if let Some(Layout { directory, column_type, is_shredded: false }) = &self.layout
            && let Some([entry, following @ ..]) = directory.entries().get(vector..)
            && Window::suits(entry)
            && let Some(into) = Rc::get_mut(&mut spare)
        {
            let fail = |error| stripe.column_error(store, column, error);
            let stored = self.window.read(&mut stripe.source(store), entry, following).map_err(fail)?;
            let column_type = column_type.widened(entry.encoding);
            with_scratch(|_, decoder| decoder.decode_into(&column_type, entry, stored, MAX_RAW, into))
                .map_err(|error| fail(error.into()))?;
            return Ok(spare);
        }
        stripe.vector(store, column, vector, CachePolicy::Bypass, Some(spare))
    }
}

/// How the column is stored, which every vector needs.
struct Layout {
    directory: Rc<ColumnDirectory>,
    column_type: ColumnType,
    is_shredded: bool,
}

impl Layout {
    fn read(store: &Store, stripe: &OpenStripe, column: usize) -> Result<Self, OrochiError> {
        let directory = stripe.directory(store, column)?;
        let entry = stripe.footer().column(column).map_err(|error| stripe.column_error(store, column, error.into()))?;
        Ok(Self { directory, column_type: entry.column_type, is_shredded: stripe.footer().is_shredded(column) })
    }
}

/// Decimals are excluded because other users of the cache expect finished vectors, and digits because they grow severalfold when decoded.
fn is_compressed_text(layout: &Layout, vector: u32) -> bool {
    matches!(layout.column_type.physical, Physical::Varlena { .. })
        && layout.directory.entries().get(vector as usize).is_some_and(|entry| {
            matches!(entry.encoding, Encoding::Fsst | Encoding::SeekableFsst)
                || layout.is_shredded
                || (!matches!(entry.encoding, Encoding::Decimal | Encoding::Digits)
                    && entry.compression != Method::None
                    && entry.raw_len >= MIN_CACHED_BYTES)
        })
}

/// Returns whether the session has scanned the column before. Parallel workers exit too soon to gain from a cache.
fn mark_scanned(stripe: &OpenStripe, column: usize) -> bool {
    let (file, blob, part) = (stripe.file, stripe.meta.blob.id, Part::Scanned(column as u32));
    let was_scanned = cache::get(file, blob, part).is_some();
    if !was_scanned && !is_parallel_worker() {
        cache::put(file, blob, part, Entry::Scanned);
    }
    was_scanned
}

/// Counts bytes against the statement's share of the cache, and returns whether they fit.
fn charge(bytes: usize) -> bool {
    USED.with(|used| used.add(bytes)) <= settings::cache_size_bytes() / 4 * 3
}
