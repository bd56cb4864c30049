"""Sums up the attributes of many records in a few examples, so that the writer need not check each record's."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from itertools import chain, compress, repeat
from operator import is_, not_
from typing import Any

from cratepy import limits
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.batches import ANY_STRING, count_nested_values
from cratepy.telemetry.decoders.fixed_tables import encode_json

#: The memory for a key or an example, and for a value inside an example.
_EXAMPLE_BYTES, _NESTED_BYTES = 500, 100


class ObjectExamples:
    """What ``FlatRows`` says about a column of objects. Call :meth:`sum_up` before reading it."""

    def __init__(self, allowance: Allowance) -> None:
        self.keys: set[str] = set()
        self.nested_values = 0
        self._allowance = allowance
        self._string_keys: set[str] = set()
        #: The least and the greatest integer of each key, and each other value by its key and its text.
        self._extremes: dict[str, tuple[int, int]] = {}
        self._others: dict[tuple[str, bytes], Any] = {}
        #: The objects that are not summed up yet. Those of a request that is written as tuples never are.
        self._waiting: list[dict[str, Any]] = []
        self._waiting_bytes = 0

    def add(self, objects: Sequence[dict[str, Any]], text_bytes: int) -> None:
        """Add objects, which must not change afterwards, given the size of their JSON. Raises like :meth:`sum_up`."""
        self._waiting += objects
        self._waiting_bytes += text_bytes
        if self._waiting_bytes > limits.INGEST_INLINE_BODY_BYTES:
            self.sum_up()

    def sum_up(self) -> None:
        """Take all added objects into account. Raises like ``Allowance.take``."""
        objects, self._waiting, self._waiting_bytes = self._waiting, [], 0
        names, values = list(chain.from_iterable(objects)), list(chain.from_iterable(map(dict.values, objects)))
        new = set(names).difference(self.keys)
        size_bytes = _EXAMPLE_BYTES * len(new) + sum(map(len, new))
        self.keys |= new
        is_string = list(map(is_, map(type, values), repeat(str)))
        self._string_keys.update(compress(names, is_string))
        integers = defaultdict[str, list[int]](list)
        for name, value in compress(zip(names, values, strict=True), map(not_, is_string)):
            if type(value) is int:
                integers[name].append(value)
                continue
            text = encode_json(value)
            self.nested_values += (nested := count_nested_values(text) if type(value) in (list, dict) else 0)
            if (name, text) not in self._others:
                self._others[name, text] = value
                size_bytes += _EXAMPLE_BYTES + 2 * len(text) + _NESTED_BYTES * nested
        for name, numbers in integers.items():
            numbers += self._extremes.get(name, ())
            self._extremes[name] = min(numbers), max(numbers)
        self._allowance.take(size_bytes)

    def list_examples(self) -> list[dict[str, Any]]:
        """Return objects of one key each: with a string, with the key's extreme integers, and with each other value."""
        return [
            *({name: ANY_STRING} for name in sorted(self._string_keys)),
            *({name: number} for name, numbers in self._extremes.items() for number in numbers),
            *({name: value} for (name, _), value in self._others.items()),
        ]
