-- The fields of catalog::Definition for the shard or chunk $1.
SELECT CASE WHEN starts_with(c.relname, p.relname || '_') THEN substr(c.relname, length(p.relname) + 2, 30)
        ELSE coalesce(substring(c.relname FROM '_((?:shard_)?[a-z0-9]{1,24})$'), 'part') END,
    (SELECT amname FROM pg_am WHERE oid = c.relam AND c.relkind = 'r'),
    substr(pg_get_expr(c.relpartbound, 0), length('FOR VALUES ') + 1),
    (SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND attnum = k.partattrs[0]),
    ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum),
    (SELECT string_agg(format('%s%I = %L', prefix, option_name, option_value), ', ')
        FROM (VALUES ('', c.reloptions), ('toast.', (SELECT reloptions FROM pg_class WHERE oid = c.reltoastrelid))) o (prefix, options), pg_options_to_table(options)),
    ARRAY(SELECT json_build_array(a.attname, l.provider, l.label) FROM pg_seclabel l LEFT JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = l.objsubid
        WHERE l.objoid = c.oid AND l.classoid = 'pg_class'::regclass),
    obj_description(c.oid, 'pg_class'),
    CASE WHEN c.relkind = 'f' THEN 'is a foreign table'
        WHEN above.partdefid = c.oid THEN 'is a default partition'
        WHEN c.relkind = 'p' AND (above.partstrat <> 'h' OR k.partstrat <> 'r' OR k.partnatts <> 1 OR k.partattrs[0] = 0) THEN 'has partitions that are not chunks'
        WHEN EXISTS (SELECT FROM pg_trigger g JOIN pg_trigger inherited ON inherited.oid = g.tgparentid
            WHERE g.tgrelid = c.oid AND NOT g.tgisinternal AND g.tgenabled <> inherited.tgenabled) THEN 'has a trigger whose enabled state differs from the table''s'
        ELSE (SELECT 'has its own ' || pg_describe_object(d.classid, d.objid, 0) FROM pg_depend d
            WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = c.oid AND CASE d.classid
                WHEN 'pg_class'::regclass THEN (SELECT relkind IN ('i', 'I') AND NOT relispartition FROM pg_class WHERE oid = d.objid)
                WHEN 'pg_trigger'::regclass THEN (SELECT NOT tgisinternal AND tgparentid = 0 FROM pg_trigger WHERE oid = d.objid)
                WHEN 'pg_constraint'::regclass THEN (SELECT contype NOT IN ('n', 't') AND coninhcount = 0 AND conparentid = 0 FROM pg_constraint WHERE oid = d.objid)
                ELSE d.classid IN ('pg_rewrite'::regclass, 'pg_policy'::regclass, 'pg_publication_rel'::regclass) END
            LIMIT 1) END
FROM pg_class c JOIN pg_inherits i ON i.inhrelid = c.oid JOIN pg_class p ON p.oid = i.inhparent JOIN pg_partitioned_table above ON above.partrelid = p.oid
    LEFT JOIN pg_partitioned_table k ON k.partrelid = c.oid
WHERE c.oid = $1
