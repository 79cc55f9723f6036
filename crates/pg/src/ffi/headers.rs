//! Structures and constants that pgrx has no bindings for, generated from the server's headers (`headers.h`).

#![allow(dead_code, nonstandard_style, unsafe_op_in_unsafe_fn, reason = "generated")]
#![allow(clippy::all, clippy::undocumented_unsafe_blocks, reason = "generated")]

use libc::{FILE, sockaddr_storage, socklen_t};
use pgrx::pg_sys::*;

include!(concat!(env!("OUT_DIR"), "/headers.rs"));

/// Fails the build unless each field of a copied structure has the offset and size of the original's.
macro_rules! assert_layout {
    ($copy:ty = $original:ty { $($field:ident: $name:ident),+ $(,)? }) => {
        const _: () = {
            const fn size<S, F>(_: fn(&S) -> &F) -> usize {
                size_of::<F>()
            }
            $(
                assert!(std::mem::offset_of!($copy, $field) == std::mem::offset_of!($original, $name));
                assert!(size::<$copy, _>(|it| &it.$field) == size::<$original, _>(|it| &it.$name));
            )+
        };
    };
}
pub(crate) use assert_layout;
