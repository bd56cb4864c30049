"""Finds the time and the level at the beginning of a plain line.

Loggers write these two in either order, among a few items such as the thread, the process and the logger's name. One
grammar reads all such heads, and stops at the first ordinary word, so that a level or a time in the message itself does
not count. It sees only the first `LOG_HEAD_CHARS_MAX` characters, and no item can be split in two ways.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from cratepy import limits
from cratepy.protocols.ingest.log_reader.time_notations import ANY_TIME
from cratepy.protocols.ingest.log_reader.usual_fields import LEVEL_WORDS, name_level

_COLOR: Final = re.compile(r"\x1b\[[0-9;]*+[mK]")
_UPPER: Final = "|".join(sorted(map(str.upper, LEVEL_WORDS), key=lambda word: (-len(word), word)))
_ANY_CASE: Final = f"(?i:{_UPPER})"
_GAP: Final = r"[ \t|:,\]-]*+"
_BRACKETS: Final = r"\[[^\]\n]*+\]|\([^)\n]*+\)"

#: What a collector of output puts before a line: the container for Compose and kubectl, the time and the stream for
#: Docker and CRI, the priority for syslog and systemd, and the name of the field for Telegraf.
_WRAPPER: Final = re.compile(
    rf"(?:(?=[\w.-]++ ++\|)(?!{_ANY_CASE} )(?P<container>[A-Za-z][\w.-]*+) ++\|(?: |$)|\[pod/[^\]\s]++\] )?"
    r"(?:(?P<time>\d{4}-\d\d-\d\dT[\d:]{8}(?:\.\d{9}Z|\S++(?= std(?:out|err) [FP] ))) (?:std(?:out|err) [FP] )?)?"
    r'(?:<(?P<priority>\d{1,3})>(?:1 )?|value="(?=[^"]*+"?\s*$))?',
    re.ASCII,
)
_TIME: Final = re.compile(
    r"(?:(?P<letter>[DIWEF])(?=\d{4}(?:\d{4})? )"  # glog and klog
    r"|\[(?P<initial>[DIWEC]) "  # Tornado
    r"|(?P<redis>\d++:[MSCX] )"
    r"|# Time: |[DIWEF], \["  # MySQL's slow log, and Ruby
    r"|(?=[^\[\n]++\[\d\d/)(?:\S++ ){3,4}?\["  # Access logs
    rf"|(?:(?:{_BRACKETS}|\d++(?= )|(?:{_UPPER})\b|{_ANY_CASE}(?=:)){_GAP}){{0,4}}?\[?"
    rf")(?P<time>{ANY_TIME}|1\.\d++e\+09|1\d{{9}}\.\d++|\d\d?:\d\d[AP]M)",
    re.ASCII,
)
_LEVEL: Final = (
    rf"[\[<(]?(?:[\w-]++\.(?=[A-Z]++:))?({_UPPER})\d?(?=[\s:|\[\]/,!)>]|$)"  # Monolog puts its channel first.
    rf"|[\[<] *+(?:\w*+:)?({_ANY_CASE}|Note|System)\d? *+[\]>]"  # Apache puts its module first.
    rf"|({_ANY_CASE})(?=:(?:\s|$)|\t| *+\|)"
    rf"|(?:level|lvl|severity)=({_ANY_CASE})\b"
    r"|(?:PHP )?((?:[Ff]atal|Parse|Recoverable fatal) error|Warning|Notice|Deprecated):"
)
#: A name is an item if it has a digit or a sign, or if more than a space follows it. In syslog, the program follows.
_NAME: Final = r"[A-Za-z]*+[\d._/@#${<-][^\s|:\[\]\"=]*+|[A-Za-z]++(?= - | ?\||[\t:\[]|  | [\w./-]++\[\d++\]:)"
_FIRST_LEVEL: Final = re.compile(rf" ?(?:(?:{_BRACKETS}|\d++(?= \[)|npm(?= )){_GAP}){{0,4}}?(?:{_LEVEL})", re.ASCII)
_LEVEL_AFTER_TIME: Final = re.compile(
    rf"{_GAP}(?:(?:(?:{_BRACKETS}|{_NAME}){_GAP}){{0,6}}?(?:{_LEVEL}|(LOG|CONFIG|SUCCESS)(?=:| ++[\[|]))"
    r"|((?i:debug|info|warn|warning|error)) "
    r"|(?<=\d{3} )\w++ (DEBUG|INFO|WARN|WARNING|ERROR|CRITICAL|FATAL) "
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
    end = limits.LOG_HEAD_CHARS_MAX
    if "\x1b" in line:
        line = _COLOR.sub("", line[: 2 * end]) + line[2 * end :]
    wrapper = _WRAPPER.match(line, 0, end)
    assert wrapper is not None, "the expression also matches the empty string"
    (container, time, priority), payload = wrapper.groups(), line[wrapper.end() :]
    level, time_end, found = None, 0, None
    if timed := _TIME.match(payload, 0, end):
        letter, initial, redis, own_time = timed.groups()
        time, time_end = time or own_time, timed.end()
        level = _REDIS_MARKS.get(payload[time_end : time_end + 3]) if redis else _LETTERS.get(letter or initial)
    if level is None:
        if not timed or timed.start("time") > 1:
            found = _FIRST_LEVEL.match(payload, 0, end)
        if time and not found:
            found = _LEVEL_AFTER_TIME.match(payload, time_end, end)
        level = found[found.lastindex or 0] if found else priority and name_level(int(priority) % 8)
    return LineHead(time, level, container, payload, time_end)
