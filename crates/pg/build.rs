//! Generates the bindings of `src/ffi/headers.h`.

use bindgen::callbacks::{DeriveTrait, ImplementsTrait, ParseCallbacks};
use std::env;
use std::error::Error;
use std::path::PathBuf;

const HEADERS: &str = "src/ffi/headers.h";

/// Patterns of what to generate. The types of their fields must be listed too, unless pgrx has them in every major.
const ITEMS: &[&str] = &[
    "Barrier",
    "BTMetaPageData|BTPageOpaqueData|BTCycleId|BTREE_(MAGIC|VERSION)|BTP_.*|BT_.*|BTORDER_PROC|INDEX_ALT_TID_MASK|SK_BT_DESC",
    "ClientConnectionInfo|UserAuth",
    "CopyFromStateData|CopySource|EolType|CopyFromRoutine|ErrorSaveContext",
    "FormData_pg_(cast|constraint|depend|inherits|rewrite|sequence|sequence_data)",
    "PartitionKeyData",
    "Port|SockAddr|CAC_state|HbaLine|ProtocolVersion|PQcommMethods|MAX_STARTUP_PACKET_LENGTH",
    "TimeoutId|pg_cryptohash_type",
    "xl_btree_reuse_page|xl_heap_truncate|xl_logical_message|XLOG_(BTREE|HEAP)_.*",
    ".*(Relation|Index|language)Id|Anum_.*",
];

/// Runs no code of the target, and takes the same environment variables as pgrx, so it also works when cross-compiling.
fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=build.rs");
    let (major, config) = pgrx_bindgen::detect_pg_config()?.pop().ok_or("could not find pg_config")?;
    let target = env::var("TARGET")?;
    let suffixes = [format!("_PG{major}_{target}"), format!("_PG{major}"), format!("_{target}"), String::new()];
    let variables = suffixes.map(|suffix| format!("PGRX_INCLUDEDIR_SERVER{suffix}"));
    let include = match variables.iter().find_map(env::var_os) {
        Some(path) => PathBuf::from(path),
        None => config.includedir_server()?,
    };
    for variable in variables.iter().map(String::as_str).chain(["PGRX_PG_CONFIG_PATH", "BINDGEN_EXTRA_CLANG_ARGS"]) {
        println!("cargo:rerun-if-env-changed={variable}");
    }
    println!("cargo:rerun-if-changed={HEADERS}");
    let builder = bindgen::builder()
        .header(HEADERS)
        .clang_arg(format!("-I{}", include.display()))
        .clang_arg("-w")
        .clang_args(config.cppflags()?.to_string_lossy().split_whitespace())
        .allowlist_item(ITEMS.join("|"))
        .allowlist_file(HEADERS)
        .allowlist_recursively(false)
        .opaque_type("HbaLine|CopyFromRoutine")
        .default_enum_style(bindgen::EnumVariation::ModuleConsts)
        .rustified_enum("NodeTag")
        .derive_debug(false)
        .generate_comments(false)
        .parse_callbacks(Box::new(PlainData))
        .formatter(bindgen::Formatter::None);
    // Detection may find the built-in headers of another Clang version, so libclang's own are tried first.
    let bindings = builder.clone().detect_include_paths(false).generate().or_else(|_| builder.generate())?;
    Ok(bindings.write_to_file(PathBuf::from(env::var("OUT_DIR")?).join("headers.rs"))?)
}

/// Declares that pgrx's types are `Copy`.
#[derive(Debug)]
struct PlainData;

impl ParseCallbacks for PlainData {
    fn blocklisted_type_implements_trait(&self, _name: &str, wanted: DeriveTrait) -> Option<ImplementsTrait> {
        (wanted == DeriveTrait::Copy).then_some(ImplementsTrait::Yes)
    }
}
