//! Expressions of ON CONFLICT and of check options that only the coordinator can evaluate. Since cluster version 2.
//!
//! Their rows are not known in advance, so the row's node calls back, with one nested statement per value:
//! `SET n = t.n + nextval('s')` becomes `SET n = orochi_internal.evaluate_on(node, number, 0, NULL::int, true, t.n)`.

use super::broadcast;
use super::subquery::{Subqueries, store_entry};
use crate::cluster::executor::exchange;
use crate::cluster::executor::write::dispatch::Dispatcher;
use crate::cluster::executor::write::locality::{self, NonLocal};
use crate::cluster::executor::write::row_store::RowStore;
use crate::cluster::executor::write::{pushdown, tree};
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::participant::relay;
use crate::cluster::planner::shippable::Shippability;
use crate::cluster::sys::deparsed::Deparsed;
use crate::cluster::sys::privileges::CheckAs;
use crate::cluster::transport::codec::{Decoder, Encoder};
use crate::cluster::transport::{self, Shape};
use crate::pg::catalog::{self, BuiltinType};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::call_site;
use crate::pg::fmgr::frame::Frame;
use crate::pg::memory::ScratchContext;
use crate::pg::node::{NodeRef, Ref, build, child, construct, field, items, set};
use crate::pg::pg_sys::{self, Query, TargetEntry};
use crate::pg::statement;
use pgrx::{Internal, pg_extern};
use std::cell::RefCell;
use std::ffi::CString;
use std::marker::PhantomData;
use std::rc::Rc;

const INPUTS: &str = "orochi_inputs";
/// The argument of `evaluate_on` that gives the result's type. The inputs follow it.
const RESULT_ARGUMENT: usize = 3;

type Text = Option<CString>;

/// Where a statement has an expression that is evaluated on the row's node.
#[derive(Clone, Copy)]
enum Clause {
    Assignment(Ref<TargetEntry>),
    Condition(Ref<pg_sys::OnConflictExpr>),
    Check(Ref<pg_sys::WithCheckOption>),
}

impl Clause {
    fn all(statement: Ref<Query>) -> Vec<Self> {
        let mut all = Vec::from_iter(items!(statement.withCheckOptions, WithCheckOption).map(Self::Check));
        if let Some(conflict) = field!(statement.onConflict) {
            all.push(Self::Condition(conflict));
            all.extend(items!(conflict.onConflictSet, TargetEntry).map(Self::Assignment));
        }
        all
    }

    fn value(self) -> NodeRef {
        let value = match self {
            Self::Assignment(entry) => child!(entry.expr),
            Self::Condition(conflict) => child!(conflict.onConflictWhere),
            Self::Check(option) => child!(option.qual),
        };
        value.unwrap_or_else(|| construct::boolean(true))
    }

    fn set(self, value: NodeRef) {
        match self {
            Self::Assignment(entry) => set!(entry, expr = value),
            Self::Condition(conflict) => set!(conflict, onConflictWhere = Some(value)),
            Self::Check(option) => set!(option, qual = Some(value)),
        }
    }

    /// Whether it is the subquery of `SET (a, b) = (SELECT ...)`.
    fn is_junk(self) -> bool {
        matches!(self, Self::Assignment(entry) if entry.resjunk)
    }

    fn is_multiple_assignment(self) -> bool {
        self.is_junk() || self.value().contains(&mut |node| node.as_param().is_some_and(Ref::is_multi_assignment))
    }
}

/// The clauses that need the coordinator, in groups that are evaluated together.
fn unshippable(statement: Ref<Query>) -> Vec<Vec<Clause>> {
    let all = Clause::all(statement);
    if all.is_empty() {
        return Vec::new();
    }
    let can_be_sent = |relation: &NonLocal| {
        broadcast::is_possible(relation)
            && tree::used_columns(relation.query, relation.index).values().all(|it| exchange::is_supported(it.node()))
    };
    let shipped = pushdown::shipped_part(statement, &[]);
    let (sent, missing): (Vec<_>, Vec<_>) = locality::non_local(shipped).into_iter().partition(can_be_sent);
    sent.iter().for_each(|relation| tree::replace_entry(relation.query, relation.index, tree::blank_entry()));
    let needs_coordinator = |value: NodeRef| {
        pushdown::obstacle(value, Shippability::NodeDependent).is_some()
            || value.contains(&mut |node| missing.iter().any(|relation| node.is(relation.query.node())))
    };
    let found = all.iter().zip(Clause::all(shipped)).filter(|(_, copy)| needs_coordinator(copy.value()));
    let (multiple, single): (Vec<_>, Vec<_>) =
        found.map(|(clause, _)| *clause).partition(|clause| clause.is_multiple_assignment());
    let together =
        (!multiple.is_empty()).then(|| all.into_iter().filter(|clause| clause.is_multiple_assignment()).collect());
    single.into_iter().map(|clause| vec![clause]).chain(together).collect()
}

struct Callback {
    /// Valid while the callback is registered.
    subqueries: *const Subqueries<'static>,
    inputs: Vec<NodeRef>,
    outputs: Vec<Ref<TargetEntry>>,
    /// For the current row. The call for the first output computes all.
    results: RefCell<Vec<Text>>,
}

thread_local! {
    /// Those of the running statements, innermost last.
    static REGISTERED: RefCell<Vec<Rc<Callback>>> = const { RefCell::new(Vec::new()) };
}

/// Answers the calls of a statement's fragments until it is dropped.
#[must_use]
pub struct Callbacks<'a> {
    enclosing: usize,
    calls: Vec<(Clause, NodeRef)>,
    subqueries: PhantomData<&'a ()>,
}

impl<'a> Callbacks<'a> {
    /// Takes the expressions out of a statement, which has nulls in their place until [`Self::insert_calls`].
    pub fn extract(statement: Ref<Query>, dispatcher: Dispatcher, subqueries: &'a Subqueries) -> Self {
        let mut all = Self { enclosing: REGISTERED.with_borrow(Vec::len), calls: Vec::new(), subqueries: PhantomData };
        for group in unshippable(statement).into_iter().filter(|_| relay::is_available()) {
            dispatcher.scope.runs_user_code.set(true);
            // A variadic function needs an argument.
            let mut inputs = vec![construct::boolean(true)];
            let outputs = tree::target_list(group.iter().map(|clause| tree::over_inputs(clause.value(), &mut inputs)));
            for (position, clause) in group.into_iter().enumerate() {
                if let Some(conflict) = field!(statement.onConflict).filter(|_| clause.is_junk()) {
                    set!(outputs[position], resjunk = true);
                    set!(
                        conflict,
                        onConflictSet =
                            Vec::from_iter(items!(conflict.onConflictSet, TargetEntry).filter(|entry| !entry.resjunk))
                    );
                    continue;
                }
                let kind = catalog::base_type(clause.value().result_type());
                let result = construct::typed_null(kind, -1, catalog::type_collation(kind));
                let address = [dispatcher.target.map.me as usize, REGISTERED.with_borrow(Vec::len), position];
                all.calls.push((clause, call(address, result, if position == 0 { &inputs } else { &inputs[..1] })));
                clause.set(result);
            }
            let callback = Callback {
                subqueries: std::ptr::from_ref(subqueries).cast(),
                inputs,
                outputs,
                results: RefCell::default(),
            };
            REGISTERED.with_borrow_mut(|registered| registered.push(Rc::new(callback)));
        }
        all
    }

    pub fn insert_calls(&self) {
        self.calls.iter().for_each(|(clause, call)| clause.set(*call));
    }
}

impl Drop for Callbacks<'_> {
    fn drop(&mut self) {
        REGISTERED.with_borrow_mut(|registered| registered.truncate(self.enclosing));
    }
}

fn call(address: [usize; 3], result: NodeRef, inputs: &[NodeRef]) -> NodeRef {
    use BuiltinType::{Any, AnyElement, Int4};
    let types = [Int4, Int4, Int4, AnyElement, Any].map(BuiltinType::oid);
    let arguments = [&address.map(|number| construct::integer(number as i32))[..], &[result], inputs].concat();
    let call =
        build::call(build::function(c"orochi_internal", c"evaluate_on", &types), result.result_type(), &arguments);
    // SAFETY: edits the new tree. The parse state serves only for error positions, and may be null.
    unsafe { pg_sys::assign_expr_collations(std::ptr::null_mut(), call.raw()) };
    call
}

fn evaluate_here(number: i32, output: i32, texts: &[Text]) -> Result<Text, OrochiError> {
    let unknown = || OrochiError::Internal(format!("no running statement has callback {number}.{output}"));
    let callback = REGISTERED.with_borrow(|all| all.get(number as usize).cloned());
    let callback = callback.filter(|found| output > 0 || found.inputs.len() == texts.len()).ok_or_else(unknown)?;
    if output == 0 {
        let _scratch = ScratchContext::enter();
        let row = RowStore::new(callback.inputs.clone());
        row.push_texts(texts);
        let query = tree::select(callback.outputs.clone(), Some(store_entry(INPUTS, &row)), Vec::new());
        // SAFETY: `Callbacks` borrows them, and belongs to a statement that is waiting for this call.
        let subqueries = unsafe { &*callback.subqueries }.with(INPUTS, &row);
        subqueries.with_own_snapshot(|| {
            subqueries.run(query, |result| {
                let texts = query.outputs().enumerate().map(|(position, entry)| {
                    // SAFETY: column `position` is the result of this entry, so it has the encoder's type.
                    Some(
                        unsafe { Encoder::new(entry.value().result_type()).encode(result.value(position)?) }.to_owned(),
                    )
                });
                callback.results.replace(texts.collect());
                Ok(())
            })
        })?;
    }
    callback.results.borrow().get(output as usize).cloned().ok_or_else(unknown)
}

fn evaluate_remotely(node: NodeId, number: i32, output: i32, texts: &[Text]) -> Result<Text, OrochiError> {
    let inputs = String::from_iter((1..=texts.len()).map(|parameter| format!(", ${parameter}::text")));
    let text = format!("SELECT orochi_internal.evaluate_on({node}, {number}, {output}, NULL::text{inputs})");
    let statement = Deparsed { text: &text, check_as: CheckAs::default() };
    let (reply, mut result) = (transport::to(node)?.query_deparsed(statement, Some(Shape::default()), texts)?, None);
    while let Some(answer) = reply.next()? {
        if answer.rows() > 0 {
            result = answer.value(0, 0).map(CString::from);
        }
    }
    Ok(result)
}

/// The expression may belong to another role's view or function, so the call must stand in the text of a deparsed statement.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.evaluate_on(node integer, callback integer, output integer, result anyelement, VARIADIC "any") RETURNS anyelement
    LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn evaluate_on(frame: Frame) -> Internal {
    if !call_site::expression(frame).is_some_and(|call| statement::is_deparsed(call.location)) {
        OrochiError::Forbidden { what: "permission denied for function evaluate_on".into() }.raise();
    }
    let [node, number, output] = [0, 1, 2].map(|index| frame.value(index).map_or(-1, |value| value.value() as i32));
    let texts = Vec::from_iter((RESULT_ARGUMENT + 1..frame.argument_count()).map(|index| {
        // SAFETY: the encoder is for the argument's actual type.
        Some(unsafe { Encoder::new(frame.given(index).r#type).encode(frame.value(index)?) }.to_owned())
    }));
    let result = match map::current().or_raise().is_some_and(|map| map.me == node as NodeId) {
        true => evaluate_here(number, output, &texts),
        false => evaluate_remotely(node as NodeId, number, output, &texts),
    };
    result.or_raise().map(|text| Decoder::new(frame.given(RESULT_ARGUMENT).r#type, -1).decode(&text)).into()
}
