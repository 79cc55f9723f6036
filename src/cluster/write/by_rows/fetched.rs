//! The rows of a distributed table with their places, fetched from all nodes, as a relation that stands for the table in a query.

use crate::cluster::write::calls::{self, Allowed};
use crate::cluster::write::returned::Returned;
use crate::cluster::write::run::{self, Order};
use crate::cluster::write::target::Target;
use crate::cluster::write::{key, literal, sent, text};
use crate::pg::compat::{self, list, pointers};
use crate::pg::error::OrochiError;
use crate::pg::values::attributes;
use crate::pg::{Rel, plan_tree};
use pgrx::pg_sys::{self, Node, NodeTag, Oid, Query, RangeTblEntry, TupleDesc, Var};
use std::ffi::{CStr, c_void};

/// The system columns that name a row on its node, with their types.
pub const PLACE: [(i16, Oid); 2] = [
    (pg_sys::TableOidAttributeNumber as i16, pg_sys::OIDOID),
    (pg_sys::SelfItemPointerAttributeNumber as i16, pg_sys::TIDOID),
];
/// A system column that stands for a row's node until [`Fetched::put_into`]; statements of users have none.
const NODE: i16 = pg_sys::MinCommandIdAttributeNumber as i16;
const NAME: &CStr = c"orochi_fetched";

/// The node of the rows of a relation.
///
/// # Safety
/// Within a transaction.
pub unsafe fn node_of(relation: i32) -> *mut Var {
    // SAFETY: the caller's promise.
    unsafe { pg_sys::makeVar(relation, NODE, pg_sys::OIDOID, -1, pg_sys::InvalidOid, 0) }
}

/// The table's columns that are used, in their places, then [`PLACE`] and the node.
pub struct Fetched {
    rows: Returned,
    columns: TupleDesc,
}

impl Fetched {
    /// Fetches what `query` needs of the table that `statement` writes to. Nodes check the conditions that they can.
    ///
    /// # Safety
    /// `query` must be a SELECT of the statement's tables and conditions.
    pub unsafe fn from_nodes(
        statement: *mut Query,
        query: *mut Query,
        table: Rel,
        target: &Target,
    ) -> Result<Self, OrochiError> {
        // SAFETY: the caller's promise; nodes are copied or new.
        unsafe {
            let number = (*statement).resultRelation;
            let used = sent::used_columns(query, number);
            let is_used = |column: &pg_sys::FormData_pg_attribute| {
                !column.attisdropped && (used.contains_key(&column.attnum) || used.contains_key(&0))
            };
            let own = attributes(table.desc()).iter().map(|column| match is_used(column) {
                true => {
                    pg_sys::makeVar(1, column.attnum, column.atttypid, column.atttypmod, column.attcollation, 0).cast()
                }
                false => pg_sys::makeNullConst(pg_sys::INT4OID, -1, pg_sys::InvalidOid).cast(),
            });
            let place = PLACE.map(|(column, kind)| pg_sys::makeVar(1, column, kind, -1, pg_sys::InvalidOid, 0).cast());
            let node = pg_sys::makeConst(pg_sys::OIDOID, -1, pg_sys::InvalidOid, 4, 0.into(), false, true);
            let outputs = own.chain(place).chain([node.cast()]).zip(1..);
            let name = c"value".as_ptr().cast_mut();
            let entry =
                pg_sys::copyObjectImpl(pg_sys::list_nth((*statement).rtable, number - 1)).cast::<RangeTblEntry>();
            (*entry).inFromCl = true;
            let can_check = |condition| calls::check(condition, table.oid(), Allowed::Same).is_ok();
            let conditions = sent::conditions(statement, number, can_check);
            let asked = literal::new_query();
            (*asked).targetList =
                list(outputs.map(|(value, place)| pg_sys::makeTargetEntry(value, place, name, false)));
            (*asked).rtable = list([entry]);
            (*asked).jointree = pg_sys::makeFromExpr(list([literal::reference_to(1)]), conditions);
            let columns = pg_sys::ExecTypeFromTL((*asked).targetList);
            let rows = Returned::new(columns);
            let texts = key::nodes(statement, target).into_iter().map(|id| {
                (*node).constvalue = id.into();
                (id, text::of_parts(asked, target.map.version))
            });
            let texts: Vec<_> = texts.collect();
            let orders = texts.iter().map(|(node, statement)| Order {
                node: *node,
                statement,
                parameters: &[],
                rows: rows.all(),
                is_planned: false,
            });
            run::on_nodes(target, &orders.collect::<Vec<_>>(), Some(&rows))?;
            Ok(Self { rows, columns })
        }
    }

    /// A query that reads these rows in the place of the relation with this number. It needs [`Self::environment`].
    ///
    /// # Safety
    /// `query` must be the one that they were fetched for, and not shared.
    pub unsafe fn put_into(&self, query: *mut Query, number: i32, table: Rel) -> *mut Query {
        // SAFETY: the caller's promise; the entry is zeroed, then its fields are set.
        unsafe {
            let entry = pg_sys::list_nth((*query).rtable, number - 1).cast::<RangeTblEntry>();
            // Nodes have checked the policies for SELECT; those for the statement itself come before its conditions.
            let policies = pointers::<Node>((*entry).securityQuals);
            let conditions = policies.into_iter().chain(Some((*(*query).jointree).quals).filter(|all| !all.is_null()));
            (*(*query).jointree).quals = pg_sys::make_ands_explicit(list(conditions)).cast();
            let names = (1..=attributes(self.columns).len()).map(|place| plan_tree::string(&format!("column{place}")));
            let mut new = RangeTblEntry {
                type_: NodeTag::T_RangeTblEntry,
                rtekind: pg_sys::RTEKind::RTE_NAMEDTUPLESTORE,
                enrname: NAME.as_ptr().cast_mut(),
                enrtuples: pg_sys::tuplestore_tuple_count(self.rows.all()) as f64,
                eref: pg_sys::makeAlias(NAME.as_ptr(), list(names)),
                inFromCl: true,
                ..Default::default()
            };
            for column in attributes(self.columns) {
                new.coltypes = pg_sys::lappend_oid(new.coltypes, column.atttypid);
                new.coltypmods = pg_sys::lappend_int(new.coltypmods, column.atttypmod);
                new.colcollations = pg_sys::lappend_oid(new.colcollations, column.attcollation);
            }
            *entry = new;
            let mut replaced = Replaced { number, depth: 0, table };
            compat::mutate_query(query, replace, (&raw mut replaced).cast())
        }
    }

    /// Where a query finds the rows.
    pub fn environment(&self) -> *mut pg_sys::QueryEnvironment {
        // SAFETY: within a transaction; the relation is zeroed, then its fields are set.
        unsafe {
            let relation = pg_sys::palloc0(size_of::<pg_sys::EphemeralNamedRelationData>());
            let relation = relation.cast::<pg_sys::EphemeralNamedRelationData>();
            ((*relation).md.name, (*relation).md.tupdesc) = (NAME.as_ptr().cast_mut(), self.columns);
            (*relation).reldata = self.rows.all().cast();
            let environment = pg_sys::create_queryEnv();
            pg_sys::register_ENR(environment, relation);
            environment
        }
    }

    pub fn end(self) {
        self.rows.end();
    }
}

/// The relation that is the table no more.
struct Replaced {
    number: i32,
    depth: u32,
    table: Rel,
}

/// A copy of an expression with columns in the place of that relation's system columns and whole rows.
#[pgrx::pg_guard]
unsafe extern "C-unwind" fn replace(node: *mut Node, context: *mut c_void) -> *mut Node {
    if node.is_null() {
        return node;
    }
    // SAFETY: the mutators pass valid nodes, and the context that they were given; new nodes are zeroed, then their fields are set.
    unsafe {
        let &mut Replaced { number, depth, table } = &mut *context.cast::<Replaced>();
        if (*node).type_ == NodeTag::T_Query {
            (*context.cast::<Replaced>()).depth += 1;
            let query = compat::mutate_query(node.cast(), replace, context);
            (*context.cast::<Replaced>()).depth -= 1;
            return query.cast();
        }
        let column = ((*node).type_ == NodeTag::T_Var).then(|| &*node.cast::<Var>());
        let Some(column) = column.filter(|c| c.varno == number && c.varlevelsup == depth && c.varattno <= 0) else {
            return compat::mutate_expression(node, replace, context);
        };
        let own = attributes(table.desc());
        if column.varattno < 0 {
            let behind = PLACE.iter().position(|(system, _)| *system == column.varattno).unwrap_or(PLACE.len());
            return pg_sys::makeVar(
                number,
                (own.len() + behind + 1) as i16,
                column.vartype,
                -1,
                column.varcollid,
                depth,
            )
            .cast();
        }
        let row = pg_sys::palloc0(size_of::<pg_sys::RowExpr>()).cast::<pg_sys::RowExpr>();
        (*row).xpr.type_ = NodeTag::T_RowExpr;
        ((*row).row_typeid, (*row).row_format) = (column.vartype, pg_sys::CoercionForm::COERCE_IMPLICIT_CAST);
        (*row).args = list(own.iter().map(|own| match own.attisdropped {
            true => pg_sys::makeNullConst(pg_sys::INT4OID, -1, pg_sys::InvalidOid).cast::<Node>(),
            false => pg_sys::makeVar(number, own.attnum, own.atttypid, own.atttypmod, own.attcollation, depth).cast(),
        }));
        row.cast()
    }
}
