//! The SQL functions of exchanges, and the text that calls them.
//!
//! An exchange may hold rows that the current user must not see, and its batches are trusted. So each function requires a call that
//! stands in the text of a deparsed statement. A user's call is never deparsed, because it is not shippable.

use super::batch::{Batch, RowDecoder, malformed};
use super::encode::Sink;
use super::routing::Routing;
use super::spool::{Destination, Position};
use super::store;
use crate::cluster::planner::deparse::expression::column_name;
use crate::pg::catalog::{self, BuiltinType};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::call_site;
use crate::pg::fmgr::frame::Frame;
use crate::pg::memory::ScratchContext;
use crate::pg::node::{NodeRef, Planner, Ref, build, c_string, child, children, construct, items, nodes};
use crate::pg::{check_for_interrupts, pg_sys, server, statement};
use pgrx::{PgSqlErrorCode, extension_sql, pg_extern};
use serde::{Deserialize, Serialize};
use std::ffi::CStr;

pub(super) const REQUEST: &str = "SELECT orochi_internal.exchange_request($1, $2, $3)";
/// Of a [`producing`] query.
pub const MAX_COLUMNS: usize = pg_sys::FUNC_MAX_ARGS as usize - 1;

extension_sql!(
    r#"
CREATE FUNCTION orochi_internal.exchange_request(exchange bigint, request text, batch text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'exchange_request_wrapper';
CREATE FUNCTION orochi_internal.exchange_add(exchange bigint, VARIADIC "any") RETURNS boolean
    LANGUAGE c PARALLEL RESTRICTED AS 'MODULE_PATHNAME', 'exchange_add_wrapper';
CREATE FUNCTION orochi_internal.exchange_rows_support(internal) RETURNS internal
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'exchange_rows_support_wrapper';
REVOKE EXECUTE ON FUNCTION orochi_internal.exchange_rows_support(internal) FROM PUBLIC;
CREATE FUNCTION orochi_internal.exchange_rows(exchange bigint) RETURNS SETOF record
    LANGUAGE c STABLE STRICT PARALLEL RESTRICTED SUPPORT orochi_internal.exchange_rows_support AS 'MODULE_PATHNAME', 'exchange_rows_wrapper';
"#,
    name = "exchange"
);

/// Marks a [`batching`] query. The outputs of all other deparsed queries have generated names.
const BATCHES: &CStr = c"orochi_batches";

/// A query's own names for its later outputs must not be confused with these.
fn output_name(position: usize) -> String {
    format!("orochi_output_{position}")
}

/// A query that returns the rows of another one in encoded batches. `types` has the [`batch_type`] of each of its leading outputs.
///
/// The aggregate is never executed: the node's planner replaces it by EncodeBatches.
pub fn batching(query: &str, types: &[String]) -> String {
    let declared = Vec::from_iter((0..types.len()).map(output_name)).join(", ");
    let cast = |(position, kind)| format!("{}::{kind}", output_name(position));
    let columns = Vec::from_iter(types.iter().enumerate().map(cast)).join(", ");
    let marker = BATCHES.to_string_lossy();
    format!("SELECT string_agg(ROW({columns})::text, '') AS {marker} FROM ({query}) AS source ({declared})")
}

/// The type in which a column is encoded. Deparsing may have dropped a cast between types with the same representation.
pub fn batch_type(column: NodeRef) -> String {
    catalog::type_name(catalog::base_type(column.result_type()))
}

/// Where a [`batching`] or [`producing`] query sends its rows, and their columns. `None` for any other query.
pub fn recognize(root: Planner) -> Option<(Sink, Vec<NodeRef>)> {
    let query = root.query();
    if root.query_level != 1 || !statement::is_deparsed(query.stmt_location) {
        return None;
    }
    let argument = |call: NodeRef| {
        let call = call.as_aggref()?;
        items!(call.args, TargetEntry).next().map(Ref::value)
    };
    if let Some(output) = query.outputs().next() {
        if c_string!(output.resname) != Some(BATCHES) {
            return None;
        }
        let text = argument(output.value())?.cast::<pg_sys::CoerceViaIO>()?;
        let row = child!(text.arg)?.cast::<pg_sys::RowExpr>()?;
        return Some((Sink::Result, children!(row.args)));
    }
    let comparison = children!(query.havingQual).first()?.as_op()?;
    let call = argument(*children!(comparison.args).first()?)?;
    let id = exchange_of(call, "exchange_add")?;
    let call = call.as_func()?;
    Some((Sink::Exchange(id), children!(call.args).split_off(1)))
}

/// The ID of the exchange, if `call` is an authorized call of this function of `orochi_internal`.
pub fn exchange_of(call: NodeRef, function: &str) -> Option<i64> {
    let call = call.as_func().filter(|call| is_authorized(*call))?;
    build::orochi_function_name(call.funcid).filter(|name| name == function)?;
    let id = *children!(call.args).first()?;
    id.constant_value()
}

/// A query that adds some outputs of another one to an exchange, and returns no row. Positions are counted from 0.
pub fn producing(id: i64, query: &str, positions: &[usize]) -> String {
    let declared = Vec::from_iter((0..=positions.iter().copied().max().unwrap_or(0)).map(output_name)).join(", ");
    let used = Vec::from_iter(positions.iter().copied().map(output_name)).join(", ");
    format!("SELECT FROM ({query}) AS source ({declared}) HAVING count(orochi_internal.exchange_add({id}, {used})) < 0")
}

/// The item of FROM for the rows that a node has received. Its columns have their [`column_name`]s.
pub fn consuming(id: &str, alias: &str, columns: &[NodeRef]) -> String {
    let define = |(column, number): (&NodeRef, usize)| {
        let (kind, collation) = (column.result_type(), column.collation());
        // SAFETY: catalog lookups that return terminated strings.
        let (kind, collation) = unsafe {
            let text = |name| CStr::from_ptr(name).to_string_lossy();
            let collate = || format!(" COLLATE {}", text(pg_sys::generate_collation_name(collation)));
            let name = text(pg_sys::format_type_with_typemod(kind, column.typmod()));
            (name, (collation != catalog::type_collation(kind)).then(collate))
        };
        format!("{} {kind}{}", column_name(number), collation.unwrap_or_default())
    };
    let definitions = server::with_system_names(|| Vec::from_iter(columns.iter().zip(1..).map(define)));
    format!("orochi_internal.exchange_rows({id}) AS {alias} ({})", definitions.join(", "))
}

/// The columns of such an item, which has this range table index.
pub fn consumed_columns(function: Ref<pg_sys::RangeTblFunction>, index: i32) -> Vec<NodeRef> {
    let types = nodes!(function.funccoltypes).oids().into_iter().zip(nodes!(function.funccoltypmods).ints());
    let columns = types.zip(nodes!(function.funccolcollations).oids()).zip(1..);
    let as_column =
        |(((kind, typmod), collation), number)| construct::var(index, number, kind, typmod, collation).node();
    columns.map(as_column).collect()
}

/// The call in such an item.
pub fn consuming_call(id: i64) -> NodeRef {
    let function = build::function(c"orochi_internal", c"exchange_rows", &[BuiltinType::Int8.oid()]);
    build::call(function, BuiltinType::Record.oid(), &[crate::pg::node::bigint(id)])
}

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    Open(Routing),
    /// Returns the text for [`parse_taken`], or nothing after the last batch.
    Take,
    Put,
    Close,
}

impl Request {
    /// Batches travel in Base64.
    pub fn execute(&self, id: i64, batch: &str) -> Result<Option<String>, OrochiError> {
        match self {
            Self::Open(routing) => store::open(id, routing.clone())?,
            Self::Take => {
                return Ok(store::find(id)?.borrow_mut().take()?.map(|(destination, batch)| {
                    format!("{} {}", serde_json::json!((destination, batch.rows())), batch.to_base64())
                }));
            }
            Self::Put => {
                let batch = Batch::from_base64(batch.as_bytes())?;
                store::find(id)?.borrow_mut().incoming.push(None, batch);
            }
            Self::Close => store::close(id),
        }
        Ok(None)
    }
}

/// The destination of a batch, its row count and its text.
pub(super) fn parse_taken(text: &str) -> Result<(Destination, u64, &str), OrochiError> {
    let (header, batch) = text.split_once(' ').ok_or_else(malformed)?;
    let (destination, rows) = serde_json::from_str(header).map_err(|_| malformed())?;
    Ok((destination, rows, batch))
}

fn is_authorized(call: Ref<pg_sys::FuncExpr>) -> bool {
    statement::is_deparsed(call.location)
}

#[inline]
fn authorize(frame: Frame) {
    if !call_site::expression(frame).is_some_and(is_authorized) {
        OrochiError::OperationFailed {
            what: "permission denied for the rows of an exchange".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_INSUFFICIENT_PRIVILEGE,
            detail: "The function is reserved for the statements that nodes send to each other.".into(),
            hint: None,
        }
        .raise();
    }
}

#[pg_extern(sql = false)]
fn exchange_request(exchange: i64, request: &str, batch: &str, frame: Frame) -> Option<String> {
    authorize(frame);
    let invalid = |error| OrochiError::Internal(format!("invalid request from the coordinator: {error}"));
    serde_json::from_str::<Request>(request)
        .map_err(invalid)
        .and_then(|request| request.execute(exchange, batch))
        .or_raise()
}

#[pg_extern(sql = false)]
fn exchange_add(frame: Frame) -> bool {
    authorize(frame);
    let store = store::find(frame.value(0).map_or(0, |id| id.value() as i64)).or_raise();
    let types = || (1..frame.argument_count()).map(|number| frame.argument_type(number)).collect();
    // SAFETY: types and values are those of the same arguments. A producing query has one call, so all rows have these types.
    unsafe { store.borrow_mut().add_row(types, |index| frame.value(index + 1)) }.or_raise();
    true
}

#[pg_extern(sql = false)]
fn exchange_rows(exchange: i64, frame: Frame) {
    authorize(frame);
    let result = call_site::materialize(frame)
        .ok_or_else(|| OrochiError::Internal("exchange_rows was called outside FROM".into()));
    let (rows, descriptor) = result.or_raise();
    let mut decoder = RowDecoder::new(&Vec::from_iter(descriptor.attributes().iter().map(|column| column.atttypid)));
    let store = store::find(exchange).or_raise();
    let incoming = &mut store.borrow_mut().incoming;
    let mut position = Position::default();
    while let Some((_, batch)) = incoming.read(&mut position).or_raise() {
        check_for_interrupts();
        let _scratch = ScratchContext::enter();
        // SAFETY: the decoder was created for the descriptor, and the tuplestore copies the values.
        let put = |values: &mut [_], nulls: &mut [_]| unsafe { rows.push_values(descriptor, values, nulls) };
        decoder.decode(&batch, put).or_raise();
    }
}
