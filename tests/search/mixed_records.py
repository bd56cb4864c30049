"""Generates records with conflicting types and thousands of keys, and searches with the answer of a plain scan.

The scan reads the records as they were sent, and shares no code with the server.
"""

from __future__ import annotations

import fnmatch
import json
import random
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, NamedTuple

from tests.search.generated_logs import has_term, make_line, quote

#: These keys are also the names of columns.
_COLUMN_KEYS = ("dropped_attributes", "event_name")
#: These keys have values of every type.
SHARED_KEYS = ("status", "http.code", "http", "user", "user.name", "took", "first name", "größe", *_COLUMN_KEYS)
_WORDS = ("ok", "Timeout", "req-7f3a", "502", "0.5", "two words", 'say "hi"', "a\\b", "Müller", "x.Y: z\n\tat Pool")


@dataclass(frozen=True)
class Record:
    number: int
    message: str
    level: str
    trace_id: str
    attributes: dict[str, Any]
    resource: dict[str, str]
    scope: dict[str, Any]
    route: str

    @cached_property
    def fields(self) -> dict[str, list[str]]:
        """The texts of the scalars by their dotted names."""
        found: dict[str, list[str]] = {}
        usual = {"message": self.message, "level": self.level, "trace.id": self.trace_id}
        for name, text in _list_scalars([usual, self.attributes, self.resource, self.scope], ""):
            found.setdefault(name, []).append(text)
        return found

    @cached_property
    def _values(self) -> list[tuple[str, Any]]:
        """Every value of any depth with its name. Shippers flatten objects, unless two keys would then be equal."""
        flat = list(_flatten(self.attributes, ""))
        is_flattened = self.route in ("jsonlines", "bulk", "upload") and len(dict(flat)) == len(flat)
        return list(_list_members([dict(flat) if is_flattened else self.attributes, self.scope], ""))

    def read(self, name: str, *, with_longer_names: bool) -> list[str]:
        """Return the texts of the scalars at or within a field."""
        if with_longer_names and name not in _COLUMN_KEYS:
            return [text for key, texts in self.fields.items() if f"{key}.".startswith(f"{name}.") for text in texts]
        within = [text for key, value in self._values if key == name for _, text in _list_scalars(value, "")]
        return within or self.fields.get(name, [])

    @cached_property
    def texts(self) -> list[str]:
        return [text for texts in self.fields.values() for text in texts]


class Search(NamedTuple):
    text: str
    holds: Callable[[Record], bool]


def _list_scalars(value: Any, name: str) -> Iterator[tuple[str, str]]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from _list_scalars(inner, f"{name}.{key}" if name else key)
    elif isinstance(value, list):
        for inner in value:
            yield from _list_scalars(inner, name)
    elif value is not None:
        yield name, value if isinstance(value, str) else json.dumps(value)


def _flatten(fields: dict[str, Any], prefix: str) -> Iterator[tuple[str, Any]]:
    for key, value in fields.items():
        yield from _flatten(value, f"{prefix}{key}.") if isinstance(value, dict) else [(prefix + key, value)]


def _list_members(value: Any, prefix: str) -> Iterator[tuple[str, Any]]:
    for inner in value if isinstance(value, list) else ():
        yield from _list_members(inner, prefix)
    for key, inner in value.items() if isinstance(value, dict) else ():
        yield prefix + key, inner
        yield from _list_members(inner, f"{prefix}{key}.")


def make_value(chance: random.Random, depth: int = 2) -> Any:
    """Return a JSON value of any type."""
    match chance.randrange(9 if depth else 7):
        case 0 | 1 | 2:
            return chance.choice(_WORDS)
        case 3 | 4:
            return chance.choice([0, 5, -5, 200, 502, 2**53 + 1, 2**53])
        case 5:
            return chance.choice([0.5, 502.25, -1.5])
        case 6:
            return chance.random() < 0.5
        case 7:
            return [make_value(chance, depth - 1) for _ in range(chance.randint(1, 3))]
        case _:
            return {chance.choice(["name", "code"]): make_value(chance, depth - 1)}


def make_record(chance: random.Random, number: int, route: str) -> Record:
    """Return a record with what the route can carry."""
    keys = [
        *chance.sample(SHARED_KEYS, 3),
        *(f"sku{chance.randrange(5_000)}" for _ in range(chance.choice([0, 1, 20]))),
    ]
    return Record(
        number=number,
        route=route,
        message=f"step {make_line(chance)}".replace("=", " "),
        level=chance.choice(["error", "ERROR", "Info", "warn"]),
        trace_id=f"{chance.getrandbits(128):032x}",
        attributes={key: chance.choice(_WORDS) if route == "loki" else make_value(chance) for key in keys},
        resource={"service.name": chance.choice(["api", "api-2", "db"]), f"k8s.l{number % 40}": chance.choice(_WORDS)},
        scope={chance.choice(["took", "pool"]): make_value(chance)} if route in ("otlp", "insert") else {},
    )


def _read_number(text: str) -> float | None:
    return json.loads(text) if re.fullmatch(r"-?(0|[1-9]\d*)(\.\d+)?", text) else None


def _has_word(text: str, word: str) -> bool:
    return word.lower() in text.lower() and has_term(text, word)


def list_searches(record: Record, *, is_record: bool) -> Iterator[Search]:
    """Yield searches for every word and every field of a record, for ``search_record`` or for ``search``."""

    def read(other: Record) -> list[str]:
        return other.texts if is_record else [other.message]

    for word in dict.fromkeys(re.findall(r"[^\W_]+", " ".join(read(record)))):
        if word == "0" and is_record:
            continue  # A key that holds fractions stores 5 as 5.0, which then has this word.
        yield Search(quote(word), lambda other, word=word: any(_has_word(text, word) for text in read(other)))
    for name, texts in record.fields.items():
        for text in texts:
            yield from _list_field_searches(name, text, is_record=is_record)


def _list_field_searches(name: str, value: str, *, is_record: bool) -> Iterator[Search]:
    def search(operation: str, test: Callable[[str], bool]) -> Search:
        written = quote(name) if " " in name else name
        is_wide = is_record and operation[0] == ":" and operation[1] != "="
        return Search(written + operation, lambda other: any(map(test, other.read(name, with_longer_names=is_wide))))

    yield search(f":={quote(value)}", value.__eq__)
    yield search(":*", lambda _: True)
    if name == "level":
        yield search(f":{value.swapcase()}", lambda text: text.lower() == value.lower())
    elif (number := _read_number(value)) is not None:
        # Without quotes, 0 is also the false of a key whose type is boolean.
        yield search(f":{value if number else quote(value)}", value.__eq__)
        low = search(f">={value}", lambda text: _read_number(text) is not None and _read_number(text) >= number)
        high = search(f"<{number + 9}", lambda text: _read_number(text) is not None and _read_number(text) < number + 9)
        both = search(f":[{value} TO {number + 9}}}", bool).text
        yield from (low, high, Search(both, lambda other: low.holds(other) and high.holds(other)))
    else:
        for word in re.findall(r"[^\W_]+", value)[:4] if is_record or name == "message" else ():
            yield search(f":{quote(word)}", lambda text, word=word: _has_word(text, word))
        if value[:2].isalpha():
            yield search(f":={value[:2]}*", lambda text: fnmatch.fnmatchcase(text, f"{value[:2]}*"))


def combine(chance: random.Random, searches: Sequence[Search], *, is_record: bool) -> Search:
    """Return a search that joins two others. Only ``search_record`` has operators in lower case."""
    one, other = chance.sample(searches, 2)
    form, holds = chance.choice(
        [
            ("{} or {}", lambda record: one.holds(record) or other.holds(record)),
            ("{} and {}", lambda record: one.holds(record) and other.holds(record)),
            ("{} -{}", lambda record: one.holds(record) and not other.holds(record)),
            ("NOT ({} OR {})", lambda record: not (one.holds(record) or other.holds(record))),
        ]
    )
    return Search((form if is_record else form.upper()).format(one.text, other.text), holds)
