//! Returns the rows of a query as the result of a set-returning function.

use super::frame::Frame;
use crate::executor::{EvalContext, Tuplestore};
use crate::ffi::externs::SetTuplestoreDestReceiverParams;
use crate::node::Ref;
use crate::pg_sys::{self, DestReceiver, Oid};
use std::ffi::CStr;

impl Frame {
    /// A receiver whose rows are the function's result; `None` if the caller cannot accept a set. They spill to disk beyond `work_mem`.
    /// `mismatch` is the error message for rows of another type.
    pub fn result_receiver(self, row_type: Oid, mismatch: &'static CStr) -> Option<Ref<DestReceiver>> {
        // SAFETY: `resultinfo` is null or a `ReturnSetInfo`, whose owner frees the store and the descriptor.
        unsafe {
            let result = (*self.raw()).resultinfo.cast::<pg_sys::ReturnSetInfo>().as_mut()?;
            let memory = EvalContext::of(result.econtext).query_memory();
            let (rows, descriptor) =
                memory.run(|| (Tuplestore::begin(true).raw(), pg_sys::lookup_rowtype_tupdesc_copy(row_type, -1)));
            result.returnMode = pg_sys::SetFunctionReturnMode::SFRM_Materialize;
            (result.setResult, result.setDesc) = (rows, descriptor);
            let receiver = pg_sys::CreateDestReceiver(pg_sys::CommandDest::DestTuplestore);
            SetTuplestoreDestReceiverParams(receiver, rows, memory.raw(), false, descriptor, mismatch.as_ptr());
            Ref::new(receiver)
        }
    }
}
