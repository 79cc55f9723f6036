"""Finds the tests that have a deadline because of the helpers that they use, so that none needs to remember the marker."""

import functools
import inspect
from collections.abc import Callable, Iterator
from types import CodeType

import pytest

from .costs import TESTS

#: Simulated machines and trios fail over when a timeout expires, and check_timeouts() measures how soon a query is cancelled.
HELPERS = {"harness.machines.Machines", "harness.namespaces.Network", "harness.trio.create_trio", "harness.vectorized.check_timeouts"}


def has_deadline(item: pytest.Function) -> bool:
    fixtures = [definition.func for definitions in item._fixtureinfo.name2fixturedefs.values() for definition in definitions]
    return any(map(_reaches_helper, [item.function, *fixtures]))


@functools.cache
def _reaches_helper(function: Callable) -> bool:
    pending = [function]
    seen = {function}
    while pending:
        current = pending.pop()
        if f"{current.__module__}.{getattr(current, '__qualname__', '')}" in HELPERS:
            return True
        pending += _references(current) - seen
        seen |= _references(current)
    return False


@functools.cache
def _references(definition: Callable) -> set[Callable]:
    """The functions and classes that a function or class of the tests names."""
    if inspect.isclass(definition):
        return set(filter(_is_definition, [*definition.__bases__, *vars(definition).values()]))
    function = inspect.unwrap(definition)
    if not inspect.isfunction(function) or not function.__code__.co_filename.startswith(str(TESTS)):
        return set()
    names = set(_names(function.__code__))
    values = [function.__globals__.get(name) for name in names]
    attributes = [vars(module).get(name) for module in filter(inspect.ismodule, values) for name in names]
    return set(filter(_is_definition, values + attributes))


def _is_definition(value: object) -> bool:
    return inspect.isclass(value) or inspect.isfunction(value)


def _names(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names(constant)
