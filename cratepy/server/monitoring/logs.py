"""Formats log lines in CrateDB's pattern, which tools parse.

::

    [2026-11-20T13:00:00,000][INFO ][o.e.n.Node               ] [node-1] started

A line has the UTC time with milliseconds, the level padded to 5 characters, the logger padded to 25, and the node name.
Loggers are named after modules, but those that tools look for are printed under CrateDB's names. With ``log.format:
json`` each line is a JSON object.
"""

from __future__ import annotations

import datetime
import json
import logging
import sys
import time
from typing import Any, Final

from cratepy.model.masking import mask_prose

#: The names under which some of our loggers are printed.
PRINTED_NAMES: Final = {
    "cratepy.node": "o.e.n.Node",
    "cratepy.http": "o.e.h.n.Netty4HttpServerTransport",
    "cratepy.psql": "psql",
    "cratepy.transport": "o.e.t.TransportService",
}
#: Operators filter their logs by the names of loggers, so a module that has moved is printed under its first name.
_STABLE_PREFIXES: Final = {
    "cratepy.runtime.": "cratepy.",
    "cratepy.statements.": "cratepy.server.",
    "cratepy.telemetry.alerts.": "cratepy.server.rules.",
    "cratepy.telemetry.ingest.": "cratepy.server.ingest.",
    "cratepy.upkeep.backups.": "cratepy.server.backups.",
    "cratepy.upkeep.retention.": "cratepy.server.",
    "cratepy.upkeep.views.": "cratepy.server.views.",
}
_LEVELS: Final = {"WARNING": "WARN", "CRITICAL": "FATAL"}


def _find_stable_name(logger_name: str) -> str:
    for prefix, stable_prefix in _STABLE_PREFIXES.items():
        if logger_name.startswith(prefix):
            return stable_prefix + logger_name.removeprefix(prefix)
    return logger_name


def escape_unprintable(text: str) -> str:
    """Escape the unprintable characters of a string, so that text from a client cannot forge log lines or control a
    terminal.
    """
    return (
        text
        if text.isprintable()
        else "".join(character if character.isprintable() else ascii(character)[1:-1] for character in text)
    )


class NodeLogFormatter(logging.Formatter):
    """Formats a record as one line in CrateDB's pattern. A traceback follows on separate lines."""

    def __init__(self, node_name: str) -> None:
        super().__init__()
        self._node_name = node_name

    def format(self, record: logging.LogRecord) -> str:
        stamp = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created))
        level = _LEVELS.get(record.levelname, record.levelname)
        name = PRINTED_NAMES.get(record.name) or _find_stable_name(record.name)
        message = escape_unprintable(record.getMessage())
        line = f"[{stamp},{int(record.msecs):03d}][{level:<5}][{name:<25}] [{self._node_name}] {message}"
        if record.exc_info:
            line += "\n" + self.formatException(record.exc_info)
        return mask_prose(line)


class JsonLogFormatter(NodeLogFormatter):
    """Formats a record as one JSON object. The named arguments of a message become additional fields."""

    def format(self, record: logging.LogRecord) -> str:
        line: dict[str, Any] = {
            "time": datetime.datetime.fromtimestamp(record.created, datetime.UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname,
            "logger": _find_stable_name(record.name),
            "node": self._node_name,
            "message": record.getMessage(),
        }
        if isinstance(record.args, dict) and "%(" in str(record.msg):
            line |= record.args
        if record.exc_info:
            line["exception"] = self.formatException(record.exc_info)
        masked = {name: mask_prose(value) if isinstance(value, str) else value for name, value in line.items()}
        return json.dumps(masked, default=lambda value: mask_prose(str(value)))


def configure_logging(node_name: str, *, level: int = logging.INFO, is_json: bool = False) -> None:
    """Send all logging to standard output. Called by the command line."""
    handler = logging.StreamHandler(sys.stdout)
    handler.setFormatter((JsonLogFormatter if is_json else NodeLogFormatter)(node_name))
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(level)
    logging.getLogger("sqlglot").setLevel(logging.ERROR)
