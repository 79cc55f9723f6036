//! What each subcommand of ALTER TABLE means for the parts of a table.
//!
//! `tests/hypertable/test_alter_table.py` compares this file with `AlterTableType` in the server's headers.
#![allow(non_upper_case_globals, reason = "PostgreSQL's names")]

use crate::pg::compat::alter_table::subtypes::*;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// PostgreSQL applies it to all partitions.
    Recursive,
    /// Runs on the table, and again on each part.
    Repeated,
    /// Runs on the parts that store rows, because a partitioned table has no storage.
    Storage,
    /// The parts get the table's resulting owner, privileges and row security flags.
    Privileges,
    /// The parts get the table's resulting replica identity.
    Identity,
    /// Adds or removes a part.
    Membership,
    /// Concerns only the table itself, or is one that PostgreSQL rejects for a partitioned table.
    Irrelevant,
    Refused {
        form: &'static str,
        hint: &'static str,
    },
}

pub fn rule(subtype: Type) -> Rule {
    match subtype {
        AT_AddColumn | AT_DropColumn | AT_AlterColumnType | AT_ColumnDefault => Rule::Recursive,
        AT_SetNotNull | AT_DropNotNull | AT_SetExpression | AT_DropExpression => Rule::Recursive,
        AT_SetStatistics | AT_SetStorage => Rule::Recursive,
        AT_AddConstraint | AT_AlterConstraint | AT_ValidateConstraint | AT_DropConstraint => Rule::Recursive,
        AT_EnableTrig | AT_EnableAlwaysTrig | AT_EnableReplicaTrig | AT_DisableTrig => Rule::Recursive,
        AT_EnableTrigAll | AT_DisableTrigAll | AT_EnableTrigUser | AT_DisableTrigUser => Rule::Recursive,
        // Before PostgreSQL 17, only the table has the identity.
        AT_AddIdentity | AT_SetIdentity | AT_DropIdentity => Rule::Recursive,
        AT_SetOptions | AT_ResetOptions | AT_SetCompression | AT_SetTableSpace => Rule::Repeated,
        AT_SetRelOptions | AT_ResetRelOptions | AT_SetAccessMethod | AT_SetLogged => Rule::Storage,
        AT_ChangeOwner | AT_EnableRowSecurity | AT_DisableRowSecurity => Rule::Privileges,
        AT_ForceRowSecurity | AT_NoForceRowSecurity => Rule::Privileges,
        AT_ReplicaIdentity => Rule::Identity,
        AT_AttachPartition | AT_DetachPartition | AT_DetachPartitionFinalize => Rule::Membership,
        AT_EnableRule | AT_EnableAlwaysRule | AT_EnableReplicaRule | AT_DisableRule => Rule::Irrelevant,
        AT_AddOf | AT_DropOf | AT_DropOids => Rule::Irrelevant,
        AT_AddInherit | AT_DropInherit | AT_GenericOptions | AT_AlterColumnGenericOptions => Rule::Irrelevant,
        AT_ClusterOn | AT_DropCluster => Rule::Refused {
            form: "CLUSTER ON or SET WITHOUT CLUSTER",
            hint: "Name the index in each run: CLUSTER table USING index.",
        },
        AT_SetUnLogged => Rule::Refused { form: "SET UNLOGGED", hint: "Use an ordinary unlogged table." },
        _ => Rule::Refused { form: "this form of ALTER TABLE", hint: "A newer version of Orochi may support it." },
    }
}

/// Whether all nodes of a cluster can run a subcommand alike. Nodes of version 0.3.0 support fewer.
pub fn can_propagate(subtype: Type, has_older_nodes: bool) -> bool {
    match (subtype, rule(subtype)) {
        (AT_AddInherit | AT_DropInherit, _) => false,
        (AT_DropOids, _) => true,
        (AT_SetTableSpace | AT_SetLogged | AT_ClusterOn | AT_DropCluster, _) | (_, Rule::Irrelevant) => {
            !has_older_nodes
        }
        (_, rule) => !matches!(rule, Rule::Refused { .. } | Rule::Membership),
    }
}
