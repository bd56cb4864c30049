"""Generates log records in the shapes of real ones, and searches of them with the answer of a plain scan.

The scan shares no code with the server: it compares characters in loops, and uses no regular expression or tokenizer.
"""

from __future__ import annotations

import fnmatch
import json
import operator
import random
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

_CLASSES = (
    "org.apache.hadoop.hdfs.LeaseRenewer",
    "org.apache.hadoop.ipc.Client",
    "java.net.SocketTimeoutException",
    "java.io.IOException",
    "com.example.billing.InvoiceWriter",
)
_MESSAGES = (
    "Failed to renew lease",
    "failed to connect",
    "Connection reset by peer",
    "connection: reset",
    "can't find user_id",
    "Größe überschritten für Müller",
    "Ошибка соединения",
    "连接超时timeout",
    "took 1,024.5 ms -> 100%",
    r"cannot open C:\temp\new_file.txt",
)
_SERVICES = ("api", "api-gateway", "billing", "two words", "a_b", None)
_ORDERINGS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}


@dataclass(frozen=True)
class Record:
    id: int
    body: str | None
    service: str | None
    attributes: dict[str, Any]


@dataclass(frozen=True)
class Search:
    """The text of a search, and the test of a record that it stands for."""

    text: str
    holds: Callable[[Record], bool]


def make_line(chance: random.Random) -> str:
    """Return a line of a Java program, of nginx, of syslog, or in JSON."""
    pick, number = chance.choice, chance.randrange
    address, message, name = f"10.0.{number(3)}.{number(13)}", pick(_MESSAGES), pick(_CLASSES)
    path = f"/api/v{number(1, 3)}/{pick(['orders', 'users'])}/{number(20)}"
    match number(5):
        case 0:
            return f"2026-03-01 18:0{number(9)}:47,978 WARN [Sweeper:billing] {name}: {message} blk_{number(9)}_10"
        case 1:
            return f"Caused by: {name}: {message}\n\tat {pick(_CLASSES)}.run(Client.java:{number(99)})"
        case 2:
            request = f'"GET {path}?page={number(3)}&q=a%20b HTTP/1.1" {pick([200, 404, 500])}'
            return f'{address} - - [01/Mar/2026:18:01:47 +0000] {request} "https://example.com{path}" "curl/8.5.0"'
        case 3:
            return f"Mar  1 18:01:47 db-{number(4)}.internal sshd[{number(999)}]: {message} from {address}:8080 --force"
        case _:
            return json.dumps({"lvl": pick(["info", "error"]), "msg": message, "peer": address}, separators=(",", ":"))


def make_records(chance: random.Random, ids: range) -> list[Record]:
    """Return records in which each field is sometimes missing."""

    def make(number: int) -> Record:
        attributes = {
            "http.status": chance.choice([200, 404, 500, 503]),
            "duration": chance.choice([0.25, 1.5, 2.75, -1.5]),
            "code": chance.choice(["90", "500", "none"]),
            "user": {"name": chance.choice(["ann", "bob"])},
            "is_retry": chance.random() < 0.5,
            "tags": chance.sample(["red", "green", "%"], 2),
        }
        present = {key: value for key, value in attributes.items() if chance.random() < 0.8}
        return Record(number, make_line(chance) if number % 29 else None, chance.choice(_SERVICES), present)

    return [make(number) for number in ids]


def _is_in_word(character: str) -> bool:
    """Return True for a letter or a digit. An ideograph is a word of its own."""
    return character.isalnum() and not "\u4e00" <= character <= "\u9fff"


def has_term(text: str | None, term: str, *, has_wildcards: bool = False) -> bool:
    """Return True if the text has the term, and that cuts no word at either end."""
    if text is None:
        return False
    line, wanted = text.lower(), " ".join(term.lower().split())

    def continues(at: int, done: int) -> bool:
        if done == len(wanted):
            return not (_is_in_word(wanted[-1]) and _is_in_word(line[at : at + 1]))
        if wanted[done] == "*" and has_wildcards:
            return continues(at, done + 1) or (at < len(line) and not line[at].isspace() and continues(at + 1, done))
        if wanted[done] == " ":
            return (
                at < len(line) and not line[at].isalnum() and (continues(at + 1, done + 1) or continues(at + 1, done))
            )
        return line[at : at + 1] == wanted[done] and continues(at + 1, done + 1)

    starts = (at for at in range(len(line)) if wanted[0] in ("*", line[at]))
    return any(continues(at, 0) for at in starts if not (_is_in_word(wanted[0]) and _is_in_word(line[at - 1 : at])))


def quote(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def make_search(chance: random.Random, records: Sequence[Record], depth: int = 2) -> Search:
    """Return a search that may use any form of the syntax."""
    form = chance.randrange(10 if depth else 4)
    if form < 4:
        return _make_text_search(chance, records) if form < 3 else _make_field_search(chance)
    one, other = (make_search(chance, records, depth - 1) for _ in range(2))
    if form < 6:
        return Search(f"{chance.choice(['NOT ', '-'])}({one.text})", lambda record: not one.holds(record))
    if form < 8:
        return Search(f"({one.text} OR {other.text})", lambda record: one.holds(record) or other.holds(record))
    if form == 8:
        return Search(f"{one.text} NOT ({other.text})", lambda record: one.holds(record) and not other.holds(record))
    joined = f"{one.text}{chance.choice([' ', ' AND '])}{other.text}"
    return Search(joined, lambda record: one.holds(record) and other.holds(record))


def _make_text_search(chance: random.Random, records: Sequence[Record]) -> Search:
    """Return a search for a piece of a line, which may begin or end inside a word, or have wildcards."""
    line = chance.choice([record.body for record in records if record.body])
    if (triples := re.findall(r"(\w+[./])\w+([./]\w+)", line)) and chance.random() < 0.15:
        gapped = "*".join(chance.choice(triples))  # The wildcard stands for a whole word.
        return Search(gapped, lambda record: has_term(record.body, gapped, has_wildcards=True))
    cuts = sorted({edge for found in re.finditer(r"[^\W_]+|\S", line) for edge in found.span()})
    first = chance.randrange(len(cuts) - 1)
    piece = line[cuts[first] : cuts[min(first + chance.choice([1, 1, 3, 5, 9]), len(cuts) - 1)]].strip() or "failed"
    if len(piece) > 3 and chance.random() < 0.1:
        piece = piece[1:].strip()
    piece = piece.upper() if piece.isascii() and chance.random() < 0.2 else piece
    prefix = "body:" if chance.random() < 0.1 else ""
    if not re.fullmatch(r"\w[\w./:?&=%\[\],+-]*", piece):
        return Search(prefix + quote(piece), lambda record: has_term(record.body, piece))
    if len(piece) > 2 and chance.random() < 0.4:
        low = chance.randrange(len(piece) - 1)
        piece = chance.choice([f"{piece[: low + 1]}*", f"*{piece[low:]}", f"{piece[:low]}*{piece[low + 2 :]}"])
        piece = "*ail*" if piece == "*" or piece.endswith(":*") else piece
    return Search(prefix + piece, lambda record: has_term(record.body, piece, has_wildcards=True))


def _make_field_search(chance: random.Random) -> Search:
    pick = chance.choice
    symbol, status, service = pick(list(_ORDERINGS)), pick([404, 500, 499.5]), pick(_SERVICES[:-1]) or ""
    compares, pattern = _ORDERINGS[symbol], pick(["api*", "*i*g", "a_*", "*"])
    name = pick(["http.status", "attributes.http.status", "attributes['http.status']"])

    def key(text: str, name: str, test: Callable[[Any], bool]) -> Search:
        return Search(text, lambda record: name in record.attributes and test(record.attributes[name]))

    return pick(
        [
            Search(f"service:{quote(service)}", lambda record: record.service == service),
            Search("service!=api", lambda record: record.service != "api"),
            Search("-service:*", lambda record: record.service is None),
            Search("service:(api OR billing)", lambda record: record.service in ("api", "billing")),
            Search(f"service:{pattern}", lambda one: bool(one.service and fnmatch.fnmatchcase(one.service, pattern))),
            key(f"{name}:{status}", "http.status", lambda value: value == status),
            key(f"{name}={status}", "http.status", lambda value: value == status),
            key(f"{name}:5*", "http.status", lambda value: value >= 500),
            key(f"{name}{pick(['', ':', ' '])}{symbol}{status}", "http.status", lambda value: compares(value, status)),
            key(f"duration:{symbol}1.5", "duration", lambda value: compares(value, 1.5)),
            key("duration:-1.5", "duration", lambda value: value == -1.5),
            key("duration:*", "duration", lambda value: True),
            key(f"code{symbol}100", "code", lambda value: value.isdigit() and compares(int(value), 100)),
            key("user.name:ann", "user", lambda value: value["name"] == "ann"),
            key("user:*", "user", lambda value: True),
            key("is_retry:false", "is_retry", lambda value: not value),
            key("tags:red", "tags", lambda value: "red" in value),
            key("tags:g*n", "tags", lambda value: "green" in value),
        ]
    )
