//! The statement that calls a function on another node, and the decoding of its result.

use crate::cluster::metadata::map::NodeId;
use crate::cluster::participant::relay;
use crate::cluster::planner::function_effects::Effects;
use crate::cluster::planner::shippable;
use crate::cluster::sys::deparsed::Deparsed;
use crate::cluster::sys::privileges::CheckAs;
use crate::cluster::transaction;
use crate::cluster::transport::codec::{Decoder, Encoder};
use crate::cluster::transport::{self, Link, Reply, Shape};
use crate::pg::catalog::{self, BuiltinType, Catalog, Function, Volatility, lookup, names};
use crate::pg::error::OrochiError;
use crate::pg::executor::Descriptor;
use crate::pg::fmgr::frame::Frame;
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::server::function_language;
use pgrx::pg_catalog::pg_proc::{PgProc, ProArgMode, ProKind};
use std::rc::Rc;

pub struct RemoteCall {
    text: String,
    arguments: Vec<Oid>,
    result: Oid,
    kind: Kind,
    may_commit: bool,
    /// In a select list, it may return one row per call: LIMIT can then stop it, and a row can be NULL.
    is_lazy: bool,
    /// What it uses that may behave differently on another node. Its calls then stay here.
    pub doubt: Option<String>,
}

#[derive(PartialEq)]
enum Kind {
    Function,
    SetReturning,
    Procedure,
}

impl RemoteCall {
    /// The error is a sentence about the function.
    pub fn new(function: Oid) -> Result<Self, String> {
        let definition = PgProc::new(function).ok_or("It does not exist.")?;
        let Function { name, arguments, result, .. } = Function::get(function);
        let kind = match definition.prokind() {
            _ if function_language::is_compiled(function) => return Err("It is compiled code.".into()),
            ProKind::Procedure => Kind::Procedure,
            _ if Volatility::of(function) != Volatility::Volatile => {
                return Err("It is not VOLATILE, so it reads with the snapshot of its caller.".into());
            }
            _ if definition.proretset() => Kind::SetReturning,
            _ => Kind::Function,
        };
        let all = Vec::from_iter(definition.proargmodes().into_iter().zip(definition.proallargtypes()));
        let has_outputs = all.iter().any(|(mode, _)| !matches!(mode, ProArgMode::In | ProArgMode::Variadic));
        let declared = Some(result).filter(|result| !has_outputs && *result != pg_sys::VOIDOID);
        let is_local =
            |kind: &Oid| !shippable::is_transferable(*kind) || catalog::type_contains(*kind, &[pg_sys::REFCURSOROID]);
        if let Some(kind) = all.iter().map(|(_, kind)| *kind).chain(declared).find(is_local) {
            return Err(format!("Values of type {} cannot be sent to another node.", catalog::type_name(kind)));
        }
        if !shippable::is_on_all_nodes(Catalog::Function.object(function)) {
            return Err("It depends on an object that only this node has.".into());
        }
        let session = &Effects::of(function).session;
        let may_commit = session.ends_transactions;
        if let Some(obstacle) = &session.obstacle {
            return Err(format!("It or a function that it calls uses {obstacle}."));
        }
        if may_commit && kind != Kind::Procedure {
            return Err("It is no procedure, but it or a function that it calls ends transactions.".into());
        }
        let doubt = session.doubt.clone();
        all.iter().map(|(_, kind)| *kind).chain(declared).for_each(catalog::name_changes::watch_type);
        let mut numbers = 1..;
        let values = all.iter().filter_map(|(mode, value_type)| {
            let value = match mode {
                ProArgMode::Out | ProArgMode::Table => (kind == Kind::Procedure).then(|| "NULL".into())?,
                ProArgMode::Variadic => format!("VARIADIC ${}", numbers.next()?),
                _ => format!("${}", numbers.next()?),
            };
            Some(format!("{value}::{}", catalog::type_name(*value_type)))
        });
        let command = match kind {
            Kind::Function => "SELECT",
            Kind::SetReturning => "SELECT * FROM",
            Kind::Procedure => "CALL",
        };
        let name = pgrx::spi::quote_qualified_identifier(
            names::display(names::schema(lookup::function_schema(function))),
            name,
        );
        // A function that was dropped and created again needs another prepared statement.
        let text = format!("{command} {name}({}) -- {}", Vec::from_iter(values).join(", "), function.to_u32());
        let is_lazy = kind == Kind::SetReturning
            && (function_language::sql_body(function).is_some() || !function_language::is_sql_or_plpgsql(function));
        Ok(Self { text, arguments, result, kind, may_commit, is_lazy, doubt })
    }

    /// `frame` must be a call of this function. `None` if it has to run here.
    pub fn execute(
        &self,
        node: NodeId,
        frame: Frame,
        is_whole_transaction: bool,
    ) -> Result<Option<Option<Datum>>, OrochiError> {
        if self.doubt.is_some() || self.is_lazy && !frame.prefers_materialized_set() {
            return Ok(None);
        }
        let parameters = Vec::from_iter(self.arguments.iter().enumerate().map(|(index, kind)| {
            // SAFETY: no argument is polymorphic, so each has its declared type. Its text is copied at once.
            frame.value(index).map(|value| unsafe { Encoder::new(*kind).encode(value).to_owned() })
        }));
        let Some(link) = self.link(node, is_whole_transaction)? else { return Ok(None) };
        let statement = Deparsed { text: &self.text, check_as: CheckAs::default() };
        let reply = link.query_deparsed(statement, Some(Shape::default()), &parameters)?;
        if self.kind == Kind::SetReturning {
            let (store, columns) = frame.materialized_set();
            let mut decoders = decoders(columns);
            // SAFETY: there is a decoder for each column of the store, which copies the values.
            read(&reply, &mut decoders, true, |values, nulls| unsafe { store.push_values(columns, values, nulls) })?;
            return Ok(Some(None));
        }
        let (mut result, outputs) = (None, frame.result_columns().filter(|_| BuiltinType::Record.is(self.result)));
        if let Some(columns) = outputs.filter(|_| self.kind == Kind::Procedure) {
            // SAFETY: there is a decoder for each column of the blessed descriptor.
            read(&reply, &mut decoders(columns), false, |values, nulls| unsafe {
                let row = pg_sys::heap_form_tuple(columns.raw(), values.as_mut_ptr(), nulls.as_mut_ptr());
                result = Some(pg_sys::HeapTupleHeaderGetDatum((*row).t_data));
            })?;
        } else {
            let decoder =
                outputs.map_or_else(|| Decoder::new(self.result, -1), |columns| Decoder::of_fields(columns, &[]));
            read(&reply, &mut [Some(decoder)], false, |values, nulls| result = (!nulls[0]).then_some(values[0]))?;
        }
        Ok(Some(result))
    }

    fn link(&self, node: NodeId, is_whole_transaction: bool) -> Result<Option<Rc<Link>>, OrochiError> {
        if self.may_commit {
            return if is_whole_transaction { transaction::hand_over(node) } else { Ok(None) };
        }
        let link = transport::to(node)?;
        relay::deferred::expect_on(&link);
        transaction::expect_deferred_checks();
        if is_whole_transaction {
            transaction::end_with_next(&link, false);
        }
        Ok(Some(link))
    }
}

/// `None` for a dropped column, which is not sent.
fn decoders(columns: Descriptor) -> Vec<Option<Decoder>> {
    columns.attributes().iter().map(|it| (!it.attisdropped).then(|| Decoder::new(it.atttypid, it.atttypmod))).collect()
}

fn read(
    reply: &Reply,
    decoders: &mut [Option<Decoder>],
    frees_rows: bool,
    mut receive: impl FnMut(&mut [Datum], &mut [bool]),
) -> Result<(), OrochiError> {
    while let Some(answer) = reply.next()? {
        if answer.rows() > 0 && answer.columns() != decoders.iter().flatten().count() {
            return Err(OrochiError::OperationFailed {
                what: "could not read the result of a delegated call".into(),
                sqlstate: pgrx::PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
                detail: "Its row type was altered during the call.".into(),
                hint: Some("Retry the transaction."),
            });
        }
        let _scratch = frees_rows.then(ScratchContext::enter);
        for row in 0..answer.rows() {
            let mut texts = (0..answer.columns()).map(|column| answer.value(row, column));
            let decoded = decoders.iter_mut().map(|decoder| Some(decoder.as_mut()?.decode(texts.next()??)));
            let (mut values, mut nulls): (Vec<_>, Vec<_>) =
                decoded.map(|value| (value.unwrap_or(Datum::null()), value.is_none())).unzip();
            receive(&mut values, &mut nulls);
        }
    }
    Ok(())
}
