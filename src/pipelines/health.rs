//! What pipelines have to report to `orochi.health()`.

use super::as_superuser;
use super::stream::READING;
use super::target_ddl::RENAME_HINT;
use crate::monitor::health::{HealthRow, Status, findings};
use crate::pg::server;

/// Pipelines that should be running and are not. Only a caller with the owner's privileges sees the error.
const STOPPED: &str = "SELECT format('pipeline %s (%s)', v.pipeline_id, v.name),
        CASE v.status WHEN 'incomplete' THEN format('Required options are missing: %s.', array_to_string(v.missing, ', '))
            WHEN 'starting' THEN 'The pipeline has no worker.'
            ELSE concat(CASE v.status WHEN 'waiting' THEN 'The pipeline is waiting for its source' ELSE 'The pipeline is failing' END,
                CASE WHEN pg_has_role($caller::oid, p.owner, 'USAGE') THEN ': ' || rtrim(p.trouble, '.') ELSE ': ' || known.cause END, '.') END,
        CASE v.status WHEN 'incomplete' THEN 'Add them with orochi.alter_pipeline().'
            WHEN 'starting' THEN 'The worker restarts within seconds. If it does not, check the server log, and raise max_worker_processes if no slot is free.'
            ELSE coalesce(known.repair || ', or correct the options with orochi.alter_pipeline().',
                format('Fix the error in orochi.pipeline_status(%s). The pipeline retries automatically.', v.pipeline_id)) END
    FROM orochi.pipelines v JOIN orochi_internal.pipeline p USING (pipeline_id)
    LEFT JOIN (VALUES ('^(directory|file) /[^:]* does not exist', 'its path does not exist', 'Create or mount the missing path'),
        ('^could not read .*os error 13', 'its path is not readable', 'Give the server''s operating system user read access to the path'),
        ('^no broker is reachable', 'no broker is reachable', 'Start the Kafka broker and check the network and the credentials'),
        ('out of memory|pipeline_reader_memory_mb', 'it needs more memory', 'Raise the memory limit that orochi.pipeline_status() names'),
        ('^topic .* does not exist', 'its topic does not exist', 'Create the topic')) known (pattern, cause, repair) ON p.trouble ~ known.pattern
    WHERE v.status IN ('incomplete', 'waiting', 'failing') OR v.status = 'starting' AND p.wanted_at < clock_timestamp() - interval '5 seconds'
    ORDER BY v.pipeline_id";

/// Stalled workers. A worker reports its activity every second unless it is blocked.
const SILENT: &str = "SELECT format('pipeline %s (%s)', v.pipeline_id, v.name),
        CASE WHEN a.wait_event_type = 'Lock' THEN format('The worker has been waiting for a lock for %s s.', s.seconds)
            WHEN a.state <> 'active' THEN format('Worker process %s has sent no heartbeat for %s s.', v.pid, s.seconds)
            WHEN a.query = $reading THEN format('The worker has been waiting for its source for %s s.', s.seconds)
            ELSE format('The worker has been writing one batch for %s s.', s.seconds) END,
        CASE WHEN a.wait_event_type = 'Lock' THEN format('End the transactions that pg_blocking_pids(%s) lists.', v.pid)
            ELSE format('If process %s is stopped, resume it with kill -CONT %1$s. ', v.pid) || CASE
                WHEN a.state <> 'active' THEN 'Otherwise restart it with pg_terminate_backend().'
                WHEN a.query = $reading THEN 'Otherwise check that the broker, object store or file system responds.'
                ELSE 'Otherwise check the triggers and indexes of the target table.' END END
    FROM orochi.pipelines v JOIN pg_stat_activity a ON a.pid = v.pid
    CROSS JOIN LATERAL (SELECT extract(epoch FROM clock_timestamp() - a.state_change)::int AS seconds) s
    WHERE s.seconds >= 6 ORDER BY v.pipeline_id";

/// Pipelines that RENAME COLUMN, a drain or a restore has paused.
const RENAMED: &str =
    "SELECT format('pipeline %s (%s)', pipeline_id, name), format('The pipeline is paused because %s.', trouble),
        CASE WHEN trouble ^@ 'column' THEN $hint ELSE format('Check that its node can read the source, then call orochi.resume_pipeline(%s).', pipeline_id) END
    FROM orochi_internal.pipeline WHERE state = 'paused' AND pid IS NULL AND trouble IS NOT NULL ORDER BY pipeline_id";

/// Pipelines with rejected messages.
const REJECTED: &str = "SELECT format('pipeline %s (%s)', p.pipeline_id, p.name), 'The pipeline has dead letters.',
        'Fix the cause and call orochi.replay_dead_letters(), or delete them from orochi.pipeline_dead_letters.'
    FROM orochi_internal.pipeline p WHERE EXISTS (SELECT FROM orochi_internal.pipeline_dead_letter d WHERE d.pipeline_id = p.pipeline_id) ORDER BY p.pipeline_id";

/// Change streams with warnings. Only a caller with the owner's privileges sees them.
const WARNED: &str = "SELECT format('pipeline %s (%s)', p.pipeline_id, p.name),
        concat('The target may differ from the source', CASE WHEN pg_has_role($caller::oid, p.owner, 'USAGE') THEN ': ' || string_agg(w.message, '; ' ORDER BY w.subject) END, '.'),
        'Fix the cause and load the affected rows again. orochi.alter_pipeline() clears the warnings.'
    FROM orochi_internal.pipeline p JOIN orochi_internal.pipeline_warning w USING (pipeline_id)
    WHERE NOT starts_with(w.subject, 'match ') GROUP BY p.pipeline_id ORDER BY p.pipeline_id";

/// Adds a row for each pipeline that does not run though it should or is stuck, and for each with dead letters. Registered in `_PG_init`.
pub fn check(rows: &mut Vec<HealthRow>) {
    // Pipelines run on the primary, which reports them.
    if server::in_recovery() {
        return;
    }
    let silent = SILENT.replace("$reading", &format!("'{}'", READING.to_string_lossy()));
    let [stopped, warned] =
        [STOPPED, WARNED].map(|query| query.replace("$caller", &server::current_user().to_u32().to_string()));
    let renamed = RENAMED.replace("$hint", &pgrx::spi::quote_literal(RENAME_HINT));
    for (query, status) in
        [(stopped.as_str(), Status::Fail), (&renamed, Status::Fail), (&silent, Status::Fail), (REJECTED, Status::Warn)]
            .into_iter()
            .chain(super::catalog::has_change_state().then_some((warned.as_str(), Status::Warn)))
    {
        for [pipeline, detail, hint] in as_superuser(|| findings(query)) {
            rows.push(HealthRow::new("pipeline", status, detail).object(pipeline).hint(hint));
        }
    }
}
