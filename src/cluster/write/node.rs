//! The node at work: it stands where ModifyTable would.

use super::calls::{self, Allowed};
use super::constants::filled_in;
use super::direct::Direct;
use super::literal::{self, Rows};
use super::returned::{Returned, Sorter};
use super::run::{self, Order};
use super::shipment::{Batch, Shipment};
use super::target::{self, Target};
use super::text::Pieces;
use super::triggers::Triggers;
use super::{by_rows, checks, cursors, key, merge, moves, sent, text, views, with};
use crate::cluster::definition::Distribution;
use crate::cluster::deparse::operators;
use crate::cluster::map::NodeId;
use crate::execution::custom_node::{self, Methods};
use crate::pg::compat::{int_list, list, pointers};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::NodeRef;
use crate::pg::{Rel, error_fields, plan_tree, stack};
use pgrx::pg_sys::*;
use pgrx::{PgSqlErrorCode, pg_guard, pg_sys};
use std::ffi::CString;
use std::result::Result;
use std::string::String;

custom_node::named_node!(c"ClusterWrite", State);

static EXEC_METHODS: Methods<CustomExecMethods> = Methods(CustomExecMethods {
    CustomName: NAME.as_ptr(),
    BeginCustomScan: Some(begin),
    ExecCustomScan: Some(execute),
    EndCustomScan: Some(end),
    ReScanCustomScan: Some(rescan),
    ExplainCustomScan: Some(explain),
    ..custom_node::NO_METHODS
});

/// What the statement has returned, once it is done.
pub struct State {
    done: bool,
    returned: Option<Returned>,
}

#[pg_guard]
unsafe extern "C-unwind" fn create(_plan: *mut CustomScan) -> *mut pg_sys::Node {
    // SAFETY: core makes nodes in the memory of the query.
    unsafe { custom_node::create(&raw const EXEC_METHODS.0, Some(State { done: false, returned: None })).cast() }
}

/// What a plan of ours says besides what core knows.
struct Private {
    statement: *mut Query,
    /// The number of the table that is written to, among those of the whole plan.
    relation: u32,
    /// Which plans give the rows of the queries in WITH that write.
    places: Vec<i32>,
    /// Its [`Distribution`], as a text.
    label: *mut pg_sys::Node,
    /// What nodes get, if that is known: of an INSERT its [`Pieces`], of others a [`Direct`] statement.
    known: *mut List,
}

/// # Safety
/// `node` must have a plan of ours.
unsafe fn private(node: *mut CustomScanState) -> Result<Private, OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        let plan = (*node).ss.ps.plan.cast::<CustomScan>();
        let [statement, numbers, label, ref known @ ..] = pointers::<List>((*plan).custom_private)[..] else {
            return Err(OrochiError::Internal("a plan has no statement".into()));
        };
        let mut places = int_list(numbers);
        let relation = places.drain(..1).next().unwrap_or(0).cast_unsigned();
        let known = known.first().copied().unwrap_or(std::ptr::null_mut());
        Ok(Private { statement: statement.cast(), relation, places, label: label.cast(), known })
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, estate: *mut EState, flags: i32) {
    // SAFETY: core's arguments.
    unsafe {
        let child = (*(*node).ss.ps.plan).lefttree;
        if !child.is_null() {
            (*node).ss.ps.lefttree = ExecInitNode(child, estate, flags);
        }
        if !(*private(node).or_raise().statement).canSetTag {
            // A query of WITH is executed even if nobody asks for its rows.
            (*estate).es_auxmodifytables = lcons(node.cast(), (*estate).es_auxmodifytables);
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut TupleTableSlot {
    // SAFETY: core's arguments.
    error_fields::keep(|| unsafe {
        perform(node);
        state(node).returned.as_mut().map_or(std::ptr::null_mut(), Returned::next)
    })
}

/// Does what the statement says, once, after what comes before it in WITH.
///
/// # Safety
/// `node` must have begun.
unsafe fn perform(node: *mut CustomScanState) {
    stack::check_depth();
    // SAFETY: the caller's promise.
    unsafe {
        if std::mem::replace(&mut state(node).done, true) {
            return;
        }
        let estate = (*node).ss.ps.state;
        // The last one comes first.
        let inner = pointers::<PlanState>((*estate).es_auxmodifytables).into_iter().rev();
        for earlier in inner.take_while(|other| !std::ptr::eq(*other, node.cast())) {
            if let Some(earlier) = custom_node::with_methods(earlier, &raw const EXEC_METHODS.0) {
                perform(earlier);
            }
        }
        let private = private(node).or_raise();
        let Private { statement, relation, .. } = private;
        let triggers = Triggers::of(estate, relation, statement);
        triggers.before();
        let mut returned = None;
        let written = write(node, &private, &triggers, &mut returned).or_raise();
        state(node).returned = returned;
        triggers.after();
        if (*statement).canSetTag && (*(*estate).es_plannedstmt).canSetTag {
            (*estate).es_processed += written;
        }
    }
}

/// Does what the statement says on all nodes, and returns how many rows were written.
///
/// # Safety
/// `node` must have begun, and the rest be what its plan says.
unsafe fn write(
    node: *mut CustomScanState,
    &Private { statement, ref places, label, known, .. }: &Private,
    triggers: &Triggers,
    returned: &mut Option<Returned>,
) -> Result<u64, OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        let estate = (*node).ss.ps.state;
        let plan = (*node).ss.ps.plan.cast::<CustomScan>();
        let old = MemoryContextSwitchTo((*estate).es_query_cxt);
        if !(*plan).scan.plan.targetlist.is_null() {
            *returned = Some(Returned::new((*(*node).ss.ss_ScanTupleSlot).tts_tupleDescriptor));
        }
        if (*statement).commandType != CmdType::CMD_INSERT
            && let Some(direct) = Direct::decode(known)
        {
            let entry = list_nth((*statement).rtable, 0).cast::<RangeTblEntry>();
            let written = direct.execute(node, (*entry).relid, returned.as_ref())?;
            MemoryContextSwitchTo(old);
            return Ok(written);
        }
        let entry = list_nth((*statement).rtable, (*statement).resultRelation - 1).cast::<RangeTblEntry>();
        let table = target::open((*entry).relid);
        let distribution = Distribution::parse(&plan_tree::text(label)).ok();
        let mut target = Target::distributed(table.rel(), distribution)?.with_transition_tables(triggers.tables);
        let parameters = (*estate).es_param_list_info;
        let statement = match known.is_null() {
            true => {
                let statement = cursors::with_key(views::with_checks(statement), table.rel().oid(), parameters)?;
                filled_in(with_written_rows(estate, statement, places)?, parameters)
            }
            false => statement,
        };
        let mut for_nodes = Some(statement);
        let may_be_found_here = !matches!((*statement).commandType, CmdType::CMD_INSERT | CmdType::CMD_MERGE);
        let computed_there = if may_be_found_here { (*statement).returningList.cast() } else { statement.cast() };
        if known.is_null() && calls::needs_session(computed_there) {
            target.run_code_of_users();
        }
        if may_be_found_here {
            for_nodes = with_sent_rows(statement, table.rel().oid(), &target, parameters)?;
        } else if known.is_null() {
            calls::check(statement.cast(), table.rel().oid(), Allowed::Users.at_most(&target))?;
        }
        if target.is_reference() {
            run::lock(table.rel(), target.map.me, &target.nodes())?;
        }
        let Some(statement) = for_nodes else {
            let written = by_rows::change(statement, table.rel(), &target, parameters, returned.as_mut())?;
            MemoryContextSwitchTo(old);
            return Ok(written);
        };
        let written = match (*statement).commandType {
            CmdType::CMD_INSERT => {
                let text = (!known.is_null()).then(|| Pieces::decode(known).text(target.map.version));
                let text = text.map_or_else(|| text::insert(table.rel(), statement, target.map.version), Ok)?;
                insert(node, text, table.rel(), &target, returned.as_mut())?
            }
            CmdType::CMD_MERGE => {
                let texts = merge::texts(statement, table.rel().oid(), &target, parameters)?;
                execute_all(&texts, &target, returned.as_ref())?
            }
            CmdType::CMD_UPDATE if target.key().is_some_and(|key| !key::stays(statement, key)) => {
                moves::update(statement, &key::nodes(statement, &target), table.rel(), &target, returned.as_mut())?
            }
            _ => change(statement, &target, returned.as_ref())?,
        };
        MemoryContextSwitchTo(old);
        Ok(written)
    }
}

/// A copy of an UPDATE or DELETE that nodes can execute, with the rows that they lack; none if there is no such thing.
///
/// # Safety
/// `statement` must have its constants filled in.
unsafe fn with_sent_rows(
    statement: *mut Query,
    table: Oid,
    target: &Target,
    parameters: ParamListInfo,
) -> Result<Option<*mut Query>, OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        if !(*statement).cteList.is_null()
            || moves::needs_coordinator(statement, target)
            || checks::for_nodes(statement, table, Allowed::Random.at_most(target)).is_err()
        {
            return Ok(None);
        }
        let copy = copyObjectImpl(statement.cast()).cast::<Query>();
        match sent::along(copy, table, target, parameters) {
            Err(OrochiError::TooMuch { .. }) => Ok(None),
            sent => sent.map(|()| Some(copy)),
        }
    }
}

/// An UPDATE, DELETE or MERGE in which the rows stand that queries of WITH have written and return.
///
/// # Safety
/// `places` must say which plans of the running one are theirs.
unsafe fn with_written_rows(
    estate: *mut EState,
    statement: *mut Query,
    places: &[i32],
) -> Result<*mut Query, OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        if (*statement).cteList.is_null() {
            return Ok(statement);
        }
        let statement = copyObjectImpl(statement.cast()).cast::<Query>();
        let writes = |expression: &*mut CommonTableExpr| {
            (*(**expression).ctequery.cast::<Query>()).commandType != CmdType::CMD_SELECT
        };
        let (writing, others): (Vec<_>, Vec<_>) = pointers((*statement).cteList).into_iter().partition(writes);
        for (expression, place) in writing.into_iter().zip(places) {
            if (*expression).cterefcount > 0 {
                let rows = Rows::of_plan(list_nth((*estate).es_subplanstates, *place).cast())?;
                let rows = literal::select((*expression).ctecolnames, rows);
                with::put(statement, (*expression).ctename, rows);
            }
        }
        (*statement).cteList = list(others);
        Ok(statement)
    }
}

/// UPDATE and DELETE.
///
/// # Safety
/// `statement` must have its constants filled in.
unsafe fn change(statement: *mut Query, target: &Target, returned: Option<&Returned>) -> Result<u64, OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        let nodes = key::nodes(statement, target);
        let text = text::for_part(statement, target.map.version);
        let texts: Vec<_> = nodes.into_iter().map(|node| (node, text.clone())).collect();
        execute_all(&texts, target, returned)
    }
}

/// Has nodes execute a statement each.
///
/// # Safety
/// The statements must return the columns of `returned`.
pub unsafe fn execute_all(
    texts: &[(NodeId, String)],
    target: &Target,
    returned: Option<&Returned>,
) -> Result<u64, OrochiError> {
    // All nodes return the same rows of a reference table.
    let wanted = |node| !target.is_reference() || node == target.map.me;
    let rows = |node| returned.filter(|_| wanted(node)).map_or(std::ptr::null_mut(), Returned::all);
    let orders = texts.iter().map(|(node, statement)| Order {
        node: *node,
        statement,
        parameters: &[],
        rows: rows(*node),
        is_planned: false,
    });
    let orders: Vec<_> = orders.collect();
    // SAFETY: the caller's promise.
    total(&unsafe { run::write(target, &orders, returned)? }, target)
}

/// INSERT.
///
/// # Safety
/// `text` must insert rows into the table, and `node` give them.
unsafe fn insert(
    node: *mut CustomScanState,
    text: String,
    table: Rel,
    target: &Target,
    returned: Option<&mut Returned>,
) -> Result<u64, OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        let mut sender = Sender::new(text, table, target, returned);
        loop {
            let slot = ExecProcNode((*node).ss.ps.lefttree);
            if slot.is_null() || u32::from((*slot).tts_flags) & TTS_FLAG_EMPTY != 0 {
                return sender.finish();
            }
            sender.add(slot)?;
        }
    }
}

/// Sends rows to the nodes that are to insert them.
pub struct Sender<'a> {
    text: String,
    target: &'a Target,
    shipment: Shipment,
    returned: Option<&'a mut Returned>,
    written: u64,
}

impl<'a> Sender<'a> {
    /// # Safety
    /// `text` must be an INSERT into `table`, which returns the columns of `returned`.
    pub unsafe fn new(text: String, table: Rel, target: &'a Target, returned: Option<&'a mut Returned>) -> Self {
        Self { text, target, shipment: Shipment::new(table), returned, written: 0 }
    }

    /// Sends a row, with others.
    ///
    /// # Safety
    /// `slot` must hold a row of the table.
    pub unsafe fn add(&mut self, slot: *mut TupleTableSlot) -> Result<(), OrochiError> {
        // SAFETY: the caller's promise.
        let is_full = unsafe {
            crate::pg::values::fetch_columns(slot, (*(*slot).tts_tupleDescriptor).natts as usize);
            let columns = (*slot).tts_nvalid as usize;
            let values = std::slice::from_raw_parts((*slot).tts_values, columns);
            self.shipment.add(self.target, values, std::slice::from_raw_parts((*slot).tts_isnull, columns))
        };
        if is_full { self.flush() } else { Ok(()) }
    }

    /// Sends what waits, and returns how many rows were written.
    pub fn finish(mut self) -> Result<u64, OrochiError> {
        self.flush()?;
        Ok(self.written)
    }

    fn flush(&mut self) -> Result<(), OrochiError> {
        if let Some(batch) = self.shipment.take() {
            // SAFETY: `new` was promised that the text returns these columns.
            self.written += unsafe { send(&self.text, batch, self.target, self.returned.as_deref_mut())? };
        }
        Ok(())
    }
}

/// Has nodes insert the rows of a batch.
///
/// # Safety
/// `text` must return the columns of `returned`.
unsafe fn send(text: &str, batch: Batch, target: &Target, returned: Option<&mut Returned>) -> Result<u64, OrochiError> {
    let Batch { parts, order } = batch;
    let nodes: Vec<_> =
        if target.is_reference() { target.nodes() } else { parts.iter().map(|(node, _)| *node).collect() };
    let arrays: Vec<[Option<CString>; 1]> = parts.into_iter().map(|(_, array)| [Some(array)]).collect();
    // SAFETY: the caller's promise.
    unsafe {
        let sorter = returned.is_some().then(|| {
            let wanted = |node: &pg_sys::uint32| !target.is_reference() || *node == target.map.me;
            Sorter::new(nodes.iter().copied().filter(wanted))
        });
        let rows = |node| sorter.as_ref().map_or(std::ptr::null_mut(), |sorter| sorter.store(node));
        // All nodes get the same rows of a reference table.
        let array = |number: usize| arrays.get(number).or(arrays.first()).map_or(&[][..], |array| &array[..]);
        let orders = nodes.iter().enumerate();
        let orders = orders.map(|(number, node)| Order {
            node: *node,
            statement: text,
            parameters: array(number),
            rows: rows(*node),
            is_planned: true,
        });
        let counts = run::write(target, &orders.collect::<Vec<_>>(), returned.as_deref())?;
        if let (Some(sorter), Some(returned)) = (sorter, returned) {
            sorter.finish(&order, returned);
        }
        total(&counts, target)
    }
}

/// How many rows the statement has written, given how many each node has.
fn total(counts: &[u64], target: &Target) -> Result<u64, OrochiError> {
    if !target.is_reference() {
        return Ok(counts.iter().sum());
    }
    let first = counts.first().copied().unwrap_or(0);
    match counts.iter().all(|count| *count == first) {
        true => Ok(first),
        false => Err(OrochiError::NotDone {
            what: "nodes have different rows of a reference table".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_DATA_CORRUPTED,
            detail: format!("They would have written {counts:?} rows."),
            hint: None,
        }),
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(_node: *mut CustomScanState) {
    OrochiError::Internal("a statement that writes was started over".into()).raise();
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: core's arguments.
    unsafe {
        let child = (*node).ss.ps.lefttree;
        if !child.is_null() {
            ExecEndNode(child);
        }
        if let Some(returned) = state(node).returned.take() {
            returned.end();
        }
        custom_node::drop_state::<State>(node);
    }
}

/// Shows what nodes are asked; an INSERT shows where its rows come from, below.
#[pg_guard]
unsafe extern "C-unwind" fn explain(node: *mut CustomScanState, _ancestors: *mut List, out: *mut ExplainState) {
    // SAFETY: core's arguments; our plans have the statement, of which a copy is changed.
    unsafe {
        let plan = (*node).ss.ps.plan.cast::<CustomScan>();
        if let Some(statement) = pointers::<Query>((*plan).custom_private).first()
            && (**statement).commandType != CmdType::CMD_INSERT
        {
            let entry = list_nth((**statement).rtable, (**statement).resultRelation - 1).cast::<RangeTblEntry>();
            if checks::rows_are_there(*statement, (*entry).relid).is_err() {
                let why = c"here, for the statement needs rows of other nodes";
                return ExplainPropertyText(c"Rows Are Found".as_ptr(), why.as_ptr(), out);
            }
            if NodeRef::new(*statement).and_then(operators::unshippable).is_some() {
                let why = c"on the coordinator, because an implicit operator cannot be shipped";
                return ExplainPropertyText(c"Rows Are Found".as_ptr(), why.as_ptr(), out);
            }
            let text = text::for_part(copyObjectImpl((*statement).cast()).cast(), 0);
            let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
            let line = CString::new(line).unwrap_or_default();
            ExplainPropertyText(c"Statement".as_ptr(), line.as_ptr(), out);
        }
    }
}
