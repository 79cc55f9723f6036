//! UPDATE and DELETE of rows with one value of the distribution column, which one node executes.
//!
//! What nodes get is written when the statement is planned, with parameters in the place of all values that depend on the session, and each node plans it once.

use super::constants::may_be_constant;
use super::run;
use super::target::has_triggers;
use super::text::{self, Pieces};
use super::{key, returned::Returned, views};
use crate::cluster::definition::Distribution;
use crate::cluster::deparse::operators;
use crate::cluster::parameters::{self, is_portable, parameter};
use crate::cluster::place::{self, Wanted};
use crate::cluster::{connection, map, unseen};
use crate::pg::compat::{self, list, pointers};
use crate::pg::error::OrochiError;
use crate::pg::node::NodeRef;
use crate::pg::partition::HashKey;
use crate::pg::{OpenRel, plan_tree, server, statement};
use pgrx::pg_sys::*;
use std::ffi::c_void;
use std::result::Result;

/// What a plan says of such a statement: what nodes get, the table's group, and then the expressions for its key and its parameters.
pub struct Direct {
    pieces: Pieces,
    group: std::string::String,
    expressions: *mut List,
}

impl Direct {
    /// Looks whether a statement is one.
    ///
    /// # Safety
    /// `statement` must be what nodes are to do, which is analysed.
    pub unsafe fn of(statement: *mut Query) -> Option<Self> {
        // SAFETY: the caller's promise.
        unsafe {
            let &[entry] = pointers::<RangeTblEntry>((*statement).rtable).as_slice() else { return None };
            let is_simple = matches!((*statement).commandType, CmdType::CMD_UPDATE | CmdType::CMD_DELETE)
                && (*statement).cteList.is_null()
                && !(*statement).hasSubLinks
                && views::options(statement).is_null()
                && (*entry).securityQuals.is_null()
                && NodeRef::new(statement).and_then(operators::unshippable).is_none()
                && !contain_volatile_functions(statement.cast());
            let Some(Distribution::Hash { group, .. }) = is_simple.then(|| Distribution::of((*entry).relid)).flatten()
            else {
                return None;
            };
            let table = OpenRel::table((*entry).relid, NoLock);
            let hash = HashKey::of(table.rel())?;
            let sets_key = |entry: &*mut TargetEntry| (**entry).resno == hash.column();
            if has_triggers(table.rel()) || pointers((*statement).targetList).iter().any(sets_key) {
                return None;
            }
            let conditions = key::conjuncts((*(*statement).jointree).quals);
            let value = conditions.into_iter().find_map(|condition| place::equal_to(&hash, 1, condition))?;
            let mut parameters = Vec::new();
            let written = take_values(copyObjectImpl(statement.cast()).cast(), (&raw mut parameters).cast());
            let is_known = |value: &*mut Node| is_portable(exprType(*value));
            if !parameters.iter().all(is_known) || contain_mutable_functions(written) {
                return None;
            }
            let pieces = Pieces::new(|version| text::for_part(copyObjectImpl(written.cast()).cast(), version))?;
            Some(Self { pieces, group, expressions: list(std::iter::once(value).chain(parameters)) })
        }
    }

    /// Writes it for a plan, in the current memory context.
    pub fn encode(&self) -> *mut List {
        // SAFETY: nodes, all of them.
        unsafe { list([self.pieces.encode().cast(), plan_tree::string(&self.group), self.expressions.cast::<Node>()]) }
    }

    /// Reads what [`Self::encode`] wrote.
    ///
    /// # Safety
    /// `direct` must come from there.
    pub unsafe fn decode(direct: *mut List) -> Option<Self> {
        // SAFETY: the caller's promise.
        unsafe {
            let &[pieces, group, expressions] = pointers::<Node>(direct).as_slice() else { return None };
            Some(Self {
                pieces: Pieces::decode(pieces.cast()),
                group: plan_tree::text(group),
                expressions: expressions.cast(),
            })
        }
    }

    /// Has the node execute the statement that has the rows, and returns how many were written.
    ///
    /// # Safety
    /// `node` must have begun, and have the plan that this comes from.
    pub unsafe fn execute(
        &self,
        node: *mut CustomScanState,
        table: Oid,
        returned: Option<&Returned>,
    ) -> Result<u64, OrochiError> {
        let Some(map) = map::current()? else { return Err(OrochiError::Internal("the cluster is gone".into())) };
        // SAFETY: the caller's promise.
        unsafe {
            let context = (*node).ss.ps.ps_ExprContext;
            let prepared = pointers::<Expr>(self.expressions).into_iter();
            let mut prepared =
                prepared.map(|value| (ExecInitExpr(value, &raw mut (*node).ss.ps), exprType(value.cast())));
            let Some((key, _)) = prepared.next() else { return Ok(0) };
            let mut null = false;
            let value = ExecEvalExprSwitchContext(key, context, &mut null);
            let shards = place::shards(&map, &self.group);
            let wanted = Wanted::by_value(OpenRel::table(table, NoLock).rel(), (!null).then_some(value), shards);
            let Some(holder) = place::holders(&map, &self.group, wanted).into_iter().next() else { return Ok(0) };
            unseen::write(table, holder)?;
            let parameters = parameters::written(&prepared.collect::<Vec<_>>(), context);
            let text = match wanted {
                Wanted::Shard(shard) => self.pieces.text_for_shard(map.version, shard, shards),
                _ => self.pieces.text(map.version),
            };
            let rows = returned.map_or(std::ptr::null_mut(), Returned::all);
            if holder == map.me {
                return server::with_standard_literals(|| statement::execute_planned(&text, &parameters, rows));
            }
            let link = connection::to(holder)?;
            link.may_have_written.set(true);
            run::written(&link.query_planned(&text, Returned::shape(returned), &parameters)?, rows, returned)
        }
    }
}

/// Puts parameters into the places of expressions that have the same value for all rows, but for constants.
#[pgrx::pg_guard]
unsafe extern "C-unwind" fn take_values(node: *mut Node, values: *mut c_void) -> *mut Node {
    if node.is_null() {
        return node;
    }
    // SAFETY: the mutators pass valid nodes, and the list that they were given.
    unsafe {
        if (*node).type_ == NodeTag::T_Query {
            return compat::mutate_query(node.cast(), take_values, values).cast();
        }
        if !may_be_constant((*node).type_)
            || contain_var_clause(node)
            || !varies(node, std::ptr::null_mut())
            || NodeRef::new(node).is_some_and(has_placeholder)
        {
            return compat::mutate_expression(node, take_values, values);
        }
        let found = &mut *values.cast::<Vec<*mut Node>>();
        found.push(node);
        parameter(found.len() as i32, node)
    }
}

/// Whether an expression may refer to the operand of a CASE, array cast or assignment around it, and so has no value of its own.
fn has_placeholder(node: NodeRef) -> bool {
    node.tag() == NodeTag::T_CaseTestExpr || node.any_child(&mut has_placeholder)
}

/// Whether an expression depends on the session or on parameters.
#[pgrx::pg_guard]
unsafe extern "C-unwind" fn varies(node: *mut Node, context: *mut c_void) -> bool {
    // SAFETY: the walker passes valid nodes or null.
    unsafe {
        !node.is_null()
            && ((*node).type_ == NodeTag::T_Param
                || (*node).type_ == NodeTag::T_SQLValueFunction
                || contain_mutable_functions(node)
                || expression_tree_walker(node, Some(varies), context))
    }
}
