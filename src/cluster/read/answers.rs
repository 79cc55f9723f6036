//! The rows that other nodes have sent, kept until the scan ends.

use super::here::Here;
use super::locks::Locking;
use super::request::Request;
use super::states::{self, Form};
use super::{analyzed, late_locks};
use crate::cluster::connection;
use crate::cluster::connection::Shape;
use crate::cluster::map::NodeId;
use crate::cluster::snapshot::Point;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::exact::{ExactArrays, ExactText};
use crate::pg::libpq::Answer;
use crate::pg::memory::new_context;
use crate::pg::{compat, values};
use pgrx::IntoDatum;
use pgrx::pg_sys::{self, Datum, ItemPointerData, Oid, TupleDesc, Tuplestorestate};
use std::ffi::{CStr, CString};
use std::result::Result;

const MONEY: u32 = 790;
const MONEY_ARRAY: u32 = 791;

/// How a column's text becomes a value.
struct Input {
    /// From 0, in the rows of the table.
    place: usize,
    form: Form,
    kind: Oid,
    function: pg_sys::FmgrInfo,
    element: pg_sys::Oid,
    modifier: i32,
}

impl Input {
    /// # Safety
    /// Text must be of the column's type; the value is in the current memory context, here and below.
    unsafe fn read(&mut self, text: Option<&CStr>) -> Option<Datum> {
        let pointer = text.map_or(std::ptr::null_mut(), |text| text.as_ptr().cast_mut());
        let _exact = ExactArrays::begin();
        // SAFETY: the caller's promise. Domains check NULL as well.
        let value = unsafe { pg_sys::InputFunctionCall(&mut self.function, pointer, self.element, self.modifier) };
        text.is_some().then_some(value)
    }

    /// The state that a count and a sum make.
    ///
    /// # Safety
    /// As for [`Self::read`].
    unsafe fn read_state(&mut self, count: Option<&CStr>, sum: Option<&CStr>) -> Result<Option<Datum>, OrochiError> {
        // SAFETY: the caller's promise.
        unsafe {
            let sum = self.read(sum);
            self.state(count.and_then(|count| count.to_str().ok()?.parse().ok()), sum)
        }
    }

    /// # Safety
    /// The sum must be a numeric.
    unsafe fn state(&self, count: Option<i64>, sum: Option<Datum>) -> Result<Option<Datum>, OrochiError> {
        let Some(sum) = sum else { return Ok(None) };
        // SAFETY: the caller's promise; its bytes are copied.
        let sum = unsafe {
            pgrx::varlena_to_byte_slice(pg_sys::OidSendFunctionCall(pg_sys::F_NUMERIC_SEND.into(), sum).cast())
        };
        let state = count.and_then(|count| states::state(self.form, count, sum));
        Ok(state.ok_or_else(|| OrochiError::Internal("a node has sent a state that is none".into()))?.into_datum())
    }

    /// A value of this node. The text of a statement leaves out casts that go without saying, so it may be of another type.
    ///
    /// # Safety
    /// The value must be of type `kind`.
    unsafe fn convert(&mut self, value: Option<Datum>, kind: Oid) -> Option<Datum> {
        if kind == self.kind {
            return value;
        }
        let (mut function, mut varying, _exact) = (pg_sys::InvalidOid, false, ExactText::begin());
        // SAFETY: the caller's promise; an output function gives a terminated string.
        unsafe {
            pg_sys::getTypeOutputInfo(kind, &mut function, &mut varying);
            self.read(value.map(|value| CStr::from_ptr(pg_sys::OidOutputFunctionCall(function, value))))
        }
    }
}

/// What stands in a column that was not asked for, unless it may be null: expressions that JIT has compiled find later columns by trusting NOT NULL.
///
/// # Safety
/// Within a transaction; the value is in the current memory context.
unsafe fn filler(column: &pg_sys::FormData_pg_attribute) -> Option<Datum> {
    // SAFETY: the caller's promise.
    column.attnotnull.then(|| unsafe {
        match column.attlen {
            _ if column.attbyval => Datum::null(),
            -1 => Datum::from(pg_sys::cstring_to_text(c"".as_ptr())),
            length => Datum::from(pg_sys::palloc0(length.max(1) as usize)),
        }
    })
}

/// What nodes are asked.
pub struct Question<'a> {
    pub statement: &'a str,
    pub parameters: &'a [Option<CString>],
    /// The role that asks, unless it is the user.
    pub reader: Oid,
    /// The query's snapshots, if it has any.
    pub point: Option<&'a Point>,
    /// This node, and what it executes meanwhile.
    pub here: Option<(NodeId, &'a Here)>,
    /// There are few rows, and the same is asked again and again.
    pub is_small: bool,
    /// Nothing else needs a transaction for it.
    pub is_alone: bool,
    /// It locks rows, or has functions of users decide who sees them.
    pub may_write: bool,
    /// What nodes note of how they execute it, as PostgreSQL counts that; 0 for nothing.
    pub instruments: i32,
}

/// A table and who reads it, and the node and place of each row.
type Places = ((Oid, Oid), Vec<(u32, ItemPointerData)>);

/// Rows as the table has them; columns that were not asked for are null, or [`filler`]. More than `work_mem` of them go into a file.
pub struct Answers {
    rows: *mut Tuplestorestate,
    desc: TupleDesc,
    inputs: Vec<Input>,
    values: Vec<Datum>,
    nulls: Vec<bool>,
    /// The table and who reads it, and where each row lies, if they are yet to be locked.
    places: Option<Places>,
    /// How many rows were given.
    given: usize,
    /// The most rows that a node has sent.
    most: usize,
    /// How nodes have come by their rows, if that was asked for.
    explained: Vec<(NodeId, String)>,
}

impl Answers {
    /// Room for what a request gives.
    ///
    /// # Safety
    /// The current memory context must be the query's, and `desc` live as long.
    pub unsafe fn new(desc: TupleDesc, request: &Request) -> Result<Self, OrochiError> {
        // SAFETY: the caller's promise.
        unsafe {
            let attributes = compat::attributes(desc);
            let inputs = request.columns.iter().zip(&request.forms).map(|(column, form)| {
                let place = usize::try_from(*column - 1).unwrap_or(usize::MAX);
                let attribute = attributes.get(place).filter(|attribute| !attribute.attisdropped);
                let attribute = attribute.ok_or_else(|| OrochiError::Internal("a column is gone".into()))?;
                let (mut function, mut element) = (pg_sys::InvalidOid, pg_sys::InvalidOid);
                if [MONEY, MONEY_ARRAY].contains(&attribute.atttypid.to_u32()) {
                    return Err(OrochiError::Unsupported {
                        what: "columns of type money cannot be read from other nodes".into(),
                        hint: Some("Their text depends on the session's locale; use numeric."),
                    });
                }
                let kind = if *form == Form::Value { attribute.atttypid } else { pg_sys::NUMERICOID };
                pg_sys::getTypeInputInfo(kind, &mut function, &mut element);
                let mut input = Input {
                    place,
                    form: *form,
                    kind,
                    function: Default::default(),
                    element,
                    modifier: attribute.atttypmod,
                };
                pg_sys::fmgr_info(function, &mut input.function);
                Ok(input)
            });
            let inputs = inputs.collect::<Result<_, _>>()?;
            let rows = pg_sys::tuplestore_begin_heap(true, false, pg_sys::work_mem);
            let places =
                request.locking.is_some_and(Locking::is_late).then(|| ((request.table, request.reader), Vec::new()));
            let fillers = attributes.iter().map(|column| filler(column));
            let (values, nulls) = fillers.map(|value| (value.unwrap_or(Datum::null()), value.is_none())).unzip();
            Ok(Self { rows, desc, inputs, values, nulls, places, given: 0, most: 0, explained: Vec::new() })
        }
    }

    /// Asks the nodes at once, and takes in what they send.
    ///
    /// # Safety
    /// The query that asks must be running.
    pub unsafe fn fetch(
        &mut self,
        nodes: impl Iterator<Item = NodeId>,
        question: &Question,
    ) -> Result<(), OrochiError> {
        let Question { statement, parameters, reader, point, .. } = question;
        let connect = |node| match question.is_alone {
            true => connection::to_read(node, *reader),
            false => connection::to_as(node, *reader),
        };
        let links = nodes.map(connect).collect::<Result<Vec<_>, _>>()?;
        if let Some(point) = point {
            links.iter().try_for_each(|link| point.use_on(link))?;
        }
        if question.instruments != 0 {
            links.iter().try_for_each(|link| analyzed::ask_for(link, question.instruments))?;
        }
        // Types and conditions of users may query other nodes meanwhile.
        let replies = links.iter().map(|link| {
            if question.may_write {
                link.may_have_written.set(true);
            }
            match question.is_small {
                true => link.query_planned(statement, self.shape(), parameters),
                false => link.query_reading(statement, parameters),
            }
        });
        let replies = replies.collect::<Result<Vec<_>, _>>()?;
        // SAFETY: the caller's memory context frees this one.
        let row_memory = unsafe { new_context(pg_sys::CurrentMemoryContext, c"Orochi row of a node") };
        if let Some((me, here)) = question.here {
            // SAFETY: the caller's promise.
            let plan = unsafe { here.execute(question, &mut |row| self.keep_own(row, row_memory).or_raise())? };
            self.explained.extend(plan.map(|plan| (me, plan)));
        }
        for (reply, link) in replies.into_iter().zip(&links) {
            let mut count = 0;
            while let Some(answer) = reply.next()? {
                count += answer.rows();
                self.most = self.most.max(count);
                for row in 0..answer.rows() {
                    // SAFETY: the caller's promise.
                    unsafe { self.keep(&answer, row, link.node().id, row_memory)? };
                }
            }
        }
        if question.instruments != 0 {
            for link in &links {
                self.explained.push(analyzed::noted_by(link)?);
            }
        }
        Ok(())
    }

    /// The columns that nodes send.
    fn shape(&self) -> Shape {
        // SAFETY: the descriptor lives as long as this.
        let attributes = unsafe { compat::attributes(self.desc) };
        Shape::of(self.inputs.iter().map(|input| &attributes[input.place]))
    }

    /// Keeps a row of this node.
    ///
    /// # Safety
    /// `slot` must have a row of the request; nobody else may use `row_memory`, here and below.
    unsafe fn keep_own(
        &mut self,
        slot: *mut pg_sys::TupleTableSlot,
        row_memory: pg_sys::MemoryContext,
    ) -> Result<(), OrochiError> {
        // SAFETY: the caller's promise; the slot has a value for each attribute, and a count is a bigint.
        unsafe {
            let attributes = compat::attributes((*slot).tts_tupleDescriptor);
            values::fetch_columns(slot, attributes.len());
            let value = |column: usize| (!*(*slot).tts_isnull.add(column)).then(|| *(*slot).tts_values.add(column));
            self.keep_values(row_memory, |input, column| {
                let last = column + input.form.columns() - 1;
                let kind = attributes[last].atttypid;
                let found = input.convert(value(last), kind);
                match input.form {
                    Form::Value => Ok(found),
                    _ => input.state(value(column).map(|count| count.value() as i64), found),
                }
            })
        }
    }

    /// Keeps a row, each of whose values `read` makes of the column with a number.
    ///
    /// # Safety
    /// The values must be of the inputs' types.
    unsafe fn keep_values(
        &mut self,
        row_memory: pg_sys::MemoryContext,
        mut read: impl FnMut(&mut Input, usize) -> Result<Option<Datum>, OrochiError>,
    ) -> Result<(), OrochiError> {
        // SAFETY: the caller's promise; the store copies the row.
        unsafe {
            let before = pg_sys::MemoryContextSwitchTo(row_memory);
            let mut column = 0;
            for input in &mut self.inputs {
                let value = read(input, column)?;
                column += input.form.columns();
                self.nulls[input.place] = value.is_none();
                self.values[input.place] = value.unwrap_or(Datum::null());
            }
            pg_sys::tuplestore_putvalues(self.rows, self.desc, self.values.as_mut_ptr(), self.nulls.as_mut_ptr());
            pg_sys::MemoryContextSwitchTo(before);
            pg_sys::MemoryContextReset(row_memory);
        }
        Ok(())
    }

    /// Keeps a row of another node.
    ///
    /// # Safety
    /// As for [`Self::keep_own`].
    unsafe fn keep(
        &mut self,
        answer: &Answer,
        row: usize,
        node: NodeId,
        row_memory: pg_sys::MemoryContext,
    ) -> Result<(), OrochiError> {
        let columns = self.inputs.iter().map(|input| input.form.columns()).sum::<usize>();
        if answer.columns() != columns + if self.places.is_some() { 2 } else { 0 } {
            return Err(OrochiError::Internal("a node has sent other columns than it was asked for".into()));
        }
        // SAFETY: the functions are the columns' own; the store copies the row.
        unsafe {
            let before = pg_sys::MemoryContextSwitchTo(row_memory);
            if let Some((reader, places)) = &mut self.places {
                let [table, place] = [columns, columns + 1].map(|column| answer.value(row, column).unwrap_or_default());
                let input = pg_sys::Oid::from(pg_sys::F_TIDIN);
                let place = pg_sys::OidInputFunctionCall(input, place.as_ptr().cast_mut(), pg_sys::InvalidOid, -1);
                places.push((late_locks::number(node, table, *reader)?, *place.cast_mut_ptr::<ItemPointerData>()));
            }
            pg_sys::MemoryContextSwitchTo(before);
            self.keep_values(row_memory, |input, column| match input.form {
                Form::Value => Ok(input.read(answer.value(row, column))),
                _ => input.read_state(answer.value(row, column), answer.value(row, column + 1)),
            })
        }
    }

    /// Puts the next row into a slot for minimal tuples, or empties it.
    ///
    /// # Safety
    /// `slot` must be such a slot of the table's rows.
    pub unsafe fn next(&mut self, slot: *mut pg_sys::TupleTableSlot) {
        // SAFETY: the caller's promise.
        unsafe {
            pg_sys::tuplestore_gettupleslot(self.rows, true, false, slot);
            if let Some((table, place)) = self.places.as_ref().and_then(|(_, places)| places.get(self.given)) {
                ((*slot).tts_tableOid, (*slot).tts_tid) = (Oid::from(*table), *place);
            }
        }
        self.given += 1;
    }

    /// The most rows that any node has sent.
    pub fn most_of_a_node(&self) -> usize {
        self.most
    }

    /// How nodes have come by their rows, if that was asked for.
    pub fn explained(&self) -> &[(NodeId, String)] {
        &self.explained
    }

    /// Whether rows say where they lie.
    pub fn has_places(&self) -> bool {
        self.places.is_some()
    }

    /// Starts again at the first row.
    pub fn restart(&mut self) {
        self.given = 0;
        // SAFETY: the store is there as long as this.
        unsafe { pg_sys::tuplestore_rescan(self.rows) }
    }

    /// Frees the rows. Slots must not refer to them any more.
    pub fn end(self) {
        // SAFETY: as above, until now.
        unsafe { pg_sys::tuplestore_end(self.rows) }
    }
}
