//! The values of the enumerated S3 settings.

use orochi_objects::config;
use pgrx::guc::PostgresGucEnum;

/// Mirrors an enum of the client, for which the orphan rule forbids implementing pgrx's trait.
macro_rules! setting_enum {
    ($name:ident: $(#[$($label:tt)*] $variant:ident,)*) => {
        #[derive(Clone, Copy, PostgresGucEnum)]
        pub enum $name {
            $(#[$($label)*] $variant,)*
        }

        impl From<$name> for config::$name {
            fn from(value: $name) -> Self {
                match value {
                    $($name::$variant => Self::$variant,)*
                }
            }
        }
    };
}

setting_enum! { Encryption:
    #[name = c"none"] None,
    #[name = c"AES256"] Aes256,
    #[name = c"aws:kms"] Kms,
}

setting_enum! { Checksum:
    #[name = c"none"] None,
    #[name = c"crc32"] Crc32,
    #[name = c"crc32c"] Crc32c,
    #[name = c"sha256"] Sha256,
}

setting_enum! { Addressing:
    #[name = c"auto"] Auto,
    #[name = c"path"] Path,
    #[name = c"virtual"] Virtual,
}

setting_enum! { Provider:
    #[name = c"keys"] Keys,
    #[name = c"profile"] Profile,
    #[name = c"web_identity"] WebIdentity,
    #[name = c"instance"] Instance,
    #[name = c"container"] Container,
}
