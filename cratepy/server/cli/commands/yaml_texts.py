"""Reads YAML as Go reads it into strings, so that scalars such as ``yes``, ``010`` and ``1.10`` stay as written.

PyYAML's own loaders convert such scalars, accept a repeated key, and refuse a repeated anchor. The documents are
therefore built from the events of its parser.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import yaml

from cratepy import limits
from cratepy.errors import BadRequest

#: The nesting of the values in a rule file.
RULE_FILE_DEPTH_MAX: Final = 50

_NULLS: Final = ("", "~", "null", "Null", "NULL")
_TAGS: Final = (None, *(f"tag:yaml.org,2002:{name}" for name in ("str", "int", "float", "bool", "map", "seq")))


def read_documents(data: bytes) -> list[Any]:
    """Return the documents of a file as dicts, lists, strings and None. Raises BadRequest."""
    try:
        events = yaml.parse(data, getattr(yaml, "CBaseLoader", yaml.BaseLoader))
        builder = _Builder(events)
        return [builder.build(event, 0) for event in events if isinstance(event, yaml.NodeEvent)]
    except yaml.MarkedYAMLError as error:
        raise BadRequest(f"line {error.problem_mark.line + 1}: {error.problem}") from None
    except yaml.YAMLError as error:
        raise BadRequest(f"it is not text in UTF-8 or UTF-16: {str(error).splitlines()[0]}") from None


class _Builder:
    def __init__(self, events: Iterator[Any]) -> None:
        self._events = events
        #: The value of each anchor, with its size.
        self._anchors: dict[str, tuple[Any, int]] = {}
        #: The size of all values so far, with each alias written out.
        self._size = 0

    def build(self, event: Any, depth: int) -> Any:
        """Return the value that starts with an event."""
        size_before = self._size
        if depth > RULE_FILE_DEPTH_MAX:
            raise _refuse(event, "the values are nested too deeply")
        if isinstance(event, yaml.AliasEvent):
            if event.anchor not in self._anchors:
                raise _refuse(event, f"the anchor {event.anchor} is not defined")
            value, size = self._anchors[event.anchor]
        elif event.tag not in _TAGS:
            raise _refuse(event, f"the tag {event.tag} is not supported")
        elif isinstance(event, yaml.ScalarEvent):
            value, size = None if event.implicit[0] and event.value in _NULLS else event.value, len(event.value) + 1
        elif isinstance(event, yaml.SequenceStartEvent):
            value, size = [self.build(item, depth + 1) for item in self._list_children()], 1
        else:
            value, size = self._build_mapping(depth + 1), 1
        self._size += size
        if self._size > limits.RULE_FILE_BYTES_MAX:
            raise _refuse(event, f"with its aliases, the file has more than {limits.RULE_FILE_BYTES_MAX} characters")
        if event.anchor is not None:
            self._anchors[event.anchor] = value, self._size - size_before
        return value

    def _list_children(self) -> Iterator[Any]:
        while not isinstance(event := next(self._events), yaml.CollectionEndEvent):
            yield event

    def _build_mapping(self, depth: int) -> dict[str, Any]:
        entries: dict[str, Any] = {}
        merged: dict[str, Any] = {}
        for event in self._list_children():
            key, value = self.build(event, depth), self.build(next(self._events), depth)
            if not isinstance(key, str):
                raise _refuse(event, "a key has to be text. A value that starts with {{ needs quotes")
            if key in entries:
                raise _refuse(event, f"the key {key} is given twice")
            if key != "<<":
                entries[key] = value
                continue
            for source in reversed(value) if isinstance(value, list) else [value]:
                if not isinstance(source, dict):
                    raise _refuse(event, "<< needs a mapping or a list of mappings")
                merged |= source
        return merged | entries


def _refuse(event: Any, problem: str) -> BadRequest:
    return BadRequest(f"line {event.start_mark.line + 1}: {problem}")
