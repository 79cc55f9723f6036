"""The command init, which sets up the first machine of a deployment."""

import argparse
import contextlib

from . import choices, preflight
from .adoption import AdoptingSetup, Adoption
from .common import Failure
from .credentials import admitted_hosts
from .deployment import AUTHORITY, Address, Deployment, Topology
from .setup import Inheritance, Setup, fetch_deployment

DEFAULT_LOCALE = "C.UTF-8"


def choose_topology(options: argparse.Namespace, earlier: Deployment | None, adoption: Adoption | None) -> Topology:
    allow = ["samenet"]
    settings: dict[str, str] = {}
    locale = DEFAULT_LOCALE
    if earlier:
        allow = earlier.topology.allow
        settings = earlier.topology.settings
        locale = earlier.topology.locale
    elif adoption:
        settings = adoption.settings.common
        locale = adoption.locale
    return Topology(options.machines.split(","), options.layout, options.port, options.database, options.locale or locale, preflight.uses_tls(options),
                    options.allow or allow, choices.changed_settings(settings, options))


def refuse_second_cluster(topology: Topology, hosts: list[str], password: str, options: argparse.Namespace) -> None:
    for host in hosts:
        existing = None
        with contextlib.suppress(Failure):
            existing = host != topology.founder.host and fetch_deployment(Address(host, topology.port), password, options)
        if existing:
            raise Failure(f"{host} already belongs to a cluster: to replace this machine, run orochi_ctl join {host}")


def require_encryption(topology: Topology, options: argparse.Namespace) -> None:
    if topology.tls and options.no_tls:
        raise Failure("--no-tls contradicts --tls-cert")
    if not topology.tls and not options.no_tls:
        raise Failure("rows and WAL would travel between the machines unencrypted: pass --tls-cert, --tls-key and --tls-ca, or --no-tls")


def init(options: argparse.Namespace) -> None:
    preflight.check_system()
    earlier = choices.earlier_deployment()
    adoption = Adoption.of_options(options)
    topology = choose_topology(options, earlier, adoption)
    if preflight.own_host(topology.machines, options.host) != topology.founder.host:
        raise Failure(f"run init on {topology.founder.host}, the first of --machines, and join on the others")
    password = preflight.read_password(options.password_file)
    deployment = choices.choose(topology, topology.founder.host, earlier.role if earlier else "primary", options)
    setup: Setup
    if adoption:
        setup = AdoptingSetup(adoption, deployment, password, options)
    elif earlier and earlier.servers()[0].unit.exists():
        authorities = AUTHORITY.read_text(errors="replace") if AUTHORITY.exists() else ""
        setup = Setup(deployment, password, options, Inheritance(admitted_hosts() or topology.machines, authorities=authorities))
    else:
        setup = Setup(deployment, password, options, Inheritance(topology.machines))
    if not earlier:
        require_encryption(topology, options)
    if not setup.servers[0].data.exists():
        refuse_second_cluster(topology, setup.inherited.hosts, password, options)
    setup.run()
