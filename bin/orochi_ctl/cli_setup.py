"""The options of init and join."""

from pathlib import Path

from .arguments import AddCommand, add_step_options, add_tls_options, megabytes, path, setting


def add_setup_commands(add: AddCommand) -> None:
    init = add("init", "founding", "set up the first machine of a new cluster")
    init.add_argument("--machines", required=True, metavar="HOST,HOST,HOST", help="all machines, beginning with this one")
    init.add_argument("--layout", choices=["ring", "single"], default="ring",
                      help="ring (default): a node and a standby on each machine; single: one node, its standbys, and a witness on the last machine")
    init.add_argument("--database", default="app", help="the distributed database (default: %(default)s)")
    init.add_argument("--locale", help="as for initdb (default: C.UTF-8, or that of the adopted database)")
    init.add_argument("--adopt", type=path, metavar="DATA_DIRECTORY", help="make this running standalone server the first node, with its data and backups")
    init.add_argument("--unit", help="the systemd unit of the adopted server, which is stopped and disabled")
    init.add_argument("--allow", action="append", metavar="CIDR", help="a network of the machines or their clients (default: the directly connected ones)")
    init.add_argument("--no-tls", action="store_true", help="send rows and WAL between the machines unencrypted")
    join = add("join", "setup", "set up another machine of the cluster, add one, or replace one")
    join.add_argument("member", metavar="HOST", help="a machine that is already set up")
    join.add_argument("--replace", metavar="HOST", help="take over the servers of this lost or running machine, and remove it")
    join.add_argument("--rebalance", action="store_true", help="then move shards to the new node (default: ask on a terminal)")
    for command, scope in (init, "all machines"), (join, "this machine"):
        command.add_argument("--host", help="this machine's name; a new one adds a machine (default: the known name with a local address)")
        command.add_argument("--port", type=int, default=5432, help="the port on all machines; a ring also uses the next (default: %(default)s)")
        command.add_argument("--password-file", type=Path, metavar="FILE", help="contains the superuser's password (default: prompt)")
        add_tls_options(command, required=False)
        command.add_argument("--data-root", type=path, help="parent of the data directories (default: /var/lib/postgresql/orochi)")
        command.add_argument("--memory", type=megabytes, metavar="SIZE", help="memory for all servers of this machine (default: RAM, or the cgroup's limit)")
        command.add_argument("--set", type=setting, action="append", default=[], metavar="NAME=VALUE", help=f"a setting for {scope}")
        command.add_argument("--unset", type=str.lower, action="append", default=[], metavar="NAME", help="undo an earlier --set")
        command.add_argument("--nofailover", action="store_const", const=True, help="never promote a standby on this machine")
        command.add_argument("--failover", action="store_const", const=False, dest="nofailover", help="undo an earlier --nofailover")
        command.add_argument("--disable-debian-cluster", action="store_true", help="stop a Debian cluster that uses one of the ports; its data stays")
        add_step_options(command)
