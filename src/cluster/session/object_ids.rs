//! Refuses statements that would take one node's OID for another's. Since cluster version 3.
//!
//! A `regclass` travels between nodes as a name, but an `oid` or an integer as a number. Such a column has the OIDs of the node that stores it,
//! so only that node can fill it, compare it or cast it back. `TG_RELID` is translated for a single-shard table.

use super::redirect::builtins;
use super::{running_trigger, storage};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::{ClusterMap, NodeId};
use crate::cluster::metadata::part;
use crate::cluster::transport::node_query;
use crate::pg::catalog::{self, BuiltinType, RelKind, Volatility, names, relations, unsharded};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::stack;
use crate::pg::node::{NodeRef, Ref, View, build, child, children, field, items, set};
use crate::pg::pg_sys::{self, Oid, Query, RangeTblEntry, TargetEntry, Var};
use pgrx::prelude::*;

const COLUMN_HINT: &str =
    "Give the column the type regclass or another OID alias type, or set orochi.identifier_scope to node.";

/// Whether a node makes [`check`] necessary. Every node of every query is tested.
#[inline]
pub fn may_be(node: NodeRef) -> bool {
    let is_oid = |kind| BuiltinType::Oid.is(kind) || catalog::is_oid_alias(kind);
    match node.view() {
        View::Var(column) => is_oid(column.vartype),
        View::Param(parameter) => is_oid(parameter.paramtype),
        View::FieldSelect(field) => is_oid(field.resulttype),
        View::RelabelType(cast) => is_oid(cast.resulttype) || BuiltinType::Int4.is(cast.resulttype),
        View::FuncExpr(call) => is_oid(call.funcresulttype) || call.funcid == pg_sys::F_INT8_OID,
        _ => false,
    }
}

/// Whether other nodes know a relation by the same name.
pub fn is_shared(relation: Oid) -> bool {
    catalog::is_user_defined(relation)
        && (Distribution::of(relation).is_some()
            || [RelKind::VIEW, RelKind::SEQUENCE].contains(&RelKind::of(relation))
                && !relations::is_temporary(relation))
}

/// The node of a table with one shard.
pub fn owner(map: &ClusterMap, table: Oid) -> Option<NodeId> {
    let placements = map.groups.get(Distribution::of(table)?.group()?)?;
    placements.first().copied().filter(|_| placements.len() == 1)
}

/// Whether an entry stands for this node's shards.
pub fn is_part(entry: Ref<RangeTblEntry>) -> bool {
    field!(entry.alias).is_some_and(|alias| part::version(&alias.name()).is_some())
}

/// What a number is computed from.
#[derive(Clone, Copy, PartialEq)]
enum Source {
    /// A `regclass` or a `tableoid`.
    Relation,
    /// Another OID alias, or the `tableoid` of a shard.
    OtherObject,
    /// A column of this system catalog.
    Catalog(Oid),
    /// An `oid` variable in a trigger, which may be `TG_RELID`.
    TriggerVariable,
    /// A column of this table, whose rows may be on other nodes.
    Column(Oid),
}

/// `lock_keys` are the arguments of the advisory lock functions in the tree.
pub fn check(tree: NodeRef, is_local: bool, lock_keys: &[NodeRef]) -> Result<(), OrochiError> {
    let Some(map) = super::cluster_for_identifiers() else { return Ok(()) };
    let lock_keys = if super::advisory::has_remote_lock_node() { lock_keys } else { &[] };
    let is_distributed = |table: Oid| catalog::is_user_defined(table) && Distribution::of(table).is_some();
    let mut has_tables = |node: NodeRef| {
        node.as_query().is_some_and(|it| it.entries().filter_map(|entry| entry.relation()).any(is_distributed))
    };
    if lock_keys.is_empty() && !tree.contains(&mut has_tables) {
        return Ok(());
    }
    Check { map: &map, is_local, lock_keys, levels: Vec::new(), sublink: None }.visit(tree)
}

#[derive(Clone)]
struct Check<'a> {
    map: &'a ClusterMap,
    is_local: bool,
    lock_keys: &'a [NodeRef],
    /// The enclosing queries, outermost first.
    levels: Vec<Ref<Query>>,
    /// The subquery of the enclosing IN or ANY.
    sublink: Option<Ref<Query>>,
}

fn is_number(value: NodeRef) -> bool {
    let kind = catalog::base_type(value.result_type());
    BuiltinType::Oid.is(kind) || BuiltinType::is_integer(kind)
}

fn cast_input(node: NodeRef) -> Option<NodeRef> {
    match node.view() {
        View::RelabelType(cast) => child!(cast.arg),
        View::FuncExpr(call) if call.funcformat != pg_sys::CoercionForm::COERCE_EXPLICIT_CALL => {
            children!(call.args).first().copied().filter(|it| is_number(*it) || catalog::is_oid_alias(it.result_type()))
        }
        _ => None,
    }
}

fn refusal(what: String, hint: &'static str) -> Result<(), OrochiError> {
    Err(OrochiError::OperationFailed {
        what,
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: "An object has a different OID on each node.".into(),
        hint: Some(hint),
    })
}

fn cast_refusal(table: Oid) -> Result<(), OrochiError> {
    refusal(
        format!("cannot cast a number in table {} to an object of this node", relations::sql_name(table)),
        COLUMN_HINT,
    )
}

fn remote_table(sources: &[Source]) -> Option<Oid> {
    sources.iter().find_map(|source| if let Source::Column(table) = source { Some(*table) } else { None })
}

impl Check<'_> {
    fn within(&self, query: Ref<Query>) -> Self {
        Self { levels: [&self.levels[..], &[query]].concat(), ..self.clone() }
    }

    fn is_remote(&self, entry: Ref<RangeTblEntry>) -> bool {
        Distribution::of(entry.relid).is_some_and(|distribution| {
            distribution == Distribution::Reference
                || !(self.is_local || is_part(entry) || owner(self.map, entry.relid) == Some(self.map.me))
        })
    }

    fn visit(&self, node: NodeRef) -> Result<(), OrochiError> {
        if self.lock_keys.iter().any(|key| key.is(node)) && !self.has_alias(node) {
            return refusal(
                "cannot compute a cluster-wide advisory lock key from this OID".into(),
                "Use hashtext() of the object's name, or a table's OID as one of two keys.",
            );
        }
        let mut inner = None;
        match node.view() {
            View::Query(query) => inner.insert(self.within(query)).check_stored(query)?,
            View::SubLink(link) => inner = Some(Self { sublink: link.query(), ..self.clone() }),
            View::OpExpr(call) if BuiltinType::Bool.is(call.opresulttype) => {
                set!(call, args = self.compared(children!(call.args))?)
            }
            View::DistinctExpr(call) => set!(call, args = self.compared(children!(call.args))?),
            View::ScalarArrayOpExpr(call) => set!(call, args = self.compared(children!(call.args))?),
            _ => self
                .cast_table(node)
                .filter(|table| !self.is_plain_output(node, *table))
                .map_or(Ok(()), cast_refusal)?,
        }
        let mut outcome = Ok(());
        node.any_child(&mut |child| {
            outcome = inner.as_ref().unwrap_or(self).visit(child);
            outcome.is_err()
        });
        outcome
    }

    /// Whether all OIDs in a lock key are those of relations, and fill one half of it.
    fn has_alias(&self, key: NodeRef) -> bool {
        stack::check_depth();
        if let Some(input) = cast_input(key) {
            return self.has_alias(input);
        }
        let shifted = |node: NodeRef| {
            let operands =
                node.as_op().filter(|it| it.opfuncid == pg_sys::F_INT8SHL.into()).map(|it| children!(it.args))?;
            (operands.get(1)?.constant_value::<i32>() == Some(32)).then(|| operands[0])
        };
        if let Some(call) = key.as_op()
            && [pg_sys::F_INT8OR, pg_sys::F_INT8PL, pg_sys::F_INT84PL].contains(&call.opfuncid.to_u32())
            && let [high, low] = children!(call.args)[..]
            && let Some(high) = shifted(high)
        {
            return self.has_alias(high) && self.has_alias(low);
        }
        let is_computed = !key.functions().is_empty() && is_number(key);
        self.sources(key).into_iter().all(|source| match source {
            Source::Column(_) => true,
            Source::OtherObject => false,
            Source::Catalog(table) => !is_computed && catalog::Catalog::Relation.is(table),
            Source::Relation | Source::TriggerVariable => !is_computed,
        })
    }

    fn check_stored(&self, query: Ref<Query>) -> Result<(), OrochiError> {
        let target = (!query.is_select()).then(|| query.entry(query.resultRelation)).flatten();
        let Some(target) = target.filter(|entry| self.is_remote(*entry)) else { return Ok(()) };
        let on_conflict = field!(query.onConflict).into_iter().flat_map(|it| items!(it.onConflictSet, TargetEntry));
        let merged = items!(query.mergeActionList, MergeAction).flat_map(|it| items!(it.targetList, TargetEntry));
        let assigned: Vec<Ref<TargetEntry>> = query.outputs().chain(on_conflict).chain(merged).collect();
        for entry in assigned.into_iter().filter(|entry| is_number(entry.value())) {
            if self.sources(entry.value()).iter().any(|it| matches!(it, Source::Relation | Source::OtherObject)) {
                let table = relations::sql_name(target.relid);
                return refusal(format!("cannot store an OID of this node as a number in table {table}"), COLUMN_HINT);
            }
            set!(entry, expr = self.translated(entry.value(), target.relid).unwrap_or(entry.value()));
        }
        Ok(())
    }

    /// The operands to use instead.
    fn compared(&self, operands: Vec<NodeRef>) -> Result<Vec<NodeRef>, OrochiError> {
        let sources = Vec::from_iter(operands.iter().flat_map(|operand| self.sources(*operand)));
        let is_numeric = || operands.first().is_some_and(|it| is_number(*it));
        let Some(table) = remote_table(&sources).filter(|_| is_numeric()) else { return Ok(operands) };
        if sources.iter().any(|it| !matches!(it, Source::Column(_) | Source::TriggerVariable)) {
            let table = relations::sql_name(table);
            refusal(format!("cannot compare an OID of this node with a number in table {table}"), COLUMN_HINT)?;
        }
        Ok(operands.into_iter().map(|operand| self.translated(operand, table).unwrap_or(operand)).collect())
    }

    /// The remote table whose number a node casts to an OID alias.
    fn cast_table(&self, node: NodeRef) -> Option<Oid> {
        remote_table(&self.sources(cast_input(node).filter(|_| catalog::is_oid_alias(node.result_type()))?))
    }

    /// The owner evaluates such a cast, and returns a name. [`check_remainder`] verifies that.
    fn is_plain_output(&self, node: NodeRef, table: Oid) -> bool {
        matches!(self.levels[..], [query] if query.is_select() && query.outputs().any(|it| it.value().is(node)))
            && unsharded::is(table)
    }

    fn translated(&self, value: NodeRef, table: Oid) -> Option<NodeRef> {
        owner(self.map, table).filter(|_| is_number(value) && self.sources(value) == [Source::TriggerVariable])?;
        let types = [BuiltinType::Int8.oid(), BuiltinType::Oid.oid()];
        let function = builtins::internal_function(c"trigger_table_on_owner", &types)?;
        build::call(function, types[0], &[value.cast_to(types[0])?, build::constant(types[1], table)])
            .cast_to(value.result_type())
    }

    fn sources(&self, value: NodeRef) -> Vec<Source> {
        stack::check_depth();
        let kind = value.result_type();
        let of_all = |values: Vec<NodeRef>| values.into_iter().flat_map(|value| self.sources(value)).collect();
        // An alias that is not cast first is printed as a name.
        let of_operands = |values: Vec<NodeRef>| {
            of_all(values.into_iter().filter(|it| !catalog::contains_oid_alias(it.result_type())).collect())
        };
        let computes = |function: Oid| {
            Volatility::of(function) == Volatility::Immutable
                || names::function(function).is_some_and(|name| [c"concat", c"concat_ws", c"format"].contains(&&*name))
        };
        if catalog::is_oid_alias(kind) || catalog::is_oid_alias(catalog::element_type(kind)) {
            let constant =
                value.as_const().filter(|it| it.constbyval).map(|it| Oid::from(it.constvalue.value() as u32));
            return Vec::from_iter(match BuiltinType::Regclass.is(kind) {
                true => constant.is_none_or(is_shared).then_some(Source::Relation),
                false => constant.is_none_or(catalog::is_user_defined).then_some(Source::OtherObject),
            });
        }
        if let Some(input) = cast_input(value) {
            return self.sources(input);
        }
        match value.view() {
            _ if BuiltinType::Bool.is(kind) => Vec::new(),
            View::Var(column) => self.of_column(column).unwrap_or_default(),
            View::Param(output) if output.is_sublink_output() => self.of_output(self.sublink, output.paramid as i16),
            View::Param(_) | View::FieldSelect(_) if BuiltinType::Oid.is(kind) => {
                Vec::from_iter(running_trigger::get().filter(|it| is_shared(it.table)).map(|_| Source::TriggerVariable))
            }
            View::SubLink(link) => self.of_output(link.query(), 1),
            View::FuncExpr(call) if computes(call.funcid) => of_operands(call.positional_arguments()),
            View::OpExpr(call) => of_operands(children!(call.args)),
            View::CoerceViaIO(cast) => of_operands(Vec::from_iter(child!(cast.arg))),
            View::CoerceToDomain(cast) => of_all(Vec::from_iter(child!(cast.arg))),
            View::ArrayCoerceExpr(cast) => of_all(Vec::from_iter(child!(cast.arg))),
            View::ArrayExpr(array) => of_all(children!(array.elements)),
            View::CoalesceExpr(first) => of_all(children!(first.args)),
            _ => Vec::new(),
        }
    }

    fn of_output(&self, query: Option<Ref<Query>>, number: i16) -> Vec<Source> {
        let found = query
            .filter(|query| query.is_select())
            .and_then(|query| Some((query, query.outputs().find(|it| it.resno == number)?)));
        found.map(|(query, output)| self.within(query).sources(output.value())).unwrap_or_default()
    }

    fn above(&self, count: u32) -> Option<Self> {
        Some(Self { levels: self.levels[..self.levels.len().checked_sub(count as usize)?].to_vec(), ..self.clone() })
    }

    fn of_column(&self, column: Ref<Var>) -> Option<Vec<Source>> {
        let (own, number) = (self.above(column.varlevelsup)?, column.varattno);
        let entry = own.levels.last()?.entry(column.varno).filter(|_| number != 0)?;
        Some(match entry.relation() {
            Some(table) if column.is_table_oid() => {
                let is_sharded = Distribution::of(table)?.group().is_some() && !unsharded::is(table);
                vec![if is_sharded { Source::OtherObject } else { Source::Relation }]
            }
            Some(table) if !catalog::is_user_defined(table) => {
                let name = names::display(names::column(table, number));
                // The OIDs of large objects are valid on all nodes.
                let is_object = (name == "oid" || name.ends_with("relid"))
                    && *names::relation(table)? != *c"pg_largeobject_metadata";
                Vec::from_iter(is_object.then_some(Source::Catalog(table)))
            }
            Some(table) => {
                Vec::from_iter((is_number(column.node()) && self.is_remote(entry)).then_some(Source::Column(table)))
            }
            None if entry.is_cte() => {
                let outer = own.above(entry.ctelevelsup).filter(|_| !entry.self_reference)?;
                let cte = outer.levels.last()?.cte_for(entry)?;
                outer.of_output(child!(cte.ctequery)?.as_query(), number)
            }
            None if !entry.subquery.is_null() => own.of_output(field!(entry.subquery), number),
            None => {
                let rows = children!(entry.values_lists)
                    .into_iter()
                    .filter_map(|row| row.cast::<pg_sys::List>()?.member(number.into()));
                rows.chain(entry.aliased_expression(number)).flat_map(|value| own.sources(value)).collect()
            }
        })
    }
}

/// Checks the outputs of what this node executes after pushdown.
pub fn check_remainder(query: Ref<Query>) -> Result<(), OrochiError> {
    let casts =
        query.outputs().map(|it| it.value()).filter(|it| may_be(*it) && catalog::is_oid_alias(it.result_type()));
    for cast in casts {
        let Some(map) = super::cluster_for_identifiers() else { break };
        let check = Check { map: &map, is_local: false, lock_keys: &[], levels: vec![query], sublink: None };
        check.cast_table(cast).filter(|table| unsharded::is(*table)).map_or(Ok(()), cast_refusal)?;
    }
    Ok(())
}

/// If a number is `TG_RELID`, the OID of that table on the owner of `stored_in`. Otherwise the number itself.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.trigger_table_on_owner(number bigint, stored_in oid) RETURNS bigint
    STABLE STRICT LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn trigger_table_on_owner(number: i64, stored_in: Oid) -> i64 {
    let translate = || {
        let table = running_trigger::get()
            .map(|it| it.table)
            .filter(|it| i64::from(it.to_u32()) == number && is_shared(*it))?;
        let map = super::cluster_for_identifiers()?;
        let (statement, name) = (format!("SELECT {}::text", storage::BY_NAME), relations::sql_name(table));
        node_query::run(&map, owner(&map, stored_in)?, &statement, &[&name]).or_raise().first()?.parse().ok()
    };
    translate().unwrap_or(number)
}
