//! A t-digest with the conventions of `percentile_cont`, and its stored format.
//!
//! The format: version, size, the counts of -Infinity, Infinity and NaN, sum, minimum and maximum, then the mean and weight of each
//! centroid. From version 2 on, a negative weight marks a centroid of equal values.

use super::bytes::{Input, Malformed};
use super::centroids::{self, Centroid};
use orochi_simd::kernel;
use xxhash_rust::xxh3::xxh3_64;

/// The maximum number of centroids. It gives a rank error below 0.5 % in the middle, and less in the tails.
pub const DEFAULT_SIZE: u32 = 200;
pub const SIZES: std::ops::RangeInclusive<u32> = 10..=10_000;

const VERSION: u8 = 2;
/// Values that are buffered for each centroid before they are sorted and merged.
const BUFFER_FACTOR: usize = 10;
/// Times the squared size, the values after which the sampling step grows by one. Sampling adds a standard error of at most 0.1 % in rank.
const SAMPLE_FACTOR: f64 = 3.0;
/// The buffer grows with the sampling step, by up to this factor, so that each merge still gets enough values.
const MAX_BUFFER_GROWTH: usize = 8;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Digest {
    size: u32,
    centroids: Vec<Centroid>,
    /// Count, sum, minimum and maximum of the values in the centroids, which are finite.
    weight: f64,
    sum: f64,
    min: f64,
    max: f64,
    /// Finite values as [`sortable`] integers.
    buffer: Vec<i64>,
    /// The factor by which it has grown while values are sampled, or 0.
    growth: usize,
    /// Counts of -Infinity, Infinity and NaN, which PostgreSQL sorts last.
    nonfinite: [u64; 3],
    /// A compressed version 1 digest returns the percentiles that it always has, until it is merged.
    keeps_old_estimates: bool,
}

/// Converts between the bits of a double and an integer with the same order, in both directions.
fn sortable(bits: i64) -> i64 {
    bits ^ (bits >> 63 & i64::MAX)
}

fn value_of(key: i64) -> f64 {
    f64::from_bits(sortable(key) as u64)
}

kernel! {
    fn sum_of(keys: &[i64]) -> f64 {
        let (blocks, rest) = keys.as_chunks::<8>();
        let mut lanes = [0.0; 8];
        for block in blocks {
            lanes.iter_mut().zip(block).for_each(|(lane, key)| *lane += value_of(*key));
        }
        lanes.into_iter().chain(rest.iter().map(|key| value_of(*key))).sum()
    }
}

kernel! {
    /// Moves the keys outside a range to the front, and returns their number.
    fn partition_tails(keys: &mut [i64], low: i64, high: i64) -> usize {
        let mut outside = 0;
        for start in (0..keys.len()).step_by(64) {
            let block = keys[start..keys.len().min(start + 64)].iter().enumerate();
            let mut mask = block.fold(0u64, |mask, (bit, key)| mask | u64::from((*key < low) | (*key > high)) << bit);
            while mask != 0 {
                keys.swap(outside, start + mask.trailing_zeros() as usize);
                (outside, mask) = (outside + 1, mask & (mask - 1));
            }
        }
        outside
    }
}

fn interpolate(low: f64, high: f64, share: f64) -> f64 {
    match high - low {
        _ if share == 0.0 => low,
        distance if distance.is_finite() => (low + distance * share).min(high),
        _ => low * (1.0 - share) + high * share,
    }
}

impl Digest {
    /// `size` must be one of [`SIZES`].
    pub fn new(size: u32) -> Self {
        Self { size, ..Self::default() }
    }

    /// Allocated bytes.
    #[inline]
    pub fn memory(&self) -> usize {
        self.buffer.capacity() * size_of::<i64>() + self.centroids.capacity() * size_of::<Centroid>()
    }

    #[inline]
    pub fn add(&mut self, value: f64) {
        if !value.is_finite() {
            self.nonfinite[if value.is_nan() { 2 } else { usize::from(value > 0.0) }] += 1;
            return;
        }
        self.buffer.push(sortable(value.to_bits() as i64));
        if self.buffer.len() >= self.capacity() {
            self.flush();
        }
    }

    #[inline]
    fn capacity(&self) -> usize {
        self.size as usize * BUFFER_FACTOR * self.growth.max(1)
    }

    /// [`Self::add`] for the bits of many values.
    pub fn add_all(&mut self, mut words: &[i64]) {
        let value = |word: &i64| f64::from_bits(*word as u64);
        if words.len() == 1 || !words.iter().fold(true, |all, word| all & value(word).is_finite()) {
            return words.iter().for_each(|word| self.add(value(word)));
        }
        while !words.is_empty() {
            let fitting;
            (fitting, words) = words.split_at(words.len().min(self.capacity() - self.buffer.len()));
            self.buffer.extend(fitting.iter().map(|word| sortable(*word)));
            if self.buffer.len() == self.capacity() {
                self.flush();
            }
        }
    }

    fn flush(&mut self) {
        let mut buffer = std::mem::take(&mut self.buffer);
        self.growth = 0;
        if let Some(sample) = self.sample(&mut buffer) {
            self.growth = (2 * buffer.len() / sample.len()).min(MAX_BUFFER_GROWTH);
            let range = (sample[0].mean, sample[sample.len() - 1].mean);
            self.sum += sum_of(&buffer);
            self.absorb(sample.into_iter(), buffer.len() as f64, range);
            buffer.clear();
        }
        buffer.sort_unstable();
        let values = buffer.iter().map(|key| value_of(*key));
        if let Some(range) = values.clone().next().zip(values.clone().next_back()) {
            self.sum += values.clone().sum::<f64>();
            let (weight, size) = (buffer.len() as f64, self.size as usize);
            // Clustering would blur a frequent value. A full buffer without one has too many distinct values to stay exact.
            let has_frequent_value = || buffer.windows(BUFFER_FACTOR).any(|run| run.first() == run.last());
            if buffer.len() >= size * BUFFER_FACTOR && !has_frequent_value() {
                self.absorb(centroids::cluster(values.collect(), size).into_iter(), weight, range);
            } else {
                self.absorb(values.map(|mean| Centroid { mean, weight: 1.0, is_exact: true }), weight, range);
            }
        }
        buffer.clear();
        self.buffer = buffer;
    }

    /// Reduces a buffer to the values in the tails, and a random one of each few others. `None` while the digest is small or exact.
    fn sample(&self, buffer: &mut [i64]) -> Option<Vec<Centroid>> {
        let (size, tail) = (f64::from(self.size.max(DEFAULT_SIZE)), self.centroids.len() / 20);
        let step = (self.weight / (SAMPLE_FACTOR * size * size)) as usize;
        if step < 2 || buffer.is_empty() || self.centroids.iter().all(|one| one.is_exact) {
            return None;
        }
        let [low, high] =
            [tail, self.centroids.len() - 1 - tail].map(|at| sortable(self.centroids[at].mean.to_bits() as i64));
        let outside = partition_tails(buffer, low, high);
        // The values are drifting.
        if outside > buffer.len() / 8 {
            return None;
        }
        let (tails, middle) = buffer.split_at(outside);
        let groups = tails.chunks(1).chain(middle.chunks(step)).zip(self.weight as u64..);
        let mut chosen = Vec::from_iter(groups.map(|(group, position)| {
            let random = xxh3_64(&(position ^ group[0] as u64).to_le_bytes()) as u32;
            (group[(random % group.len() as u32) as usize], group.len())
        }));
        chosen.sort_unstable_by_key(|(key, _)| *key);
        Some(
            chosen
                .iter()
                .map(|(key, count)| Centroid { mean: value_of(*key), weight: *count as f64, is_exact: true })
                .collect(),
        )
    }

    fn absorb(&mut self, sorted: impl ExactSizeIterator<Item = Centroid>, weight: f64, (min, max): (f64, f64)) {
        (self.min, self.max) =
            if self.centroids.is_empty() { (min, max) } else { (self.min.min(min), self.max.max(max)) };
        self.weight += weight;
        self.centroids = centroids::merge(&self.centroids, sorted, self.weight, self.size as usize);
        self.keeps_old_estimates = false;
    }

    /// The result has the larger of the two sizes.
    pub fn merge(&mut self, mut other: Self) {
        self.size = self.size.max(other.size);
        other.flush();
        self.sum += other.sum;
        self.nonfinite.iter_mut().zip(other.nonfinite).for_each(|(ours, theirs)| *ours = ours.saturating_add(theirs));
        if !other.centroids.is_empty() {
            self.absorb(other.centroids.into_iter(), other.weight, (other.min, other.max));
        }
    }

    pub fn count(&self) -> u64 {
        self.nonfinite.into_iter().chain([self.buffer.len() as u64]).fold(self.weight as u64, u64::saturating_add)
    }

    /// The corners of the piecewise linear function from a finite value's position, counted from 0, to the value.
    fn corners(&self) -> impl Iterator<Item = (f64, f64)> + Clone {
        let inner = self.centroids.iter().scan(0.0, |before, centroid| {
            let (first, last) = (*before, *before + centroid.weight - 1.0);
            *before += centroid.weight;
            let positions = if centroid.is_exact { [first, last] } else { [f64::midpoint(first, last); 2] };
            Some(positions.map(|position| (position, centroid.mean)))
        });
        [(0.0, self.min)].into_iter().chain(inner.flatten()).chain([(self.weight - 1.0, self.max)])
    }

    fn segments(&self) -> impl Iterator<Item = ((f64, f64), (f64, f64))> {
        self.corners().zip(self.corners().skip(1))
    }

    /// The value at a whole position among all values.
    fn value_at(&self, position: f64) -> f64 {
        match position - self.nonfinite[0] as f64 {
            ..0.0 => f64::NEG_INFINITY,
            at if at >= self.weight + self.nonfinite[1] as f64 => f64::NAN,
            at if at >= self.weight => f64::INFINITY,
            0.0 => self.min,
            at => match self.segments().find(|(_, end)| end.0 > at) {
                Some((start, end)) => interpolate(start.1, end.1, (at - start.0) / (end.0 - start.0)),
                None => self.max,
            },
        }
    }

    /// Estimates `percentile_cont`; `None` without values.
    pub fn quantile(&mut self, fraction: f64) -> Option<f64> {
        self.flush();
        if self.keeps_old_estimates {
            let centroids = self.centroids.iter().map(|one| tdigest::Centroid::new(one.mean, one.weight)).collect();
            return tdigest::TDigest::new(
                centroids,
                self.sum,
                self.weight,
                Some(self.max),
                Some(self.min),
                self.size as usize,
            )
            .estimate_quantile(fraction);
        }
        let position = fraction * self.count().checked_sub(1)? as f64;
        Some(interpolate(self.value_at(position.floor()), self.value_at(position.ceil()), position.fract()))
    }

    /// The fraction of values that are less than this one; `None` without values.
    pub fn rank(&mut self, value: f64) -> Option<f64> {
        self.flush();
        let (all, [lowest, _, nan]) = (self.count() as f64, self.nonfinite.map(|count| count as f64));
        let below = match value {
            f64::NEG_INFINITY => 0.0,
            _ if value.is_nan() => all - nan,
            _ if value <= self.min => lowest,
            _ => {
                let segment = self.segments().find(|(_, end)| end.1 >= value);
                lowest
                    + segment.map_or(self.weight, |(start, end)| {
                        // Halves cannot overflow.
                        let share = (value / 2.0 - start.1 / 2.0) / (end.1 / 2.0 - start.1 / 2.0);
                        interpolate(start.0, end.0, share).ceil().max(start.0.floor() + 1.0)
                    })
            }
        };
        (all > 0.0).then(|| below / all)
    }

    /// The same as `avg`.
    pub fn mean(&mut self) -> Option<f64> {
        self.flush();
        match self.nonfinite {
            [0, 0, 0] => (self.weight > 0.0).then(|| self.sum / self.weight),
            [0, _, 0] => Some(f64::INFINITY),
            [_, 0, 0] => Some(f64::NEG_INFINITY),
            _ => Some(f64::NAN),
        }
    }

    pub fn stored(&mut self) -> Vec<u8> {
        self.flush();
        let mut bytes = vec![VERSION];
        bytes.extend(self.size.to_le_bytes());
        bytes.extend(self.nonfinite.into_iter().flat_map(u64::to_le_bytes));
        let centroids =
            self.centroids.iter().flat_map(|one| [one.mean, if one.is_exact { -one.weight } else { one.weight }]);
        bytes.extend([self.sum, self.min, self.max].into_iter().chain(centroids).flat_map(f64::to_le_bytes));
        bytes
    }

    /// Reads and validates any version of the stored format.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut input = Input(bytes);
        let [version @ 1..=VERSION] = input.take()? else {
            return Err(Malformed("written by a later version of Orochi"));
        };
        let size = u32::from_le_bytes(input.take()?);
        let nonfinite = [input.u64()?, input.u64()?, input.u64()?];
        let (sum, min, max) = (input.f64()?, input.f64()?, input.f64()?);
        // After merging digests of different sizes, version 1 could store too small a size.
        let size = size.max((input.0.len() / 16) as u32);
        if !SIZES.contains(&size)
            || !min.is_finite()
            || !max.is_finite()
            || nonfinite.iter().any(|count| *count > 1 << 60)
        {
            return Err(Malformed("invalid header"));
        }
        let mut digest = Self { nonfinite, sum, min, max, ..Self::new(size) };
        while !input.0.is_empty() {
            let (mean, weight) = (input.f64()?, input.f64()?);
            let least = digest.centroids.last().map_or(min, |previous| previous.mean);
            if !(least..=max).contains(&mean) || !(1.0..=1e18).contains(&weight.abs()) {
                return Err(Malformed("invalid centroids"));
            }
            digest.centroids.push(Centroid { mean, weight: weight.abs(), is_exact: weight <= 1.0 });
            digest.weight += weight.abs();
        }
        if version == 1 {
            digest.keeps_old_estimates =
                nonfinite == [0; 3] && sum.is_finite() && digest.centroids.iter().any(|centroid| !centroid.is_exact);
            // Version 1 spread a frequent value over several centroids.
            for run in digest.centroids.chunk_by_mut(|a, b| a.mean == b.mean).filter(|run| run.len() > 1) {
                run.iter_mut().for_each(|centroid| centroid.is_exact = true);
            }
        }
        Ok(digest)
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use proptest::prelude::*;

    fn of(values: impl IntoIterator<Item = f64>) -> Digest {
        let mut made = Digest::new(DEFAULT_SIZE);
        values.into_iter().for_each(|value| made.add(value));
        made
    }

    #[test]
    fn percentiles_are_close() {
        let mut digest = of((0..100_000).map(|i| f64::from(i * 7_919 % 100_000)));
        for fraction in [0.0, 0.001, 0.25, 0.5, 0.9, 0.999, 1.0] {
            let found = digest.quantile(fraction).unwrap();
            assert!((found - fraction * 100_000.0).abs() < 300.0, "{found} at {fraction}");
            assert!((digest.rank(found).unwrap() - fraction).abs() < 0.003);
        }
        assert_eq!(of([]).quantile(0.5), None);
        assert_eq!(of([3.0]).quantile(0.9), Some(3.0));
    }

    #[test]
    fn errors_do_not_accumulate_over_merges() {
        for (parts, len) in [(5_000, 10), (1_000, 300)] {
            let uniform = |i: u64| xxh3_64(&i.to_le_bytes()) as f64 / u64::MAX as f64;
            let mut values: Vec<f64> = (0..parts * len).map(|i| (12.0 * uniform(i)).exp()).collect();
            let mut digest = of([]);
            values.chunks(len as usize).for_each(|part| digest.merge(of(part.iter().copied())));
            values.sort_by(f64::total_cmp);
            for fraction in (1..100).map(|percent| f64::from(percent) / 100.0) {
                let found = digest.quantile(fraction).unwrap();
                let rank = values.partition_point(|value| *value < found) as f64 / values.len() as f64;
                assert!((rank - fraction).abs() < 0.003, "{rank} at {fraction}");
            }
        }
    }

    #[test]
    fn large_inputs_keep_their_accuracy() {
        let shapes: [fn(f64, u64) -> f64; 7] = [
            |x, _| (12.0 * x).exp(),
            |x, _| x + if x < 0.5 { 0.0 } else { 1e-3 },
            |x, _| (x * 3000.0).floor(),
            |x, i| x + i as f64 / 1e3,
            |x, i| x + (i % 8) as f64,
            |x, i| if i % 100 == 0 { 0.5 } else { x },
            |x, _| (x - 0.5) * 1e308,
        ];
        for (number, shape) in shapes.into_iter().enumerate() {
            let uniform = |i: u64| xxh3_64(&i.to_le_bytes()) as f64 / u64::MAX as f64;
            let mut values = Vec::from_iter((0..1_000_000).map(|i| shape(uniform(i), i)));
            let mut digest = Digest::from_bytes(&of(values.iter().copied()).stored()).unwrap();
            values.sort_by(f64::total_cmp);
            assert_eq!((digest.count(), digest.min, digest.max), (1_000_000, values[0], values[999_999]));
            for fraction in (1..1000).map(|step| f64::from(step) / 1000.0) {
                let found = digest.quantile(fraction).unwrap();
                let [low, high] =
                    [f64::lt, f64::le].map(|test| values.partition_point(|it| test(it, &found)) as f64 / 1e6);
                let limit = if (0.011..0.99).contains(&fraction) { 0.007 } else { 0.0005 };
                assert!(low - limit < fraction && fraction < high + limit, "shape {number}: {low} at {fraction}");
            }
        }
    }

    #[test]
    fn few_distinct_values_stay_exact() {
        let mut digest = of((0..20_000).map(|i| f64::from(i % DEFAULT_SIZE)));
        for value in 0..DEFAULT_SIZE {
            assert_eq!(digest.rank(value.into()), Some(f64::from(value) / f64::from(DEFAULT_SIZE)));
        }
    }

    #[test]
    fn infinite_values_have_their_places() {
        let mut digest = of([f64::NEG_INFINITY, 1.0, 2.0, 3.0, f64::INFINITY, f64::NAN]);
        assert_eq!((digest.quantile(0.0), digest.quantile(0.8)), (Some(f64::NEG_INFINITY), Some(f64::INFINITY)));
        assert!(digest.quantile(1.0).unwrap().is_nan() && digest.mean().unwrap().is_nan());
        assert_eq!((digest.count(), digest.rank(f64::INFINITY)), (6, Some(4.0 / 6.0)));
        assert_eq!(of([f64::INFINITY]).quantile(0.0), Some(f64::INFINITY));
        assert_eq!(of([1.0, 2.0]).quantile(1.0), Some(2.0));
    }

    proptest! {
        #[test]
        fn stored_digests_are_the_same(values in prop::collection::vec(any::<f64>(), 0..3_000), more in prop::collection::vec(-1e9..1e9, 0..500)) {
            let mut digest = of(values);
            let mut read = Digest::from_bytes(&digest.stored()).unwrap();
            prop_assert_eq!(read.stored(), digest.stored());
            let other = of(more);
            read.merge(other.clone());
            prop_assert_eq!(read.count(), digest.count() + other.count());
        }

        /// Whatever the bytes are, reading and using them ends without a panic.
        #[test]
        fn any_bytes_are_safe(flips in prop::collection::vec((0usize..3_000, any::<u8>()), 1..5), end in 0usize..3_000) {
            let mut bytes = of((0..5_000).map(f64::from)).stored();
            for (place, byte) in flips {
                let len = bytes.len();
                bytes[place % len] = byte;
            }
            bytes.truncate(bytes.len().saturating_sub(end % 40));
            if let Ok(mut read) = Digest::from_bytes(&bytes) {
                read.merge(of([1.0, 2.0]));
                prop_assert!(read.quantile(0.3).is_some() && read.rank(5.0).is_some() && read.mean().is_some());
            }
        }
    }
}
