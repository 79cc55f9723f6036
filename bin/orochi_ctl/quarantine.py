"""Keeps a restored copy from acting on what its original still uses: the tiering bucket, and the sources of pipelines, mirrors and subscriptions."""

#: For postgresql.auto.conf of the copy.
SETTINGS: dict[str, str] = {
    "orochi.s3_read_only": "on",
    # The default is inside the data directory. Any other belongs to the original.
    "orochi.object_disk_cache_directory": "",
}

#: A psql script for a superuser in every database, before the first start with background workers. It prints nothing, and does not load Orochi.
#:
#: A paused mirror that owns its slot still changes its publication, and one that was cut over drops both. So the copy gives up the slot.
#: Without a position, resume_mirror() creates another slot and copies the tables again, instead of consuming the original's changes.
#:
#: Nothing resolves prepared transactions yet, so the script fails instead of waiting for their locks.
PAUSE: str = r"""
SET default_transaction_read_only = off;
BEGIN;
SET LOCAL lock_timeout = '10s';
SET LOCAL session_replication_role = replica;

SELECT statement FROM (VALUES
    ('orochi', 'orochi_internal.pipeline',
        $$UPDATE orochi_internal.pipeline SET state = 'paused', pid = NULL, trouble = NULL, trouble_at = NULL, waiting = false WHERE state = 'running'$$),
    ('orochi', 'orochi_internal.job', $$UPDATE orochi_internal.job SET scheduled = false WHERE scheduled$$),
    ('orochi', 'orochi_internal.mirror', $$UPDATE orochi_internal.mirror SET state = 'paused', error = NULL WHERE state = 'running'$$),
    ('orochi', 'orochi_internal.mirror', $$UPDATE orochi_internal.mirror SET applied_lsn = NULL WHERE state <> 'cut over'$$),
    ('orochi', 'orochi_internal.mirror', $$UPDATE orochi_internal.mirror SET owns_slot = false, pid = NULL, retained_wal_bytes = NULL, safe_wal_bytes = NULL$$),
    ('orochi', 'orochi_internal.mirror_request', $$DELETE FROM orochi_internal.mirror_request$$),
    ('pg_cron', 'cron.job', $$UPDATE cron.job SET active = false WHERE active$$),
    ('pglogical', 'pglogical.subscription', $$UPDATE pglogical.subscription SET sub_enabled = false WHERE sub_enabled$$)
) step (extension, relation, statement)
-- Any user can create a table of such a name where the extension is missing.
WHERE EXISTS (SELECT FROM pg_depend d JOIN pg_extension e ON e.oid = d.refobjid
    WHERE d.classid = 'pg_class'::regclass AND d.objid = to_regclass(relation)
        AND d.refclassid = 'pg_extension'::regclass AND d.deptype = 'e' AND e.extname = extension)
\gexec

SELECT format('ALTER SUBSCRIPTION %I DISABLE', subname) FROM pg_subscription s JOIN pg_database d ON d.oid = s.subdbid
WHERE s.subenabled AND d.datname = current_database()
\gexec

COMMIT;
"""
