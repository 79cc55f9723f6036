//! The statement for other nodes that is about all rows of a table, or of a join.

use super::conditions::{Writer, table_name};
use super::lookups;
use super::request::{self, Request};
use super::spread::{Filter, Source, Spread};
use super::states::Form;
use super::whole_groups::WholeGroups;
use crate::pg::OpenRel;
use crate::pg::compat::{self, pointers};
use crate::pg::stack;
use pgrx::pg_sys::*;
use std::string::String;

/// What a statement is about.
pub struct Subject<'a> {
    root: *mut PlannerInfo,
    rel: *mut RelOptInfo,
    /// What is known of a join.
    join: Option<&'a Spread>,
    /// Writes what the statement says of the rows.
    pub writer: Writer,
}

/// A part of a statement.
enum Part {
    Text(String),
    Table(*mut RelOptInfo),
}

impl Subject<'_> {
    /// # Safety
    /// `rel` must have a path that asks other nodes, and `root` be planning it.
    pub unsafe fn new(root: *mut PlannerInfo, rel: *mut RelOptInfo) -> Option<Self> {
        // SAFETY: the caller's promise.
        unsafe {
            if (*rel).rtekind == RTEKind::RTE_RELATION {
                let entry = *(*root).simple_rte_array.add((*rel).relid as usize);
                // Nodes take samples before they do anything else.
                if !(*entry).tablesample.is_null() {
                    return None;
                }
                return Some(Self { root, rel, join: None, writer: Writer::new(root, rel, (*entry).relid) });
            }
            let join = Spread::known(rel)?;
            Some(Self { root, rel, join: Some(join), writer: Writer::joined(root, join.tables) })
        }
    }

    /// The request for rows of these columns, each of which takes a place in the node's rows, with what follows the conditions; and what its parameters stand for. None if other
    /// nodes cannot check all conditions.
    ///
    /// # Safety
    /// As for [`Self::new`].
    pub unsafe fn request(
        mut self,
        items: &[String],
        forms: Vec<Form>,
        end: &str,
    ) -> Option<(Request, Vec<*mut Node>)> {
        // SAFETY: the caller's promise.
        unsafe {
            let head = format!("SELECT {} FROM ", items.join(", "));
            let (pieces, table, group, key, reader);
            if let Some(join) = self.join {
                let mut parts = vec![Part::Text(head)];
                self.from(join, &mut parts)?;
                parts.push(Part::Text(end.into()));
                pieces = self.pieces(parts)?;
                (table, group, reader) = (join.table, join.group(), join.reader);
                key = (!join.demanded.is_null()).then_some(join.demanded);
            } else {
                let entry = *(*self.root).simple_rte_array.add((*self.rel).relid as usize);
                let open = OpenRel::table((*entry).relid, NoLock);
                let restrictions = pointers::<RestrictInfo>((*self.rel).baserestrictinfo);
                let filter = restrictions.iter().map(|condition| match (**condition).pseudoconstant {
                    true => None,
                    false => self.writer.write(self.rel, *condition),
                });
                let filter = request::filter(&filter.collect::<Option<Vec<_>>>()?);
                pieces = vec![format!("{head}{} AS ", open.rel().sql_name()), filter + end];
                (table, group, reader) =
                    ((*entry).relid, request::group((*entry).relid), compat::reader(self.rel, entry));
                key = lookups::demanded(&self.writer, open.rel(), self.rel, &restrictions);
            }
            let key = key.map(|key| eval_const_expressions(self.root, key));
            let request = Request {
                pieces,
                columns: (1..=items.len() as AttrNumber).collect(),
                forms,
                table,
                group,
                by_key: key.is_some(),
                is_for_all: false,
                is_small: key.is_some() || self.writer.repeats(),
                locking: None,
                limits: 0,
                reader,
            };
            Some((request, self.writer.parameters.into_iter().chain(key).collect()))
        }
    }

    /// Writes what FROM names and the conditions after it.
    ///
    /// # Safety
    /// As for [`Self::new`].
    unsafe fn from(&mut self, spread: &Spread, parts: &mut Vec<Part>) -> Option<()> {
        // SAFETY: the caller's promise.
        unsafe {
            self.source(&spread.source, parts)?;
            self.conditions(" WHERE ", &filters(spread.filters), parts)
        }
    }

    /// # Safety
    /// As above.
    unsafe fn source(&mut self, source: &Source, parts: &mut Vec<Part>) -> Option<()> {
        stack::check_depth();
        // SAFETY: the caller's promise; both sides live as long as the join.
        unsafe {
            match *source {
                Source::Table(rel) => parts.push(Part::Table(rel)),
                Source::Join { left, right, on, is_outer } => {
                    parts.push(Part::Text("(".into()));
                    self.source(&(*left).source, parts)?;
                    parts.push(Part::Text(if is_outer { " LEFT JOIN " } else { " JOIN " }.into()));
                    self.source(&(*right).source, parts)?;
                    parts.push(Part::Text(" ON true".into()));
                    self.conditions(" AND ", &filters(on), parts)?;
                    parts.push(Part::Text(")".into()));
                }
            }
            Some(())
        }
    }

    /// Writes conditions that all have to hold.
    ///
    /// # Safety
    /// As above.
    unsafe fn conditions(&mut self, first: &str, filters: &[Filter], parts: &mut Vec<Part>) -> Option<()> {
        // SAFETY: the caller's promise.
        unsafe {
            for (number, filter) in filters.iter().enumerate() {
                parts.push(Part::Text(if number == 0 { first } else { " AND " }.into()));
                match *filter {
                    Filter::Clause(clause) => parts.push(Part::Text(self.writer.write_expression(clause)?)),
                    Filter::Exists { rows, on, negated } => {
                        let exists = if negated { "NOT EXISTS (SELECT FROM " } else { "EXISTS (SELECT FROM " };
                        parts.push(Part::Text(exists.into()));
                        self.source(&(*rows).source, parts)?;
                        let all = [self::filters((*rows).filters), self::filters(on)].concat();
                        self.conditions(" WHERE ", &all, parts)?;
                        parts.push(Part::Text(")".into()));
                    }
                }
            }
            Some(())
        }
    }

    /// The text between the aliases of distributed tables. Each table is a subquery of the columns that are used.
    ///
    /// # Safety
    /// As above.
    unsafe fn pieces(&mut self, parts: Vec<Part>) -> Option<Vec<String>> {
        let mut pieces = vec![String::new()];
        let add = |text: &str, pieces: &mut Vec<String>| {
            if let Some(last) = pieces.last_mut() {
                *last += text;
            }
        };
        for part in parts {
            let rel = match part {
                Part::Text(text) => {
                    add(&text, &mut pieces);
                    continue;
                }
                Part::Table(rel) => rel,
            };
            // SAFETY: the caller's promise.
            unsafe {
                let number = (*rel).relid as i32;
                if let Some(groups) = WholeGroups::of_subquery(rel) {
                    let (request, mut parameters) =
                        groups.request(&groups.outputs(), std::mem::take(&mut self.writer.parameters))?;
                    parameters.truncate(parameters.len() - usize::from(request.by_key));
                    self.writer.parameters = parameters;
                    let mut inner = request.pieces.into_iter();
                    add(&format!("({}", inner.next()?), &mut pieces);
                    pieces.extend(inner);
                    add(&format!(") AS {}", table_name(number)), &mut pieces);
                    continue;
                }
                let entry = *(*self.root).simple_rte_array.add((*rel).relid as usize);
                let table = OpenRel::table((*entry).relid, NoLock);
                let columns = self.writer.columns.iter().filter(|(table, _)| *table == number);
                let columns: Vec<_> = columns.map(|(_, column)| table.rel().sql_column(*column)).collect();
                add(&format!("(SELECT {} FROM {}", columns.join(", "), table.rel().sql_name()), &mut pieces);
                if Spread::known(rel).is_some_and(|spread| !spread.is_whole()) {
                    add(" AS ", &mut pieces);
                    pieces.push(String::new());
                }
                let mut writer = Writer::new(self.root, rel, (*entry).relid);
                std::mem::swap(&mut writer.parameters, &mut self.writer.parameters);
                let conditions = pointers::<RestrictInfo>((*rel).baserestrictinfo);
                let conditions = conditions.into_iter().map(|condition| writer.write(rel, condition));
                let conditions = conditions.collect::<Option<Vec<_>>>()?;
                std::mem::swap(&mut writer.parameters, &mut self.writer.parameters);
                add(&format!("{}) AS {}", request::filter(&conditions), table_name(number)), &mut pieces);
            }
        }
        Some(pieces)
    }
}

/// # Safety
/// `list` must be a list of [`Filter`].
unsafe fn filters(list: *mut List) -> Vec<Filter> {
    // SAFETY: the caller's promise.
    unsafe { pointers::<Filter>(list).into_iter().map(|filter| *filter).collect() }
}
