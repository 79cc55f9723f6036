//! The queue of shard moves. Raft records intents and results; the cutover transaction on the source decides.

use super::{MAX_SHARDS, Outcome, Refusal, State};
use crate::map::NodeId;
use crate::map::moves::{Ending, Move, MoveResult, Origin, Resharding, split_placements};
use serde::{Deserialize, Serialize};

const MAX_QUEUED: usize = 4096;
const MAX_HISTORY: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Queues all of the moves, or none.
    Enqueue {
        moves: Vec<Move>,
        at: i64,
    },
    /// Ends the running move. Only the source's current primary, at `epoch`, knows that no cutover can follow a failure.
    Finish {
        id: u64,
        epoch: u64,
        ending: Ending,
    },
    /// Removes the waiting moves, and asks the source to undo the running one.
    Cancel {
        at: i64,
    },
    SetDrained {
        node: NodeId,
        is_drained: bool,
    },
}

fn conflict<T>(detail: String) -> Result<T, Refusal> {
    Err(Refusal::Conflict { detail })
}

impl State {
    pub(super) fn change_moves(&mut self, change: &Change) -> Outcome {
        let result = match change {
            Change::Enqueue { moves, at } => self.enqueue(moves, *at),
            Change::Finish { id, epoch, ending } => self.finish_move(*id, *epoch, ending),
            Change::Cancel { at } => {
                self.cancel_moves(*at);
                Ok(())
            }
            Change::SetDrained { node, is_drained } => self.set_drained(*node, *is_drained),
        };
        result.map_or_else(Outcome::Refused, |()| Outcome::Done)
    }

    fn require_active(&self, node: NodeId) -> Result<(), Refusal> {
        self.active().any(|known| known.node.id == node).ok_or(Refusal::NoSuchNode { node })
    }

    fn enqueue(&mut self, moves: &[Move], at: i64) -> Result<(), Refusal> {
        let mut known = self.moves.queue.iter().chain(self.moves.history.iter().map(|(known, _)| known));
        if moves.first().is_none_or(|first| known.any(|known| known.batch == first.batch)) {
            return Ok(());
        }
        if self.moves.queue.len() + moves.len() > MAX_QUEUED {
            return Err(Refusal::TooMany { what: format!("at most {MAX_QUEUED} shard moves can be queued") });
        }
        let all = || self.moves.queue.iter().chain(moves);
        if all().count() > 1 && all().any(|queued| queued.resharding.is_some()) {
            return conflict("A concurrent distribution or shard split cannot be queued with other moves.".into());
        }
        for (index, Move { group, shard, source, target, resharding, .. }) in moves.iter().enumerate() {
            self.require_active(*target)?;
            if let Some(resharding) = resharding {
                self.place_new_group(group, resharding)?;
                continue;
            }
            if self.moves.drained.contains(target) {
                return conflict(format!("Node {target} is drained until orochi.undrain_node() is called."));
            }
            if self
                .moves
                .queue
                .iter()
                .chain(&moves[..index])
                .any(|other| other.shard == *shard && other.group == *group)
            {
                return conflict(format!("Shard {shard} of group \"{group}\" is already being moved."));
            }
            if source == target || self.groups.get(group).and_then(|nodes| nodes.get(*shard as usize)) != Some(source) {
                return conflict(format!("The placement of shard {shard} of group \"{group}\" has changed."));
            }
        }
        for new in moves {
            self.note_addition();
            let started_at = self.moves.queue.is_empty().then_some(at);
            self.moves.queue.push_back(Move { id: self.version, started_at, ..new.clone() });
        }
        Ok(())
    }

    fn place_new_group(&mut self, group: &str, resharding: &Resharding) -> Result<(), Refusal> {
        let Resharding { shards, origin, .. } = resharding;
        let Origin::Split { group: old } = origin else {
            return match self.create_shards(group, *shards) {
                Outcome::Refused(refusal) => Err(refusal),
                _ => Ok(()),
            };
        };
        let is_multiple =
            |nodes: &&Vec<NodeId>| *shards <= MAX_SHARDS && (*shards as usize).is_multiple_of(nodes.len());
        let Some(nodes) = self.groups.get(old).filter(is_multiple).map(|nodes| split_placements(nodes, *shards)) else {
            return conflict(format!("Group \"{old}\" cannot be split into {shards} shards."));
        };
        if *self.groups.entry(group.into()).or_insert_with(|| nodes.clone()) != nodes {
            return conflict(format!("Group \"{group}\" has been placed on other nodes."));
        }
        Ok(())
    }

    fn finish_move(&mut self, id: u64, epoch: u64, ending: &Ending) -> Result<(), Refusal> {
        let Some(running) = self.moves.running().filter(|running| running.id == id).cloned() else { return Ok(()) };
        let is_done = matches!(ending.result, MoveResult::Done { .. });
        if !is_done && self.active().any(|known| known.node.id == running.source && known.node.epoch != epoch) {
            return conflict(format!("Node {} has failed over.", running.source));
        }
        self.note_addition();
        if !is_done {
            self.cancel_waiting(ending.at, |other| other.batch == running.batch);
        } else if running.resharding.is_none()
            && let Some(node) =
                self.groups.get_mut(&running.group).and_then(|nodes| nodes.get_mut(running.shard as usize))
        {
            *node = running.target;
            self.moves.moved_at.insert(running.group.clone(), self.version);
        }
        self.moves.queue.pop_front();
        self.record_move(running, ending.clone());
        if let Some(next) = self.moves.queue.front_mut() {
            next.started_at = Some(ending.at);
        }
        Ok(())
    }

    fn cancel_moves(&mut self, at: i64) {
        if let Some(running) = self.moves.queue.front_mut() {
            running.is_cancelled = true;
            self.cancel_waiting(at, |_| true);
            self.note_addition();
        }
    }

    /// A move must be running.
    fn cancel_waiting(&mut self, at: i64, is_selected: impl Fn(&Move) -> bool) {
        for waiting in self.moves.queue.split_off(1) {
            match is_selected(&waiting) {
                true => self.record_move(waiting, Ending { at, result: MoveResult::Cancelled }),
                false => self.moves.queue.push_back(waiting),
            }
        }
    }

    fn record_move(&mut self, ended: Move, ending: Ending) {
        if self.moves.history.len() >= MAX_HISTORY {
            self.moves.history.pop_front();
        }
        self.moves.history.push_back((ended, ending));
    }

    fn set_drained(&mut self, node: NodeId, is_drained: bool) -> Result<(), Refusal> {
        self.require_active(node)?;
        if is_drained {
            self.check_can_leave(node)?;
        }
        if if is_drained { self.moves.drained.insert(node) } else { self.moves.drained.remove(&node) } {
            self.note_addition();
        }
        Ok(())
    }

    /// Whether a node can stop taking shards.
    pub(super) fn check_can_leave(&self, node: NodeId) -> Result<(), Refusal> {
        if self.moves.queue.iter().any(|queued| queued.target == node) {
            return conflict(format!("A shard is being moved to node {node}."));
        }
        if self.shard_takers().all(|other| other == node) {
            return conflict(format!("Node {node} is the only one that is not drained."));
        }
        Ok(())
    }

    /// The nodes that may get new shards.
    pub(super) fn shard_takers(&self) -> impl Iterator<Item = NodeId> {
        self.active().map(|known| known.node.id).filter(|node| !self.moves.drained.contains(node))
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use crate::state::Command;

    /// Two nodes, and two queued moves from the first to the second.
    fn moving() -> State {
        let mut state = State::default();
        state.apply(&Command::Found { database: "d".into(), host: "a".into(), port: 1 });
        state.apply(&Command::CreateShards { group: "g".into(), shards: 2 });
        state.apply(&Command::AddNode { host: "b".into(), port: 1 });
        state.apply(&Command::Activate { member: 2 });
        let moves = (0..2).map(|shard| Move { group: "g".into(), shard, source: 1, target: 2, ..Move::default() });
        let enqueue = Change::Enqueue { moves: moves.collect(), at: 0 };
        assert_eq!([state.change_moves(&enqueue), state.change_moves(&enqueue)], [Outcome::Done, Outcome::Done]);
        state
    }

    fn finish(state: &State, epoch: u64, result: MoveResult) -> Change {
        Change::Finish { id: state.moves.queue[0].id, epoch, ending: Ending { at: 1, result } }
    }

    #[test]
    fn a_committed_cutover_wins_over_cancelling() {
        let mut state = moving();
        let done = finish(&state, 0, MoveResult::Done { rows: None, pause_ms: None });
        for change in [&Change::Cancel { at: 0 }, &done, &done] {
            assert_eq!(state.change_moves(change), Outcome::Done);
        }
        assert_eq!(state.groups["g"], [2, 1]);
        assert_eq!((state.moves.queue.len(), state.moves.history.len()), (0, 2));
    }

    #[test]
    fn a_split_runs_alone_and_keeps_rows_on_their_nodes() {
        let mut state = moving();
        let resharding = Some(Resharding { table: "t".into(), shards: 4, origin: Origin::Split { group: "g".into() } });
        let split = Move { batch: 1, group: "h".into(), source: 1, target: 1, resharding, ..Move::default() };
        let (enqueue, done) =
            (Change::Enqueue { moves: vec![split], at: 0 }, MoveResult::Done { rows: None, pause_ms: None });
        assert_ne!(state.change_moves(&enqueue), Outcome::Done);
        state.change_moves(&finish(&state, 0, done.clone()));
        state.change_moves(&finish(&state, 0, MoveResult::Cancelled));
        assert_eq!(state.change_moves(&enqueue), Outcome::Done);
        state.change_moves(&finish(&state, 0, done));
        assert_eq!(state.groups["h"], [2, 1, 2, 1]);
    }

    #[test]
    fn only_the_current_primary_undoes_a_move() {
        let mut state = moving();
        state.nodes[0].node.epoch = 1;
        assert_ne!(state.change_moves(&finish(&state, 0, MoveResult::Cancelled)), Outcome::Done);
        assert_ne!(state.apply(&Command::RemoveNode { node: 2 }), Outcome::Done);
        assert_eq!(state.change_moves(&finish(&state, 1, MoveResult::Cancelled)), Outcome::Done);
        assert_eq!(state.apply(&Command::RemoveNode { node: 2 }), Outcome::Done);
    }
}
