//! Executor state and main loop of VectorWindow.

use super::frame::{Edge, Layout, Spans};
use super::function::Evaluator;
use super::spool::{Level, Spool};
use crate::execution::batch_node::Batch;
use crate::execution::shared_state::SharedState;
use crate::execution::vector_sort::operator::{Explain, Operator};
use crate::execution::vector_sort::storage::dense;
use crate::pg::error::OrochiError;
use orochi_kernels::order::OrderKey;
use std::rc::Rc;

pub struct Window {
    pub partition_keys: Vec<OrderKey>,
    pub order_keys: Vec<OrderKey>,
    pub functions: Vec<Box<dyn Evaluator>>,
    /// The start and the end of the frames, if a function uses them.
    pub edges: Option<[Edge; 2]>,
    /// How far ahead the ends of partitions must be known.
    pub lookahead: i64,
    /// The same for peer groups, if they are used.
    pub peer_lookahead: Option<i64>,
    pub spool: Spool,
    pub layout: Layout,
    /// The next row to return.
    pub position: i64,
}

impl Operator for Window {
    fn next(&mut self, _: Option<SharedState>) -> Result<Option<Batch>, OrochiError> {
        let Self { spool, layout, .. } = self;
        let Some(chunk) = spool.find(self.position)? else { return Ok(None) };
        self.position = chunk.end();
        let mut retained = chunk.end();
        layout.partitions.advance(spool, &chunk, Level::Partition, self.lookahead)?;
        if let Some(lookahead) = self.peer_lookahead {
            layout.peers.advance(spool, &chunk, Level::Peers, lookahead)?;
        }
        if let Some([start, end]) = &mut self.edges {
            let (starts, mut ends) = (start.positions(spool, &chunk, layout)?, end.positions(spool, &chunk, layout)?);
            ends.iter_mut().zip(&starts).for_each(|(end, start)| *end = *start.max(end));
            layout.frames = Spans { starts, ends };
            retained = retained.min(start.retained()).min(end.retained());
        }
        let mut columns = chunk.columns.clone();
        for function in &mut self.functions {
            columns.push(Rc::new(function.evaluate(spool, &chunk, layout)?));
            retained = retained.min(function.retained(&chunk, layout));
        }
        spool.release_before(retained);
        Ok(Some(dense(columns, chunk.len)))
    }

    fn reset(&mut self) {
        self.spool.reset();
        self.functions.iter_mut().for_each(|function| function.reset());
        self.edges.iter_mut().flatten().for_each(Edge::reset);
        (self.layout, self.position) = (Layout::default(), 0);
    }

    fn explain(&self, out: &Explain) {
        out.columns(c"Functions", &mut (self.spool.width()..).take(self.functions.len()).map(|column| (column, "")));
        out.keys(c"Partition Key", &self.partition_keys);
        out.keys(c"Order Key", &self.order_keys);
        out.usage(&self.spool.budget);
    }
}
