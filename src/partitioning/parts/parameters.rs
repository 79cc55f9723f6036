//! The storage parameters of a hypertable's new chunks. A partitioned table cannot have any, so they are in a security label.

use crate::pg::catalog::options::{self, Options};
use crate::pg::catalog::{Catalog, label, relations::sql_name};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::parse_tree::Subcommand;
use crate::pg::node::{NodeList, Ref};
use crate::pg::partition::ddl;
use crate::pg::pg_sys::{AlterTableCmd, Oid};
use serde::{Deserialize, Serialize};
use std::ffi::CStr;

const PROVIDER: &CStr = c"orochi_storage";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Label {
    V1(Options),
}

pub fn register() {
    // A restore may set the label before the table is a hypertable.
    label::register(PROVIDER, |object, text| {
        if !Catalog::Relation.is(object.classId) || object.objectSubId != 0 {
            OrochiError::WrongObject { what: "storage parameters can only be set on a table".into() }.raise();
        }
        options::validate_for_table(&text.map(parse).unwrap_or_default());
    });
}

fn parse(text: &str) -> Options {
    let invalid = |error| OrochiError::InvalidOption {
        what: format!("invalid storage parameters of a hypertable: {error}"),
        hint: "Set them with ALTER TABLE ... SET (...).".into(),
    };
    let Label::V1(parameters) = serde_json::from_str(text).map_err(invalid).or_raise();
    parameters
}

fn of(table: Oid) -> Options {
    label::get(table, 0, PROVIDER).as_deref().map(parse).unwrap_or_default()
}

/// Records the SET and RESET subcommands of a statement that has locked the hypertable.
pub fn update(table: Oid, commands: &[Ref<AlterTableCmd>]) {
    let old = of(table);
    let mut new = old.clone();
    for &command in commands {
        let entries = |list: NodeList| list.options().map(options::entry);
        match command.kind() {
            Subcommand::SetParameters(list) => new.extend(entries(list)),
            Subcommand::ResetParameters(list) => new.retain(|name, _| entries(list).all(|(reset, _)| reset != *name)),
            _ => {}
        }
    }
    if new != old {
        options::validate_for_table(&new);
        let text = (!new.is_empty()).then(|| serde_json::json!(Label::V1(new)).to_string());
        label::set(table, 0, PROVIDER, text.as_deref());
    }
}

pub fn inherit(table: Oid, chunk: Oid) {
    let parameters = of(table);
    if !parameters.is_empty() {
        ddl::execute(&format!("ALTER TABLE {} SET ({})", sql_name(chunk), options::to_sql(&parameters)));
    }
}
