//! Global identifiers of distributed transactions, which include the coordinator.

use crate::cluster::metadata::map::NodeId;
use crate::pg::server::random;

/// The prefix of all such identifiers.
pub const PREFIX: &str = "orochi_";

/// `orochi_`, the coordinator, 128 random bits, and the number of nodes that prepare. Unlike a transaction id, it is not reused after a failover or a restore.
pub fn new(coordinator: NodeId, participants: usize) -> String {
    format!("{PREFIX}{coordinator}_{:016x}{:016x}_{participants}", random::number(), random::number())
}

fn parse(name: &str) -> Option<(NodeId, Option<usize>)> {
    let mut fields = name.strip_prefix(PREFIX)?.splitn(3, '_');
    let node = fields.next()?.parse().ok()?;
    fields.next().filter(|number| number.len() == 32 && number.bytes().all(|byte| byte.is_ascii_hexdigit()))?;
    Some((node, fields.next().map(str::parse).transpose().ok()?))
}

/// The node that decides a transaction; `None` if the name is not one of ours.
pub fn coordinator(name: &str) -> Option<NodeId> {
    Some(parse(name)?.0)
}

/// `None` in names of version 0.2.0-dev.
pub fn participants(name: &str) -> Option<usize> {
    parse(name)?.1
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn names_say_who_decides() {
        let name = format!("{PREFIX}12_{:032x}", u128::MAX);
        assert_eq!(parse(&name), Some((12, None)));
        assert_eq!(parse(&format!("{name}_3")), Some((12, Some(3))));
        for other in [
            "",
            "orochi_",
            "orochi_1_",
            "orochi_1_ff",
            "mine",
            &format!("{name}_'"),
            &name[1..],
            &format!("{name}0"),
            &name.replace("12", "x"),
        ] {
            assert_eq!(coordinator(other), None, "{other}");
        }
    }
}
