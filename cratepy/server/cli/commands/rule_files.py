"""Reads Prometheus' rule files, and translates their groups into SQL.

Only the structure is checked here. The node checks the queries, templates and names.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from cratepy import limits
from cratepy.errors import BadRequest
from cratepy.protocols.promql.parameters import parse_units_ms
from cratepy.server.cli.commands.yaml_texts import read_documents
from cratepy.sql.promql.tokens import scan_tokens

_GROUP_FIELDS: Final = ("name", "rules", "interval", "query_offset", "limit", "labels")
_RULE_OPTIONS: Final = {"alert": ("for", "keep_firing_for", "labels", "annotations"), "record": ("labels",)}
_ZERO: Final = re.compile(r"0++(?:ms|[smhdwy])?")


@dataclass(frozen=True, slots=True)
class RuleGroup:
    """A group of a file, with its options and the SQL of each rule."""

    path: Path
    name: str
    options: Mapping[str, Any]
    rules: list[str]

    def format_statement(self, schema: str, name: str, defaults: Mapping[str, Any]) -> str:
        """Return the statement that stores the group under a name."""
        options = _format_options({**defaults, **self.options})
        return f"CREATE OR REPLACE RULE GROUP {quote_name(schema, name)}{options} AS\n" + ",\n".join(self.rules)


def read_rule_file(path: Path, step: str = "") -> list[RuleGroup]:
    """Return the groups of a file that have rules. Raises OSError, or BadRequest with the place of a mistake.

    A subquery such as ``[5m:]`` gets the ``step``, as it gets the ``evaluation_interval`` in Prometheus.
    """
    groups: dict[str, RuleGroup] = {}
    with path.open("rb") as file, _located(str(path)):
        if len(data := file.read(limits.RULE_FILE_BYTES_MAX + 1)) > limits.RULE_FILE_BYTES_MAX:
            raise BadRequest(f"the file is larger than {limits.RULE_FILE_BYTES_MAX} bytes")
        for document in read_documents(data):
            if isinstance(document, dict) and document.get("kind") == "PrometheusRule":
                document = _require(document, "spec", dict)
            _check_fields(document := document or {}, ("groups",))
            for number, fields in enumerate(_read(document, "groups", list), 1):
                with _located(f"group {_find_name(fields, 'name') or number}"):
                    group = _read_group(path, fields, step)
                    if groups.setdefault(group.name, group) is not group:
                        raise BadRequest("the name is repeated in the same file")
    return [group for group in groups.values() if group.rules]


@contextlib.contextmanager
def _located(place: str) -> Iterator[None]:
    try:
        yield
    except BadRequest as error:
        raise BadRequest(f"{place}: {error.message}") from None


def _find_name(fields: Any, key: str) -> str:
    return f'"{fields[key]}"' if isinstance(fields, dict) and isinstance(fields.get(key), str) and fields[key] else ""


def _read_group(path: Path, fields: Any, step: str) -> RuleGroup:
    _check_fields(fields, _GROUP_FIELDS)
    rules = []
    for number, rule in enumerate(_read(fields, "rules", list), 1):
        with _located(f"rule {_find_name(rule, 'alert') or _find_name(rule, 'record') or number}"):
            rules.append(_translate_rule(rule, step))
    return RuleGroup(path, _require(fields, "name", str), _read_options(fields, _GROUP_FIELDS[2:]), rules)


def _translate_rule(fields: Any, step: str) -> str:
    _check_fields(fields, ("alert", "record", "expr", *_RULE_OPTIONS["alert"]))
    if bool(fields.get("alert")) == bool(fields.get("record")):
        raise BadRequest("a rule needs either alert or record")
    kind = "alert" if fields.get("alert") else "record"
    options = _read_options(fields, _RULE_OPTIONS["alert"])
    _check_fields(options, _RULE_OPTIONS[kind])
    name = quote_name(_require(fields, kind, str))
    query = _require(fields, "expr", str)
    if step:
        query = _add_missing_steps(query, step)
    return f"{kind.upper()} {name}{_format_options(options)} AS PROMQL {format_constant(query)}"


def _add_missing_steps(query: str, step: str) -> str:
    written: list[str] = []
    after_colon = None
    for kind, token in scan_tokens(query):
        if token == "]" and after_colon is not None:
            written[after_colon:] = [step]
        written.append(token)
        if kind != "space":
            after_colon = len(written) if kind == "colon" else None
    return "".join(written)


def _read_options(fields: Mapping[str, Any], names: Collection[str]) -> dict[str, Any]:
    """Return the options that are set. As in Prometheus, zero stands for the default, except in an offset."""
    options: dict[str, Any] = {}
    for name in names:
        if name in ("labels", "annotations"):
            if texts := _read(fields, name, dict):
                options[name] = {key: _read(texts, key, str) for key in sorted(texts)}
        elif (text := _read(fields, name, str)) and (name == "query_offset" or not _ZERO.fullmatch(text)):
            if name == "limit" and not re.fullmatch("[0-9]{1,18}", text):
                raise BadRequest(f'limit has to be a whole number, not "{text}"')
            if name != "limit" and text != "0" and parse_units_ms(text) is None:
                raise BadRequest(f'{name} has to be a duration such as 1m30s, not "{text}"')
            options[name] = int(text) if name == "limit" else text
    return options


def _check_fields(fields: Any, known: Collection[str]) -> None:
    if not isinstance(fields, dict):
        raise BadRequest(f"expected a mapping with {', '.join(known)}")
    for name in fields:
        if name not in known:
            raise BadRequest(f'the field "{name}" is not supported here')


def _read(fields: Mapping[str, Any], name: str, kind: type) -> Any:
    if (value := fields.get(name)) is not None and not isinstance(value, kind):
        raise BadRequest(f"{name} has to be {'text' if kind is str else 'a list' if kind is list else 'a mapping'}")
    return value or kind()


def _require(fields: Mapping[str, Any], name: str, kind: type) -> Any:
    if not (value := _read(fields, name, kind)):
        raise BadRequest(f"{name} is missing")
    return value


def quote_name(*parts: str) -> str:
    """Return a name in SQL, whatever its characters are."""
    return ".".join('"' + part.replace('"', '""') + '"' for part in parts)


def format_constant(value: Any) -> str:
    """Return a string, an integer, or a list or dict of those in SQL."""
    if isinstance(value, dict):
        return "{" + _format_pairs(value) + "}"
    if isinstance(value, list):
        return f"[{', '.join(map(format_constant, value))}]"
    return str(value) if isinstance(value, int) else "'" + value.replace("'", "''") + "'"


def _format_pairs(pairs: Mapping[str, Any]) -> str:
    return ", ".join(f"{quote_name(name)} = {format_constant(value)}" for name, value in pairs.items())


def _format_options(options: Mapping[str, Any]) -> str:
    return f" WITH ({_format_pairs(options)})" if options else ""
