-- Defines `objects`: schemas, types, functions, views and the like, with the statements that create them. Mirrors also run it on sources from version 13 on.
-- Some columns are not there on every major, so they are read as fields of the row.
-- It continues a WITH list that has extensible_objects.sql.
schemas AS (
    SELECT n.* FROM pg_namespace n WHERE n.nspname !~ '^pg_' AND n.nspname NOT IN ('information_schema', 'orochi', 'orochi_internal')
        AND NOT EXISTS (SELECT FROM pg_depend e WHERE e.classid = 'pg_namespace'::regclass AND e.objid = n.oid AND e.deptype = 'e')
),
objects (step, number, name, class, target, definition, owner) AS (
    SELECT 1, n.oid::bigint, 'schema ' || quote_ident(n.nspname), 'pg_namespace'::regclass, 'SCHEMA ' || quote_ident(n.nspname),
        format('CREATE SCHEMA IF NOT EXISTS %I', n.nspname), n.nspowner FROM schemas n
    UNION ALL SELECT 3, c.oid::bigint, 'collation ' || c.oid::regcollation, 'pg_collation'::regclass, 'COLLATION ' || c.oid::regcollation,
        format('CREATE COLLATION %s (%s, PROVIDER = %s, DETERMINISTIC = %s)', c.oid::regcollation,
            coalesce('LOCALE = ' || quote_literal(coalesce(to_jsonb(c) ->> 'colllocale', to_jsonb(c) ->> 'colliculocale')), format('LC_COLLATE = %L, LC_CTYPE = %L', c.collcollate, c.collctype))
                || concat(', RULES = ' || quote_literal(to_jsonb(c) ->> 'collicurules')),
            CASE c.collprovider WHEN 'i' THEN 'icu' WHEN 'b' THEN 'builtin' ELSE 'libc' END, CASE WHEN c.collisdeterministic THEN 'true' ELSE 'false' END), c.collowner
        FROM pg_collation c JOIN schemas n ON n.oid = c.collnamespace
    UNION ALL SELECT 3, t.oid::bigint, 'type ' || t.oid::regtype, 'pg_type'::regclass, 'TYPE ' || t.oid::regtype, CASE t.typtype
            WHEN 'e' THEN format('CREATE TYPE %s AS ENUM (%s)', t.oid::regtype,
                (SELECT string_agg(quote_literal(v.enumlabel), ', ' ORDER BY v.enumsortorder) FROM pg_enum v WHERE v.enumtypid = t.oid))
            WHEN 'c' THEN format('CREATE TYPE %s AS (%s)', t.oid::regtype, (SELECT string_agg(concat(quote_ident(a.attname), ' ', format_type(a.atttypid, a.atttypmod),
                    CASE WHEN a.attcollation <> y.typcollation THEN ' COLLATE ' || a.attcollation::regcollation END), ', ' ORDER BY a.attnum)
                FROM pg_attribute a JOIN pg_type y ON y.oid = a.atttypid WHERE a.attrelid = t.typrelid AND a.attnum > 0 AND NOT a.attisdropped))
            WHEN 'd' THEN concat(format('CREATE DOMAIN %s AS %s', t.oid::regtype, format_type(t.typbasetype, t.typtypmod)),
                (SELECT ' COLLATE ' || t.typcollation::regcollation FROM pg_type b WHERE b.oid = t.typbasetype AND b.typcollation <> t.typcollation),
                ' DEFAULT ' || pg_get_expr(t.typdefaultbin, 0), CASE WHEN t.typnotnull THEN ' NOT NULL' END,
                (SELECT string_agg(format('%s CONSTRAINT %I %s', CASE WHEN NOT k.convalidated THEN format('; ALTER DOMAIN %s ADD', t.oid::regtype) END,
                    k.conname, pg_get_constraintdef(k.oid)), '' ORDER BY k.convalidated DESC, k.conname) FROM pg_constraint k WHERE k.contypid = t.oid AND k.contype = 'c'))
            WHEN 'r' THEN (SELECT concat(format('CREATE TYPE %s AS RANGE (SUBTYPE = %s, SUBTYPE_OPCLASS = %I.%I', t.oid::regtype, r.rngsubtype::regtype,
                    s.nspname, o.opcname), ', MULTIRANGE_TYPE_NAME = ' || (to_jsonb(r) ->> 'rngmultitypid')::oid::regtype, ', COLLATION = ' || nullif(r.rngcollation, 0)::regcollation, ', SUBTYPE_DIFF = ' || nullif(r.rngsubdiff::oid, 0)::regproc, ')')
                FROM pg_range r JOIN pg_opclass o ON o.oid = r.rngsubopc JOIN pg_namespace s ON s.oid = o.opcnamespace WHERE r.rngtypid = t.oid AND r.rngcanonical = 0)
        END, t.typowner
        FROM pg_type t JOIN schemas n ON n.oid = t.typnamespace
        WHERE t.typtype IN ('e', 'd', 'r') OR t.typtype = 'c' AND (SELECT relkind = 'c' FROM pg_class c WHERE c.oid = t.typrelid)
    UNION ALL SELECT 3, p.oid::bigint, 'function ' || p.oid::regprocedure, 'pg_proc'::regclass, 'ROUTINE ' || p.oid::regprocedure, CASE WHEN p.prokind <> 'a' THEN pg_get_functiondef(p.oid) ELSE
            (SELECT format('CREATE OR REPLACE AGGREGATE %s(%s) (%s)', p.oid::regproc, CASE p.pronargs WHEN 0 THEN '*' ELSE pg_get_function_identity_arguments(p.oid) END, concat_ws(', ',
                'SFUNC = ' || a.aggtransfn, 'STYPE = ' || a.aggtranstype::regtype, 'SSPACE = ' || a.aggtransspace, 'INITCOND = ' || quote_literal(a.agginitval),
                'FINALFUNC = ' || nullif(a.aggfinalfn::oid, 0)::regproc, CASE WHEN a.aggfinalextra THEN 'FINALFUNC_EXTRA' END,
                'FINALFUNC_MODIFY = ' || CASE a.aggfinalmodify WHEN 'r' THEN 'READ_ONLY' WHEN 's' THEN 'SHAREABLE' ELSE 'READ_WRITE' END,
                'COMBINEFUNC = ' || nullif(a.aggcombinefn::oid, 0)::regproc, 'SERIALFUNC = ' || nullif(a.aggserialfn::oid, 0)::regproc, 'DESERIALFUNC = ' || nullif(a.aggdeserialfn::oid, 0)::regproc,
                'MSFUNC = ' || nullif(a.aggmtransfn::oid, 0)::regproc, 'MINVFUNC = ' || nullif(a.aggminvtransfn::oid, 0)::regproc,
                CASE WHEN a.aggmtransfn <> 0 THEN concat('MSTYPE = ', a.aggmtranstype::regtype, ', MSSPACE = ', a.aggmtransspace, ', MINITCOND = ' || quote_literal(a.aggminitval)) END,
                'MFINALFUNC = ' || nullif(a.aggmfinalfn::oid, 0)::regproc, CASE WHEN a.aggmfinalextra THEN 'MFINALFUNC_EXTRA' END, CASE WHEN a.aggkind = 'h' THEN 'HYPOTHETICAL' END,
                CASE WHEN a.aggmtransfn <> 0 THEN 'MFINALFUNC_MODIFY = ' || CASE a.aggmfinalmodify WHEN 'r' THEN 'READ_ONLY' WHEN 's' THEN 'SHAREABLE' ELSE 'READ_WRITE' END END,
                (SELECT format('SORTOP = OPERATOR(%I.%s)', s.nspname, o.oprname) FROM pg_operator o JOIN pg_namespace s ON s.oid = o.oprnamespace WHERE o.oid = a.aggsortop),
                'PARALLEL = ' || CASE p.proparallel WHEN 's' THEN 'SAFE' WHEN 'r' THEN 'RESTRICTED' ELSE 'UNSAFE' END)) FROM pg_aggregate a WHERE a.aggfnoid = p.oid) END, p.proowner
        FROM pg_proc p JOIN schemas n ON n.oid = p.pronamespace
    UNION ALL SELECT 3, o.oid::bigint, 'operator ' || o.oid::regoperator, 'pg_operator'::regclass, 'OPERATOR ' || o.oid::regoperator,
        format('CREATE OPERATOR %I.%s (%s)', n.nspname, o.oprname, concat_ws(', ', 'FUNCTION = ' || o.oprcode, 'LEFTARG = ' || nullif(o.oprleft, 0)::regtype, 'RIGHTARG = ' || nullif(o.oprright, 0)::regtype,
            (SELECT format('COMMUTATOR = OPERATOR(%I.%s)', s.nspname, c.oprname) FROM pg_operator c JOIN pg_namespace s ON s.oid = c.oprnamespace WHERE c.oid = o.oprcom),
            (SELECT format('NEGATOR = OPERATOR(%I.%s)', s.nspname, c.oprname) FROM pg_operator c JOIN pg_namespace s ON s.oid = c.oprnamespace WHERE c.oid = o.oprnegate),
            'RESTRICT = ' || nullif(o.oprrest::oid, 0)::regproc, 'JOIN = ' || nullif(o.oprjoin::oid, 0)::regproc, CASE WHEN o.oprcanhash THEN 'HASHES' END, CASE WHEN o.oprcanmerge THEN 'MERGES' END)),
        o.oprowner
        FROM pg_operator o JOIN schemas n ON n.oid = o.oprnamespace WHERE o.oprcode <> 0
    UNION ALL SELECT 3, oid::bigint, name, class, target, definition, owner FROM extensible
    UNION ALL SELECT 4, c.oid::bigint, 'view ' || c.oid::regclass, 'pg_class'::regclass, 'VIEW ' || c.oid::regclass,
        concat('CREATE OR REPLACE VIEW ', c.oid::regclass, ' WITH (' || array_to_string(c.reloptions, ', ') || ')', ' AS ', rtrim(pg_get_viewdef(c.oid), ';'),
            (SELECT string_agg(format('; ALTER VIEW %s ALTER %I SET DEFAULT %s', c.oid::regclass, a.attname, pg_get_expr(d.adbin, c.oid)), '' ORDER BY a.attnum)
                FROM pg_attrdef d JOIN pg_attribute a ON a.attrelid = d.adrelid AND a.attnum = d.adnum WHERE d.adrelid = c.oid),
            (SELECT string_agg('; ' || pg_get_triggerdef(g.oid), '' ORDER BY g.tgname) FROM pg_trigger g WHERE g.tgrelid = c.oid)), c.relowner
        FROM pg_class c JOIN schemas n ON n.oid = c.relnamespace WHERE c.relkind = 'v'
)
