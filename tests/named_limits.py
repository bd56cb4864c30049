"""Lets a test read or lower any limit by its name, whichever module defines it.

For example, ``monkeypatch.setattr(limits, "CURSORS_MAX", 2)`` changes the constant in the module that checks it.
"""

import importlib
import re
from collections.abc import Mapping
from functools import cache
from pathlib import Path

from cratepy import limits as shared_limits

_PACKAGE = Path(shared_limits.__file__).parent


@cache
def find_constants():
    """Return the modules that define each public constant. The sources are searched, so that nothing is imported."""
    modules = {}
    for path in _PACKAGE.rglob("*.py"):
        module = ".".join(path.relative_to(_PACKAGE.parent).with_suffix("").parts).removesuffix(".__init__")
        for name in re.findall(rb"\n([A-Z][A-Z0-9_]+): Final", path.read_bytes()):
            modules.setdefault(name.decode(), []).append(module)
    return modules


def _find_module(name):
    if not name.isupper():
        raise AttributeError(name)
    if hasattr(shared_limits, name):
        return shared_limits
    modules = find_constants().get(name, [])
    if len(modules) != 1:
        raise AttributeError(f"{name} must be defined by exactly one module, but is defined by {modules}")
    return importlib.import_module(modules[0])


class _Values(Mapping):
    def __getitem__(self, name):
        return getattr(_find_module(name), name)

    def __iter__(self):
        return iter(find_constants())

    def __len__(self):
        return len(find_constants())


class _Limits:
    # mock.patch restores an attribute that it finds here. It would delete any other.
    __dict__ = _Values()

    def __getattr__(self, name):
        return getattr(_find_module(name), name)

    def __setattr__(self, name, value):
        setattr(_find_module(name), name, value)


limits = _Limits()


def lower_at_start(values):
    """Lower limits for the life of a new process. The shared ones come first, because modules copy some on import."""
    for name in sorted(values, key=lambda name: not hasattr(shared_limits, name)):
        assert getattr(limits, name) > values[name], name
        setattr(limits, name, values[name])
