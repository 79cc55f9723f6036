//! Protocol message buffers, as passed to binary receive functions.

use crate::fmgr::frame;
use crate::pg_sys::{self, FunctionCallInfo};

/// Consumes the rest of a receive function's message.
///
/// # Safety
/// `info` must be the frame of a receive function.
pub(crate) unsafe fn rest_of_message(info: FunctionCallInfo) -> Vec<u8> {
    // SAFETY: the first argument is a `StringInfo`, whose cursor lies within its initialized bytes.
    unsafe {
        let message = frame::argument(info, 0).value.cast_mut_ptr::<pg_sys::StringInfoData>();
        let (start, end) = ((*message).cursor, (*message).len);
        (*message).cursor = end;
        let len = usize::try_from(end - start).unwrap_or(0);
        std::slice::from_raw_parts((*message).data.cast::<u8>().add(start as usize), len).to_vec()
    }
}
