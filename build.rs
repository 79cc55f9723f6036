//! Sets the extension's linker flags.

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    // Keeps the section from which `cargo pgrx` reads the SQL. Test binaries depend on unused sections being dropped.
    println!("cargo:rustc-cdylib-link-arg=-Wl,--no-gc-sections");
    // See crates/pg/src/memory/libc_wrappers.rs.
    for function in ["malloc", "calloc", "realloc", "strdup", "strndup", "pthread_create", "thrd_create"] {
        println!("cargo:rustc-cdylib-link-arg=-Wl,--wrap={function}");
    }
    // See crates/pg/src/error/originals.rs.
    for function in ["CopyErrorData", "errfinish"] {
        println!("cargo:rustc-cdylib-link-arg=-Wl,--wrap={function}");
    }
}
