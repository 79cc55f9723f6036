//! Compares the sketches with plain `hyperloglogplus` and `tdigest`, by CPU time and rank error.
//!
//!     cargo bench -p orochi-sketches --bench libraries

use hyperloglogplus::HyperLogLog;
use orochi_sketches::LibrarySketch;
use orochi_sketches::digest::{DEFAULT_SIZE, Digest};
use orochi_sketches::distinct::{DEFAULT_PRECISION, Distinct};
use std::hint::black_box;
use tdigest::TDigest;

const VALUES: u64 = 1_000_000;
const ROUNDS: usize = 5;

fn cpu_nanoseconds() -> f64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call only writes to `time`.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    time.tv_sec as f64 * 1e9 + time.tv_nsec as f64
}

fn time<R>(work: impl FnOnce() -> R) -> f64 {
    let start = cpu_nanoseconds();
    black_box(work());
    cpu_nanoseconds() - start
}

/// Prints the best time of each, divided by `units`.
fn compare<A, B>(name: &str, units: u64, mut ours: impl FnMut() -> A, mut library: impl FnMut() -> B) {
    let best = (0..ROUNDS).fold([f64::MAX; 2], |[a, b], _| [a.min(time(&mut ours)), b.min(time(&mut library))]);
    let [ours, library] = best.map(|nanoseconds| nanoseconds / units as f64);
    println!("{name:64} {ours:8.2} {library:8.2}");
}

fn hash(value: u64) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&value.to_le_bytes())
}

fn uniform(value: u64) -> f64 {
    hash(value) as f64 / u64::MAX as f64
}

fn distinct_counts() -> Option<()> {
    let empty = LibrarySketch::new(DEFAULT_PRECISION, Default::default()).ok()?;
    let (mut ours, mut library) = (Distinct::new(DEFAULT_PRECISION), empty.clone());
    for distinct in [100, 5_000, VALUES] {
        let hashes = Vec::from_iter((0..VALUES).map(|row| hash(row % distinct)));
        let add = || {
            ours = Distinct::new(DEFAULT_PRECISION);
            hashes.chunks(1024).for_each(|batch| ours.add(batch));
        };
        let insert = || {
            library = empty.clone();
            hashes.iter().for_each(|hash| library.insert(hash));
        };
        compare(&format!("hyperloglog: ns per value, {distinct} distinct"), VALUES, add, insert);
    }
    println!("{:64} {:8.2}", "hyperloglog: µs for the first estimate of a process", time(|| ours.count()) / 1000.0);
    compare("hyperloglog: µs per estimate", 1000, || ours.count(), || library.count());
    let others = (ours.clone(), library.clone());
    compare("hyperloglog: µs per merge", 1000, || ours.merge(&others.0), || library.merge(&others.1));
    Some(())
}

fn our_digest(values: &[f64]) -> Digest {
    let mut digest = Digest::new(DEFAULT_SIZE);
    values.iter().for_each(|value| digest.add(*value));
    digest
}

fn library_digest(values: &[f64]) -> TDigest {
    let mut digest = TDigest::new_with_size(DEFAULT_SIZE as usize);
    digest.extend_values(values.iter().copied());
    digest.flush();
    digest
}

/// The greatest distance, in percent, between a fraction and the ranks of its estimate.
fn rank_error(sorted: &[f64], mut quantile: impl FnMut(f64) -> Option<f64>) -> f64 {
    let error = |fraction: f64| {
        let estimate = quantile(fraction)?;
        let ends =
            [sorted.partition_point(|value| *value < estimate), sorted.partition_point(|value| *value <= estimate)];
        let [low, high] = ends.map(|position| position as f64 / sorted.len() as f64);
        Some(100.0 * (low - fraction).max(fraction - high))
    };
    (1..1000).map(|step| f64::from(step) / 1000.0).filter_map(error).fold(0.0, f64::max)
}

fn percentiles(name: &str, value: fn(u64) -> f64) {
    let values = Vec::from_iter((0..VALUES).map(value));
    let mut sorted = values.clone();
    sorted.sort_unstable_by(f64::total_cmp);
    compare(&format!("tdigest, {name}: ns per value"), VALUES, || our_digest(&values), || library_digest(&values));
    for parts in [1, 10_000] {
        let (mut ours, mut library) = (our_digest(&[]), library_digest(&[]));
        for part in values.chunks(values.len() / parts) {
            ours.merge(our_digest(part));
            library = if parts == 1 {
                library_digest(part)
            } else {
                TDigest::merge_digests(vec![library, library_digest(part)])
            };
        }
        let ours = rank_error(&sorted, |fraction| ours.quantile(fraction));
        let library = rank_error(&sorted, |fraction| library.estimate_quantile(fraction));
        println!("{:64} {ours:8.2} {library:8.2}", format!("tdigest, {name}: rank error in %, {parts} parts"));
    }
}

fn main() {
    println!("{:64} {:>8} {:>8}", "", "Orochi", "library");
    distinct_counts();
    percentiles("log-uniform", |row| (8.0 * uniform(row)).exp());
    percentiles("ascending", |row| row as f64);
    percentiles("drifting", |row| (row as f64 / 1e5).sin() + uniform(row) / 10.0);
    percentiles("20 distinct values", |row| (hash(row) % 20) as f64);
    percentiles("one value in 70% of the rows", |row| if row % 10 < 7 { 0.5 } else { uniform(row) });
}
