//! Exports SQL-callable functions without the error guard and the argument conversions of `#[pg_extern]`.

/// Exports `$body`, a function from a `Frame` to a `Datum`, with the version 1 calling convention. It must guard whatever can panic.
#[macro_export]
macro_rules! export_function {
    ($symbol:expr, $body:expr) => {
        const _: () = {
            #[unsafe(export_name = concat!("pg_finfo_", $symbol))]
            extern "C" fn convention() -> &'static pgrx::pg_sys::Pg_finfo_record {
                &pgrx::pg_sys::Pg_finfo_record { api_version: 1 }
            }

            #[unsafe(export_name = $symbol)]
            unsafe extern "C-unwind" fn entry(info: pgrx::pg_sys::FunctionCallInfo) -> pgrx::pg_sys::Datum {
                // SAFETY: only the function manager calls this symbol, with a frame that outlives the call.
                $body(unsafe { $crate::fmgr::frame::Frame::new(info) })
            }
        };
    };
}
pub use export_function;
