//! Orders the nodes of a finished graph so that neighbours share a page, which reduces the pages that a search reads.

use super::graph::{Graph, Id, NONE};
use super::memory::Memory;

pub struct Placement {
    /// The nodes in the order in which they are stored.
    pub order: Vec<Id>,
    /// The position of each node in that order.
    pub positions: Vec<Id>,
}

/// Fills each page greedily with the node that most of its members link to. `poll` is called once per page.
pub fn place(graph: &Memory, per_page: usize, poll: impl Fn()) -> Placement {
    let nodes = graph.nodes() as usize;
    let (mut order, mut positions) = (Vec::with_capacity(nodes), vec![NONE; nodes]);
    let (mut votes, mut frontier, mut links) = (vec![0u16; nodes], Vec::<Id>::new(), Vec::new());
    // The upper layers come first.
    let mut seeds = (0..graph.nodes()).rev().filter(|id| !graph.is_deferred(*id));
    loop {
        let favourite = (0..frontier.len()).rev().max_by_key(|position| votes[frontier[*position] as usize]);
        let next = favourite.map(|position| frontier.swap_remove(position));
        let Some(id) = next.or_else(|| seeds.find(|id| positions[*id as usize] == NONE)) else { break };
        if order.len().is_multiple_of(per_page) {
            poll();
            frontier.drain(..).for_each(|id| votes[id as usize] = 0);
        }
        positions[id as usize] = order.len() as Id;
        order.push(id);
        graph.read_links(id, &mut links);
        for link in links.iter().copied().chain(graph.next_twin(id)).filter(|link| positions[*link as usize] == NONE) {
            frontier.extend((votes[link as usize] == 0).then_some(link));
            votes[link as usize] += 1;
        }
    }
    Placement { order, positions }
}
