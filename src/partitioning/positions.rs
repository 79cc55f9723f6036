//! Keeps the meaning of `ctid` and ONLY, on which the statements of a converted table rely.
//!
//! Each part numbers its rows from the start, so a `ctid` alone matches one row of every part. A comparison of two such columns, as in
//! `DELETE FROM t WHERE ctid IN (SELECT ctid FROM t LIMIT 100)`, therefore also compares their `tableoid`. Any other comparison that
//! takes a `ctid` for a row's identity is refused, unless the statement fixes the partitioning columns.

use super::parts;
use crate::pg::catalog::{BuiltinType, RelKind, label, relations};
use crate::pg::error::OrochiError;
use crate::pg::node::system_column::SystemColumn;
use crate::pg::node::{
    self, Command, NodeList, NodeRef, Ref, SubLinkKind, View, child, construct, copy_with, field, make, nodes, set,
};
use crate::pg::partition::{self, HashKey};
use crate::pg::pg_sys::{self, AttrNumber, Oid, Query, RangeTblEntry, SubLink, Var};
use crate::pg::{LockMode, OpenRel};
use pgrx::PgSqlErrorCode;

const TID_EQUAL: Oid = Oid::from_u32(387);
const TID_UNEQUAL: Oid = Oid::from_u32(402);
const OID_EQUAL: Oid = Oid::from_u32(607);
const OID_UNEQUAL: Oid = Oid::from_u32(608);

fn is_table_with_parts(entry: Ref<RangeTblEntry>) -> bool {
    entry.is_relation() && entry.relation_kind() == RelKind::PARTITIONED_TABLE && parts::has_parts(entry.relid)
}

/// Removes ONLY from the hypertables and distributed tables of one query level. To users, they have no children.
pub fn include_parts(query: Ref<Query>) {
    let is_named = |index: i32| match index == query.resultRelation {
        true => query.command() != Command::Insert,
        false => child!(query.jointree).is_some_and(|from| {
            from.contains_in_level(&mut |node| node.as_table_ref().is_some_and(|member| member.rtindex == index))
        }),
    };
    for (index, entry) in (1..).zip(query.entries()) {
        if !entry.inh && is_table_with_parts(entry) && is_named(index) {
            set!(entry, inh = true);
        }
    }
}

/// Adapts or refuses the comparisons of `ctid` in a statement. On a cluster, distributed tables have no `tableoid`.
pub fn compare_parts_too(statement: Ref<Query>, is_cluster: bool) -> Result<(), OrochiError> {
    let uses = |column| statement.node().contains(&mut |node| node.as_var().is_some_and(|var| var.varattno == column));
    if uses(SystemColumn::TableOid.number()) {
        return Ok(());
    }
    let mut search = Search { may_add_columns: !uses(0), is_cluster, ..Search::default() };
    search.visit(statement.node());
    let Some(entry) = search.ambiguous.iter().find(|entry| !search.is_in_one_part(**entry)) else { return Ok(()) };
    Err(OrochiError::OperationFailed {
        what: format!("ctid does not identify a row of table {}", relations::sql_name(entry.relid)),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: "Each of its chunks or shards can have a row with the same ctid.".into(),
        hint: Some("Compare a unique key, or (tableoid, ctid)."),
    })
}

/// The queries around an expression, outermost first.
type Scope = Vec<Ref<Query>>;

/// How a column refers to a table's `ctid`: directly, or through the outputs of subqueries.
struct Position {
    column: Ref<Var>,
    table: Ref<RangeTblEntry>,
    through: Option<Box<Subquery>>,
}

struct Subquery {
    entry: Ref<RangeTblEntry>,
    definition: Option<Ref<pg_sys::CommonTableExpr>>,
    query: Ref<Query>,
    output: Position,
}

/// Whether a further output leaves the rows of a query as they are.
fn lists_rows(query: Ref<Query>) -> bool {
    query.is_select() && !query.is_grouped() && query.distinctClause.is_null() && query.setOperations.is_null()
}

impl Position {
    fn find(scope: &[Ref<Query>], node: NodeRef) -> Option<Self> {
        let column = node.as_var().filter(|column| BuiltinType::Tid.is(column.vartype))?;
        let scope = &scope[..scope.len().checked_sub(column.varlevelsup as usize)?];
        let entry = scope.last()?.entry(column.varno)?;
        if column.varattno == SystemColumn::Ctid.number() {
            return is_table_with_parts(entry).then_some(Self { column, table: entry, through: None });
        }
        let scope = &scope[..scope.len().checked_sub(entry.ctelevelsup as usize)?];
        let definition = entry.is_cte().then(|| scope.last()?.cte_for(entry)).flatten();
        let query = match definition {
            Some(definition) if definition.cterecursive => return None,
            Some(definition) => child!(definition.ctequery)?.as_query()?,
            None => field!(entry.subquery)?,
        };
        let output = Self::of_output(scope, query, column.varattno)?;
        Some(Self { column, table: output.table, through: Some(Subquery { entry, definition, query, output }.into()) })
    }

    fn of_output(scope: &[Ref<Query>], query: Ref<Query>, number: AttrNumber) -> Option<Self> {
        let output = query.outputs().find(|output| output.resno == number)?;
        Self::find(&[scope, &[query]].concat(), output.value())
    }

    fn can_add_part(&self) -> bool {
        self.through.as_ref().is_none_or(|subquery| {
            let is_shared = subquery.definition.is_some_and(|definition| definition.cterefcount > 1);
            lists_rows(subquery.query) && !is_shared && subquery.output.can_add_part()
        })
    }

    /// The `tableoid` of the same row, which the subqueries on the way get as an output.
    fn add_part(&self) -> NodeRef {
        let number = self.through.as_ref().map_or(SystemColumn::TableOid.number(), |subquery| subquery.add_part());
        let column = self.column.copy();
        set!(column, varattno = number, varattnosyn = number, vartype = BuiltinType::Oid.oid());
        column.node()
    }
}

impl Subquery {
    fn add_part(&self) -> AttrNumber {
        let (entry, name) = (self.entry, construct::string(c"tableoid"));
        if let Some(names) = field!(entry.eref) {
            set!(names, colnames = nodes!(names.colnames).append(name));
        }
        if let Some(cte) = self.definition {
            let kind = BuiltinType::Oid.oid();
            set!(cte, ctecolnames = nodes!(cte.ctecolnames).append(name));
            set!(cte, ctecoltypes = nodes!(cte.ctecoltypes).copy().append_oid(kind));
            set!(cte, ctecoltypmods = NodeList::of_ints(nodes!(cte.ctecoltypmods).ints().into_iter().chain([-1])));
            set!(cte, ctecolcollations = nodes!(cte.ctecolcollations).copy().append_oid(Oid::INVALID));
            set!(entry, coltypes = nodes!(cte.ctecoltypes), coltypmods = nodes!(cte.ctecoltypmods));
            set!(entry, colcollations = nodes!(cte.ctecolcollations));
        }
        add_output(self.query, self.output.add_part())
    }
}

/// Returns the number of the new output, which precedes the junk entries.
fn add_output(query: Ref<Query>, value: NodeRef) -> AttrNumber {
    let position = query.outputs().count();
    let number = position as AttrNumber + 1;
    for junk in nodes!(query.targetList).items::<pg_sys::TargetEntry>().skip(position) {
        set!(junk, resno = junk.resno + 1);
    }
    let output = construct::target(value, number, Some(c"tableoid"));
    set!(query, targetList = nodes!(query.targetList).insert(position, output));
    number
}

fn sublink_output(number: AttrNumber, kind: BuiltinType) -> NodeRef {
    let paramkind = pg_sys::ParamKind::PARAM_SUBLINK;
    make!(Param, paramkind = paramkind, paramid = i32::from(number), paramtype = kind.oid(), paramtypmod = -1).node()
}

#[derive(Default)]
struct Search {
    scope: Scope,
    /// A further output would change the value of a whole-row reference.
    may_add_columns: bool,
    is_cluster: bool,
    /// The tables whose `ctid` is taken for a row's identity.
    ambiguous: Vec<Ref<RangeTblEntry>>,
    /// The columns that are operands of an equality.
    equated: Vec<(Ref<RangeTblEntry>, AttrNumber)>,
}

impl Search {
    fn visit(&mut self, node: NodeRef) {
        match node.view() {
            View::Query(query) => {
                self.scope.push(query);
                node.for_each_child(|child| self.visit(child));
                self.scope.pop();
            }
            View::SubLink(link) if self.adapt_sublink(link) => {
                child!(link.subselect).into_iter().for_each(|it| self.visit(it))
            }
            _ => {
                node.for_each_child(|child| self.visit(child));
                match node.view() {
                    View::OpExpr(comparison) => self.check_comparison(comparison),
                    View::ScalarArrayOpExpr(comparison) => self.check_array(comparison),
                    _ => {}
                }
            }
        }
    }

    /// The cluster's planner accepts the `ctid` of a sharded table only within one shard, which may still have chunks.
    fn position(&self, node: NodeRef) -> Option<Position> {
        let position = Position::find(&self.scope, node)?;
        (!self.is_spread(&position) || parts::is_hypertable(position.table.relid)).then_some(position)
    }

    fn is_spread(&self, position: &Position) -> bool {
        self.is_cluster && label::get(position.table.relid, 0, label::DISTRIBUTED).is_some()
    }

    fn can_compare_parts(&self, left: &Position, right: &Position) -> bool {
        let can_add = |side: &Position| side.can_add_part() && !self.is_spread(side);
        self.may_add_columns && left.table.relid == right.table.relid && can_add(left) && can_add(right)
    }

    /// The test of `left IN (query)` that also compares the parts.
    fn test_with_parts(&self, left: NodeRef, query: Ref<Query>) -> Option<NodeRef> {
        let (own, listed) = (self.position(left)?, Position::of_output(&self.scope, query, 1)?);
        if !lists_rows(query) || !self.can_compare_parts(&own, &listed) {
            return None;
        }
        let part = sublink_output(add_output(query, listed.add_part()), BuiltinType::Oid);
        Some(construct::and([
            node::comparison(TID_EQUAL, Oid::INVALID, [left, sublink_output(1, BuiltinType::Tid)]),
            node::comparison(OID_EQUAL, Oid::INVALID, [own.add_part(), part]),
        ]))
    }

    /// `ctid IN (SELECT ctid ...)`. Returns whether its test is settled.
    fn adapt_sublink(&self, link: Ref<SubLink>) -> bool {
        let adapted = || {
            let test = child!(link.testexpr)?.cast::<pg_sys::OpExpr>()?;
            if link.kind() != SubLinkKind::Any || test.opno != TID_EQUAL {
                return None;
            }
            self.test_with_parts(test.operands()?[0], link.query()?)
        };
        adapted().inspect(|test| set!(link, testexpr = *test)).is_some()
    }

    /// `ctid = ANY (ARRAY(SELECT ctid ...))` becomes the same.
    fn check_array(&mut self, comparison: Ref<pg_sys::ScalarArrayOpExpr>) {
        let Some([left, array]) = nodes!(comparison.args).pair() else { return };
        let Some(position) = self.position(left) else { return };
        let is_any = comparison.useOr && comparison.opno == TID_EQUAL;
        let link = array.as_sublink().filter(|link| is_any && link.kind() == SubLinkKind::Array);
        match link.and_then(|link| Some((link, self.test_with_parts(left, link.query()?)?))) {
            Some((link, test)) => {
                let replacement = copy_with!(link, subLinkType = SubLinkKind::Any, testexpr = test);
                // SAFETY: `comparison` is not used again, and the walk has finished with its children.
                unsafe { comparison.become_node(replacement) };
            }
            None => self.ambiguous.push(position.table),
        }
    }

    fn check_comparison(&mut self, comparison: Ref<pg_sys::OpExpr>) {
        let Some(operands) = comparison.operands() else { return };
        if !BuiltinType::Tid.is(operands[0].result_type()) {
            return self.note_equality(comparison, operands);
        }
        let is_equality = [TID_EQUAL, TID_UNEQUAL].contains(&comparison.opno);
        match operands.map(|operand| self.position(operand)) {
            [None, None] => {}
            [Some(left), Some(right)] if is_equality && self.can_compare_parts(&left, &right) => {
                let (operator, connect): (_, fn([NodeRef; 2]) -> NodeRef) = if comparison.opno == TID_EQUAL {
                    (OID_EQUAL, construct::and)
                } else {
                    (OID_UNEQUAL, construct::or)
                };
                let parts = node::comparison(operator, Oid::INVALID, [left.add_part(), right.add_part()]);
                if let Some(both) = connect([comparison.shallow_copy().node(), parts]).cast::<pg_sys::BoolExpr>() {
                    // SAFETY: `comparison` is not used again, and the walk has finished with its children.
                    unsafe { comparison.become_node(both) };
                }
            }
            _ if !is_equality && self.is_block_range(operands) => {}
            positions => self.ambiguous.extend(positions.into_iter().flatten().map(|position| position.table)),
        }
    }

    /// Ranges of blocks divide the rows of all parts. A sorted page of them would skip the ties at its end.
    fn is_block_range(&self, operands: [NodeRef; 2]) -> bool {
        let is_page = self.scope.last().is_some_and(|query| query.has_limit() && !query.sortClause.is_null());
        let reads_rows = |operand: NodeRef| {
            operand.contains(&mut |node| node.as_var().is_some_and(|column| BuiltinType::Tid.is(column.vartype)))
        };
        !is_page && !operands.into_iter().all(reads_rows)
    }

    fn note_equality(&mut self, comparison: Ref<pg_sys::OpExpr>, operands: [NodeRef; 2]) {
        // SAFETY: a catalog lookup that takes and returns plain values.
        if !unsafe { pg_sys::op_mergejoinable(comparison.opno, operands[0].result_type()) } {
            return;
        }
        for column in operands.into_iter().filter_map(|operand| operand.without_implicit_casts().as_var()) {
            let level = self.scope.iter().rev().nth(column.varlevelsup as usize);
            self.equated
                .extend(level.and_then(|query| query.entry(column.varno)).map(|entry| (entry, column.varattno)));
        }
    }

    fn is_in_one_part(&self, entry: Ref<RangeTblEntry>) -> bool {
        let open = OpenRel::table(entry.relid, LockMode::AccessShare);
        let table = open.rel();
        let is_time = |column: &AttrNumber| label::get(table.oid(), (*column).into(), label::HYPERTABLE).is_some();
        let time =
            partition::range_column(table).or_else(|| (1..=table.descriptor().len() as AttrNumber).find(is_time));
        let mut keys = time.into_iter().chain(HashKey::of(table).map(|key| key.column()));
        keys.all(|key| self.equated.iter().any(|(other, column)| other.node().is(entry.node()) && *column == key))
    }
}
