-- Subscriptions that apply nothing. A failing worker is restarted again and again, so a new one proves no progress.
SELECT format('subscription "%s"', s.subname), detail, hint, is_failure
FROM pg_subscription s JOIN pg_stat_subscription_stats e ON e.subid = s.oid,
    LATERAL (SELECT bool_or(w.relid IS NULL), bool_or(w.relid IS NULL AND is_settled), array_agg(w.relid) FILTER (WHERE is_settled)
        FROM pg_stat_subscription w JOIN pg_stat_activity a USING (pid), LATERAL (SELECT a.backend_start < clock_timestamp() - interval '5 s') age (is_settled)
        WHERE w.subid = s.oid) workers (is_running, is_applying, copying),
    LATERAL (SELECT min(srrelid::regclass::text) FROM pg_subscription_rel WHERE srsubid = s.oid AND srsubstate IN ('i', 'd', 'f')) r (uncopied),
    concat('The server log has the error. If a hypertable has no chunk for a row, create that chunk, or use orochi.create_mirror().') see_log,
    LATERAL (VALUES
        (s.subenabled AND e.apply_error_count > 0 AND is_applying IS NOT TRUE, true,
            format('The subscription is stalled, and its publisher retains WAL. Apply errors: %s.', e.apply_error_count), see_log),
        (s.subenabled AND e.sync_error_count > 0 AND uncopied IS NOT NULL AND coalesce(array_remove(copying, NULL), '{}') = '{}', true,
            format('The initial copy of table %s has not finished. Copy errors: %s.', uncopied, e.sync_error_count), see_log),
        (NOT s.subenabled AND s.subdisableonerr AND e.apply_error_count + e.sync_error_count > 0, true,
            'The subscription is disabled after an error, and its publisher retains WAL.', format('%s Run: ALTER SUBSCRIPTION %I ENABLE;', see_log, s.subname)),
        (EXISTS (SELECT FROM pg_stat_subscription w JOIN pg_locks USING (pid) WHERE w.subid = s.oid AND locktype <> 'applytransaction'
                AND waitstart < clock_timestamp() - interval '10 s'), false,
            'The subscription has been waiting for a lock for more than 10 s.',
            format('End the blocking transaction. Run: SELECT pg_blocking_pids(pid) FROM pg_stat_subscription WHERE subid = %s;', s.oid)),
        (s.subenabled AND e.apply_error_count = 0 AND is_running IS NOT TRUE, false, 'The subscription has no apply worker.',
            'Check that the publisher is reachable and has the slot, and that max_worker_processes and max_logical_replication_workers leave room.')
    ) findings (is_found, is_failure, detail, hint)
WHERE s.subdbid = (SELECT oid FROM pg_database WHERE datname = current_database()) AND is_found
