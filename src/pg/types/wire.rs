//! Protocol message buffers, as passed to binary receive functions.

use crate::pg::fmgr::frame;
use crate::pg::pg_sys::{self, FunctionCallInfo};

/// All that is left of the message that a receive function was passed as its first argument; it counts as read.
///
/// # Safety
/// `info` must be the frame of a call of such a function.
pub unsafe fn rest_of_message(info: FunctionCallInfo) -> Vec<u8> {
    // SAFETY: the caller's promise; a message's bytes up to its length are initialised, and the cursor lies within them.
    unsafe {
        let message = frame::argument(info, 0).value.cast_mut_ptr::<pg_sys::StringInfoData>();
        let (start, end) = ((*message).cursor, (*message).len);
        (*message).cursor = end;
        let len = usize::try_from(end - start).unwrap_or(0);
        std::slice::from_raw_parts((*message).data.cast::<u8>().add(start as usize), len).to_vec()
    }
}
