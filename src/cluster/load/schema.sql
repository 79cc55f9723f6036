CREATE FUNCTION orochi_internal.load_request(name text, member bigint) RETURNS bytea
    STRICT LANGUAGE c AS 'MODULE_PATHNAME', 'load_request_wrapper';
CREATE FUNCTION orochi_internal.load_rows(name text) RETURNS bytea
    STRICT LANGUAGE c AS 'MODULE_PATHNAME', 'load_rows_wrapper';

CREATE VIEW orochi.stat_statements AS
    SELECT * FROM pg_catalog.json_to_recordset(pg_catalog.convert_from(orochi_internal.load_rows('statements'), 'UTF8')::json)
        AS r (role_name name, toplevel boolean, query text, calls bigint, rows bigint, total_exec_time float8, mean_exec_time float8,
            min_exec_time float8, max_exec_time float8, stddev_exec_time float8, plans bigint, total_plan_time float8);
COMMENT ON VIEW orochi.stat_statements IS 'pg_stat_statements of all servers, without the statements that nodes send each other';

CREATE VIEW orochi.stat_shards AS
    SELECT * FROM pg_catalog.json_to_recordset(pg_catalog.convert_from(orochi_internal.load_rows('shards'), 'UTF8')::json)
        AS r (colocation_group text, shard int, node int, reads bigint, writes bigint, exec_time float8, share float8, average_load float8);
COMMENT ON VIEW orochi.stat_shards IS 'statements and execution time of each shard in the last minute';

CREATE VIEW orochi.stat_tenants AS
    SELECT * FROM pg_catalog.json_to_recordset(pg_catalog.convert_from(orochi_internal.load_rows('tenants'), 'UTF8')::json)
        AS r (colocation_group text, key text, tables regclass[], shard int, node int, reads bigint, writes bigint, exec_time float8, share float8);
COMMENT ON VIEW orochi.stat_tenants IS 'statements and execution time of the busiest distribution keys in the last minute';

CREATE FUNCTION orochi.reset_load_stats(statements boolean DEFAULT false) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'reset_load_stats_wrapper';
COMMENT ON FUNCTION orochi.reset_load_stats IS 'discards the statistics of shards and tenants on all servers, and optionally those of statements';

REVOKE EXECUTE ON FUNCTION orochi_internal.load_request, orochi.reset_load_stats FROM PUBLIC;
GRANT SELECT ON orochi.stat_statements, orochi.stat_shards, orochi.stat_tenants TO PUBLIC;
