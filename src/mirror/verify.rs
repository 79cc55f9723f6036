//! Compares targets with their sources by row counts and sums of row hashes, and finds the rows that differ.

use super::catalog::{Table, TableState};
use super::local::{self, join};
use super::requests::Request;
use super::schema::Column;
use super::session::{Session, report_activity};
use super::source::{Source, catalog};
use super::target::Target;
use super::{cutover, errors, sync};
use crate::pg::server;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

/// Rows are grouped by their hash, so that only a few groups have to be compared row by row.
const BUCKETS: u32 = 4096;
const MAX_SEARCHED_BUCKETS: usize = 6;
const MAX_SEARCHED_ROWS: u64 = 1_000_000;
const MAX_EXAMPLES: usize = 5;
const MAX_EXAMPLE_CHARS: usize = 100;

/// Its number, its row count and its sum of hashes.
type Bucket = (u32, u64, String);

pub fn serve(session: &mut Session, request: &Request) {
    if let Some(results) = at_snapshots(session, Some(request)) {
        request.attempt(|| {
            let summary = results.summary(session);
            server::transaction(|| request.complete(&[vec![summary], cutover::preview(session)].concat()))
        });
    }
}

/// Records in each table's `problem` how it differs. False if the request was answered with an error.
pub fn mark_differing(session: &mut Session, request: &Request) -> bool {
    at_snapshots(session, Some(request)).is_some()
}

/// A restore may have omitted rows. Has the next synchronization copy those tables again.
pub fn invalidate_differing(session: &mut Session) {
    at_snapshots(session, None);
    server::transaction(|| {
        for table in session.tables.iter_mut().filter(|table| table.is_mirrored() && table.problem.is_some()) {
            table.invalidate();
            table.save();
        }
        session.mirror.update("is_restored = false", &[]);
    });
    session.mirror.is_restored = false;
}

/// Compares each table at a snapshot, so the source's writers go on. `None` if the request was answered with an error.
fn at_snapshots(session: &mut Session, request: Option<&Request>) -> Option<Results> {
    let (mut results, mut snapshot) = (Results::default(), sync::to_snapshot(session));
    let mut synchronized = Instant::now();
    while let Some(index) = results.next_table(session) {
        let Session { control, mirror, tables, .. } = session;
        let table = &mut tables[index];
        if table.state != TableState::Ready {
            errors::schema_changed().raise();
        } else if synchronized.elapsed() > sync::MAX_SNAPSHOT_AGE || !catalog::is_unchanged(control, mirror, table) {
            (snapshot, synchronized) = (sync::to_snapshot(session), Instant::now());
            continue;
        }
        let read = |table: &Table| snapshot.read(control, mirror, table, |reader| compare(reader, table));
        match request {
            Some(request) => request.attempt(|| results.add(table, read))?,
            None => results.add(table, read),
        }
    }
    Some(results)
}

/// Compares all tables, which `locker` keeps from changing. Raises an error if any differs, and otherwise returns a summary.
pub fn locked(session: &mut Session, locker: &Source) -> String {
    let mut results = Results::default();
    while let Some(index) = results.next_table(session) {
        results.add(&mut session.tables[index], |table| compare(locker, table));
    }
    results.summary(session)
}

/// What [`compare`] has returned, by table ID.
#[derive(Default)]
struct Results(BTreeMap<i32, Result<u64, String>>);

impl Results {
    fn next_table(&self, session: &Session) -> Option<usize> {
        session.tables.iter().position(|table| table.is_mirrored() && !self.0.contains_key(&table.table_id))
    }

    fn add(&mut self, table: &mut Table, compare: impl FnOnce(&Table) -> Result<u64, String>) {
        server::transaction(|| {
            let result = compare(table);
            table.problem = result.clone().err();
            table.update("problem = $1, verified_at = now()", &[table.problem.as_deref().into()]);
            self.0.insert(table.table_id, result);
        });
    }

    fn summary(&self, session: &Session) -> String {
        let differences = join(self.0.values().filter_map(|result| result.clone().err()), "\n");
        if !differences.is_empty() {
            errors::differs(format!("mirror \"{}\" differs from its source", session.mirror.name), differences).raise();
        }
        format!(
            "all tables equal their source (tables: {}, rows: {})",
            self.0.len(),
            self.0.values().flatten().sum::<u64>()
        )
    }
}

/// The number of rows, or a description of the difference. `reader` must see the source at the mirror's position.
fn compare(reader: &Source, table: &Table) -> Result<u64, String> {
    report_activity(format!("verifying {}", table.source));
    let definition = &table.definition;
    let columns = join(definition.columns.iter().map(Column::sql), ", ");
    let key = if definition.key.is_empty() { columns.clone() } else { definition.sql_list(&definition.key) };
    Target::write(table, |target| {
        // OFFSET keeps the hash from being computed twice.
        let hashes = |from: &str, image: &str| {
            let hash = format!("('x' || left(md5({image}), 15))::bit(60)::bigint");
            format!(
                "(SELECT {hash} AS hash, ROW({key})::text AS key FROM {from} WHERE {} OFFSET 0) r",
                target.retained()
            )
        };
        let theirs = hashes(&definition.sql_source(), &format!("convert_to(ROW({columns})::text, 'UTF8')"));
        let ours = hashes(&target.sql, &format!("ROW({columns})::text"));
        let sums = |rows| {
            format!(
                "SELECT json_build_array(hash % {BUCKETS}, count(*), sum(hash)::text) FROM {rows} GROUP BY hash % {BUCKETS}"
            )
        };
        let [expected, found] =
            [reader.query(&sums(&theirs), &[]), local::query(&sums(&ours), &[])].map(BTreeSet::<Bucket>::from_iter);
        let [expected_rows, found_rows] =
            [&expected, &found].map(|buckets| buckets.iter().map(|bucket| bucket.1).sum::<u64>());
        if expected == found {
            return Ok(found_rows);
        }
        let mut total = 0;
        let searched = expected.symmetric_difference(&found).take(MAX_SEARCHED_BUCKETS).take_while(|bucket| {
            total += bucket.1;
            total <= MAX_SEARCHED_ROWS
        });
        let searched = join(searched.map(|bucket| bucket.0.to_string()), ",");
        let list = |rows| {
            format!(
                "SELECT json_build_array(left(key, {MAX_EXAMPLE_CHARS}), hash, count(*)) FROM {rows} WHERE hash % {BUCKETS} = ANY ('{{{searched}}}') GROUP BY key, hash"
            )
        };
        let examples = examples(reader.query(&list(&theirs), &[]), local::query(&list(&ours), &[]));
        Err(format!(
            "Table {} has {found_rows} rows, and its source has {expected_rows}. Differing rows include ({key}) = {examples}.",
            target.name
        ))
    })
}

/// Takes keys with their hashes and counts.
fn examples(expected: Vec<(String, i64, i64)>, found: Vec<(String, i64, i64)>) -> String {
    let mut balance = BTreeMap::new();
    for (rows, sign) in [(expected, 1), (found, -1)] {
        rows.into_iter().for_each(|(key, hash, count)| *balance.entry((key, hash)).or_insert(0) += sign * count);
    }
    let keys = BTreeSet::from_iter(balance.into_iter().filter(|(_, count)| *count != 0).map(|((key, _), _)| key));
    join(keys.into_iter().take(MAX_EXAMPLES), ", ")
}
