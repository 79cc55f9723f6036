//! The transaction that makes delivery exactly-once: it holds the rows, the dead letters and the checkpoints of a batch.

use super::catalog::{self, Definition};
use super::coverage::Coverage;
use super::message::{Input, LoadError, Outcome, Scope};
use super::source::Trouble;
use super::transform::{self, Mapping, Transformed};
use super::write::ArrivalOrder;
use super::{dead_letters, warnings, write};
use crate::pg::LockMode;
use crate::pg::error::OrochiError;
use crate::pg::server::{self, worker};
use orochi_formats::Fields;
use std::rc::Rc;

/// Upserts hold row locks, and build version chains that cannot be pruned before they commit.
const MAX_UPSERT_MESSAGES: usize = 10_000;

pub struct Loader {
    pub pipeline: i64,
    pub definition: Definition,
    knows_dates: bool,
    /// The most messages per transaction. It halves when one fails and doubles when one succeeds.
    limit: usize,
}

pub struct Request<'a> {
    /// At least one.
    pub inputs: &'a [Input<'a>],
    /// The fields that their layouts were built for.
    pub fields: &'a Fields,
    /// A replayed message never makes the pipeline wait: it becomes a dead letter again.
    pub is_replay: bool,
}

pub enum Loaded<T> {
    /// This many messages are committed, together with what the caller has recorded for them.
    Committed(usize, T),
    /// The first message has an error of [`Scope::Origin`].
    Blocked(Trouble),
    /// The target's columns have changed.
    Stale,
}

/// Who is to blame if the transaction fails.
enum Suspect {
    Nobody,
    /// One of the first so many messages, with the error if it has been caught and classified already.
    Messages(usize, Option<Box<LoadError>>),
}

impl Loader {
    /// Needs a transaction.
    pub fn new(pipeline: i64, definition: Definition) -> Self {
        Self { pipeline, knows_dates: definition.knows_dates(), definition, limit: usize::MAX }
    }

    /// The fields that the target needs now.
    pub fn fields(&self) -> Rc<Fields> {
        let lock = LockMode::AccessShare;
        server::transaction(|| self.definition.with_mapping(lock, self.knows_dates, |mapping| mapping.fields.clone()))
    }

    /// Withdraws the reports of fields and columns that new options or columns have resolved.
    pub fn review_coverage(&self) {
        let review = |mapping: &Mapping| Coverage::default().store(self.pipeline, mapping);
        server::transaction(|| self.definition.with_mapping(LockMode::AccessShare, self.knows_dates, review));
    }

    /// Commits a prefix of the messages. `record` runs in the same transaction, with the outcome of each.
    pub fn load<T>(&mut self, request: &Request, record: impl Fn(&[Outcome]) -> T) -> Result<Loaded<T>, Trouble> {
        let (pipeline, first) = (self.pipeline, &request.inputs[0]);
        let orders_replays = self.definition.orders_replays();
        let read_order =
            || (orders_replays && catalog::has_change_state()).then(|| ArrivalOrder::read(pipeline, request.inputs));
        let finish = |outcomes: &[Outcome], order: Option<ArrivalOrder>| {
            dead_letters::store(pipeline, request.inputs, outcomes, order.as_ref());
            if let Some(order) = order {
                order.finish(outcomes);
            }
            Loaded::Committed(outcomes.len(), record(outcomes))
        };
        loop {
            let mut suspect = Suspect::Nobody;
            let inputs = &request.inputs[..request.inputs.len().min(self.limit)];
            let body = |mapping: &Mapping| {
                if *mapping.fields != *request.fields {
                    return Loaded::Stale;
                }
                let is_ordered = mapping.config.is_ordered && catalog::has_change_state();
                let policy = write::Policy {
                    pipeline,
                    is_ordered,
                    is_replay: request.is_replay,
                    on_truncate: mapping.config.on_truncate,
                    on_ambiguous_null: mapping.config.on_ambiguous_null,
                };
                let mut order = read_order();
                let applied = apply(mapping, inputs, policy, order.as_mut());
                let (outcomes, unblocked) = applied.unwrap_or_else(|(count, error)| {
                    suspect = Suspect::Messages(count, Some(error));
                    OrochiError::Internal("the batch is rolled back".into()).raise()
                });
                let loaded = finish(&outcomes, order);
                // Without stored order, a replay could overwrite a newer change.
                if is_ordered {
                    dead_letters::unblock(pipeline, unblocked);
                }
                // Deferred constraints are checked at commit.
                suspect = Suspect::Messages(outcomes.len(), None);
                loaded
            };
            let lock = LockMode::RowExclusive;
            let raised: Box<LoadError> = match worker::attempt(|| {
                server::transaction(|| self.definition.with_mapping(lock, self.knows_dates, body))
            }) {
                Ok(loaded) => {
                    self.limit = self.limit.saturating_mul(2);
                    return Ok(loaded);
                }
                Err(failure) => failure.into(),
            };
            let Suspect::Messages(count, caught) = suspect else { return Err(Trouble::failing(raised.to_string())) };
            let error = caught.unwrap_or(raised);
            match error.scope {
                Scope::Server => return Err(Trouble::failing(error.to_string())),
                _ if count > 1 => self.limit = count / 2,
                Scope::Origin if !request.is_replay => {
                    return Ok(Loaded::Blocked(Trouble::failing(first.locate(&error))));
                }
                Scope::Pipeline if !request.is_replay => return Err(Trouble::failing(first.locate(&error))),
                _ => return Ok(server::transaction(|| finish(&[Err(error)], read_order()))),
            }
        }
    }
}

/// The outcomes, and the positions of dead letters that can now be replayed.
type Applied = (Vec<Outcome>, Vec<i64>);

/// Transforms and writes a non-empty prefix of the messages. An error comes with the length of the prefix that contains its cause.
fn apply(
    mapping: &Mapping,
    inputs: &[Input],
    policy: write::Policy,
    mut order: Option<&mut ArrivalOrder>,
) -> Result<Applied, (usize, Box<LoadError>)> {
    let count = if mapping.config.is_upsert { inputs.len().min(MAX_UPSERT_MESSAGES) } else { inputs.len() };
    let Transformed { mut changes, mut outcomes, obstacle, warnings, unmatched } =
        transform::transform(mapping, &inputs[..count]);
    if let Some(error) = obstacle.filter(|error| outcomes.is_empty() || error.scope == Scope::Server) {
        return Err((1, error));
    }
    if policy.is_replay
        && let Some(order) = &mut order
    {
        changes = order.trim(&changes, &mut outcomes);
    }
    let unblocked = write::write(&changes, &mut outcomes, policy).map_err(|error| (outcomes.len(), error))?;
    if let Some(order) = order {
        order.record(&changes, &outcomes);
    }
    warnings::store(policy.pipeline, &warnings);
    let mut coverage = Coverage::default();
    coverage.add(unmatched, &changes, &outcomes);
    coverage.store(policy.pipeline, mapping);
    Ok((outcomes, unblocked))
}
