//! What is known of a relation whose rows other nodes can join: where they lie, and of what the statement for them is made.

use super::conditions::{self, Writer};
use super::whole_groups::WholeGroups;
use super::{lookups, planning};
use crate::cluster::definition::Distribution;
use crate::pg::Rel;
use crate::pg::compat::{self, list, pointers};
use pgrx::pg_sys::*;
use std::cell::Cell;
use std::ffi::{CStr, CString, c_char};

/// Tells ours from what others keep in the same place.
static MARK: u8 = 0;

/// Lives as long as the relation, whose `fdw_private` it is.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct Spread {
    pub mark: *const u8,
    pub rel: *mut RelOptInfo,
    /// The relation's rows that are on this node, with the ways to them. Null if other nodes cannot join the relation.
    pub local: *mut RelOptInfo,
    /// The colocation group; null if each node has all rows.
    pub group: *const c_char,
    /// Columns with the hash by which the rows are spread.
    pub keys: *mut List,
    /// The value that conditions demand of such a column, and its table.
    pub demanded: *mut Node,
    pub table: Oid,
    /// Whose rights the tables need.
    pub reader: Oid,
    /// No condition may be checked before those of this level, unless it tells nothing.
    pub security: Index,
    /// The tables whose columns can be seen.
    pub visible: Relids,
    /// All tables.
    pub tables: Relids,
    pub source: Source,
    /// What rows have to meet besides: a list of [`Filter`].
    pub filters: *mut List,
    /// Nodes would give more rows than there are: see [`super::padded`].
    pub is_padded: bool,
}

/// What FROM names.
#[derive(Clone, Copy)]
pub enum Source {
    Table(*mut RelOptInfo),
    /// Both sides, and conditions that join them: a list of [`Filter`].
    Join {
        left: *const Spread,
        right: *const Spread,
        on: *mut List,
        is_outer: bool,
    },
}

/// A condition on joined rows.
#[derive(Clone, Copy)]
pub enum Filter {
    Clause(*mut Node),
    /// There are rows for which these conditions hold, or none.
    Exists {
        rows: *const Spread,
        on: *mut List,
        negated: bool,
    },
}

thread_local! {
    /// This process has planned a join with a distributed table.
    static PLANNED: Cell<bool> = const { Cell::new(false) };
}

/// Whether there may be relations that nodes can join.
pub fn is_any() -> bool {
    PLANNED.get()
}

/// In the current memory context, where nothing of it is dropped.
///
/// # Safety
/// `T` must not need to be.
pub unsafe fn keep<T>(value: T) -> *mut T {
    // SAFETY: memory of that size.
    unsafe {
        let place = palloc(size_of::<T>()).cast::<T>();
        place.write(value);
        place
    }
}

impl Spread {
    /// Of a relation that other nodes cannot join.
    fn none() -> Self {
        let (list, relids) = (std::ptr::null_mut(), std::ptr::null_mut());
        Self {
            mark: &raw const MARK,
            rel: std::ptr::null_mut(),
            local: std::ptr::null_mut(),
            group: std::ptr::null(),
            keys: list,
            demanded: std::ptr::null_mut(),
            table: InvalidOid,
            reader: InvalidOid,
            security: Index::MAX,
            visible: relids,
            tables: relids,
            source: Source::Table(std::ptr::null_mut()),
            filters: list,
            is_padded: false,
        }
    }

    /// What is already known of a relation.
    ///
    /// # Safety
    /// `rel` must be a relation that is being planned, here and below.
    pub unsafe fn known<'a>(rel: *mut RelOptInfo) -> Option<&'a Self> {
        // SAFETY: the caller's promise; what has our mark is ours.
        unsafe {
            let known = (*rel).fdw_private.cast::<Self>();
            let is_ours =
                (*rel).fdwroutine.is_null() && !known.is_null() && std::ptr::eq((*known).mark, &raw const MARK);
            is_ours.then(|| &*known)
        }
    }

    /// The same, or what there is to find out of a table.
    ///
    /// # Safety
    /// `root` must be planning `rel`.
    pub unsafe fn of<'a>(root: *mut PlannerInfo, rel: *mut RelOptInfo) -> Option<&'a Self> {
        // SAFETY: the caller's promise. What is noted lives as long as the relation.
        unsafe {
            if Self::known(rel).is_none() {
                if !(*rel).fdw_private.is_null() || (*rel).reloptkind != RelOptKind::RELOPT_BASEREL {
                    return None;
                }
                let around = MemoryContextSwitchTo((*root).planner_cxt);
                let found = reference(root, rel).or_else(|| of_groups(root, rel)).unwrap_or_else(Self::none);
                (*rel).fdw_private = keep(found).cast();
                MemoryContextSwitchTo(around);
            }
            Self::known(rel).filter(|known| !known.local.is_null())
        }
    }

    /// Whether a clause of a join of these tables can be sent.
    ///
    /// # Safety
    /// `clause` must be one of the query that `root` is planning.
    pub unsafe fn allows(&self, root: *mut PlannerInfo, clause: *mut RestrictInfo) -> bool {
        // SAFETY: the caller's promise.
        unsafe {
            ((*clause).security_level <= self.security || (*clause).leakproof)
                && !(*clause).pseudoconstant
                && conditions::can_be_sent(root, (*clause).clause.cast(), self.visible)
        }
    }

    /// Gives a relation that is not PostgreSQL's own nothing to be joined by.
    ///
    /// # Safety
    /// As above.
    pub unsafe fn forbid(rel: *mut RelOptInfo) {
        // SAFETY: the caller's promise.
        unsafe { (*rel).fdw_private = keep(Self::none()).cast() }
    }

    /// Whether each node has all rows.
    pub fn is_whole(&self) -> bool {
        self.group.is_null()
    }

    /// The name of the colocation group.
    ///
    /// # Safety
    /// As above.
    pub unsafe fn group(&self) -> std::string::String {
        // SAFETY: the caller's promise; a string that lives as long.
        let name = unsafe { (!self.group.is_null()).then(|| CStr::from_ptr(self.group)) };
        name.unwrap_or_default().to_string_lossy().into_owned()
    }

    /// The part of the rows that is on this node, as far as that is known.
    ///
    /// # Safety
    /// The relation must still be planned, here and below.
    pub unsafe fn share(&self) -> f64 {
        // SAFETY: the caller's promise.
        unsafe { ((*self.local).rows / (*self.rel).rows.max(1.0)).min(1.0) }
    }

    /// Whether this node has none of the rows.
    ///
    /// # Safety
    /// As above.
    pub unsafe fn is_empty_here(&self) -> bool {
        // SAFETY: the caller's promise.
        unsafe { (*self.local).pathlist.is_null() || is_dummy_rel(self.local) }
    }
}

/// A copy of a relation, for rows that are on this node.
///
/// # Safety
/// As for [`Spread::known`].
pub unsafe fn copy(rel: *mut RelOptInfo) -> *mut RelOptInfo {
    // SAFETY: the caller's promise.
    unsafe {
        let copy = keep(std::ptr::read(rel));
        Spread::forbid(copy);
        copy
    }
}

/// Makes the relation that of its paths, as PostgreSQL expects.
///
/// # Safety
/// They must be those of a copy of it.
pub unsafe fn adopt_paths(rel: *mut RelOptInfo) {
    // SAFETY: the caller's promise.
    unsafe {
        let paths = [(*rel).pathlist, (*rel).partial_pathlist].map(|paths| pointers::<Path>(paths));
        paths.into_iter().flatten().for_each(|path| (*path).parent = rel);
    }
}

/// Notes what a distributed table's scan is of, whose relation still has the paths for the rows that are here.
///
/// # Safety
/// Arguments as core passes them to `set_rel_pathlist_hook`.
pub unsafe fn note(root: *mut PlannerInfo, rel: *mut RelOptInfo, entry: *mut RangeTblEntry, table: Rel, group: &str) {
    // SAFETY: the caller's promise.
    unsafe {
        let is_joined = bms_membership((*root).all_baserels) == BMS_Membership::BMS_MULTIPLE;
        let is_grouped = (*(*root).parse).hasAggs || !(*(*root).parse).groupClause.is_null();
        if !(is_joined || is_grouped) || !can_be_joined(root, rel) {
            return;
        }
        PLANNED.set(true);
        let local = copy(rel);
        if !(*local).pathlist.is_null() {
            adopt_paths(local);
            set_cheapest(local);
        }
        let key = crate::pg::partition::HashKey::of(table).map(|key| {
            let column = key.column();
            let (mut kind, mut modifier, mut collation) = (InvalidOid, -1, InvalidOid);
            get_atttypetypmodcoll((*entry).relid, column, &mut kind, &mut modifier, &mut collation);
            makeVar((*rel).relid as i32, column, kind, modifier, collation, 0)
        });
        let writer = Writer::new(root, rel, table.oid());
        let demanded = lookups::demanded(&writer, table, rel, &conditions::real((*rel).baserestrictinfo));
        let spread = Spread {
            local,
            group: pstrdup(CString::new(group).unwrap_or_default().as_ptr()),
            keys: list(key),
            demanded: demanded.unwrap_or(std::ptr::null_mut()),
            table: (*entry).relid,
            ..of_table(rel, entry)
        };
        (*rel).fdw_private = keep(spread).cast();
    }
}

/// What all tables have.
///
/// # Safety
/// As for [`note`].
unsafe fn of_table(rel: *mut RelOptInfo, entry: *mut RangeTblEntry) -> Spread {
    // SAFETY: the caller's promise.
    unsafe {
        Spread {
            rel,
            local: rel,
            reader: compat::reader(rel, entry),
            security: (*rel).baserestrict_min_security,
            visible: (*rel).relids,
            tables: (*rel).relids,
            source: Source::Table(rel),
            ..Spread::none()
        }
    }
}

/// Of a reference table.
///
/// # Safety
/// As for [`Spread::of`].
unsafe fn reference(root: *mut PlannerInfo, rel: *mut RelOptInfo) -> Option<Spread> {
    // SAFETY: the caller's promise; the table is locked.
    unsafe {
        let entry = *(*root).simple_rte_array.add((*rel).relid as usize);
        let is_table =
            (*entry).rtekind == RTEKind::RTE_RELATION && (*entry).relkind as u8 == RELKIND_RELATION && !(*entry).inh;
        let is_reference = is_table && matches!(Distribution::of((*entry).relid), Some(Distribution::Reference));
        (is_reference && can_be_joined(root, rel)).then(|| of_table(rel, entry))
    }
}

/// Of a subquery that groups by the distribution column.
///
/// # Safety
/// As for [`Spread::of`].
unsafe fn of_groups(root: *mut PlannerInfo, rel: *mut RelOptInfo) -> Option<Spread> {
    // SAFETY: the caller's promise; the subquery has been planned.
    unsafe {
        let entry = *(*root).simple_rte_array.add((*rel).relid as usize);
        let groups =
            WholeGroups::of_subquery(rel).filter(|_| !(*entry).security_barrier && can_be_joined(root, rel))?;
        let (rows, outputs) = (Spread::known(groups.input)?, groups.outputs());
        // The text of a column does not say that it was converted.
        if outputs.iter().any(|output| strip_implicit_coercions(*output) != *output) {
            return None;
        }
        groups.request(&outputs, Vec::new())?;
        let key = &*groups.spread_by;
        let keys = (1..).zip(outputs).filter(|(_, output)| equal(output.cast(), groups.spread_by.cast()));
        let keys =
            keys.map(|(column, _)| makeVar((*rel).relid as i32, column, key.vartype, key.vartypmod, key.varcollid, 0));
        // The path only says what a node's groups cost: such joins have no plan below them.
        let local = copy(rel);
        (*local).rows = clamp_row_est((*rel).rows * rows.share());
        let path = planning::custom_path(local, (*rel).reltarget, None, (*local).rows, planning::methods());
        ((*path).path.startup_cost, (*path).path.total_cost) = (groups.cost, groups.cost);
        ((*local).pathlist, (*local).partial_pathlist) = (list([path]), std::ptr::null_mut());
        set_cheapest(local);
        let filters = pointers::<RestrictInfo>((*rel).baserestrictinfo).into_iter();
        Some(Spread {
            local,
            group: rows.group,
            keys: list(keys),
            demanded: rows.demanded,
            table: rows.table,
            reader: rows.reader,
            filters: list(filters.map(|condition| keep(Filter::Clause((*condition).clause.cast())))),
            ..of_table(rel, entry)
        })
    }
}

/// The subqueries among the tables of a relation that nodes join.
///
/// # Safety
/// As for [`Spread::of`].
pub unsafe fn subqueries<'a>(root: *mut PlannerInfo, rel: *mut RelOptInfo) -> Vec<&'a WholeGroups> {
    // SAFETY: the caller's promise; each of the tables has a relation.
    unsafe {
        let tables = Spread::known(rel).map_or(std::ptr::null_mut(), |known| known.tables);
        let numbers = (1..(*root).simple_rel_array_size).filter(|number| bms_is_member(*number, tables));
        numbers.filter_map(|number| WholeGroups::of_subquery(find_base_rel(root, number))).collect()
    }
}

/// Has rights on the tables and views of those subqueries be checked, though the plan has no node for them. PostgreSQL does so for subqueries without rows.
///
/// # Safety
/// The plan of `rel` must be being made.
pub unsafe fn keep_tables_of_subqueries(root: *mut PlannerInfo, rel: *mut RelOptInfo) {
    // SAFETY: the caller's promise; the paths of the subqueries are of no use any more.
    unsafe {
        for groups in subqueries(root, rel) {
            mark_dummy_rel(fetch_upper_rel(groups.root, UpperRelationKind::UPPERREL_FINAL, std::ptr::null_mut()));
        }
    }
}

/// Whether other nodes can check all that the relation's rows have to meet.
///
/// # Safety
/// As for [`Spread::of`].
unsafe fn can_be_joined(root: *mut PlannerInfo, rel: *mut RelOptInfo) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        let is_plain = planning::only_reads(root) && (*(*root).parse).resultRelation != (*rel).relid as i32;
        let sends = |condition: &*mut RestrictInfo| {
            !(**condition).pseudoconstant
                && restriction_is_securely_promotable(*condition, rel)
                && conditions::can_be_sent(root, (**condition).clause.cast(), (*rel).relids)
        };
        is_plain
            && (*rel).reloptkind == RelOptKind::RELOPT_BASEREL
            && (**(*root).simple_rte_array.add((*rel).relid as usize)).tablesample.is_null()
            && (*rel).lateral_relids.is_null()
            && pointers::<RestrictInfo>((*rel).baserestrictinfo).iter().all(sends)
    }
}
