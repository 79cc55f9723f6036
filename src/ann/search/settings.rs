//! The settings `hnsw.*` and `ivfflat.*`.
//!
//! They are declared when a session first uses a vector or an index, or names them, because pgvector's library cannot be loaded
//! into a session that has them.
//! They are read by name: a parallel worker only has placeholders, and a preloaded pgvector may have declared them.

use crate::ann::sys::access_method;
use crate::pg::index::settings::{can_declare_settings, foreign_setting, is_declared, needs_setting};
use crate::pg::memory::work_mem_bytes;
use crate::pg::pg_sys::Node;
use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting, PostgresGucEnum};
use std::ffi::CStr;
use std::sync::atomic::{AtomicBool, Ordering};

/// What a scan does when its first round yields too few rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PostgresGucEnum)]
pub enum Mode {
    /// It ends.
    #[name = c"off"]
    Off,
    /// It continues within the configured limits, and may return rows out of order.
    #[name = c"relaxed_order"]
    RelaxedOrder,
    /// It continues within the configured limits, and skips rows that would be out of order.
    #[name = c"strict_order"]
    StrictOrder,
    /// It reads the whole index if necessary, and returns all rows that it finds in order.
    #[name = c"complete"]
    Complete,
}

/// An integer setting with a minimum of 1.
struct Count {
    name: &'static CStr,
    description: &'static CStr,
    max: i32,
    value: GucSetting<i32>,
}

impl Count {
    const fn new(name: &'static CStr, description: &'static CStr, default: i32, max: i32) -> Self {
        Self { name, description, max, value: GucSetting::<i32>::new(default) }
    }

    fn get(&self) -> usize {
        read(self.name).filter(|value| (1..=self.max).contains(value)).unwrap_or_else(|| self.value.get()) as usize
    }
}

static EF_SEARCH: Count = Count::new(c"hnsw.ef_search", c"Number of candidates that an hnsw search keeps.", 40, 1000);
static MAX_SCAN_TUPLES: Count =
    Count::new(c"hnsw.max_scan_tuples", c"Number of nodes after which an iterative hnsw scan stops.", 20_000, i32::MAX);
static PROBES: Count = Count::new(c"ivfflat.probes", c"Number of lists that an ivfflat search reads.", 1, 32_768);
static MAX_PROBES: Count =
    Count::new(c"ivfflat.max_probes", c"Number of lists after which an iterative ivfflat scan stops.", 32_768, 32_768);
static HNSW_MODE: (&CStr, GucSetting<Mode>) = (c"hnsw.iterative_scan", GucSetting::<Mode>::new(Mode::Complete));
static IVFFLAT_MODE: (&CStr, GucSetting<Mode>) = (c"ivfflat.iterative_scan", GucSetting::<Mode>::new(Mode::Complete));
static MEMORY: (&CStr, GucSetting<f64>) = (c"hnsw.scan_mem_multiplier", GucSetting::<f64>::new(1.0));

static IS_DECLARED: AtomicBool = AtomicBool::new(false);

/// Whether a utility statement may need the settings to be declared. A plain SET does not. Raises nothing.
///
/// # Safety
/// `statement` must be a valid utility statement.
pub unsafe fn may_be_named(statement: *mut Node) -> bool {
    let is_ours = |name: &CStr| {
        let prefix = name.to_bytes().split(|byte| *byte == b'.').next().unwrap_or_default();
        prefix.eq_ignore_ascii_case(b"hnsw") || prefix.eq_ignore_ascii_case(b"ivfflat")
    };
    // SAFETY: the statement is valid, and is only read.
    !IS_DECLARED.load(Ordering::Relaxed) && unsafe { needs_setting(statement, is_ours) }
}

/// Called for a statement that [`may_be_named`] has accepted.
#[pgrx::pg_guard]
pub extern "C-unwind" fn before_statement() {
    declare_if_ours();
}

/// Declares the settings, unless this database's vector indexes are pgvector's or it has none.
fn declare_if_ours() {
    if access_method::is_our_method(c"hnsw") {
        declare();
    }
}

/// Called for each new vector value.
#[inline]
pub fn declare_on_first_value() {
    static IS_CHECKED: AtomicBool = AtomicBool::new(false);
    if !IS_CHECKED.load(Ordering::Relaxed) && can_declare_settings() {
        IS_CHECKED.store(true, Ordering::Relaxed);
        declare_if_ours();
    }
}

/// Declares the settings that this session does not have yet.
pub fn declare() {
    if IS_DECLARED.load(Ordering::Relaxed) || !can_declare_settings() {
        return;
    }
    let flags = GucFlags::default();
    for Count { name, description, max, value } in [&EF_SEARCH, &MAX_SCAN_TUPLES, &PROBES, &MAX_PROBES] {
        if !is_declared(name) {
            GucRegistry::define_int_guc(name, description, c"", value, 1, *max, GucContext::Userset, flags);
        }
    }
    for (name, value) in [&HNSW_MODE, &IVFFLAT_MODE] {
        if !is_declared(name) {
            let description = c"How an index scan continues when its first search yields too few rows.";
            GucRegistry::define_enum_guc(name, description, c"", value, GucContext::Userset, flags);
        }
    }
    if !is_declared(MEMORY.0) {
        let description = c"Memory limit of an iterative hnsw scan, as a multiple of work_mem.";
        GucRegistry::define_float_guc(MEMORY.0, description, c"", &MEMORY.1, 1.0, 1000.0, GucContext::Userset, flags);
    }
    IS_DECLARED.store(true, Ordering::Relaxed);
}

fn read<T: std::str::FromStr>(name: &CStr) -> Option<T> {
    declare();
    foreign_setting(name)?.trim().parse().ok()
}

fn mode(name: &CStr) -> Mode {
    match read::<String>(name).unwrap_or_default().to_ascii_lowercase().as_str() {
        "off" => Mode::Off,
        "relaxed_order" => Mode::RelaxedOrder,
        "strict_order" => Mode::StrictOrder,
        _ => Mode::Complete,
    }
}

pub fn hnsw_mode() -> Mode {
    mode(HNSW_MODE.0)
}

pub fn ef_search() -> usize {
    EF_SEARCH.get()
}

pub fn max_scan_tuples() -> usize {
    MAX_SCAN_TUPLES.get()
}

/// Memory limit of an hnsw scan, in bytes.
pub fn scan_memory() -> usize {
    (work_mem_bytes() as f64 * read(MEMORY.0).unwrap_or(1.0f64).clamp(1.0, 1000.0)) as usize
}

pub fn ivfflat_mode() -> Mode {
    mode(IVFFLAT_MODE.0)
}

pub fn probes() -> usize {
    PROBES.get()
}

pub fn max_probes() -> usize {
    MAX_PROBES.get()
}
