//! SQL surface of columnar tables.

use super::am;
use crate::pg::fmgr::frame::Frame;
use crate::pg::pg_sys::Datum;
use pgrx::prelude::*;

/// Handler of the table access method `columnar`.
#[pg_extern(sql = "
CREATE FUNCTION orochi.columnar_handler(internal) RETURNS table_am_handler
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'columnar_handler_wrapper';
COMMENT ON FUNCTION orochi.columnar_handler(internal) IS 'columnar table access method handler';
CREATE ACCESS METHOD columnar TYPE TABLE HANDLER orochi.columnar_handler;
COMMENT ON ACCESS METHOD columnar IS 'columnar table access method with heap semantics';
")]
fn columnar_handler(_frame: Frame) -> pgrx::datum::Internal {
    pgrx::datum::Internal::from(Some(Datum::from(am::routine())))
}
