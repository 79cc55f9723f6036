//! Support function 1 of each operator class, which tells the access method its type and distance.

use pgrx::prelude::*;

macro_rules! support_functions {
    ($($name:ident $code:literal),*) => {
        $(
            #[pg_extern(sql = false)]
            fn $name() -> i32 {
                $code
            }
        )*
    };
}

// Index metapages store these codes.
support_functions! {
    order_vector_l2 0, order_vector_ip 1, order_vector_cosine 2, order_vector_l1 3,
    order_halfvec_l2 4, order_halfvec_ip 5, order_halfvec_cosine 6, order_halfvec_l1 7,
    order_sparsevec_l2 8, order_sparsevec_ip 9, order_sparsevec_cosine 10, order_sparsevec_l1 11,
    order_bit_hamming 12, order_bit_jaccard 13
}
