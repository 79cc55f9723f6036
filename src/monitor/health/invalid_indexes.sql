-- Concurrent index commands hold a SHARE UPDATE EXCLUSIVE lock on the table throughout. On a hypertable or distributed table, the
-- coordinator locks the pg_index entry instead. An invalid partitioned index stands for its partitions.
WITH locked AS MATERIALIZED (
    SELECT coalesce(l.relation, l.objid) AS oid FROM pg_locks l JOIN pg_database d ON d.oid = l.database AND d.datname = current_database()
    WHERE l.granted AND (l.locktype = 'relation' AND l.mode = 'ShareUpdateExclusiveLock' OR l.locktype = 'object' AND l.classid = 'pg_index'::regclass)
        AND NOT EXISTS (SELECT FROM pg_stat_activity a WHERE a.pid = l.pid AND a.backend_type <> 'client backend'))
SELECT c.oid, 'index ' || c.oid::regclass AS object,
    format(CASE WHEN c.relkind = 'I' AND NOT c.relispartition THEN 'Drop the index, fix the cause of the failure, and create it again on %2$s. Run: DROP INDEX %1$s;'
            WHEN c.relkind = 'I' THEN 'Attach an index of each partition of %2$s with ALTER INDEX %1$s ATTACH PARTITION.'
            WHEN c.relname ~ '_cc(new|old)[0-9]*$' THEN 'A failed REINDEX CONCURRENTLY has left this copy on %2$s. Run: DROP INDEX %1$s;'
            ELSE 'Drop the index of %2$s, or fix the cause of the failure and rebuild it. Run: REINDEX INDEX %1$s;' END,
        c.oid::regclass, i.indrelid::regclass) AS hint,
    c.relkind = 'I' AND EXISTS (SELECT FROM pg_seclabel s WHERE s.objoid = i.indrelid AND s.classoid = 'pg_class'::regclass AND s.provider = 'orochi_cluster') AS is_distributed,
    EXISTS (SELECT FROM locked l WHERE l.oid IN (c.oid, i.indrelid) OR c.relkind = 'I' AND l.oid IN (SELECT inhrelid FROM pg_inherits WHERE inhparent = i.indrelid)) AS is_in_progress
FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid
WHERE NOT i.indisvalid AND c.relpersistence <> 't'
    AND NOT EXISTS (SELECT FROM pg_inherits h JOIN pg_index p ON p.indexrelid = h.inhparent WHERE h.inhrelid = c.oid AND NOT p.indisvalid)
