//! Prints the extension's SQL script, as `cargo pgrx schema` does. With it, an installation need not compile cargo-pgrx.
//!
//! SECTION is a file with the contents of the library's `.pgrxsc` section, in which pgrx's macros describe the SQL objects.

use std::error::Error;
use std::path::Path;

use pgrx_sql_entity_graph::section::decode_entities;
use pgrx_sql_entity_graph::{ControlFile, PgrxSql, SqlGraphEntity};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [section, control_file, version] = arguments.as_slice() else {
        return Err("usage: orochi-schema SECTION CONTROL_FILE VERSION".into());
    };
    let bytes = std::fs::read(section)?;
    let entities = decode_entities(&bytes)?;
    if entities.is_empty() {
        return Err(format!("{section} describes no SQL objects").into());
    }
    let root =
        SqlGraphEntity::ExtensionRoot(ControlFile::from_path_with_cargo_version(Path::new(control_file), version)?);
    let versioned_library = false;
    PgrxSql::build(std::iter::once(root).chain(entities), "orochi".into(), versioned_library)?
        .write(&mut std::io::stdout().lock())?;
    Ok(())
}
