//! What pipelines have to report to `orochi.health()`.

use super::as_superuser;
use super::stream::READING;
use crate::monitor::health::{HealthRow, Status, findings};
use crate::pg::server;

/// Pipelines that should run and do not. Texts of errors are for their owners.
const STOPPED: &str = "SELECT format('pipeline %s (%s)', v.pipeline_id, v.name),
        CASE v.status WHEN 'incomplete' THEN format('It lacks options: %s.', array_to_string(v.missing, ', '))
            WHEN 'starting' THEN 'It has no process.' WHEN 'waiting' THEN 'It waits for its source.' ELSE 'It cannot go on.' END,
        CASE v.status WHEN 'incomplete' THEN 'Add them with orochi.alter_pipeline().'
            WHEN 'starting' THEN 'It is started again within seconds; the server log says why it has ended.' ELSE 'orochi.pipeline_status() says why.' END
    FROM orochi.pipelines v JOIN orochi_internal.pipeline p USING (pipeline_id)
    WHERE v.status IN ('incomplete', 'waiting', 'failing') OR v.status = 'starting' AND p.wanted_at < clock_timestamp() - interval '5 seconds'
    ORDER BY v.pipeline_id";

/// Processes that have shown nothing new for a while: they give a sign of life each second, unless a source, a lock or rows keep them.
const SILENT: &str = "SELECT format('pipeline %s (%s)', v.pipeline_id, v.name),
        CASE WHEN a.wait_event_type = 'Lock' THEN format('It has waited for a lock for %s s.', s.seconds)
            WHEN a.state <> 'active' THEN format('Its process %s has given no sign of life for %s s.', v.pid, s.seconds)
            WHEN a.query = $reading THEN format('It has waited for an answer of its source for %s s.', s.seconds)
            ELSE format('It has been writing the same rows for %s s.', s.seconds) END,
        CASE WHEN a.wait_event_type = 'Lock' THEN format('pg_blocking_pids(%s) has the sessions that hold it.', v.pid)
            ELSE format('If process %s is stopped, kill -CONT %1$s has it go on. ', v.pid) || CASE
                WHEN a.state <> 'active' THEN 'Else end it with pg_terminate_backend(); another one is started.'
                WHEN a.query = $reading THEN 'Else look whether its broker, object store or file system answers.'
                ELSE 'Else look at the triggers and indexes of its target.' END END
    FROM orochi.pipelines v JOIN pg_stat_activity a ON a.pid = v.pid
    CROSS JOIN LATERAL (SELECT extract(epoch FROM clock_timestamp() - a.state_change)::int AS seconds) s
    WHERE s.seconds >= 6 ORDER BY v.pipeline_id";

/// Those with messages that nobody has seen to.
const REJECTED: &str = "SELECT format('pipeline %s (%s)', p.pipeline_id, p.name), 'It has dead letters.',
        'Fix the cause and call orochi.replay_dead_letters(), or delete them from orochi.pipeline_dead_letters.'
    FROM orochi_internal.pipeline p WHERE EXISTS (SELECT FROM orochi_internal.pipeline_dead_letter d WHERE d.pipeline_id = p.pipeline_id) ORDER BY p.pipeline_id";

/// Adds a row for each pipeline that does not run though it should or is stuck, and for each with dead letters. Registered in `_PG_init`.
pub fn check(rows: &mut Vec<HealthRow>) {
    // Pipelines run on the primary, which tells of them.
    if server::in_recovery() {
        return;
    }
    let silent = SILENT.replace("$reading", &format!("'{}'", READING.to_string_lossy()));
    for (query, status) in [(STOPPED, Status::Fail), (&silent, Status::Fail), (REJECTED, Status::Warn)] {
        for [pipeline, detail, hint] in as_superuser(|| findings(query)) {
            rows.push(HealthRow::new("pipeline", status, detail).object(pipeline).hint(hint));
        }
    }
}
