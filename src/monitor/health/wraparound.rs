//! The health check `wraparound`: the counters whose exhaustion makes PostgreSQL refuse writes.

use super::{HealthRow, Status, report};

/// PostgreSQL's own warnings begin just above this age.
const FAIL_AGE: u32 = 2_100_000_000;
/// The segment files that hold 2^32 multixact members.
const MEMBER_SEGMENTS: f64 = 82_040.0;
/// Autovacuum starts to free members at one half, and freezes everything from this fraction on.
const MEMBERS_WARN_RATIO: f64 = 0.75;
const MEMBERS_FAIL_RATIO: f64 = 0.98;

/// An age up to the `freeze_max_age` setting is normal. PostgreSQL ignores a database whose DROP was interrupted.
const AGES: &str = "SELECT 'database ' || quote_ident(datname),
        format('The oldest unfrozen %s has age %s, which is %s%% of the wraparound limit at which writes stop.%s', kind, age, age / 21474836,
            CASE WHEN datname = current_database() THEN (SELECT format(' The oldest table is %s.', coalesce(owner.oid, c.oid)::regclass)
                FROM pg_class c LEFT JOIN pg_class owner ON owner.reltoastrelid = c.oid WHERE c.relkind IN ('r', 'm', 't') AND c.relfrozenxid <> '0'
                ORDER BY CASE kind WHEN 'transaction ID' THEN age(c.relfrozenxid) ELSE mxid_age(c.relminmxid) END DESC LIMIT 1) END),
        'Resolve any \"old snapshot\" finding, and look for autovacuum errors in the server log. Then connect to that database on the primary. Run: VACUUM;'
    FROM pg_database, LATERAL (VALUES ('transaction ID', age(datfrozenxid), 'autovacuum_freeze_max_age'),
        ('multixact ID', mxid_age(datminmxid), 'autovacuum_multixact_freeze_max_age')) a (kind, age, setting)
    WHERE datconnlimit <> -2 AND age > greatest(1000000000, current_setting(setting)::int + 50000000)";

/// The fraction of the multixact member space that is in use.
pub fn members_used_ratio() -> f64 {
    std::fs::read_dir("pg_multixact/members").map_or(0, Iterator::count) as f64 / MEMBER_SEGMENTS
}

pub(super) fn check(rows: &mut Vec<HealthRow>) {
    for (status, comparison) in [(Status::Fail, ">="), (Status::Warn, "<")] {
        rows.extend(report(
            "wraparound",
            status,
            &format!("{AGES} AND age {comparison} {FAIL_AGE} ORDER BY age DESC LIMIT 100"),
        ));
    }
    let used = members_used_ratio();
    if used >= MEMBERS_WARN_RATIO {
        let status = if used >= MEMBERS_FAIL_RATIO { Status::Fail } else { Status::Warn };
        let detail = format!(
            "{:.0}% of the multixact member space is in use. Shared row locks fail when it is full.",
            used * 100.0
        );
        let hint =
            "End long transactions, then run VACUUM (FREEZE) in the databases with the highest mxid_age(datminmxid).";
        rows.push(HealthRow::new("wraparound", status, detail).object("multixact members").hint(hint));
    }
}
