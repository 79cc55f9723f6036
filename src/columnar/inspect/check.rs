//! Verifies a whole table and reports corruption.

use super::foreign_pages::Mismatch;
use super::survey::{self, Survey, tolerating_damage};
use super::{index_check, orphans};
use crate::columnar::btree;
use crate::columnar::packed::Packed;
use crate::columnar::store::key::Item;
use crate::columnar::store::{Store, damage, metapage, row};
use crate::columnar::stripe::{self, CachePolicy, OpenStripe};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{LockMode, OpenRel, Rel, check_for_interrupts};
use orochi_encoding::{MAX_VECTOR_ROWS, Selection, StripeMeta};

/// Unreadable or inconsistent data.
pub struct Finding {
    pub stripe: Option<u32>,
    pub column: Option<String>,
    pub vector: Option<u32>,
    pub problem: String,
}

impl Finding {
    fn of_table(problem: String) -> Self {
        Self { stripe: None, column: None, vector: None, problem }
    }
}

/// Checks a table's files and packed indexes.
pub fn check(table: Rel, mismatch: Option<Mismatch>) -> Vec<Finding> {
    let mut findings = Vec::new();
    if matches!(mismatch, None | Some(Mismatch::HeapPages))
        && let Some(store) = Store::open(table)
    {
        findings = check_storage(&store);
        findings.extend(table.index_oids().into_iter().filter_map(|index| check_packed_index(table, index)));
    }
    if let Some(mismatch) = mismatch {
        damage::CORRUPTED.record(table.oid(), table.file(), mismatch.problem());
        findings.push(Finding::of_table(mismatch.problem().into()));
    }
    findings
}

fn check_packed_index(table: Rel, index: Oid) -> Option<Finding> {
    let index = OpenRel::index(index, LockMode::AccessShare);
    // A damaged metapage has its own finding.
    if !index.rel().is_ready_index() || tolerating_damage(|| btree::may_be_packed(table)) != Ok(true) {
        return None;
    }
    let failure = survey::catch_damage(|| btree::packed(index.rel()).inspect(Packed::verify)).err()?;
    let cause = failure.detail.unwrap_or(failure.message);
    Some(Finding::of_table(format!("index \"{}\" needs REINDEX: {cause}", index.rel().name())))
}

/// Checks the metapage, the storage relation, its index and all stripes, and updates the table's finding in `health()`.
fn check_storage(store: &Store) -> Vec<Finding> {
    let snapshot = survey::snapshot();
    // This also refuses an unknown format.
    let next_block = tolerating_damage(|| metapage::next_block(store.table()));
    let survey = Survey::take(store, snapshot.snap());
    let mut problems = survey.problems.clone();
    match next_block {
        Ok(end) if survey.last_row.is_some_and(|row| row.block() >= end) => {
            problems.push("the metapage is older than the table's rows".into())
        }
        other => problems.extend(other.err()),
    }
    problems.extend(index_check::problems(store, &survey, snapshot.snap()));
    problems.extend(incomplete_rows(store, &survey, snapshot.snap()));
    for blob in survey.orphans() {
        problems.push(orphans::problem(
            blob,
            orphans::rebuild_descriptor(store, &survey.repaired_pieces(store, blob)).as_ref(),
        ));
    }
    if let Some(first) = problems.first() {
        damage::record(store, first);
    }
    let mut findings = Vec::from_iter(problems.into_iter().map(Finding::of_table));
    for meta in &survey.stripes {
        check_for_interrupts();
        check_stripe(store, &survey, *meta, &mut findings);
    }
    if findings.is_empty() {
        damage::CORRUPTED.clear(store.table().oid());
    }
    findings
}

/// Reassembles the row store rows that have several fragments.
fn incomplete_rows(store: &Store, survey: &Survey, snapshot: Snap) -> impl Iterator<Item = String> {
    let tuples = survey.row_pages.iter().flat_map(move |block| survey::tuples(store, *block, snapshot));
    tuples.filter_map(move |stored| match (stored.item, stored.pinned.view()) {
        (Item::Row { row, part: 0 }, first) if row::part_count(first) > 1 => {
            tolerating_damage(|| row::with_image(store, row, first, |_| ()).or_raise()).err()
        }
        _ => None,
    })
}

/// Reads every part of a stripe.
fn check_stripe(store: &Store, survey: &Survey, meta: StripeMeta, findings: &mut Vec<Finding>) {
    let stripe = Some(meta.stripe_id);
    let mut found = |column: Option<usize>, vector: Option<usize>, error: OrochiError| {
        findings.push(Finding {
            stripe,
            column: column.map(|column| store.column_name(column)),
            vector: vector.map(|vector| vector as u32),
            problem: error.to_string(),
        });
    };
    if let Some(Err(error)) = meta.deleted.map(|blob| stripe::read_bitmap(store, &survey.pieces(blob), meta.row_count))
    {
        found(None, None, stripe::read_error(store, &meta, ", delete bitmap", error));
    }
    let open = match stripe::open_surveyed(store, meta, survey.pieces(meta.blob)) {
        Ok(open) => open,
        Err(error) => return found(None, None, error),
    };
    for vector in 0..open.footer().vector_count() {
        if let Err(error) = open.read_rows(store, vector) {
            found(None, Some(vector), error);
        }
    }
    for column in 0..open.footer().stored_columns().len() {
        let owner = Some(open.footer().owner(column));
        let directory = match open.directory(store, column) {
            Ok(directory) => directory,
            Err(error) => {
                found(owner, None, error);
                continue;
            }
        };
        if let Err(error) = open.check_filter(store, column) {
            found(owner, None, error);
        }
        if let Err(error) = open.statistics(store, column) {
            found(owner, None, error);
        }
        for vector in 0..directory.entries().len() {
            check_for_interrupts();
            if let Err(error) = read(store, &open, column, vector) {
                found(owner, Some(vector), error);
            }
        }
    }
}

fn read(store: &Store, stripe: &OpenStripe, column: usize, vector: usize) -> Result<(), OrochiError> {
    let found = stripe.vector(store, column, vector, CachePolicy::Bypass, None)?;
    let found = stripe.finish(store, column, found, &Selection::first(MAX_VECTOR_ROWS))?;
    let directory = stripe.directory(store, column)?;
    let zone = directory.entries().get(vector).and_then(|entry| entry.zone);
    let order = stripe.footer().stored_columns().get(column).map(|column| column.column_type.order);
    match order.is_none_or(|order| found.lies_within(order, zone)) {
        true => Ok(()),
        false => Err(OrochiError::Corrupted {
            relation: store.table().name(),
            what: format!(
                "stripe {}, column \"{}\": value is outside the zone map bounds",
                stripe.meta.stripe_id,
                store.column_name(stripe.footer().owner(column))
            ),
        }),
    }
}
