//! In builds with debug assertions, every deparsed text is parsed again and compared with its tree.
//!
//! The trees cannot be equal: one has been rewritten or planned. So both are reduced to tokens that say what is computed: functions,
//! operators and their collations, columns, constants and clauses. Casts, aliases and NULL constants have no token.

use crate::cluster::transport::codec::Encoder;
use crate::pg::error::OrochiError;
use crate::pg::node::sql_text::{self, Parsed};
use crate::pg::node::{Command, EntryKind, NodeRef, Ref, View, child, children, field, items, nodes};
use crate::pg::pg_sys::{self, Query, TargetEntry};
use crate::pg::{compat, server};
use pg_sys::CoercionForm::{COERCE_EXPLICIT_CAST, COERCE_IMPLICIT_CAST};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{CStr, CString};

/// Raises an internal error unless `text` means `original`.
pub fn statement(original: NodeRef, text: &str) {
    check(original, text, Parsed::Statement);
}

/// The same for an expression over items of FROM.
pub fn expression(original: NodeRef, text: &str, from: &[String]) {
    if from.is_empty() {
        return;
    }
    check(original, &format!("SELECT {text} FROM {}", from.join(", ")), Parsed::FirstOutput);
}

fn check(original: NodeRef, text: &str, part: Parsed) {
    let source = CString::new(text).unwrap_or_default();
    let mut known = BTreeMap::new();
    original.walk(|node| {
        let parameter = node.as_param().filter(|found| found.is_external());
        known.extend(parameter.map(|parameter| (parameter.paramid, parameter.paramtype)));
    });
    // The user may lack privileges on schemas that a view refers to. Nothing is executed.
    let parsed = server::as_superuser(|| sql_text::analyze_with_parameters(&source, &known, part));
    let [expected, found] = [Some(original), parsed].map(|tree| Tokens::of(&[], tree));
    if expected != found {
        let start = expected.iter().zip(&found).take_while(|(one, other)| one == other).count().saturating_sub(2);
        let [expected, found] =
            [expected, found].map(|tokens| tokens.into_iter().skip(start).take(8).collect::<Vec<_>>());
        OrochiError::Internal(format!(
            "deparsed SQL differs from its tree: expected {expected:?}, found {found:?} in {text}"
        ))
        .raise();
    }
}

struct Tokens {
    /// The queries around the current node, outermost first.
    scope: Vec<Ref<Query>>,
    found: Vec<String>,
}

impl Tokens {
    fn of(scope: &[Ref<Query>], tree: Option<NodeRef>) -> Vec<String> {
        let mut tokens = Self { scope: scope.to_vec(), found: Vec::new() };
        tree.into_iter().for_each(|tree| tokens.add(tree));
        tokens.found
    }

    fn add(&mut self, node: NodeRef) {
        crate::pg::memory::stack::check_depth();
        if let Some(query) = node.cast() {
            self.scope.push(query);
            self.add_query(query);
            self.scope.pop();
        } else if let Some(column) = node.cast() {
            self.add_column(column);
        } else if let Some(reference) = node.as_table_ref() {
            self.add_entry(reference.rtindex);
        } else if let Some(connective) = node.as_bool_expr().filter(|found| !found.is_not()) {
            // Between the operands, because the parser flattens nested ANDs and ORs.
            for (index, operand) in children!(connective.args).into_iter().enumerate() {
                self.found.extend((index > 0).then(|| format!("connective {}", connective.boolop)));
                self.add(operand);
            }
        } else if let Some(input) = cast_input(node) {
            self.add(input);
        } else {
            self.found.extend(token(node));
            node.for_each_child(|child| self.add(child));
        }
    }

    fn add_clause(&mut self, name: &str, clause: Option<NodeRef>) {
        if let Some(clause) = clause {
            self.found.push(name.into());
            self.add(clause);
        }
    }

    fn add_query(&mut self, query: Ref<Query>) {
        self.add_clause("WITH", child!(query.cteList));
        if query.is_select() {
            query.outputs().for_each(|output| self.add(output.value()));
        } else {
            self.found.push(format!(
                "command {} {:?}",
                query.commandType,
                query.entry(query.resultRelation).map(|table| table.relid)
            ));
            self.add_assignments(children!(query.targetList));
        }
        child!(query.jointree).into_iter().chain(child!(query.setOperations)).for_each(|from| self.add(from));
        // The order of a plain DISTINCT's columns follows ORDER BY, and means nothing.
        let distinct_on = if query.hasDistinctOn { children!(query.distinctClause) } else { Vec::new() };
        self.found.extend(child!(query.distinctClause).map(|_| "DISTINCT".into()));
        let windows = items!(query.windowClause, WindowClause);
        let mut lists = vec![children!(query.groupClause), distinct_on, children!(query.sortClause)];
        lists.extend(windows.flat_map(|window| [children!(window.partitionClause), children!(window.orderClause)]));
        for (number, list) in lists.into_iter().enumerate() {
            let mut keys = Vec::new();
            for clause in list.into_iter().filter_map(NodeRef::cast::<pg_sys::SortGroupClause>) {
                // The parser drops a repeated key, unless it is given by another output position.
                let known = keys.len();
                let key = query.target_of(clause).map(Ref::value).filter(|key| key.intern(&mut keys) == known);
                let order = (number >= 2).then_some((clause.sortop, clause.nulls_first));
                self.add_clause(&format!("list {number} {order:?}"), key);
            }
        }
        self.add_clause("HAVING", child!(query.havingQual));
        self.add_clause("LIMIT", child!(query.limitCount));
        self.add_clause("OFFSET", child!(query.limitOffset));
        self.add_clause("RETURNING", child!(query.returningList));
        self.found.extend(
            items!(query.rowMarks, RowMarkClause).map(|mark| format!("lock {} {}", mark.strength, mark.waitPolicy)),
        );
        if let Some(conflict) = field!(query.onConflict) {
            self.add_clause("ON CONFLICT", child!(conflict.arbiterElems));
            self.add_assignments(children!(conflict.onConflictSet));
            self.add_clause("WHERE", child!(conflict.onConflictWhere));
        }
        if query.command() == Command::Merge {
            self.add_clause("ON", compat::merge_join_condition(query));
        }
        for action in items!(query.mergeActionList, MergeAction) {
            self.add_clause("WHEN", child!(action.qual));
            self.add_assignments(children!(action.targetList));
        }
    }

    /// The rewriter sorts assignments and merges those to one column, so each column has a set of tokens.
    fn add_assignments(&mut self, targets: Vec<NodeRef>) {
        let mut columns = BTreeMap::<_, BTreeSet<_>>::new();
        for target in targets.into_iter().filter_map(NodeRef::cast::<TargetEntry>) {
            for token in Self::of(&self.scope, Some(target.value())) {
                columns.entry((!target.resjunk).then_some(target.resno)).or_default().insert(token);
            }
        }
        self.found.extend(columns.iter().map(|(column, tokens)| format!("SET {column:?} {tokens:?}")));
    }

    fn add_entry(&mut self, index: i32) {
        let query = self.scope.last().filter(|query| query.resultRelation != index);
        let Some(entry) = query.and_then(|query| query.entry(index)) else { return };
        self.found.extend((entry.is_relation()).then(|| format!("table {:?}", entry.relid)));
        [child!(entry.subquery), child!(entry.functions), child!(entry.values_lists)]
            .into_iter()
            .flatten()
            .for_each(|part| self.add(part));
    }

    fn add_column(&mut self, column: Ref<pg_sys::Var>) {
        let scope = &self.scope[..self.scope.len().saturating_sub(column.varlevelsup as usize)];
        let Some(entry) = scope.last().and_then(|query| query.entry(column.varno)) else {
            return self.found.push(format!("column {}.{}", column.varno, column.varattno));
        };
        if let Some(expression) = entry.aliased_expression(column.varattno) {
            self.found.extend(Self::of(scope, Some(expression)));
        } else if entry.is_relation() {
            self.found.push(format!("column {:?}.{} {}", entry.relid, column.varattno, entry.relkind));
        } else if entry.kind() != EntryKind::Values && !field!(entry.subquery).is_some_and(is_values) {
            self.found.push(format!("output {}", column.varattno));
        }
    }
}

/// The parser wraps VALUES in a subquery.
fn is_values(query: Ref<Query>) -> bool {
    query
        .entry(1)
        .is_some_and(|entry| entry.kind() == EntryKind::Values || field!(entry.subquery).is_some_and(is_values))
}

fn cast_input(node: NodeRef) -> Option<NodeRef> {
    match node.view() {
        View::FuncExpr(call) if [COERCE_EXPLICIT_CAST, COERCE_IMPLICIT_CAST].contains(&call.funcformat) => {
            nodes!(call.args).get(0)
        }
        View::ArrayCoerceExpr(array) => child!(array.arg),
        _ => None,
    }
}

fn token(node: NodeRef) -> Option<String> {
    let detail = match node.view() {
        View::List(_)
        | View::TargetEntry(_)
        | View::FromExpr(_)
        | View::RelabelType(_)
        | View::CoerceViaIO(_)
        | View::CoerceToDomain(_)
        | View::CollateExpr(_)
        | View::ConvertRowtypeExpr(_)
        | View::SetToDefault(_)
        | View::CaseTestExpr(_)
        | View::SortGroupClause(_) => return None,
        View::Const(value) if value.constisnull => return None,
        View::Const(value) => {
            // SAFETY: a constant's value has the constant's type, and the text is copied at once.
            let text: &CStr = unsafe { Encoder::new(value.consttype).encode(value.constvalue) };
            text.to_string_lossy().into_owned()
        }
        // The upper half of a multiple assignment's number counts subqueries, whose order may change.
        View::Param(it) => (it.paramid & 0xFFFF).to_string(),
        View::NullTest(it) => it.nulltesttype.to_string(),
        View::BooleanTest(it) => it.booltesttype.to_string(),
        View::FieldSelect(it) => it.fieldnum.to_string(),
        View::JoinExpr(it) => it.jointype.to_string(),
        View::SubLink(it) => it.subLinkType.to_string(),
        _ => format!("{:?} {:?}", node.functions(), node.input_collation()),
    };
    Some(format!("{:?} {detail}", node.tag()))
}
