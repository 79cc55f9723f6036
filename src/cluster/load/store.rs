//! This server's load statistics in shared memory.
//!
//! The memory has several partitions of the same layout. A backend always writes to the same one, so that sessions rarely
//! share a lock or a cache line even if they serve the same tenant. Readers add up the partitions.

use super::clock::{self, NANOSECONDS_PER_SECOND};
use super::heavy_hitters::{self, Placement, SLOTS_PER_SET, Set};
use super::window::{self, Counts, PERIOD_SECONDS, Window};
use crate::pg::pg_sys::Oid;
use crate::pg::server::shared_words::{PARTS, SharedWords};
use crate::pg::server::{self, database};
use bytemuck::{Pod, Zeroable};
use std::collections::HashMap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const SHARD_SLOTS: usize = 2048;
const TENANT_SLOTS: usize = 512;
pub const MAX_LABEL_BYTES: usize = 96;
/// The time constant of the long-term average. It spans a night, so that the daily cycle does not move shards back and forth.
const AVERAGING_SECONDS: f64 = 24.0 * 3600.0;
/// An average over less time would exaggerate the first statements.
const MIN_OBSERVED_SECONDS: f64 = 60.0;
const NO_SHARD: u32 = u32::MAX;

pub static MEMORY: SharedWords = SharedWords::new(c"orochi load", || PARTS * size_of::<Partition>(), clear);

#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C)]
struct Partition {
    /// When the long-term averages began, or 0.
    first_recorded: u64,
    shard_sets: [Set; SHARD_SLOTS / SLOTS_PER_SET],
    shards: [ShardSlot; SHARD_SLOTS],
    tenant_sets: [Set; TENANT_SLOTS / SLOTS_PER_SET],
    tenants: [TenantSlot; TENANT_SLOTS],
}

#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C)]
struct ShardSlot {
    window: Window,
    /// Execution time with exponential decay, as of the window's last addition.
    decayed_seconds: f64,
}

#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C)]
struct TenantSlot {
    window: Window,
    column_id: u64,
    key_hash: u64,
    shard: u32,
    /// 0 until the label is set, else one more than its length.
    label_end: u32,
    label: [u8; MAX_LABEL_BYTES],
}

/// Identifies a shard of a co-location group in this database.
pub fn shard_id(group: &str, shard: u32) -> u64 {
    xxh3_64_with_seed(group.as_bytes(), u64::from(database::current().to_u32()) << 32 | u64::from(shard))
}

/// Identifies the distribution column of a table in this database. It changes if the table is distributed in another way.
pub fn column_id(table: Oid, column: i16, group: &str) -> u64 {
    xxh3_64_with_seed(&table.to_u32().to_le_bytes(), shard_id(group, column.cast_unsigned().into()))
}

/// A key value in one table.
#[derive(Clone, Copy)]
pub struct Tenant {
    pub column_id: u64,
    pub key_hash: u64,
    pub shard: Option<u32>,
}

impl Tenant {
    fn id(self) -> u64 {
        self.column_id ^ self.key_hash
    }
}

fn clear(words: &mut [u64]) {
    words.fill(0);
}

fn partition_mut(words: &mut [u64]) -> &mut Partition {
    bytemuck::from_bytes_mut(bytemuck::cast_slice_mut(words))
}

fn own_partition() -> usize {
    server::my_pid().cast_unsigned() as usize
}

fn decay(periods: u64) -> f64 {
    (-((periods * PERIOD_SECONDS) as f64) / AVERAGING_SECONDS).exp()
}

/// Adds what a query has done until `now`. Returns whether the tenant needs [`set_label`]. Raises nothing.
pub fn record(now: u64, shards: impl Iterator<Item = (u64, Counts)>, tenant: Option<(Tenant, Counts)>) -> bool {
    let period = window::period_at(now);
    // After a promotion, the average must not cover the time in which another server did the work.
    let is_averaged = !server::in_recovery();
    let random = |id: u64| move || xxh3_64_with_seed(&now.to_le_bytes(), id);
    let mut needs_label = false;
    MEMORY.write(own_partition(), |words| {
        let partition = partition_mut(words);
        if is_averaged && partition.first_recorded == 0 {
            partition.first_recorded = now;
        }
        for (id, counts) in shards {
            let placement = heavy_hitters::add(&mut partition.shard_sets, id, counts.nanoseconds, period, random(id));
            let Some(slot) = claim(&mut partition.shards, placement) else { continue };
            let age = slot.window.age(period);
            if age > 0 {
                slot.decayed_seconds *= decay(age);
            }
            if is_averaged {
                slot.decayed_seconds += counts.nanoseconds as f64 / NANOSECONDS_PER_SECOND as f64;
            }
            slot.window.add(period, counts);
        }
        let Some((tenant, counts)) = tenant else { return };
        let id = tenant.id();
        let placement = heavy_hitters::add(&mut partition.tenant_sets, id, counts.nanoseconds, period, random(id));
        let Some(slot) = claim(&mut partition.tenants, placement) else { return };
        slot.window.add(period, counts);
        slot.column_id = tenant.column_id;
        slot.key_hash = tenant.key_hash;
        slot.shard = tenant.shard.unwrap_or(NO_SHARD);
        needs_label = slot.label_end == 0;
    });
    needs_label
}

/// A new item does not inherit the counts of the previous one, so they are never too high.
fn claim<T: Zeroable>(slots: &mut [T], placement: Placement) -> Option<&mut T> {
    match placement {
        Placement::Known(index) => Some(&mut slots[index]),
        Placement::Admitted(index) => {
            slots[index] = T::zeroed();
            Some(&mut slots[index])
        }
        Placement::Rejected => None,
    }
}

/// Stores the text of a key, of at most [`MAX_LABEL_BYTES`], unless the tenant has been evicted meanwhile.
pub fn set_label(tenant: Tenant, label: &str) {
    let label = &label.as_bytes()[..label.len().min(MAX_LABEL_BYTES)];
    MEMORY.write(own_partition(), |words| {
        let partition = partition_mut(words);
        if let Some(index) = heavy_hitters::find(&partition.tenant_sets, tenant.id()) {
            let slot = &mut partition.tenants[index];
            slot.label[..label.len()].copy_from_slice(label);
            slot.label_end = label.len() as u32 + 1;
        }
    });
}

pub fn reset() {
    for number in 0..PARTS {
        MEMORY.write(number, clear);
    }
}

/// Visits a copy of each partition, so that its lock is held only briefly.
fn for_each_partition(mut visit: impl FnMut(&Partition)) {
    for number in 0..PARTS {
        if let Some(words) = MEMORY.read(number, |words| Some(words.to_vec())) {
            visit(bytemuck::from_bytes(bytemuck::cast_slice(&words)));
        }
    }
}

#[derive(Clone, Copy, Default)]
pub struct ShardTotals {
    pub recent: Counts,
    pub decayed_seconds: f64,
}

/// The totals by [`shard_id`], and the time that `decayed_seconds` covers, with the same decay. That is `None` before the first statement.
pub fn shards() -> (HashMap<u64, ShardTotals>, Option<f64>) {
    let now = clock::now();
    let period = window::period_at(now);
    let mut totals = HashMap::<u64, ShardTotals>::new();
    let mut beginnings = Vec::new();
    for_each_partition(|partition| {
        if partition.first_recorded != 0 {
            beginnings.push(partition.first_recorded);
        }
        for (index, id) in heavy_hitters::items(&partition.shard_sets) {
            let slot = &partition.shards[index];
            let total = totals.entry(id).or_default();
            total.recent += slot.window.sum(period);
            total.decayed_seconds += slot.decayed_seconds * decay(slot.window.age(period));
        }
    });
    let observed = beginnings.into_iter().min().map(|beginning| {
        let seconds = now.saturating_sub(beginning) as f64 / NANOSECONDS_PER_SECOND as f64;
        AVERAGING_SECONDS * (1.0 - (-seconds.max(MIN_OBSERVED_SECONDS) / AVERAGING_SECONDS).exp())
    });
    (totals, observed)
}

pub struct TenantTotals {
    pub tenant: Tenant,
    pub label: String,
    pub recent: Counts,
}

/// Those with recent activity.
pub fn tenants() -> Vec<TenantTotals> {
    let period = window::period_at(clock::now());
    let mut totals = HashMap::<u64, TenantTotals>::new();
    for_each_partition(|partition| {
        for (index, id) in heavy_hitters::items(&partition.tenant_sets) {
            let slot = &partition.tenants[index];
            let recent = slot.window.sum(period);
            if slot.label_end == 0 || recent == Counts::default() {
                continue;
            }
            let shard = Some(slot.shard).filter(|shard| *shard != NO_SHARD);
            let total = totals.entry(id).or_insert_with(|| TenantTotals {
                tenant: Tenant { column_id: slot.column_id, key_hash: slot.key_hash, shard },
                label: String::from_utf8_lossy(&slot.label[..slot.label_end as usize - 1]).into_owned(),
                recent: Counts::default(),
            });
            total.recent += recent;
        }
    });
    totals.into_values().collect()
}
