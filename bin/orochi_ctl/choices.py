"""Combines the options of init or join with those of earlier runs on this machine."""

import argparse
import json
import re
from dataclasses import replace

from . import templates
from .configuration import parse_settings, split_block
from .deployment import CONFIG_FILE, DATA_ROOT, MANIFEST, Deployment, Topology


def adopt(deployment: Deployment, generated: dict[str, str]) -> Deployment:
    """Version 0.4.0 recorded --memory, --nofailover and the --set of join only in the settings that it generated."""
    def differences(candidate: Deployment) -> dict[str, str]:
        defaults = templates.server_settings(candidate)
        return {name: value for name, value in generated.items() if defaults.get(name) != value}

    sizes: list[int | None] = [None]
    if buffers := re.fullmatch(r"(\d+)MB", generated.get("shared_buffers", "")):
        sizes += [(4 * int(buffers[1]) + remainder) * len(deployment.servers()) for remainder in range(4)]
    candidates = [replace(deployment, memory=size, nofailover=generated.get("orochi.nofailover") == "on") for size in sizes]
    closest = min(candidates, key=lambda candidate: len(differences(candidate)))
    return replace(closest, settings={name: value for name, value in differences(closest).items() if name not in templates.RESERVED})


def earlier_deployment() -> Deployment | None:
    if not MANIFEST.exists():
        return None
    if "settings" in json.loads(MANIFEST.read_text()) or not CONFIG_FILE.exists():
        return Deployment.load()
    block = split_block(CONFIG_FILE, CONFIG_FILE.read_text(errors="surrogateescape"))[1]
    return adopt(Deployment.load(), {name: value for _, name, value in parse_settings(block) if name})


def changed_settings(earlier: dict[str, str], options: argparse.Namespace) -> dict[str, str]:
    return {name.lower(): value for name, value in [*earlier.items(), *options.set] if name.lower() not in options.unset}


def choose(topology: Topology, host: str, role: str, options: argparse.Namespace) -> Deployment:
    earlier = earlier_deployment() or Deployment(topology, host, str(DATA_ROOT))
    settings = changed_settings(earlier.settings, options)
    if options.command == "init":
        # Those are in the topology.
        settings = {name: value for name, value in settings.items() if name not in changed_settings({}, options)}
    return Deployment(topology, host, str(options.data_root or earlier.data_root), role, settings, options.memory or earlier.memory,
                      earlier.nofailover if options.nofailover is None else options.nofailover)
