//! A random sample of values of any type: the state of `reservoir_sample`.

use crate::pg::catalog::types::TypeLayout;
use crate::pg::memory::Context;
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::types::array::FlatArray;
use crate::pg::types::datum::DatumCopy;
use std::collections::BinaryHeap;

/// The values with the lowest random priorities are retained, so that samples of parts merge into one of the whole.
struct SampledValue {
    priority: u64,
    value: Option<DatumCopy>,
}

impl SampledValue {
    fn datum(&self) -> Option<Datum> {
        self.value.as_ref().map(DatumCopy::datum)
    }
}

impl PartialEq for SampledValue {
    fn eq(&self, other: &Self) -> bool {
        self.priority == other.priority
    }
}
impl Eq for SampledValue {}
impl PartialOrd for SampledValue {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for SampledValue {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.priority.cmp(&other.priority)
    }
}

/// The state of one group. Invariant: the values have the type `element`, and `memory` holds both them and the state.
pub struct Reservoir {
    values: BinaryHeap<SampledValue>,
    size: usize,
    element: Oid,
    layout: TypeLayout,
    memory: Context,
}

impl Reservoir {
    pub fn new(size: usize, element: Oid, memory: Context) -> Self {
        Self { values: BinaryHeap::new(), size, element, layout: TypeLayout::of(element), memory }
    }

    /// An empty reservoir of the same size and type.
    pub fn empty_copy(&self, memory: Context) -> Self {
        Self { values: BinaryHeap::new(), memory, ..*self }
    }

    /// # Safety
    /// `value` must be of the reservoir's type.
    pub unsafe fn add(&mut self, value: Option<Datum>) {
        // SAFETY: the value has the element type, and only the backend's main thread uses the generator.
        unsafe { self.offer(pg_sys::pg_prng_uint64(&raw mut pg_sys::pg_global_prng_state), value) }
    }

    /// Copies a value into the sample, unless that is full of lower priorities.
    ///
    /// # Safety
    /// `value` must be of the reservoir's type.
    unsafe fn offer(&mut self, priority: u64, value: Option<Datum>) {
        if self.values.len() == self.size {
            if self.values.peek().is_none_or(|greatest| priority >= greatest.priority) {
                return;
            }
            if let Some(evicted) = self.values.pop().and_then(|greatest| greatest.value) {
                evicted.free();
            }
        }
        // SAFETY: the layout is that of the value's type, and a reset of the context drops the reservoir.
        let value = value.map(|value| unsafe { DatumCopy::new(value, self.layout, self.memory) });
        self.values.push(SampledValue { priority, value });
    }

    pub fn merge(&mut self, other: &Self) {
        assert_eq!(self.element, other.element);
        for sampled in &other.values {
            // SAFETY: both reservoirs have the same element type.
            unsafe { self.offer(sampled.priority, sampled.datum()) };
        }
    }

    /// The sample as an array in the current memory context, and its priorities, by which it is sorted.
    pub fn array(&self) -> (Datum, Vec<u64>) {
        let mut sorted: Vec<&SampledValue> = self.values.iter().collect();
        sorted.sort_unstable();
        let (mut values, nulls): (Vec<_>, Vec<_>) =
            sorted.iter().map(|one| (one.datum().unwrap_or(Datum::null()), one.value.is_none())).unzip();
        // SAFETY: `offer` stores only values of the element type.
        let array = unsafe { FlatArray::build(self.element, &mut values, Some(&nulls)) };
        (array.datum(), sorted.iter().map(|sampled| sampled.priority).collect())
    }

    /// For another process of the server: size, length, priorities, then an array as PostgreSQL stores it.
    pub fn serialize(&self) -> Vec<u8> {
        let (array, priorities) = self.array();
        let header = [self.size as u64, priorities.len() as u64];
        let mut bytes: Vec<u8> = header.iter().chain(&priorities).flat_map(|word| word.to_le_bytes()).collect();
        // SAFETY: a new array is one allocation of the length that its header states.
        bytes.extend_from_slice(unsafe {
            std::slice::from_raw_parts(array.cast_mut_ptr(), pgrx::varsize_any(array.cast_mut_ptr()))
        });
        bytes
    }

    /// # Safety
    /// `bytes` must come from [`Self::serialize`].
    pub unsafe fn deserialize(bytes: &[u8], memory: Context) -> Option<Self> {
        let mut words = bytes.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word));
        let (size, len) = (words.next()? as usize, words.next()? as usize);
        let aligned = Context::current().copy_slice(bytes.get(8 * (len + 2)..)?);
        // SAFETY: the bytes after the priorities are a flat array, and the reservoir gets its element type.
        unsafe {
            let array = FlatArray::from_datum(aligned.into());
            let mut reservoir = Self::new(size, array.element_type(), memory);
            words.take(len).zip(array.elements()).for_each(|(priority, value)| reservoir.offer(priority, value));
            Some(reservoir)
        }
    }
}
