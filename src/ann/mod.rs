//! Vector search: pgvector-compatible types, their distances, and approximate nearest-neighbour indexes.
//!
//! The SQL files create the objects in schema `orochi`; `place.sql` then moves them to where applications expect them.

mod aggregates;
pub mod alias;
mod arguments;
mod array_state;
mod casts;
mod functions;
mod hnsw;
mod indexed;
mod ivfflat;
mod operators;
mod orders;
pub mod placement;
pub mod recall;
pub mod search;
mod sparse_functions;
mod stored;
pub mod sys;

pub use hnsw::IS_UPGRADING;

pgrx::extension_sql_file!("vector.sql", name = "vectors");
pgrx::extension_sql_file!("sparsevec.sql", name = "sparsevec", requires = ["vectors"]);
pgrx::extension_sql_file!("bit.sql", name = "bit_distances");
pgrx::extension_sql_file!("support.sql", name = "vector_support", requires = ["sparsevec"]);
pgrx::extension_sql_file!("recall.sql", name = "vector_recall");
pgrx::extension_sql_file!("indexes.sql", name = "vector_indexes", requires = ["vector_support", "bit_distances"]);
pgrx::extension_sql_file!("place.sql", name = "place_of_vectors", requires = ["vector_indexes"]);
