//! The order of day, month and year in `DateStyle`.

use crate::pg_sys;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum DateOrder {
    Ymd,
    Dmy,
    Mdy,
}

impl DateOrder {
    #[inline]
    pub fn current() -> Self {
        // SAFETY: only the main thread changes settings.
        match unsafe { pg_sys::DateOrder } as u32 {
            pg_sys::DATEORDER_YMD => Self::Ymd,
            pg_sys::DATEORDER_DMY => Self::Dmy,
            _ => Self::Mdy,
        }
    }
}
