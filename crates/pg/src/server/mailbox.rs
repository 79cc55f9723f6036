//! Passes bytes to another backend through dynamic shared memory.

use crate::pg_sys::{self, dsm_handle, dsm_segment};
use std::cell::Cell;
use std::ptr::null_mut;

/// A segment of this size is reused.
const MIN_SIZE: usize = 16 << 10;
/// The length precedes the bytes.
const HEADER: usize = size_of::<usize>();

thread_local! {
    static PUBLISHED: Cell<(*mut dsm_segment, usize)> = const { Cell::new((null_mut(), 0)) };
}

/// The bytes can be [`read`] until the next call, or until this process exits.
pub fn publish(bytes: &[u8]) -> dsm_handle {
    let size = (HEADER + bytes.len()).max(MIN_SIZE);
    // SAFETY: the mapping is pinned until it is detached here. It is aligned, and large enough for the header and the
    // bytes.
    unsafe {
        if PUBLISHED.get().1 != size {
            let (old, _) = PUBLISHED.replace((null_mut(), 0));
            if !old.is_null() {
                pg_sys::dsm_detach(old);
            }
            let new = pg_sys::dsm_create(size, 0);
            pg_sys::dsm_pin_mapping(new);
            PUBLISHED.set((new, size));
        }
        let (segment, _) = PUBLISHED.get();
        let address = pg_sys::dsm_segment_address(segment);
        address.cast::<usize>().write(bytes.len());
        address.cast::<u8>().add(HEADER).copy_from_nonoverlapping(bytes.as_ptr(), bytes.len());
        pg_sys::dsm_segment_handle(segment)
    }
}

/// `None` if the publisher is gone.
pub fn read(handle: dsm_handle) -> Option<Vec<u8>> {
    // SAFETY: the slice covers the mapping, and is copied before that is detached.
    unsafe {
        let segment = Some(pg_sys::dsm_attach(handle)).filter(|segment| !segment.is_null())?;
        let (address, size) = (pg_sys::dsm_segment_address(segment), pg_sys::dsm_segment_map_length(segment));
        let parts = std::slice::from_raw_parts(address.cast::<u8>(), size).split_first_chunk::<HEADER>();
        let bytes = parts.and_then(|(length, rest)| rest.get(..usize::from_ne_bytes(*length))).map(<[u8]>::to_vec);
        pg_sys::dsm_detach(segment);
        bytes
    }
}
