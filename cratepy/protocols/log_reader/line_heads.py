"""Finds the time and the level at the beginning of a plain line.

Loggers write these two in either order, among a few items such as the thread, the process and the logger's name. One
grammar reads all such heads, and stops at the first ordinary word, so that a level or a time in the message itself does
not count. It sees only the first `LOG_HEAD_CHARS_MAX` characters, and no item can be split in two ways::

    api-1  | 2026-03-01 10:00:00.123 [main] WARN Retrying after ERROR 5
    └wrapper┘└──────── time ───────┘ └item┘ level └───── message ─────┘
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from cratepy.protocols.log_reader.time_notations import ANY_TIME
from cratepy.protocols.log_reader.usual_fields import LEVEL_WORDS, name_level

#: The beginning of a plain line in which its time and its level are looked for.
LOG_HEAD_CHARS_MAX: Final = 256

_COLOR: Final = re.compile(r"\x1b\[[0-9;]*+[mK]")
_UPPER: Final = "|".join(sorted(map(str.upper, LEVEL_WORDS), key=lambda word: (-len(word), word)))
_ANY_CASE: Final = f"(?i:{_UPPER})"
_COMMON: Final = "DEBUG|INFO|WARN|WARNING|ERROR|CRITICAL|FATAL"
_GAP: Final = r"[ \t|:;,\]\u2013\u2014-]*+"
_BRACKETS: Final = r"\[(?>[^\[\]\n]++|\[[^\[\]\n]*+\])*+\]|\([^)\n]*+\)"

#: What a collector of output puts before a line: the container for Compose, kubectl and PM2, the time and the stream
#: for Docker and CRI, the priority for syslog and systemd, and the name of the field for Telegraf.
_WRAPPER: Final = re.compile(
    r"\ufeff?(?:\d{1,3}\|[\w.-]++ *+\| )?"
    rf"(?:(?=[\w.-]++ ++\|)(?!{_ANY_CASE} )(?P<container>[A-Za-z][\w.-]*+) ++\|(?: |$)|\[pod/[^\]\s]++\] )?"
    r"(?:(?P<time>\d{4}-\d\d-\d\dT[\d:]{8}(?:\.\d{9}Z|\S++(?= std(?:out|err) [FP] ))) (?:std(?:out|err) [FP] )?)?"
    r'(?:<(?P<priority>19[01]|1[0-8]\d|\d\d?)>(?:1 )?|value="(?=[^"]*+"?\s*$))?',
    re.ASCII,
)
_TIME: Final = re.compile(
    r"(?:(?P<letter>[DIWEF])(?=\d{4}(?:\d{4})? )"  # glog and klog
    r"|\[(?P<initial>[DIWEC]) "  # Tornado
    r"|(?P<redis>\d++:[MSCX] )"
    r"|# Time: |[DIWEF], \["  # MySQL's slow log, and Ruby
    r"|(?=[^\[\n]++\[\d\d/)(?:\S++ ){3,4}?\["  # Access logs
    r"|[\w.-]++:? (?=\d{4}/\d\d/\d\d |\d{4}-\d\d-\d\d(?:  \d| [\d:]{8}: ))"  # A prefix of Go's log, and Debian's tools
    rf"|(?:(?:{_BRACKETS}|\d++(?= )|(?:{_UPPER})\b|{_ANY_CASE}(?=:)){_GAP}){{0,4}}?\[?"
    rf")(?P<time>{ANY_TIME}|1\.\d++e\+09|1\d{{9}}\.\d{{3,}}+|\d\d?:\d\d[AP]M"
    rf"|1\d{{9}}(?:\d{{3}}|\.\d\d?)?(?=\]? ++\[?(?:{_UPPER})\b))",
    re.ASCII,
)
_LEVEL: Final = (
    r"(?!TRACE /|FINE [A-Z]++\b)"  # A method of HTTP, and an adjective
    rf"[\[<(*]?(?:(?>[\w-]++\.)++(?=[A-Z]++:))?({_UPPER})\d?(?=[\s:;|\[\]/,!)>*]|$)"  # Monolog puts its channel first.
    rf"|\[[^\]/\n]++/({_COMMON})\]"  # Log4j's [thread/LEVEL]
    rf"|[\[<] *+(?:\w*+:)?({_ANY_CASE}|Note|System)\d? *+[\]>]"  # Apache puts its module first.
    r"|(?!\w++: (?:<nil>|nil|null|None|[\da-f]{8,}+)\s*+$)"  # The value of a variable
    rf"({_ANY_CASE})(?=:(?:\s|$)|\t| *+\|)"
    rf"|(?:level|lvl|severity)=({_ANY_CASE})\b"
    r"|(?:PHP )?((?:[Ff]atal|Parse|Recoverable fatal) error|Warning|Notice|Deprecated):"
)
#: A name is an item if it has a digit, a sign or an inner capital, or if more than a space follows it.
_NAME: Final = (
    r"(?!(?i:status|state|result|msg|message)[:=])"
    r"(?>[A-Za-z]*+[\d._/@#${<=-][^\s|:;\[\]\"]*+|[A-Z]?[a-z]++[A-Z]\w*+(?= )"
    r"|[A-Za-z]++(?= [\u2013\u2014-] | ?\||[\t:;\[]|  | [\w./-]++\[\d++\]:)|(?<= - )[A-Za-z ]++(?=- ))"
)
#: What syslog puts between its time and the line of a program, in the formats of RFC 3164 and RFC 5424.
_PROGRAM: Final = re.compile(r" [\w.-]++ [\w./-]++(?:(?:\[\d++\])?: | (?:\d++|-) \S++ - )", re.ASCII)
_FIRST_LEVEL: Final = re.compile(rf" ?(?:(?:{_BRACKETS}|\d++(?= \[)|npm(?= )){_GAP}){{0,4}}?(?:{_LEVEL})", re.ASCII)
_LEVEL_AFTER_TIME: Final = re.compile(
    rf"{_GAP}(?:(?:(?:{_BRACKETS}|{_NAME}){_GAP}){{0,6}}?(?:{_LEVEL}|(LOG|CONFIG|SUCCESS)(?=:| ++[\[|]))"
    r"|((?i:debug|info|warn|warning|error)) (?!mode\b|rate\b|count\b)"
    rf"|(?:(?<=\d{{3}}[ -])|(?<=\d{{3}}Z ))[\w.]++(?: \w*?Thread[\w-]*+)?[ -]({_COMMON})[ -]"
    r"|\[([DIWEF])\] |([DIWEF])(?:! | \| | ++[A-Z]++ ++\[)|\d++ ++\d++ ([DIWEF]) "  # Beego, Telegraf, etcd and Android
    rf"|\S++(?: \S++)?\r?\n({_UPPER}|CONFIG): )",  # java.util.logging
    re.ASCII,
)
#: Docker Compose numbers the containers of a service.
REPLICA_NUMBER: Final = re.compile(r"[-_][0-9]{1,4}\Z")
_LETTERS: Final = {"D": "DEBUG", "I": "INFO", "W": "WARNING", "E": "ERROR", "C": "CRITICAL", "F": "FATAL"}
_REDIS_MARKS: Final = {" . ": "debug", " - ": "verbose", " * ": "notice", " # ": "warning"}


class LineHead(NamedTuple):
    """What the beginning of a line says."""

    time: str | None
    level: str | None
    #: The container that Docker Compose names.
    container: str | None
    #: The line without its colors and without what a collector of output has put before it.
    payload: str
    #: The offset in the payload at which its time ends, or 0.
    time_end: int


def read_head(line: str) -> LineHead:
    """Return the head of a line, or of the first of several."""
    end = LOG_HEAD_CHARS_MAX
    if "\x1b" in line:
        line = _COLOR.sub("", line[: 2 * end]) + line[2 * end :]
    wrapper = _WRAPPER.match(line, 0, end)
    assert wrapper is not None, "the expression also matches the empty string"
    container, time, priority = wrapper.groups()
    payload = line[wrapper.end() :]
    head = _read_payload(payload, time, container)
    # The time of syslog begins with a month, or has the T of ISO 8601.
    if head.time_end and (payload[0].isalpha() or payload[10:11] == "T"):
        if program := _PROGRAM.match(payload, head.time_end, end):
            inner = _read_payload(payload[program.end() :], head.time, container)
            head = inner._replace(level=head.level or inner.level)
    return head._replace(level=name_level(int(priority) % 8)) if priority and not head.level else head


def _read_payload(payload: str, time: str | None, container: str | None) -> LineHead:
    """Return the head of what a program has written. ``time`` is that of its collector."""
    timed = _TIME.match(payload, 0, LOG_HEAD_CHARS_MAX)
    time_end = 0
    if timed:
        letter, initial, redis, own_time = timed.groups()
        time = time or own_time
        time_end = timed.end()
        # Some loggers attach a single character to the time, as glog does in "W0301 10:00:00".
        level = _REDIS_MARKS.get(payload[time_end : time_end + 3]) if redis else _LETTERS.get(letter or initial)
        if level:
            return LineHead(time, level, container, payload, time_end)
    begins_with_time = timed and timed.start("time") <= 1
    found = None if begins_with_time else _FIRST_LEVEL.match(payload, 0, LOG_HEAD_CHARS_MAX)
    if time and not found:
        found = _LEVEL_AFTER_TIME.match(payload, time_end, LOG_HEAD_CHARS_MAX)
    # Each form of a level has a group of its own.
    level = found[found.lastindex or 0] if found else None
    return LineHead(time, level, container, payload, time_end)
