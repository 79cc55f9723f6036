//! Which conditions other nodes check, and how they are written.
//!
//! Only what means the same on every node: some [`functions`] and operators, on columns, constants and parameters, all with one
//! collation that the text does not have to name. What is the same for all rows, such as `now()` or the result of a subquery, is computed here and sent
//! as a parameter. Everything else is checked here.

use super::functions::{self, has_same_text};
use super::{estimate, groups, planning, whole_groups};
use crate::cluster::deparse::operators;
use crate::cluster::parameters::parameter;
use crate::pg::compat::{self, list, pointers};
use crate::pg::node::NodeRef;
use crate::pg::{plan_tree, server};
use pgrx::pg_guard;
use pgrx::pg_sys::*;
use std::collections::BTreeSet;
use std::ffi::{CStr, CString, c_void};
use std::string::String;

/// With fewer pages here it is quicker to fetch tables once than to ask for each row of an outer query.
const FEW_PAGES: f64 = 16.0;

/// Writes conditions for one table, or for several that are joined.
pub struct Writer {
    root: *mut PlannerInfo,
    /// The tables' numbers in the query.
    relations: Relids,
    /// Tables for each of whose rows the statement is sent.
    outer: Relids,
    /// The numbers of `relations` in the order of `names`.
    numbers: Vec<i32>,
    names: *mut List,
    /// Columns are written with their table.
    is_joined: bool,
    /// What `$1` and the following stand for.
    pub parameters: Vec<*mut Node>,
    /// The columns that were written, each with its table.
    pub columns: BTreeSet<(i32, AttrNumber)>,
}

impl Writer {
    /// # Safety
    /// `rel` must be the relation of a table that `root` is planning.
    pub unsafe fn new(root: *mut PlannerInfo, rel: *mut RelOptInfo, table: Oid) -> Self {
        // SAFETY: the caller's promise.
        unsafe {
            let names = deparse_context_for(c"part".as_ptr(), table);
            Self::of(root, (*rel).relids, vec![(*rel).relid as i32], names, false)
        }
    }

    /// Writes columns with the name of their table, which is that of [`table_name`].
    ///
    /// # Safety
    /// The tables must have these numbers in the query that is being planned.
    pub unsafe fn joined(root: *mut PlannerInfo, relations: Relids) -> Self {
        // SAFETY: the caller's promise; the statement is zeroed but for its tables.
        unsafe {
            let mut numbers = Vec::new();
            let (mut entries, mut names) = (std::ptr::null_mut(), std::ptr::null_mut());
            let mut number = bms_next_member(relations, -1);
            while number >= 0 {
                let entry = *(*root).simple_rte_array.add(number as usize);
                let copy = palloc0(size_of::<RangeTblEntry>()).cast::<RangeTblEntry>();
                (*copy).type_ = NodeTag::T_RangeTblEntry;
                (*copy).rtekind = RTEKind::RTE_RELATION;
                ((*copy).relid, (*copy).relkind) = ((*entry).relid, (*entry).relkind);
                let name = CString::new(table_name(number)).unwrap_or_default();
                (*copy).eref = makeAlias(name.as_ptr(), std::ptr::null_mut());
                if (*entry).rtekind == RTEKind::RTE_SUBQUERY {
                    // Of these nothing is looked up but the names of columns.
                    (*copy).rtekind = RTEKind::RTE_VALUES;
                    let columns = 1..=list_length((*(*entry).eref).colnames) as usize;
                    (*(*copy).eref).colnames =
                        list(columns.map(|column| plan_tree::string(&whole_groups::column_name(column))));
                }
                entries = lappend(entries, copy.cast());
                names = lappend(names, pstrdup(name.as_ptr()).cast());
                numbers.push(number);
                number = bms_next_member(relations, number);
            }
            let statement = palloc0(size_of::<PlannedStmt>()).cast::<PlannedStmt>();
            (*statement).type_ = NodeTag::T_PlannedStmt;
            (*statement).rtable = entries;
            Self::of(root, relations, numbers, deparse_context_for_plan_tree(statement, names), true)
        }
    }

    fn of(root: *mut PlannerInfo, relations: Relids, numbers: Vec<i32>, names: *mut List, is_joined: bool) -> Self {
        let outer = std::ptr::null_mut();
        Self { root, relations, outer, numbers, names, is_joined, parameters: Vec::new(), columns: BTreeSet::new() }
    }

    /// Writes columns of these other tables as parameters.
    pub fn with_outer(self, outer: Relids) -> Self {
        Self { outer, ..self }
    }

    /// Whether other nodes can check a condition.
    ///
    /// # Safety
    /// As for [`Self::write`].
    pub unsafe fn allows(&self, rel: *mut RelOptInfo, condition: *mut RestrictInfo) -> bool {
        // SAFETY: the caller's promise.
        unsafe {
            restriction_is_securely_promotable(condition, rel)
                && means_the_same(self.root, (*condition).clause.cast(), self.relations, self.outer)
        }
    }

    /// Whether an expression is a parameter that gets its value while the query runs.
    ///
    /// # Safety
    /// `node` must be an expression of the query.
    pub unsafe fn is_given(&self, node: *mut Node) -> bool {
        // SAFETY: the caller's promise.
        unsafe { is_of_outer_row(self.root, node, self.outer) }
    }

    /// Whether what was written is sent for each row of something else.
    ///
    /// # Safety
    /// The query must still be planned.
    pub unsafe fn repeats(&self) -> bool {
        // SAFETY: the caller's promise.
        self.parameters.iter().any(|value| unsafe { contain_var_clause(*value) || !are_results(self.root, *value) })
    }

    /// The texts of expressions, if all mean the same on other nodes.
    ///
    /// # Safety
    /// As for [`Self::write_expression`].
    pub unsafe fn write_all(&mut self, expressions: &[*mut Node]) -> Option<Vec<String>> {
        // SAFETY: the caller's promise.
        expressions.iter().map(|expression| unsafe { self.write_expression(*expression) }).collect()
    }

    /// The text of a condition, if other nodes can check it.
    ///
    /// # Safety
    /// `condition` must be one of those of `rel`, for which this writes.
    pub unsafe fn write(&mut self, rel: *mut RelOptInfo, condition: *mut RestrictInfo) -> Option<String> {
        // SAFETY: the caller's promise.
        unsafe {
            let clause = (*condition).clause.cast::<Node>();
            restriction_is_securely_promotable(condition, rel).then(|| self.write_expression(clause)).flatten()
        }
    }

    /// The text of an expression, if it means the same on other nodes.
    ///
    /// # Safety
    /// `expression` must be one over the relation.
    pub unsafe fn write_expression(&mut self, expression: *mut Node) -> Option<String> {
        // SAFETY: the caller's promise; what is changed is a copy.
        unsafe {
            if !means_the_same(self.root, expression, self.relations, self.outer) {
                return None;
            }
            let numbered = operators::qualify(NodeRef::new(number(expression, (&raw mut *self).cast()))?).raw();
            let (names, is_joined) = (self.names, self.is_joined);
            let text = server::with_portable_settings(|| deparse_expression(numbered, names, is_joined, true));
            Some(CStr::from_ptr(text).to_string_lossy().into_owned())
        }
    }
}

/// What a table is called among those that are joined.
pub fn table_name(number: i32) -> String {
    format!("t{number}")
}

/// Whether an expression over these tables means the same on other nodes.
///
/// # Safety
/// `expression` must be one of the query that `root` is planning.
pub unsafe fn can_be_sent(root: *mut PlannerInfo, expression: *mut Node, relations: Relids) -> bool {
    // SAFETY: the caller's promise.
    unsafe { means_the_same(root, expression, relations, std::ptr::null_mut()) }
}

/// The same where columns of the `outer` tables are parameters.
///
/// # Safety
/// As for [`can_be_sent`].
unsafe fn means_the_same(root: *mut PlannerInfo, expression: *mut Node, relations: Relids, outer: Relids) -> bool {
    let mut found = Found { root, relations, outer, collation: InvalidOid, derived: false };
    // SAFETY: the caller's promise.
    let differs = unsafe {
        differs(expression, (&raw mut found).cast())
            || NodeRef::new(expression).and_then(operators::unshippable).is_some()
    };
    !differs && (found.derived || [InvalidOid, DEFAULT_COLLATION_OID].contains(&found.collation))
}

/// What has been found in an expression so far.
struct Found {
    root: *mut PlannerInfo,
    relations: Relids,
    outer: Relids,
    /// The only collation that is used.
    collation: Oid,
    /// A column has it.
    derived: bool,
}

/// Whether an expression may have another meaning on another node.
#[pg_guard]
unsafe extern "C-unwind" fn differs(node: *mut Node, context: *mut c_void) -> bool {
    use NodeTag::*;
    // SAFETY: called with parts of an expression, and with a `Found`.
    unsafe {
        if node.is_null() {
            return false;
        }
        let found = &mut *context.cast::<Found>();
        let is_computed = is_computed_here(found.root, node) || is_of_outer_row(found.root, node, found.outer);
        let known = match (*node).type_ {
            _ if is_computed => true,
            T_List | T_CaseWhen | T_TargetEntry | T_SortGroupClause => {
                return expression_tree_walker(node, Some(differs), context);
            }
            T_Var => {
                let var = &*node.cast::<Var>();
                found.derived |= var.varcollid != InvalidOid;
                bms_is_member(var.varno, found.relations) && var.varlevelsup == 0 && var.varattno > 0
            }
            T_Aggref => (*node.cast::<Aggref>()).agglevelsup == 0,
            T_Const => has_same_text(exprType(node)),
            T_Param => (*node.cast::<Param>()).paramkind == ParamKind::PARAM_EXTERN && has_same_text(exprType(node)),
            T_OpExpr | T_DistinctExpr | T_NullIfExpr | T_FuncExpr | T_ScalarArrayOpExpr | T_BoolExpr | T_NullTest
            | T_BooleanTest | T_RelabelType | T_CoalesceExpr | T_CaseExpr | T_CaseTestExpr | T_MinMaxExpr => true,
            _ => false,
        };
        let collations = [exprCollation(node), exprInputCollation(node)];
        let one_collation = collations.into_iter().filter(|collation| *collation != InvalidOid).all(|collation| {
            let first = found.collation == InvalidOid;
            found.collation = if first { collation } else { found.collation };
            found.collation == collation
        });
        if is_computed {
            return !one_collation;
        }
        !known
            || !one_collation
            || check_functions_in_node(node, Some(is_of_others), std::ptr::null_mut())
            || expression_tree_walker(node, Some(differs), context)
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn is_of_others(function: Oid, _context: *mut c_void) -> bool {
    !functions::is_the_same(function)
}

/// Whether an expression is a value of a row for which nodes are asked: of one of the `outer` tables, or of a query around this one.
///
/// # Safety
/// As for [`can_be_sent`].
unsafe fn is_of_outer_row(root: *mut PlannerInfo, node: *mut Node, outer: Relids) -> bool {
    // SAFETY: the caller's promise; the node has the type that its tag says.
    unsafe {
        let is_outer = match (*node).type_ {
            NodeTag::T_Var => bms_is_member((*node.cast::<Var>()).varno, outer),
            NodeTag::T_Param => {
                (*node.cast::<Param>()).paramkind == ParamKind::PARAM_EXEC
                    && planning::only_reads(root)
                    && (!(1.0..FEW_PAGES).contains(&estimate::pages_here(root)) || are_results(root, node))
            }
            _ => false,
        };
        is_outer && has_same_text(exprType(node))
    }
}

/// Whether an expression is the same for all rows, but other nodes could not say what it is.
///
/// # Safety
/// As for [`can_be_sent`].
unsafe fn is_computed_here(root: *mut PlannerInfo, node: *mut Node) -> bool {
    use NodeTag::*;
    // SAFETY: the caller's promise.
    unsafe {
        let can_be = matches!(
            (*node).type_,
            T_Param | T_SQLValueFunction | T_FuncExpr | T_OpExpr | T_CoerceViaIO | T_RelabelType | T_ArrayExpr
        );
        let mut varies = false;
        can_be
            && !depends_on_row(node, (&raw mut varies).cast())
            && !contain_volatile_functions(node)
            && if varies { are_results(root, node) } else { contain_mutable_functions(node) }
            && has_same_text(exprType(node))
    }
}

/// Whether an expression has anything that is not the same for all rows. Notes in the context whether it has results of subqueries.
#[pg_guard]
unsafe extern "C-unwind" fn depends_on_row(node: *mut Node, context: *mut c_void) -> bool {
    use NodeTag::*;
    // SAFETY: called with parts of an expression, and with a truth value.
    unsafe {
        if node.is_null() {
            return false;
        }
        match (*node).type_ {
            T_Param => {
                let kind = (*node.cast::<Param>()).paramkind;
                *context.cast::<bool>() |= kind == ParamKind::PARAM_EXEC;
                ![ParamKind::PARAM_EXEC, ParamKind::PARAM_EXTERN].contains(&kind)
            }
            T_List | T_Const | T_SQLValueFunction | T_FuncExpr | T_OpExpr | T_CoerceViaIO | T_RelabelType
            | T_ArrayExpr | T_CoalesceExpr | T_MinMaxExpr => {
                expression_tree_walker(node, Some(depends_on_row), context)
            }
            _ => true,
        }
    }
}

/// Whether all parameters that the executor sets in an expression are results of subqueries that the query executes once.
///
/// # Safety
/// As for [`can_be_sent`].
unsafe fn are_results(root: *mut PlannerInfo, node: *mut Node) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        let subqueries = pointers::<SubPlan>((*root).init_plans);
        let known: Vec<_> =
            subqueries.into_iter().flat_map(|subquery| compat::int_list((*subquery).setParam)).collect();
        set_parameters(node).iter().all(|number| known.contains(number))
    }
}

/// The numbers of parameters that the executor sets in an expression.
///
/// # Safety
/// `node` must be an expression.
pub unsafe fn set_parameters(node: *mut Node) -> Vec<i32> {
    let mut found = Vec::new();
    // SAFETY: the caller's promise.
    unsafe { collect_parameters(node, (&raw mut found).cast()) };
    found
}

#[pg_guard]
unsafe extern "C-unwind" fn collect_parameters(node: *mut Node, found: *mut c_void) -> bool {
    // SAFETY: called with parts of an expression, and with the list.
    unsafe {
        if node.is_null() {
            return false;
        }
        let parameter = node.cast::<Param>();
        if (*node).type_ == NodeTag::T_Param && (*parameter).paramkind == ParamKind::PARAM_EXEC {
            (*found.cast::<Vec<i32>>()).push((*parameter).paramid);
        }
        expression_tree_walker(node, Some(collect_parameters), found)
    }
}

/// Gives parameters and columns the numbers that they have in the statement, and says what type parameters are.
#[pg_guard]
unsafe extern "C-unwind" fn number(node: *mut Node, context: *mut c_void) -> *mut Node {
    // SAFETY: called with parts of an expression, and with what writes it.
    unsafe {
        if node.is_null() {
            return node;
        }
        let writer = &mut *context.cast::<Writer>();
        let is_given = writer.is_given(node);
        if (*node).type_ == NodeTag::T_Var && !is_given {
            let column = copyObjectImpl(node.cast()).cast::<Var>();
            writer.columns.insert(((*column).varno, (*column).varattno));
            let place = writer.numbers.iter().position(|number| *number == (*column).varno);
            (*column).varno = place.map_or(0, |place| place as i32 + 1);
            (*column).varnosyn = 0;
            return column.cast();
        }
        if (*node).type_ != NodeTag::T_Param && !is_given && !is_computed_here(writer.root, node) {
            return compat::mutate_expression(node, number, context);
        }
        // What is grouped by has to be the same text wherever it stands.
        parameter(groups::place_of(node, &mut writer.parameters) as i32 + 1, node)
    }
}

/// Conditions that are left to check here.
///
/// # Safety
/// `conditions` must be a list of [`RestrictInfo`].
pub unsafe fn real(conditions: *mut List) -> Vec<*mut RestrictInfo> {
    // SAFETY: the caller's promise.
    unsafe { pointers::<RestrictInfo>(conditions).into_iter().filter(|info| !(**info).pseudoconstant).collect() }
}
