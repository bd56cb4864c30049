"""Implements ``cratepy rules``, which makes the rule groups of a schema agree with some of Prometheus' rule files.

Each group records its origin in the option ``file``: an absolute path, or the name of a set and a relative path. A run
replaces and removes only the groups that its own user has loaded from its own paths or set. The node checks every
statement before the first is executed, and groups are removed last.

For example, with ``--set shop`` a group of ``disk.yml`` has the origin ``shop:disk.yml``. If that file is deleted, the
next run with the same set drops the group, from whichever directory it runs. Start at ``load_rules``.
"""

from __future__ import annotations

import contextlib
import os
import sys
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from cratepy.errors import BadRequest, SQLParseError
from cratepy.protocols.promql.parameters import parse_units_ms
from cratepy.server.cli.commands.client import NodeClient, RequestFailed
from cratepy.server.cli.commands.rule_files import RuleGroup, format_constant, quote_name, read_rule_file
from cratepy.server.monitoring.logs import escape_unprintable

_SUFFIXES: Final = (".yml", ".yaml", ".rules")


class RuleSource:
    """The files and directories of one run. Raises BadRequest if one cannot be read."""

    def __init__(self, paths: Sequence[Path], set_name: str | None, *, interval: str | None = None) -> None:
        if set_name is not None and (not set_name or ":" in set_name or "/" in set_name):
            raise BadRequest("--set needs a name without colons and slashes")
        self._set_name = set_name
        # Links are not followed, because a deployment often points the same link at each new release.
        self._paths = {Path(os.path.abspath(path)) for path in paths}
        try:
            files = sorted({file for path in self._paths for file in _list_files(path)})
            self.groups = [group for file in files for group in read_rule_file(file, _format_step(interval))]
        except OSError as error:
            raise BadRequest(f"{error.filename}: {error.strerror}") from None
        self._root = os.path.commonpath([file.parent for file in files])

    def format_origin(self, group: RuleGroup) -> str:
        """Return the option ``file`` of a group."""
        return f"{self._set_name}:{group.path.relative_to(self._root)}" if self._set_name else str(group.path)

    def covers(self, origin: str) -> bool:
        """Return True if a group with this origin was loaded from here, perhaps from a file that is gone."""
        if self._set_name and origin.startswith(f"{self._set_name}:"):
            return True
        return (path := Path(origin)) in self._paths or (path.parent in self._paths and _is_rule_file(path))

    def assign_names(self, loaded: Mapping[str, str]) -> dict[str, RuleGroup]:
        """Return the groups by their names in the schema, given the origins of those that were loaded before.

        Names must be unique in a schema, but not across files, so a second group ``cpu`` becomes ``cpu (b.yml)``. A
        group keeps the name that it has, because its alerts would otherwise start again.
        """
        named: dict[str, RuleGroup] = {}
        for group in sorted(self.groups, key=lambda group: loaded.get(group.name) != self.format_origin(group)):
            longer = [f"{group.name} ({file})" for file in (group.path.name, group.path.relative_to(self._root))]
            free = [name for name in (group.name, *longer) if name not in named]
            if not free:
                raise BadRequest(f'{group.path}: group "{group.name}": another file has a group of this name')
            named[next((name for name in free if loaded.get(name) == self.format_origin(group)), free[0])] = group
        return named


def _format_step(interval: str | None) -> str:
    """Return an interval as a duration of PromQL. It may also be written as in SQL, like '30 seconds'."""
    if not interval or parse_units_ms(interval) is not None:
        return interval or ""
    from cratepy.model.catalog.retention import parse_age_ms

    try:
        return f"{parse_age_ms('interval', interval)}ms"
    except SQLParseError:
        return ""  # The node says what is wrong with it.


def _is_rule_file(path: Path) -> bool:
    return path.suffix.lower() in _SUFFIXES and not path.name.startswith(".")


def _list_files(path: Path) -> list[Path]:
    files = list(filter(_is_rule_file, path.iterdir())) if path.is_dir() else [path]
    if not files:
        # A volume that failed to mount must not remove all rules.
        raise BadRequest(f"{path}: the directory has no files that end with {', '.join(_SUFFIXES)}")
    return files


def load_rules(
    client: NodeClient, source: RuleSource, *, schema: str, defaults: Mapping[str, Any], replaces: bool, is_check: bool
) -> None:
    """Store the groups, remove those that the files no longer have, and print what has changed.

    ``defaults`` are options for all groups. With ``replaces``, a group of another origin gives way to one of its name.
    """
    rows = client.sql(
        "SELECT DISTINCT group_name, coalesce(file, ''), owner = current_user FROM sys.rules "
        f"WHERE schema_name = {format_constant(schema)}"
    )["rows"]
    origins = {name: origin for name, origin, _ in rows}
    loaded = {name: origin for name, origin, is_owner in rows if is_owner and source.covers(origin)}
    statements = {}
    for name, group in source.assign_names(loaded).items():
        place = f'{group.path}: group "{group.name}"'
        if name in origins and name not in loaded and not replaces:
            origin = "another user" if source.covers(origins[name]) else origins[name] or "a statement"
            raise BadRequest(
                f"{place}: the schema has a group of this name from {origin}. Use --replace to take it over"
            )
        statements[name] = group.format_statement(schema, name, {**defaults, "file": source.format_origin(group)})
        for warning in _execute(client, f"EXPLAIN {statements[name]}", place).get("warnings", ()):
            if "has a receiver" not in warning:  # That is said once for all groups.
                _warn(f"{place}: {warning}")
    if any(rule.startswith("ALERT") for group in source.groups for rule in group.rules):
        _warn_without_receiver(client, schema)
    removed = sorted(loaded.keys() - statements.keys())
    if is_check:
        for name in removed:
            print(escape_unprintable(f"would remove {name}"))
        print(f"Groups: {len(statements)} valid. Nothing was changed.")
        return
    # A rule that moves to a new group is there before it leaves the old one, so that its series do not end.
    statements = dict(sorted(statements.items(), key=lambda item: item[0] in origins))
    statements |= {name: f"DROP RULE GROUP IF EXISTS {quote_name(schema, name)}" for name in removed}
    counts = Counter(created=0, changed=0, removed=0, unchanged=0)
    for name, statement in statements.items():
        outcome = "unchanged"
        if _execute(client, statement, f'stopped at the group "{name}"')["rowcount"]:
            outcome = "removed" if name in removed else "changed" if name in origins else "created"
            print(escape_unprintable(f"{outcome} {name}"))
        counts[outcome] += 1
    print(f"Groups: {', '.join(f'{count} {outcome}' for outcome, count in counts.items())}.")


def _warn_without_receiver(client: NodeClient, schema: str) -> None:
    with contextlib.suppress(RequestFailed):  # The user may lack the privilege to find out.
        if not client.sql(f"SELECT name FROM sys.receivers WHERE schema_name = {format_constant(schema)}")["rows"]:
            _warn(f"no alert is sent until the schema {quote_name(schema)} has a receiver. See CREATE RECEIVER.")


def _warn(message: str) -> None:
    print(escape_unprintable(f"warning: {message}"), file=sys.stderr)


def _execute(client: NodeClient, statement: str, place: str) -> Mapping[str, Any]:
    try:
        return client.sql(statement)
    except RequestFailed as error:
        raise RequestFailed(f"{place}: {error}", error.status) from None
