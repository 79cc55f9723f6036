//! Pipelines in dumps. `dump.sql` has the table that pg_dump reads and writes; these functions know who asks.

use super::as_superuser;
use crate::audit::{self, Effect};
use crate::pg::error::done;
use crate::pg::server;
use pgrx::prelude::*;
use serde_json::{Value, json};

/// The pipelines of whom the current user has the rights, and their dead letters, as JSON.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.pipelines_to_dump() RETURNS SETOF text
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn pipelines_to_dump() -> SetOfIterator<'static, String> {
    let reader = server::current_user();
    let query = "SELECT orochi_internal.pipelines_of($1)";
    let found = as_superuser(|| {
        Spi::connect(|client| {
            let found = client.select(query, None, &[reader.into()])?;
            found.filter_map(|row| row.get::<String>(1).transpose()).collect::<Result<Vec<_>, spi::Error>>()
        })
    });
    SetOfIterator::new(done(found))
}

/// Makes a pipeline or a dead letter of what [`pipelines_to_dump`] has returned.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.restore_pipeline(dumped text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn restore_pipeline(dumped: &str) {
    server::forbid_if_read_only(c"orochi_internal.restore_pipeline()");
    let reader = server::current_user();
    let statement = "SELECT orochi_internal.restore_pipeline_for($1::jsonb, $2)";
    let restore = || done(as_superuser(|| Spi::run_with_args(statement, &[dumped.into(), reader.into()])));
    let parsed: Value = serde_json::from_str(dumped).unwrap_or_default();
    if parsed.get("letter").is_some() {
        return restore();
    }
    super::target_ddl::drop_orphan(parsed["name"].as_str().unwrap_or_default(), parsed["pipeline_id"].as_i64());
    audit::transactional("restore_pipeline", |operation| {
        let id = parsed["pipeline_id"].as_i64();
        operation
            .object(parsed["name"].as_str().unwrap_or_default())
            .details(json!({"pipeline_id": id}))
            .hides_message = true;
        let query = "SELECT count(*) FROM orochi_internal.pipeline WHERE pipeline_id = $1";
        let count = || done(as_superuser(|| Spi::get_one_with_args::<i64>(query, &[id.into()])));
        let before = count();
        restore();
        // A pipeline whose target is missing is skipped.
        if count() == before {
            operation.effect = Effect::None;
        }
    });
}

extension_sql_file!("dump.sql", name = "pipeline_dump", requires = ["pipelines", pipelines_to_dump, restore_pipeline]);
