-- Lists up to 20 of the objects that only this node has. No row if there are none. Jobs that call $1 are omitted, and with $2 all jobs and pipelines.
-- $4 is empty, or a JSON array of the schemas whose tables count.
SELECT array_to_string((array_agg(name ORDER BY name))[:20], ', ') || CASE WHEN count(*) > 20 THEN format(' and %s more', count(*) - 20) ELSE '' END FROM (
    SELECT format('%s %I.%I', CASE c.relkind WHEN 'm' THEN 'materialized view' ELSE 'table' END, n.nspname, c.relname)
        FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
        WHERE c.relkind IN ('r', 'p', 'm') AND c.relpersistence <> 't' AND NOT c.relispartition AND c.oid >= 16384 AND n.nspname <> 'orochi_internal'
            AND coalesce(nullif($4::text, '')::jsonb ? n.nspname::text, true)
            AND NOT EXISTS (SELECT FROM pg_seclabel l WHERE l.objoid = c.oid AND l.provider = 'orochi_cluster')
            AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.classid = c.tableoid AND d.objid = c.oid AND d.deptype = 'e')
    UNION ALL SELECT format('pipeline %I', name) FROM orochi.pipelines WHERE NOT $2::text::bool
    UNION ALL SELECT format('job %s (%s)', job_id, proc) FROM orochi.jobs
        WHERE NOT $2::text::bool AND proc NOT IN ($1::text, 'orochi.policy_retention', 'orochi.policy_compression', 'orochi.policy_merge', 'orochi.policy_tiering', 'orochi.policy_refresh_continuous_aggregate')
    UNION ALL SELECT 'large objects' WHERE EXISTS (SELECT FROM pg_largeobject_metadata)
        -- $3 says that they span the nodes. Their security labels never do.
        AND (NOT $3::text::bool OR EXISTS (SELECT FROM pg_seclabel WHERE classoid = 'pg_largeobject'::regclass))
) objects (name) HAVING count(*) > 0
