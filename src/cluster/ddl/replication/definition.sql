SELECT json_build_object('name', pubname, 'is_for_all_tables', puballtables, 'comment', obj_description(p.oid, 'pg_publication'),
    -- The bootstrap superuser may have another name on each node.
    'owner', nullif(pubowner, 10)::regrole,
    'options', concat(format('publish = %L', concat_ws(', ', CASE WHEN pubinsert THEN 'insert' END, CASE WHEN pubupdate THEN 'update' END,
            CASE WHEN pubdelete THEN 'delete' END, CASE WHEN pubtruncate THEN 'truncate' END)), ', publish_via_partition_root = ', pubviaroot::text,
        ', publish_generated_columns = ' || CASE to_jsonb(p) ->> 'pubgencols' WHEN 's' THEN 'stored' WHEN 'n' THEN 'none' END),
    'has_local_tables', coalesce(has_local_tables, false), 'members', coalesce(members, '{}'))::text
FROM pg_publication p, LATERAL (SELECT bool_or(NOT is_shared), json_object_agg(member, json_build_array(columns, filter)) FILTER (WHERE is_shared) FROM (
    SELECT 'TABLES IN SCHEMA ' || pnnspid::regnamespace, true, '', '' FROM pg_publication_namespace WHERE pnpubid = p.oid
    UNION ALL SELECT format('TABLE ONLY %s.%I', c.relnamespace::regnamespace, c.relname),
        EXISTS (SELECT FROM pg_seclabel WHERE objoid = c.oid AND classoid = c.tableoid AND provider = 'orochi_cluster'),
        concat((SELECT '(' || string_agg(quote_ident(attname), ', ' ORDER BY attname) || ')' FROM pg_attribute WHERE attrelid = c.oid AND attnum = ANY (prattrs))),
        concat('WHERE (' || pg_get_expr(prqual, prrelid) || ')')
    FROM pg_publication_rel JOIN pg_class c ON c.oid = prrelid WHERE prpubid = p.oid
) m (member, is_shared, columns, filter)) m (has_local_tables, members)
