"""Reads the fields of lines of access logs and of syslog.

The access log is Apache's common and combined format, which nginx also writes. Syslog is RFC 3164, also with the times
of RFC 3339 that rsyslog and journalctl write, and RFC 5424. The public expressions also give a file's columns in an
ordinary table, so both Python and RE2 have to read them, in linear time.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from itertools import compress, count, repeat
from operator import contains, is_not, itemgetter
from typing import Any, Final

from cratepy.limits import KIB
from cratepy.protocols.log_reader.bodies import read_scalar
from cratepy.protocols.log_reader.fields import Fields
from cratepy.protocols.log_reader.line_heads import read_head
from cratepy.protocols.log_reader.usual_fields import ACCESS_FIELDS, LEVEL_WORDS, SYSLOG_FIELDS

#: The beginning of a line in which fields and ids are looked for. It holds the longest URL and headers of nginx.
LOG_LINE_CHARS_MAX: Final = 32 * KIB

_CLOCK: Final = r"\d{1,2}:\d\d:\d\d"
_QUOTED: Final = r'[^"\\]*(?:\\.[^"\\]*)*'
_PATH: Final = r'[^"\\]*?(?:\\.[^"\\]*?)*?'
#: A line may begin with the name of a virtual host.
ACCESS_LOG: Final = (
    r"^(?:\S+ )?(?P<remote_addr>[^\s-]\S*) \S+ (?P<remote_user>[^\[]+) \[(?P<time>\d\d/\w{3}/\d{4}:[^\]]+)\] "
    rf'"(?:(?P<method>[A-Z-]+) (?P<path>{_PATH})(?: (?P<protocol>HTTP/[\d.]+))?|{_QUOTED})" '
    rf'(?P<status>\d\d\d|-) (?P<bytes>\d{{1,18}}|-)(?: "(?P<referer>{_QUOTED})" "(?P<user_agent>{_QUOTED})"|\s|$)'
)
_PRIORITY: Final = r"<(?P<priority>19[01]|1[0-8]\d|\d\d?)>"
RFC_3164: Final = (
    rf"^(?:{_PRIORITY})?(?P<time>[A-Z][a-z]{{2}} [ \d]?\d {_CLOCK}(?:\.\d+)?|\d{{4}}-\d\d-\d\dT{_CLOCK}\S*) "
    r"(?:(?P<host>\S*[^\s:]) +)?(?:(?P<program>[^\s\[:]+)(?:\[(?P<pid>\d+)\])?:(?: |$))?(?P<message>.*)"
)
RFC_5424: Final = (
    rf"^{_PRIORITY}1 (?P<time>\S+) (?P<host>\S+) (?P<program>\S+) (?P<pid>\S+) (?P<message_id>\S+) "
    rf'(?P<structured_data>-|(?:\[(?:[^\]"]|"{_QUOTED}")*\])+)'
    "(?: \ufeff?(?P<message>.*)|$)"
)
FACILITIES: Final = (
    "kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv", "ftp", "ntp",
    "audit", "alert", "clock", *(f"local{number}" for number in range(8)),
)  # fmt: skip

_match_access: Final = re.compile(ACCESS_LOG, re.ASCII).match
_match_rfc_3164: Final = re.compile(RFC_3164, re.ASCII).match
_match_rfc_5424: Final = re.compile(RFC_5424, re.ASCII).match
_HOST: Final = rf"(?!(?i:{'|'.join(sorted(LEVEL_WORDS))}|stdout|stderr) )\w[\w.-]*+"
#: Unlike a file, one line has no neighbours that show its format. A time and two words prove little, as in
#: ``2026-03-01T10:00:00Z connection failed: timeout``, so a line needs one of these signs.
_shows_syslog: Final = re.compile(
    r"<\d{1,3}>"
    rf"|[A-Z][a-z][a-z] [ \d]?\d {_CLOCK}[.\d]*+ (?![A-Z][a-z]++ [a-z]++: ){_HOST} [^\s\[:]++(?:\[\d++\])?:(?: |$)"
    rf"|[A-Z][a-z][a-z] [ \d]?\d {_CLOCK} [a-z][\w./-]*+\[\d++\]: "  # A process without a host, as dnsmasq writes
    r"|\d{4}-\d\d-\d\dT[\d:.]++(?:"
    rf"\S*+ (?=\S++ (?:[^\s\[:]++\[\d++\]|kernel|sudo|su|rsyslogd|systemd): ){_HOST} "  # A process, or the system
    rf"|[+-][\d:]++ (?=[a-z][a-z-]*+\d\S*+ [^\s\[:]++: ){_HOST} )",  # The zone of rsyslog, and a numbered host
    re.ASCII,
).match
#: An address of IPv4 before the time. aiohttp writes no user, and ingress-nginx has written a second address.
_find_client: Final = re.compile(
    r"(?<![\w.])(?<!::)(?<!(?i:ffff):)(?P<address>\d{1,3}(?:\.\d{1,3}){3})(?: - \[[\d., ]++\])?"
    r"(?: -(?: (?P<user>[^\s\[]++))?)? (?=\[\d\d/)",
    re.ASCII,
).search
_CAPITAL_LEVELS: Final = frozenset(word.upper() for word in LEVEL_WORDS)
#: The address, the identity and the user.
_WORDS_BEFORE_TIME: Final = 3
#: These spare most texts a call of ``read_scalar``.
_is_integer: Final = re.compile(r"[1-9][0-9]{0,14}").fullmatch
_may_be_scalar: Final = re.compile(r"-?[0-9]++(?:\.[0-9]++)?|true|false").fullmatch
_NO_VALUES: Final = (None, "", "-")

#: The matches of an expression, by the indexes of their lines.
Matches = dict[int, re.Match[str]]


def match_syslog(lines: Sequence[str], *, is_certain: bool) -> Matches:
    """Return the lines of syslog. ``is_certain`` says that they come from a file of that format."""
    matches = {}
    for index in range(len(lines)) if is_certain else compress(count(), map(_shows_syslog, lines)):
        line = lines[index][:LOG_LINE_CHARS_MAX]
        if found := _match_rfc_3164(line) or _match_rfc_5424(line):
            matches[index] = found
    return matches


def match_access_log(lines: Sequence[str]) -> Matches:
    """Return the lines of an access log, also after the prefix of a collector such as Docker Compose."""
    matches = {}
    for index in compress(count(), map(contains, lines, repeat('] "'))):
        line = lines[index][:LOG_LINE_CHARS_MAX].partition("\n")[0]
        found = _match_access(line)
        if not found or found["remote_user"] != "-" or ":" in found["remote_addr"]:
            found = _match_after_prefix(line, found)
        if found:
            matches[index] = found
    return matches


def _match_after_prefix(line: str, found: re.Match[str] | None) -> re.Match[str] | None:
    """Match a line whose first words may be a logger's, and not the client's. ``found`` is the match of all of it."""
    if client := _find_client(line, 0, line.find('] "')):
        return _match_access(f"{client['address']} - {client['user'] or '-'} {line[client.end() :]}")
    found = found or _match_access(read_head(line.lstrip()).payload)
    if found and "- " in found["remote_user"]:
        # A prefix has moved the dash after the address into the place of the user.
        words = found.string[: found.end("remote_user")].rsplit(" ", _WORDS_BEFORE_TIME)
        return _match_access(found.string[len(words[0]) + 1 :]) or found
    return found


def read_access_fields(matches: Matches) -> dict[int, Fields]:
    """Return the fields of each line of an access log, without its time."""
    columns = {name: list(map(itemgetter(name), matches.values())) for name in ACCESS_FIELDS}
    return dict(zip(matches, _join_columns(columns), strict=True))


def read_syslog_fields(matches: Matches) -> dict[int, Fields]:
    """Return the fields of each line of syslog, without its time and its severity."""
    groups = list(map(re.Match.groupdict, matches.values()))
    columns: dict[str, list[Any]] = {name: list(map(dict.get, groups, repeat(name))) for name in SYSLOG_FIELDS}
    for name in ("host", "program"):
        if not _CAPITAL_LEVELS.isdisjoint(columns[name]):  # In "web1 ERROR: down", the header has no program.
            columns[name] = [None if word in _CAPITAL_LEVELS else word for word in columns[name]]
    priorities = map(itemgetter("priority"), groups)
    columns["facility"] = [priority and FACILITIES[int(priority) // 8] for priority in priorities]
    return dict(zip(matches, _join_columns(columns), strict=True))


def _join_columns(columns: Mapping[str, list[Any]]) -> list[Fields]:
    """Return the fields of each row, with numbers for digits, and without dashes. Equal texts are read only once."""
    values = []
    for texts in columns.values():
        distinct = set(texts).difference(_NO_VALUES)
        integers = list(filter(_is_integer, distinct))
        others = list(filter(_may_be_scalar, distinct.difference(integers)))
        readings: dict[str | None, Any] = dict.fromkeys(_NO_VALUES)
        readings.update(zip(integers, map(int, integers), strict=True))
        readings.update(zip(others, map(read_scalar, others), strict=True))
        values.append(list(map(readings.get, texts, texts)))
    pairs = map(zip, repeat(tuple(columns)), zip(*values, strict=True))
    are_present = zip(*(map(is_not, column, repeat(None)) for column in values), strict=True)
    return list(map(dict, map(compress, pairs, are_present)))
