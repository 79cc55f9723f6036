//! Enums for objects with fixed OIDs: built-in types and system catalogs.

use crate::pg_sys::{self, Oid};

macro_rules! oid_enum {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $oid:expr,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[repr(u32)]
        pub enum $name {
            $($variant = $oid.to_u32(),)*
        }

        impl $name {
            /// `None` for an OID without a variant.
            #[inline]
            pub const fn of(oid: Oid) -> Option<Self> {
                match oid.to_u32() {
                    $(number if number == Self::$variant as u32 => Some(Self::$variant),)*
                    _ => None,
                }
            }

            #[inline]
            pub const fn oid(self) -> Oid {
                Oid::from_u32(self as u32)
            }

            #[inline]
            pub fn is(self, oid: Oid) -> bool {
                self.oid() == oid
            }
        }

        impl From<$name> for Oid {
            #[inline]
            fn from(object: $name) -> Self {
                object.oid()
            }
        }
    };
}

oid_enum! {
    /// The built-in types that Orochi treats specially.
    BuiltinType {
        Any = pg_sys::ANYOID,
        AnyCompatible = pg_sys::ANYCOMPATIBLEOID,
        AnyElement = pg_sys::ANYELEMENTOID,
        AclItem = pg_sys::ACLITEMOID,
        Bit = pg_sys::BITOID,
        Bool = pg_sys::BOOLOID,
        Bpchar = pg_sys::BPCHAROID,
        Bytea = pg_sys::BYTEAOID,
        Char = pg_sys::CHAROID,
        Cid = pg_sys::CIDOID,
        Cstring = pg_sys::CSTRINGOID,
        CstringArray = pg_sys::CSTRINGARRAYOID,
        Date = pg_sys::DATEOID,
        DateArray = pg_sys::DATEARRAYOID,
        Float4 = pg_sys::FLOAT4OID,
        Float8 = pg_sys::FLOAT8OID,
        Int2 = pg_sys::INT2OID,
        Int2Array = pg_sys::INT2ARRAYOID,
        Int4 = pg_sys::INT4OID,
        Int4Array = pg_sys::INT4ARRAYOID,
        Int8 = pg_sys::INT8OID,
        Int8Array = pg_sys::INT8ARRAYOID,
        Int8Multirange = pg_sys::INT8MULTIRANGEOID,
        Internal = pg_sys::INTERNALOID,
        Interval = pg_sys::INTERVALOID,
        Json = pg_sys::JSONOID,
        Jsonb = pg_sys::JSONBOID,
        Lsn = pg_sys::PG_LSNOID,
        Macaddr = pg_sys::MACADDROID,
        Macaddr8 = pg_sys::MACADDR8OID,
        Money = pg_sys::MONEYOID,
        Name = pg_sys::NAMEOID,
        NodeTree = pg_sys::PG_NODE_TREEOID,
        Numeric = pg_sys::NUMERICOID,
        Oid = pg_sys::OIDOID,
        Point = pg_sys::POINTOID,
        Record = pg_sys::RECORDOID,
        RecordArray = pg_sys::RECORDARRAYOID,
        Refcursor = pg_sys::REFCURSOROID,
        Regclass = pg_sys::REGCLASSOID,
        Regconfig = pg_sys::REGCONFIGOID,
        Regoper = pg_sys::REGOPEROID,
        Regproc = pg_sys::REGPROCOID,
        Text = pg_sys::TEXTOID,
        TextArray = pg_sys::TEXTARRAYOID,
        Tid = pg_sys::TIDOID,
        Time = pg_sys::TIMEOID,
        TimeTz = pg_sys::TIMETZOID,
        Timestamp = pg_sys::TIMESTAMPOID,
        TimestampTz = pg_sys::TIMESTAMPTZOID,
        Trigger = pg_sys::TRIGGEROID,
        TstzRange = pg_sys::TSTZRANGEOID,
        Tsvector = pg_sys::TSVECTOROID,
        Unknown = pg_sys::UNKNOWNOID,
        Uuid = pg_sys::UUIDOID,
        Varbit = pg_sys::VARBITOID,
        Varchar = pg_sys::VARCHAROID,
        Void = pg_sys::VOIDOID,
        Xid = pg_sys::XIDOID,
        Xid8 = pg_sys::XID8OID,
        Xml = pg_sys::XMLOID,
    }
}

impl BuiltinType {
    /// Whether a type is `smallint`, `integer` or `bigint`.
    #[inline]
    pub fn is_integer(oid: Oid) -> bool {
        matches!(oid, pg_sys::INT2OID | pg_sys::INT4OID | pg_sys::INT8OID)
    }

    #[inline]
    pub fn is_float(oid: Oid) -> bool {
        matches!(oid, pg_sys::FLOAT4OID | pg_sys::FLOAT8OID)
    }

    /// Whether a type is `date`, `timestamp` or `timestamptz`.
    #[inline]
    pub fn is_date_or_timestamp(oid: Oid) -> bool {
        matches!(oid, pg_sys::DATEOID | pg_sys::TIMESTAMPOID | pg_sys::TIMESTAMPTZOID)
    }
}

oid_enum! {
    /// System catalogs, named after the objects that they list.
    Catalog {
        AccessMethod = pg_sys::AccessMethodRelationId,
        Attribute = pg_sys::AttributeRelationId,
        Collation = pg_sys::CollationRelationId,
        Database = pg_sys::DatabaseRelationId,
        Extension = pg_sys::ExtensionRelationId,
        Function = pg_sys::ProcedureRelationId,
        Index = pg_sys::IndexRelationId,
        Operator = pg_sys::OperatorRelationId,
        OperatorFamily = pg_sys::OperatorFamilyRelationId,
        Relation = pg_sys::RelationRelationId,
        Role = pg_sys::AuthIdRelationId,
        Schema = pg_sys::NamespaceRelationId,
        SecurityLabel = pg_sys::SecLabelRelationId,
        Trigger = pg_sys::TriggerRelationId,
        Type = pg_sys::TypeRelationId,
    }
}

impl Catalog {
    pub fn object(self, oid: Oid) -> super::Object {
        (self.oid(), oid)
    }

    /// The address of a whole object.
    pub fn address(self, oid: Oid) -> pg_sys::ObjectAddress {
        pg_sys::ObjectAddress { classId: self.oid(), objectId: oid, objectSubId: 0 }
    }
}

/// Whether an object was created after initdb.
#[inline]
pub fn is_user_defined(object: Oid) -> bool {
    object.to_u32() >= pg_sys::FirstNormalObjectId
}
