//! Stored lists of points, and their downsampling.

use crate::point::{Packed, Point, TIMES, seconds};
use crate::state::MAX_BUFFER_BYTES;
use crate::{Error, FORMAT_VERSION, Result};

/// Precedes the points. The second byte differs from the tag of every [`crate::Summary`].
pub const HEADER: [u8; 2] = [FORMAT_VERSION, 127];
/// The first and last point, and one between them.
pub const MIN_RESOLUTION: u32 = 3;

pub fn points(stored: &[u8]) -> Result<&[Packed]> {
    let body = stored.strip_prefix(&HEADER).ok_or(Error::Malformed("wrong type or format version"))?;
    let (points, rest) = body.as_chunks();
    if !rest.is_empty() || body.len() > MAX_BUFFER_BYTES {
        return Err(Error::Malformed("invalid length"));
    }
    let are_finite = points.iter().all(|point| TIMES.contains(&Point::unpack(point).time));
    are_finite.then_some(points).ok_or(Error::Malformed("time out of range"))
}

/// Largest Triangle Three Buckets: emits the first and last point, and from each bucket between them the point that forms the largest
/// triangle with the previous choice and the centroid of the next bucket.
pub(crate) fn lttb(sorted: &[Packed], resolution: u32, emit: &mut dyn FnMut(&[u8])) {
    let (count, buckets) = (sorted.len(), resolution.max(MIN_RESOLUTION) as usize - 2);
    if count <= buckets + 2 {
        return emit(sorted.as_flattened());
    }
    let start = |number: usize| count.min(1 + number * (count - 2) / buckets);
    let bucket = |number| sorted[start(number)..start(number + 1)].iter().map(Point::unpack);
    let mut chosen = Point::unpack(&sorted[0]);
    emit(&sorted[0]);
    for number in 0..buckets {
        let origin = chosen;
        let relative = |point: Point| (seconds(origin.time, point.time), point.value - origin.value);
        // The sum has the direction of the centroid, which is all that the comparison needs.
        let next = bucket(number + 1).map(relative).fold((0.0, 0.0), |sum, (x, y)| (sum.0 + x, sum.1 + y));
        let mut largest = -1.0;
        for point in bucket(number) {
            let (x, y) = relative(point);
            // `max` turns NaN into zero, so that every bucket yields a point.
            let area = (x * next.1 - y * next.0).abs().max(0.0);
            if area > largest {
                (largest, chosen) = (area, point);
            }
        }
        emit(&chosen.pack());
    }
    emit(&sorted[count - 1]);
}
