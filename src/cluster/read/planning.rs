//! The path of a whole distributed table.

use super::conditions::{self, Writer};
use super::locks::{self, Locking};
use super::node;
use super::request::{self, Request};
use super::states::Form;
use super::{duplicates, estimate, first_rows, joins, late_locks, lookups, spread};
use crate::cluster::definition::Distribution;
use crate::cluster::place::{self, Wanted};
use crate::cluster::{map, part, snapshot};
use crate::execution::custom_node::Methods;
use crate::pg::compat::{self, list, pointers};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::{OpenRel, Rel};
use pgrx::pg_guard;
use pgrx::pg_sys::*;
use std::cell::Cell;
use std::ffi::CStr;
use std::result::Result;
use std::string::String;

static PATH_METHODS: Methods<CustomPathMethods> = Methods(CustomPathMethods {
    CustomName: node::NAME.as_ptr(),
    PlanCustomPath: Some(plan),
    ReparameterizeCustomPathByChild: None,
});

/// What it costs to ask other nodes, in units of `seq_page_cost`, and to get a row from them, in units of `cpu_tuple_cost`.
pub const ASKING_COST: f64 = 100.0;
/// The same for one of them and few rows, in units of `seq_page_cost`.
pub const KEY_COST: f64 = 10.0;
pub const ROW_COST: f64 = 10.0;
/// More rows of this node than these are passed on as they are found, and not kept while the others look for theirs.
const MANY_ROWS: f64 = 100_000.0;

/// By what the paths of such scans are known.
pub fn methods() -> *const CustomPathMethods {
    &raw const PATH_METHODS.0
}

/// Whether a query neither locks nor changes the rows that it reads: those are looked up again one by one.
///
/// # Safety
/// `root` must be planning it.
pub unsafe fn only_reads(root: *mut PlannerInfo) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        matches!((*(*root).parse).commandType, CmdType::CMD_SELECT | CmdType::CMD_INSERT) && (*root).rowMarks.is_null()
    }
}

/// Makes the mention of a distributed table mean the whole table, unless it asks for the part that is here. To be called for partitioned tables, when
/// PostgreSQL has made paths for what is here.
///
/// # Safety
/// Arguments as core passes them to `set_rel_pathlist_hook`.
#[pg_guard]
pub unsafe extern "C-unwind" fn set_rel_pathlist(
    root: *mut PlannerInfo,
    rel: *mut RelOptInfo,
    index: Index,
    entry: *mut RangeTblEntry,
) {
    // SAFETY: the caller's promise.
    unsafe {
        // What is wrong with the map concerns distributed tables only.
        let known = map::current();
        if matches!(known, Ok(None)) {
            return;
        }
        let Some(Distribution::Hash { group, .. }) = Distribution::of((*entry).relid) else { return };
        let Some(map) = known.or_raise() else { return };
        let name = CStr::from_ptr((*(*entry).eref).aliasname).to_string_lossy();
        if let Some(version) = part::version(&name) {
            snapshot::note_plan_of_part();
            return map.check_version(version).or_raise();
        }
        let is_target = (*(*root).parse).resultRelation == index as i32;
        if is_target || name.as_bytes() == part::HERE.to_bytes() || is_excluded(root, rel, entry) {
            return;
        }
        let table = OpenRel::table((*entry).relid, NoLock);
        check_columns(root, rel, entry).or_raise();
        let writer = Writer::new(root, rel, (*entry).relid);
        let key = lookups::demanded(&writer, table.rel(), rel, &conditions::real((*rel).baserestrictinfo));
        let holders = place::holders(&map, &group, constant(root, table.rel(), key, place::shards(&map, &group)));
        if holders.iter().all(|node| *node == map.me) {
            return;
        }
        if let Some(mark) = locks::mark(root, rel) {
            // It would be the table's own rows that are marked, if there are no partitions here.
            (*mark).isParent = true;
            if locks::locking(root, Some(mark), key.is_some()).is_some_and(Locking::is_late) {
                late_locks::keep_places(root, mark);
            }
        }
        generate_gather_paths(root, rel, false);
        spread::note(root, rel, entry, table.rel(), &group);
        let local = cheapest(rel);
        let places = map.groups.get(&group).map_or(&[][..], Vec::as_slice);
        let here = places.iter().filter(|place| **place == map.me).count();
        let parts = if here > 0 { places.len() as f64 / here as f64 } else { map.nodes.len() as f64 };
        estimate::estimate(root, rel, local, if key.is_some() { 1.0 } else { parts }, table.rel());
        let path = custom_path(rel, (*rel).reltarget, local, (*rel).rows, &raw const PATH_METHODS.0);
        if key.is_some() && !places.is_empty() {
            // One shard is read, here or elsewhere.
            let cost = local.map_or(0.0, |local| (*local).total_cost) / places.len() as f64;
            let elsewhere = (places.len() - here) as f64 / places.len() as f64;
            (*path).path.total_cost = cost + elsewhere * KEY_COST * seq_page_cost;
            (*path).path.startup_cost = (*path).path.startup_cost.min((*path).path.total_cost);
        } else {
            // Rows that other nodes cannot sort out come as well.
            let kept = conditions::real((*rel).baserestrictinfo).into_iter().filter(|condition| {
                let clause = (**condition).clause.cast();
                !restriction_is_securely_promotable(*condition, rel)
                    || !conditions::can_be_sent(root, clause, (*rel).relids)
            });
            let share = clauselist_selectivity(root, list(kept), 0, JoinType::JOIN_INNER, std::ptr::null_mut());
            let more = ((*rel).rows / share.max(1e-9)).min((*rel).tuples) - (*rel).rows;
            (*path).path.total_cost += more.max(0.0) * ROW_COST * cpu_tuple_cost;
        }
        (*path).path.param_info = get_baserel_parampathinfo(root, rel, (*rel).lateral_relids);
        let lookups = lookups::paths(root, rel, table.rel(), &lookups::Shares { here: here as f64, parts });
        (*rel).pathlist = list([path].into_iter().chain(lookups));
        (*rel).partial_pathlist = std::ptr::null_mut();
        (*rel).consider_parallel = false;
        // PostgreSQL would join and aggregate partition by partition, which are not all here.
        (*rel).consider_partitionwise_join = false;
        (*path).custom_private = list([(*rel).part_scheme]);
        (*rel).part_scheme = std::ptr::null_mut();
        IS_ANY.set(true);
    }
}

thread_local! {
    /// This process has planned a scan of ours.
    static IS_ANY: Cell<bool> = const { Cell::new(false) };
}

/// Lets scans of the partitions that are here leave out those that a parameter excludes. To be called when all paths of a query have been made.
///
/// # Safety
/// `root` must be a query that is being planned.
pub unsafe fn allow_pruning(root: *mut PlannerInfo) {
    if !IS_ANY.get() {
        return;
    }
    // SAFETY: the caller's promise; the array has as many relations, and null.
    unsafe {
        let relations = std::slice::from_raw_parts((*root).simple_rel_array, (*root).simple_rel_array_size as usize);
        for rel in relations.iter().filter(|rel| !rel.is_null()) {
            if let Some((_, path)) = scan(*rel)
                && let Some(scheme) = pointers::<PartitionSchemeData>((*path).custom_private).first()
            {
                (**rel).part_scheme = *scheme;
            }
        }
    }
}

/// What is wanted of a table if the value of its distribution column is known now.
///
/// # Safety
/// `key` must be an expression of the type that is hashed.
unsafe fn constant(root: *mut PlannerInfo, table: Rel, key: Option<*mut Node>, shards: usize) -> Wanted {
    let Some(key) = key else { return Wanted::All };
    // SAFETY: the caller's promise; the node has the type that its tag says.
    unsafe {
        let value = eval_const_expressions(root, key).cast::<Const>();
        match (*value).xpr.type_ {
            NodeTag::T_Const => Wanted::by_value(table, (!(*value).constisnull).then_some((*value).constvalue), shards),
            _ => Wanted::All,
        }
    }
}

/// Whether the relation has no rows on any node, because its conditions contradict each other. That there are no partitions here says nothing.
///
/// # Safety
/// As for [`set_rel_pathlist`].
unsafe fn is_excluded(root: *mut PlannerInfo, rel: *mut RelOptInfo, entry: *mut RangeTblEntry) -> bool {
    // SAFETY: the caller's promise; members of an append relation have an entry that says what they are.
    unsafe {
        if !is_dummy_rel(rel) {
            return false;
        }
        if (*rel).reloptkind == RelOptKind::RELOPT_OTHER_MEMBER_REL {
            let member = *(*root).append_rel_array.add((*rel).relid as usize);
            let parent = find_base_rel(root, (*member).parent_relid as i32);
            // Conditions that are false are not among those of a member that was left out for them.
            if !crate::pg::externs::apply_child_basequals(root, parent, rel, entry, member) {
                return true;
            }
        }
        relation_excluded_by_constraints(root, rel, entry)
    }
}

/// Refuses what cannot be had of rows on other nodes.
///
/// # Safety
/// As for [`set_rel_pathlist`].
unsafe fn check_columns(
    root: *mut PlannerInfo,
    rel: *mut RelOptInfo,
    entry: *mut RangeTblEntry,
) -> Result<(), OrochiError> {
    let refuse = |what: String, hint| Err(OrochiError::Unsupported { what, hint: Some(hint) });
    // SAFETY: the caller's promise.
    unsafe {
        if GetDatabaseEncoding() != pg_enc::PG_UTF8 as i32 {
            return refuse(
                "distributed tables can only be read in databases with encoding UTF8".into(),
                "Create the database with ENCODING 'UTF8' on every node.",
            );
        }
        let name = OpenRel::table((*entry).relid, NoLock).rel().name();
        if !(*entry).tablesample.is_null()
            && sample(root, rel, entry, &mut Writer::new(root, rel, (*entry).relid)).is_none()
        {
            return refuse(
                format!("rows of distributed table \"{name}\" cannot be chosen in this way"),
                "Use TABLESAMPLE with SYSTEM or BERNOULLI, and the same numbers for all rows.",
            );
        }
        let conditions = extract_actual_clauses((*rel).baserestrictinfo, false);
        let mut used = std::ptr::null_mut();
        pull_varattnos(conditions.cast(), (*rel).relid, &mut used);
        // A statement that marks rows has their place and table among its columns, for partitions that are here.
        if locks::mark(root, rel).is_none() {
            pull_varattnos((*(*rel).reltarget).exprs.cast(), (*rel).relid, &mut used);
        }
        let system = (FirstLowInvalidHeapAttributeNumber + 1..0)
            .any(|column| bms_is_member(column - FirstLowInvalidHeapAttributeNumber, used));
        match system {
            false => Ok(()),
            true => refuse(
                format!("system columns of distributed table \"{name}\" cannot be read"),
                "Rows of different nodes may have the same ctid; use the table's key.",
            ),
        }
    }
}

/// How a statement for other nodes takes a sample of a table. None if they cannot.
///
/// # Safety
/// As for [`set_rel_pathlist`]; `writer` must write for the relation.
unsafe fn sample(
    root: *mut PlannerInfo,
    rel: *mut RelOptInfo,
    entry: *mut RangeTblEntry,
    writer: &mut Writer,
) -> Option<String> {
    // SAFETY: the caller's promise.
    unsafe {
        let wanted = (*entry).tablesample;
        if wanted.is_null() {
            return Some(String::new());
        }
        let method = (*wanted).tsmhandler;
        if method.to_u32() >= FirstGenbkiObjectId
            || !conditions::can_be_sent(root, (*wanted).args.cast(), (*rel).relids)
        {
            return None;
        }
        let method = CStr::from_ptr(get_func_name(method)).to_string_lossy();
        let numbers = pointers::<Node>((*wanted).args).into_iter().map(|number| writer.write_expression(number));
        let numbers = numbers.collect::<Option<Vec<_>>>()?.join(", ");
        let seed = match (*wanted).repeatable.is_null() {
            true => String::new(),
            false => format!(" REPEATABLE ({})", writer.write_expression((*wanted).repeatable.cast())?),
        };
        Some(format!(" TABLESAMPLE pg_catalog.{method} ({numbers}){seed}"))
    }
}

/// The cheapest way to the rows that are here; none if there are no partitions to look at.
///
/// # Safety
/// As for [`set_rel_pathlist`].
unsafe fn cheapest(rel: *mut RelOptInfo) -> Option<*mut Path> {
    // SAFETY: the caller's promise.
    unsafe {
        if is_dummy_rel(rel) {
            return None;
        }
        let needs = |path: *mut Path| match (*path).param_info.is_null() {
            true => std::ptr::null_mut(),
            false => (*(*path).param_info).ppi_req_outer,
        };
        let usable = |path: &*mut Path| bms_equal(needs(*path), (*rel).lateral_relids);
        let paths = pointers::<Path>((*rel).pathlist).into_iter().filter(usable);
        paths.min_by(|a, b| (**a).total_cost.total_cmp(&(**b).total_cost))
    }
}

/// A path that gives rows of all nodes: those of a path for the ones that are here, and the others'.
///
/// # Safety
/// All must belong to the relation, which is being planned.
pub unsafe fn custom_path(
    rel: *mut RelOptInfo,
    target: *mut PathTarget,
    local: Option<*mut Path>,
    rows: f64,
    methods: *const CustomPathMethods,
) -> *mut CustomPath {
    // SAFETY: the caller's promise; the path is zeroed, then its fields are set.
    unsafe {
        let here = local.map_or(0.0, |local| (*local).rows);
        let path = palloc0(size_of::<CustomPath>()).cast::<CustomPath>();
        (*path).path.type_ = NodeTag::T_CustomPath;
        (*path).path.pathtype = NodeTag::T_CustomScan;
        (*path).path.parent = rel;
        (*path).path.pathtarget = target;
        (*path).path.rows = rows;
        (*path).path.startup_cost = local.map_or(0.0, |local| (*local).startup_cost);
        let elsewhere = ASKING_COST * seq_page_cost + (rows - here).max(1.0) * ROW_COST * cpu_tuple_cost;
        (*path).path.total_cost = local.map_or(0.0, |local| (*local).total_cost) + elsewhere;
        (*path).custom_paths = list(local);
        (*path).methods = methods;
        path
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn plan(
    root: *mut PlannerInfo,
    rel: *mut RelOptInfo,
    path: *mut CustomPath,
    targets: *mut List,
    clauses: *mut List,
    plans: *mut List,
) -> *mut Plan {
    // SAFETY: core's arguments; the node is zeroed, then its fields are set.
    unsafe {
        let entry = *(*root).simple_rte_array.add((*rel).relid as usize);
        let table = OpenRel::table((*entry).relid, NoLock);
        let needs = (*path).path.param_info.as_ref().filter(|_| (*rel).lateral_relids.is_null());
        let outer = needs.map_or(std::ptr::null_mut(), |needs| needs.ppi_req_outer);
        let mut writer = Writer::new(root, rel, (*entry).relid).with_outer(outer);
        let sample = sample(root, rel, entry, &mut writer).unwrap_or_default();
        let (mut sent, mut kept) = (Vec::new(), std::ptr::null_mut());
        for condition in conditions::real(clauses) {
            match writer.write(rel, condition) {
                Some(text) => sent.push(text),
                None => kept = lappend(kept, (*condition).clause.cast()),
            }
        }
        let key = lookups::demanded(&writer, table.rel(), rel, &conditions::real(clauses));
        let mark = locks::mark(root, rel).filter(|mark| locks::is_lock(*mark));
        let locking = locks::locking(root, mark, key.is_some());
        if locking == Some(Locking::AtOnce) && !kept.is_null() {
            OrochiError::Unsupported {
                what: format!("cannot lock rows of distributed table \"{}\" by these conditions", table.rel().name()),
                hint: Some("Other nodes check only PostgreSQL's own immutable functions and operators."),
            }
            .raise();
        }
        let (mut end, most) = match (locking, mark) {
            (Some(Locking::AtOnce), Some(mark)) => (locks::clause(mark), Vec::new()),
            _ if !kept.is_null() => (String::new(), Vec::new()),
            _ => first_rows::clause(root, rel, mark, &mut writer)
                .map_or_else(Default::default, |end| (end.text, end.most)),
        };
        let natts = (*table.rel().desc()).natts;
        let wanted = crate::pg::named_columns::wanted_columns([targets, kept], (*rel).relid, natts);
        let attributes = crate::pg::compat::attributes(table.rel().desc());
        let columns = (1..).zip(wanted.iter().zip(attributes));
        let columns: Vec<AttrNumber> = columns
            .filter(|(_, (wanted, attribute))| **wanted && !attribute.attisdropped)
            .map(|(number, _)| number)
            .collect();
        let mut names: Vec<_> = columns.iter().map(|column| table.rel().sql_column(*column)).collect();
        if locking.is_some_and(Locking::is_late) {
            names.extend(["tableoid::pg_catalog.regclass".into(), "ctid".into()]);
        }
        let is_small = key.is_some() || writer.repeats();
        let is_plain = only_reads(root) && kept.is_null() && sample.is_empty() && !first_rows::may_stop_early(root);
        if is_plain && !is_small && end.is_empty() {
            let column = |number: &AttrNumber| {
                let like = &attributes[*number as usize - 1];
                makeVar((*rel).relid as i32, *number, like.atttypid, like.atttypmod, like.attcollation, 0).cast()
            };
            end = duplicates::clause(root, rel, &columns.iter().map(column).collect::<Vec<_>>()).unwrap_or_default();
        }
        let is_search = !is_small && !sent.is_empty() && (*rel).rows < MANY_ROWS;
        let is_for_all = is_plain && (is_search || !end.is_empty());
        let plans = if is_for_all { std::ptr::null_mut() } else { plans };
        let key = key.map(|key| eval_const_expressions(root, key));
        let request = Request {
            pieces: vec![
                format!("SELECT {} FROM {} AS ", names.join(", "), table.rel().sql_name()),
                sample + &request::filter(&sent) + &end,
            ],
            forms: vec![Form::Value; columns.len()],
            columns,
            table: (*entry).relid,
            group: request::group((*entry).relid),
            by_key: key.is_some(),
            is_for_all,
            is_small,
            locking,
            limits: most.len(),
            reader: compat::reader(rel, entry),
        };
        let scan =
            custom_scan(targets, plans, request.encode(), list(writer.parameters.into_iter().chain(most).chain(key)));
        (*scan).scan.plan.qual = kept;
        (*scan).scan.scanrelid = (*rel).relid;
        scan.cast()
    }
}

/// The plan node of a request.
///
/// # Safety
/// The lists must be those of a plan that is being made.
pub unsafe fn custom_scan(
    targets: *mut List,
    plans: *mut List,
    request: *mut List,
    parameters: *mut List,
) -> *mut CustomScan {
    // SAFETY: the node is zeroed, then its fields are set.
    unsafe {
        snapshot::note_plan();
        let scan = palloc0(size_of::<CustomScan>()).cast::<CustomScan>();
        (*scan).scan.plan.type_ = NodeTag::T_CustomScan;
        (*scan).scan.plan.targetlist = targets;
        (*scan).custom_plans = plans;
        (*scan).custom_exprs = parameters;
        (*scan).custom_private = request;
        (*scan).methods = &raw const node::SCAN_METHODS.0;
        scan
    }
}

/// The scan of a whole distributed table, or of a join of such, among a relation's paths, and the path that it is part of.
///
/// # Safety
/// `rel` must be a relation whose paths are there.
pub unsafe fn scan(rel: *mut RelOptInfo) -> Option<(*mut Path, *mut CustomPath)> {
    // SAFETY: the caller's promise; each path has the type that its tag says.
    unsafe {
        let kinds = [RelOptKind::RELOPT_BASEREL, RelOptKind::RELOPT_JOINREL];
        if !kinds.contains(&(*rel).reloptkind) || !(*rel).lateral_relids.is_null() {
            return None;
        }
        pointers::<Path>((*rel).pathlist).into_iter().find_map(|path| {
            let below = match (*path).type_ {
                NodeTag::T_ProjectionPath => (*path.cast::<ProjectionPath>()).subpath,
                _ => path,
            };
            let found = below.cast::<CustomPath>();
            let is_scan = (*below).type_ == NodeTag::T_CustomPath
                && [&raw const PATH_METHODS.0, joins::methods()].contains(&(*found).methods);
            is_scan.then_some((path, found))
        })
    }
}
