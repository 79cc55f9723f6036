-- The inventory of distributed and reference tables; drift.rs names the columns.
WITH t AS (SELECT c.oid, c.relowner, c.relacl, c.relrowsecurity, c.relforcerowsecurity, 'table ' || c.oid::regclass AS name, 'ALTER TABLE ' || c.oid::regclass AS command
    FROM pg_class c JOIN pg_seclabel l ON l.objoid = c.oid AND l.classoid = c.tableoid AND l.objsubid = 0 AND l.provider = 'orochi_cluster' WHERE c.relkind IN ('r', 'p', 'm'))
SELECT name, NULL::text, definition, true, NULL::text, command || ' ' || definition, NULL::text
    FROM t, format('OWNER TO %s, %s ROW LEVEL SECURITY, %sFORCE ROW LEVEL SECURITY', relowner::regrole,
        CASE WHEN relrowsecurity THEN 'ENABLE' ELSE 'DISABLE' END, CASE WHEN NOT relforcerowsecurity THEN 'NO ' END) definition
UNION ALL SELECT format('column %I of %s', attname, name), name, definition, true,
        CASE WHEN attgenerated = '' AND attidentity = '' THEN format('%s ADD COLUMN %I %s', command, attname, definition) END,
        CASE WHEN attgenerated = '' AND attidentity = '' THEN format('%s ALTER %I TYPE %s, ALTER %2$I %4$s NOT NULL, ALTER %2$I %5$s', command, attname, type,
            CASE WHEN attnotnull THEN 'SET' ELSE 'DROP' END, coalesce('SET DEFAULT ' || expression, 'DROP DEFAULT')) END, NULL
    FROM t JOIN pg_attribute ON attrelid = t.oid AND attnum > 0 AND NOT attisdropped LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum,
        concat(format_type(atttypid, atttypmod), ' COLLATE ' || nullif(nullif(attcollation, 0), '"default"'::regcollation::oid)::regcollation) type,
        pg_get_expr(adbin, adrelid) expression, concat(type, ' DEFAULT ' || expression, CASE WHEN attnotnull THEN ' NOT NULL' END) definition
UNION ALL SELECT format('constraint %I of %s', conname, name), name, definition, true, format('%s ADD CONSTRAINT %I %s', command, conname, definition),
        format('%s DROP CONSTRAINT %I, ADD CONSTRAINT %2$I %s', command, conname, definition), NULL
    FROM t JOIN pg_constraint k ON conrelid = t.oid, pg_get_constraintdef(k.oid) definition
    WHERE conparentid = 0 AND (contype IN ('c', 'p', 'u', 'x') OR confrelid IN (SELECT oid FROM t))
UNION ALL SELECT 'index ' || indexrelid::regclass, name, definition, true, definition, format('DROP INDEX %s; %s', indexrelid::regclass, definition), NULL
    FROM t JOIN pg_index ON indrelid = t.oid JOIN pg_class x ON x.oid = indexrelid,
        replace(pg_get_indexdef(indexrelid), quote_ident(x.relname) || ' ON ONLY ', quote_ident(x.relname) || ' ON ') definition
    WHERE indisvalid AND NOT x.relispartition AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = t.oid AND conindid = indexrelid AND contype <> 'f')
UNION ALL SELECT format('trigger %I of %s', tgname, name), name, definition, true, definition, format('DROP TRIGGER %I ON %s; %s', tgname, t.oid::regclass, definition), NULL
    FROM t JOIN pg_trigger g ON tgrelid = t.oid, concat(pg_get_triggerdef(g.oid),
        '; ' || command || CASE tgenabled WHEN 'D' THEN ' DISABLE' WHEN 'A' THEN ' ENABLE ALWAYS' WHEN 'R' THEN ' ENABLE REPLICA' END || ' TRIGGER ' || quote_ident(tgname)) definition
    WHERE NOT tgisinternal AND tgparentid = 0
UNION ALL SELECT format('policy %I of %s', polname, name), name, definition, true, definition, removal || '; ' || definition, CASE WHEN polpermissive THEN removal END
    FROM t JOIN pg_policy ON polrelid = t.oid, format('DROP POLICY %I ON %s', polname, t.oid::regclass) removal,
        format('CREATE POLICY %I ON %s%s FOR %s TO %s%s%s', polname, t.oid::regclass, CASE WHEN NOT polpermissive THEN ' AS RESTRICTIVE' END,
            CASE polcmd WHEN 'r' THEN 'SELECT' WHEN 'a' THEN 'INSERT' WHEN 'w' THEN 'UPDATE' WHEN 'd' THEN 'DELETE' ELSE 'ALL' END,
            (SELECT string_agg(coalesce(nullif(r, 0)::regrole::text, 'PUBLIC'), ', ' ORDER BY pg_get_userbyid(r)) FROM unnest(polroles) r),
            ' USING (' || pg_get_expr(polqual, polrelid) || ')', ' WITH CHECK (' || pg_get_expr(polwithcheck, polrelid) || ')') definition
UNION ALL SELECT format('%s privilege of %s on %s', privilege_type, role, name), name, '', true,
        format('GRANT %s ON %s TO %s', privilege_type, name, role), NULL, format('REVOKE %s ON %s FROM %s', privilege_type, name, role)
    FROM t, aclexplode(relacl), coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC') role WHERE grantee <> relowner
