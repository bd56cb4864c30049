"""Applies Elasticsearch's parameter ``filter_path`` to a reply. The source is "Common options" in its API reference.

The parameter has dotted paths, in which ``*`` stands for any part of a name and ``**`` for any number of names. A path
that begins with ``-`` is removed, and then only the other paths are kept, if there are any. Arrays add no name.

``items.*.status`` reduces ``{"took":3,"items":[{"index":{"status":201}}]}`` to its ``items``.
"""

from __future__ import annotations

from collections.abc import Iterable
from fnmatch import fnmatchcase
from typing import Any, Final

from cratepy.errors import BadRequest

#: The greatest length of ``filter_path``.
FILTER_PATH_CHARS_MAX: Final = 512
#: What remains to be matched of each path. An empty tuple is a path that has matched.
_Paths = frozenset[tuple[str, ...]]
_NOTHING: Final = object()


class ReplyFilter:
    """The ``filter_path`` of one request. Raises BadRequest if that is too long."""

    def __init__(self, text: str) -> None:
        if len(text) > FILTER_PATH_CHARS_MAX:
            raise BadRequest(f"filter_path may have {FILTER_PATH_CHARS_MAX} characters")
        # Only * is a wildcard, so the other special characters of fnmatch are escaped.
        paths = list(filter(None, map(str.strip, text.replace("[", "[[]").replace("?", "[?]").split(","))))
        self.is_empty = not paths
        self._kept = _expand(tuple(path.split(".")) for path in paths if path[0] != "-") or frozenset({()})
        self._removed = _expand(tuple(path[1:].split(".")) for path in paths if path[0] == "-")
        #: The results of :meth:`_step`, which has only the few names of one reply to look up.
        self._steps: dict[tuple[_Paths, str], _Paths] = {}

    def apply(self, reply: Any) -> Any:
        """Return what the paths leave of a reply."""
        left = self._filter(reply, self._kept, self._removed)
        return type(reply)() if left is _NOTHING else left

    def _filter(self, value: Any, kept: _Paths, removed: _Paths) -> Any:
        if () in removed or not kept:
            return _NOTHING
        if not (value and isinstance(value, dict | list)) or (() in kept and not removed):
            return value if () in kept else _NOTHING
        if isinstance(value, list):
            # The items of a bulk reply are mostly the same Python object, which is filtered only once.
            distinct = {id(item): item for item in value}
            left = {key: self._filter(item, kept, removed) for key, item in distinct.items()}
            return [item for item in map(left.__getitem__, map(id, value)) if item is not _NOTHING] or _NOTHING
        members = {key: self._filter(value[key], self._step(kept, key), self._step(removed, key)) for key in value}
        return {key: member for key, member in members.items() if member is not _NOTHING} or _NOTHING

    def _step(self, paths: _Paths, name: str) -> _Paths:
        """Return what remains of the paths below a member."""
        if () in paths:
            return paths
        if (rest := self._steps.get((paths, name))) is None:
            matching = (path for path in paths if fnmatchcase(name, path[0]))
            rests = (path if path[0] == "**" and len(path) > 1 else path[1:] for path in matching)
            rest = self._steps[paths, name] = _expand(rests)
        return rest


def _expand(paths: Iterable[tuple[str, ...]]) -> _Paths:
    """Return the paths, and also without their leading ``**``, which may stand for no name."""
    found: set[tuple[str, ...]] = set()
    for path in paths:
        while path not in found:
            found.add(path)
            path = path[1:] if len(path) > 1 and path[0] == "**" else path
    return frozenset(found)
