//! Evaluates a function of columns by the cheapest means: once per dictionary entry, with a kernel, from the result cache, or in PostgreSQL.

use super::Stop;
use super::blend::blend;
use super::dictionary::Combinations;
use super::function::Function;
use super::kernels::numerics::unpacked;
use super::kernels::{Arguments, Kernel};
use super::native::{CompareAs, Native};
use super::result_cache::ResultCache;
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Kind};
use std::rc::Rc;

/// The ways to avoid calling PostgreSQL, in the order in which they are tried.
#[derive(Default)]
pub struct Shortcuts {
    /// A null argument makes the result NULL.
    pub is_strict: bool,
    pub native: Option<Native>,
    pub kernel: Option<Kernel>,
    /// The kernel reads packed numerics.
    pub accepts_packed: bool,
    /// Replaces an argument by one with the same result and fewer distinct values.
    pub coarsening: Option<(usize, Kernel)>,
    /// The function costs less than a cache lookup.
    pub is_cheap: bool,
    /// A kernel that costs more than a cache lookup.
    pub costly_kernel: Option<Kernel>,
}

pub struct Call {
    pub function: Function,
    pub shortcuts: Shortcuts,
    pub cache: ResultCache,
    pub argument_kinds: Vec<Kind>,
    pub kind: Kind,
}

impl Call {
    /// The results for `rows`. Numerics may be packed.
    pub fn evaluate(&mut self, columns: &[Rc<Column>], rows: &Selection, len: usize) -> Result<Rc<Column>, Stop> {
        if !rows.is_empty() && columns.iter().all(|column| column.same) {
            let result = unpacked(self.per_row(columns, &Selection::first(1), 1)?, self.kind)?;
            return Ok(Rc::new(Column { same: true, ..Rc::unwrap_or_clone(result) }));
        }
        let is_harmless =
            matches!(self.shortcuts.native, Some(Native::Compare(_, CompareAs::Content | CompareAs::Padded)));
        let Some(combinations) = Combinations::of(columns, rows, self.shortcuts.is_strict, is_harmless) else {
            return self.per_row(columns, rows, len);
        };
        let results = unpacked(self.per_row(&combinations.columns, &combinations.used, combinations.len)?, self.kind)?;
        Ok(Rc::new(combinations.expand(&results)))
    }

    fn per_row(&mut self, columns: &[Rc<Column>], rows: &Selection, len: usize) -> Result<Rc<Column>, Stop> {
        let (kind, Self { function, shortcuts, cache, argument_kinds, .. }) = (self.kind, self);
        let strict_arguments = columns.iter().filter(|_| shortcuts.is_strict);
        let nulls = strict_arguments.fold(Selection::none(), |nulls, column| nulls.or(&column.null_rows()));
        let rows = rows.and_not(&nulls);
        if rows.is_empty() {
            return blend(kind, &[], len);
        }
        if let Some(column) = shortcuts.native.and_then(|native| native.evaluate(columns, &rows, nulls, len)) {
            return Ok(Rc::new(column));
        }
        run_kernel(&mut shortcuts.kernel, Arguments::new(columns, &rows, len), kind, nulls, &mut |rows| {
            let columns = columns.iter().zip(&*argument_kinds).map(|(column, kind)| unpacked(column.clone(), *kind));
            let mut columns = columns.collect::<Result<Vec<_>, _>>()?;
            if let Some((index, coarsen)) = &mut shortcuts.coarsening
                && let Some(values) = coarsen(&Arguments::new(&columns, rows, len))
            {
                columns[*index] = Rc::new(Column { values, nulls: columns[*index].null_rows(), same: false });
            }
            let mut call = |rows: &Selection| function.call(&columns, kind, rows, len).map(Rc::new);
            let mut compute = |rows: &Selection| {
                run_kernel(&mut shortcuts.costly_kernel, Arguments::new(&columns, rows, len), kind, nulls, &mut call)
            };
            if shortcuts.is_cheap { compute(rows) } else { cache.evaluate(&columns, kind, rows, len, &mut compute) }
        })
    }
}

/// Computes the results of some rows.
pub type Compute<'a> = &'a mut dyn FnMut(&Selection) -> Result<Rc<Column>, Stop>;

/// Runs a kernel, and `fallback` for the rows that it declines.
fn run_kernel(
    kernel: &mut Option<Kernel>,
    arguments: Arguments<'_>,
    kind: Kind,
    nulls: Selection,
    fallback: Compute<'_>,
) -> Result<Rc<Column>, Stop> {
    let (rows, len) = (arguments.rows, arguments.len);
    let Some(values) = kernel.as_mut().and_then(|kernel| kernel(&arguments)) else { return fallback(rows) };
    let (declined, null_results) = arguments.finish();
    let column = Rc::new(Column { values, nulls: nulls.or(&null_results), same: false });
    if declined.is_empty() {
        return Ok(column);
    }
    blend(kind, &[(rows.and_not(&declined), unpacked(column, kind)?), (declined, fallback(&declined)?)], len)
}
