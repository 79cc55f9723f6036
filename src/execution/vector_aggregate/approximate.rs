//! The parts of approximate aggregates that need PostgreSQL: hashing the argument, and returning the result.

use crate::approx::call::{Output, SketchCall};
use crate::approx::hashing::{self, Hasher, Method};
use crate::execution::expression::Datums;
use crate::pg::error::OrRaise;
use crate::pg::node::{Ref, items};
use crate::pg::pg_sys::{Aggref, Datum};
use orochi_encoding::Selection;
use orochi_kernels::aggregate::Sketch;
use orochi_kernels::batch::{Column, Values};
use orochi_sketches::SketchKind;
use orochi_sketches::hash;
use pgrx::IntoDatum;
use std::rc::Rc;

pub struct Approximate {
    pub call: SketchCall,
    hasher: Option<Hasher>,
}

impl Approximate {
    /// `None` for other aggregates, and for invalid calls, whose errors the transition functions raise.
    pub fn of(aggref: Ref<Aggref>) -> Option<Self> {
        let call = SketchCall::of(aggref)?;
        let argument = items!(aggref.args, TargetEntry).next()?.value();
        let hasher = match call.kind {
            SketchKind::HyperLogLog { .. } => Some(Hasher::new(argument.result_type(), aggref.inputcollid).ok()?),
            SketchKind::Digest { .. } => None,
        };
        Some(Self { call, hasher })
    }

    /// The column that the sketch takes, for some of `len` rows.
    ///
    /// # Safety
    /// `argument` must have the type of the call's first argument.
    pub unsafe fn input(&self, argument: Rc<Column>, rows: &Selection, len: usize) -> Rc<Column> {
        let Some(hasher) = &self.hasher else { return argument };
        let rows = if argument.same { Selection::first(1) } else { *rows }.and_not(&argument.null_rows());
        let mut hashes = vec![0; len];
        match (hasher.method, &argument.values) {
            (Method::Integer(_), Values::Words(words)) => hash::hash_integers(words, &mut hashes),
            (Method::Float8, Values::Words(words)) => hash::hash_floats(words, &mut hashes),
            (Method::Bytes, Values::Bytes(bytes)) => {
                let contents = bytes.contents();
                let hash = |entry| hashing::bytes(contents.get(entry)).0 as i64;
                // A small dictionary's entries are hashed once.
                let mut cached = vec![None; if bytes.starts.len() < len { bytes.starts.len() } else { 0 }];
                for row in rows.iter() {
                    let entry = bytes.entry(row);
                    hashes[row] = *cached.get_mut(entry).unwrap_or(&mut None).get_or_insert_with(|| hash(entry));
                }
            }
            _ => {
                let values = Datums::new(&argument, &rows, len);
                // SAFETY: the hasher was made for the argument's type, and these rows are not null.
                rows.iter().for_each(|row| hashes[row] = unsafe { hasher.hash(values.get(row)) }.0 as i64);
            }
        }
        Rc::new(Column { values: Values::Words(hashes.into()), nulls: argument.nulls, same: argument.same })
    }

    /// The aggregate's result in the current memory context.
    pub fn result(&self, sketch: Option<Sketch>) -> Option<Datum> {
        match (&self.call.output, sketch) {
            (Output::Count, Some(Sketch::Distinct(mut distinct))) => distinct
                .count()
                .map_err(|error| crate::approx::invalid_value("hyperloglog", error))
                .or_raise()
                .into_datum(),
            (Output::Count, None) => 0i64.into_datum(),
            (Output::Percentile(fraction), Some(Sketch::Digest(mut digest))) => digest.quantile(*fraction).into_datum(),
            (Output::Percentiles(fractions), Some(Sketch::Digest(mut digest))) => {
                fractions.iter().map(|fraction| digest.quantile(*fraction)).collect::<Vec<_>>().into_datum()
            }
            (_, sketch) => sketch?.stored().into_datum(),
        }
    }
}
