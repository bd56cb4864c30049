"""Provides a ``dataclass`` decorator that builds a class in a quarter of the standard one's time.

A node defines 170 dataclasses at startup. The standard decorator generates and compiles the source of five or six
methods for each, which took 0.15 s of the 0.55 s of CPU spent on imports. Here only ``__init__`` is compiled, and the
other methods are closures over the field names.

Only the arguments of :func:`dataclasses.dataclass` that this project uses are supported. The result is a normal
dataclass: slots, ``__match_args__``, ``dataclasses.replace`` and ``dataclasses.fields`` work on it.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from operator import attrgetter
from reprlib import recursive_repr
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from dataclasses import dataclass as dataclass
else:

    def dataclass(
        cls: type | None = None, /, *, frozen: bool = False, slots: bool = False, kw_only: bool = False
    ) -> Any:
        """Turn a class into a dataclass. Use it as a decorator, with or without arguments."""

        def decorate(decorated: type) -> type:
            return _build_dataclass(decorated, is_frozen=frozen, has_slots=slots, is_kw_only=kw_only)

        return decorate if cls is None else decorate(cls)


def _build_dataclass(cls: type, *, is_frozen: bool, has_slots: bool, is_kw_only: bool) -> type:
    defined = cls.__dict__.keys()
    has_hash = "__hash__" in defined and not (cls.__dict__["__hash__"] is None and "__eq__" in defined)
    added = {"__init__", "__repr__", "__eq__"} - defined
    made: type[Any] = dataclasses.dataclass(init=False, repr=False, eq=False, slots=has_slots, kw_only=is_kw_only)(cls)
    fields = dataclasses.fields(made)
    methods: dict[str, Any] = {
        "__init__": _make_init(made, fields, is_frozen=is_frozen, has_slots=has_slots),
        "__repr__": _make_repr(fields),
        "__eq__": _make_eq(fields),
    }
    for name in added:
        _add_method(made, name, methods[name])
    if is_frozen:
        _freeze(made, fields)
        if has_slots:
            _add_pickle_support(made, fields)
    if not has_hash:
        if is_frozen:
            _add_method(made, "__hash__", _make_hash(fields))
        else:
            made.__hash__ = None  # type: ignore[assignment]
    return made


def _add_method(cls: type[Any], name: str, method: Any) -> None:
    """Attach a function to a class as the method ``name``."""
    method.__name__ = name
    method.__qualname__ = f"{cls.__qualname__}.{name}"
    method.__module__ = cls.__module__
    setattr(cls, name, method)


_Fields = tuple[dataclasses.Field[Any], ...]


def _make_init(cls: type, fields: _Fields, *, is_frozen: bool, has_slots: bool) -> Any:
    """Generate and compile the ``__init__`` of a dataclass.

    Only this method is compiled from source, because that is the fastest way to handle arguments and defaults.
    """
    scope: dict[str, Any] = {"_record_set": object.__setattr__, "_record_missing": dataclasses.MISSING}
    positional, named, body = ["self"], ["*"], []
    for field in fields:
        name, value = field.name, field.name
        parameter = name
        if field.default is not dataclasses.MISSING:
            scope[f"_default_{name}"] = field.default
            parameter = f"{name}=_default_{name}"
            value = name if field.init else f"_default_{name}"
        elif field.default_factory is not dataclasses.MISSING:
            scope[f"_factory_{name}"] = field.default_factory
            parameter = f"{name}=_record_missing"
            value = f"_factory_{name}()"
            if field.init:
                value = f"{value} if {name} is _record_missing else {name}"
        elif not field.init:
            continue
        if field.init:
            (named if field.kw_only else positional).append(parameter)
        elif field.default is not dataclasses.MISSING and not has_slots:
            continue
        body.append(f" _record_set(self, {name!r}, {value})" if is_frozen else f" self.{name} = {value}")
    if hasattr(cls, "__post_init__"):
        body.append(" self.__post_init__()")
    parameters = ", ".join(positional + (named if len(named) > 1 else []))
    exec("\n".join([f"def __init__({parameters}):", *(body or [" pass"])]), scope)
    return scope["__init__"]


def _make_values_getter(fields: _Fields) -> Callable[[Any], tuple[Any, ...]]:
    """Return a function that returns the values of the given fields of an object as a tuple."""
    names = [field.name for field in fields]
    if len(names) > 1:
        return attrgetter(*names)
    if not names:
        return lambda _: ()
    get = attrgetter(*names)
    return lambda instance: (get(instance),)


def _make_repr(fields: _Fields) -> Any:
    names = [field.name for field in fields if field.repr]

    @recursive_repr("...")
    def represent(self: Any) -> str:
        return f"{self.__class__.__qualname__}({', '.join([f'{name}={getattr(self, name)!r}' for name in names])})"

    return represent


def _make_eq(fields: _Fields) -> Any:
    values = _make_values_getter(tuple(field for field in fields if field.compare))

    def equals(self: Any, other: object) -> Any:
        if other.__class__ is self.__class__:
            return values(self) == values(other)
        return NotImplemented

    return equals


def _make_hash(fields: _Fields) -> Any:
    values = _make_values_getter(
        tuple(field for field in fields if (field.compare if field.hash is None else field.hash))
    )

    def hash_of(self: Any) -> int:
        return hash(values(self))

    return hash_of


def _freeze(cls: type[Any], fields: _Fields) -> None:
    """Make a class raise FrozenInstanceError when an attribute is set or deleted."""
    names = frozenset(field.name for field in fields)

    def refuse_setting(self: Any, name: str, value: object) -> None:
        if type(self) is cls or name in names:
            raise dataclasses.FrozenInstanceError(f"cannot assign to field {name!r}")
        super(cls, self).__setattr__(name, value)

    def refuse_deleting(self: Any, name: str) -> None:
        if type(self) is cls or name in names:
            raise dataclasses.FrozenInstanceError(f"cannot delete field {name!r}")
        super(cls, self).__delattr__(name)

    _add_method(cls, "__setattr__", refuse_setting)
    _add_method(cls, "__delattr__", refuse_deleting)


def _add_pickle_support(cls: type, fields: _Fields) -> None:
    """Add ``__getstate__`` and ``__setstate__`` to a frozen class with slots, so that it can be copied and pickled.

    The default protocol restores an object by setting attributes, which a frozen class refuses.
    """
    names = [field.name for field in fields]

    def state_of(self: Any) -> list[Any]:
        return [getattr(self, name) for name in names]

    def restore(self: Any, state: list[Any]) -> None:
        for name, value in zip(names, state, strict=True):
            object.__setattr__(self, name, value)

    _add_method(cls, "__getstate__", state_of)
    _add_method(cls, "__setstate__", restore)
