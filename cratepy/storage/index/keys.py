"""Turns SQL values into *words*, which are 64-bit integers that sort as the values do.

The first word of a value is 0, and that of NULL is 1. A number or a time has one more word, and a text has one for
every eight bytes::

    44            (0, 44)
    'abcdefghi'   (0, 0x6263646566676869, 0x6a00000000000000)
    NULL          (1,)

Each byte of a text is raised by one, for which UTF-8 has room, so that a zero marks the end. A value of any other type,
such as a numeric or an enum, first becomes a text that sorts as it does. The words are stored, so they never change.
"""

from __future__ import annotations

import enum
import math
import struct
from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import NumericOverflow
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import from_arrow, stored_type
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.definition import STRING
from cratepy.types.fixed_width import from_numpy, is_fixed_width, to_numpy
from cratepy.types.ordering import order_key
from cratepy.types.registry import DEFINITIONS
from cratepy.types.sortable_numbers import encode_sortable
from cratepy.types.temporal import TICKS_PER_DAY

#: The bytes of a text that an index can tell apart. Longer texts with the same beginning are found together.
INDEX_TEXT_BYTES_MAX: Final = 256
WORD_BYTES: Final = 8

Words = tuple[int, ...]
#: The lowest and the highest words for each of the first parts of a key. Only those of the last part may differ. A
#: limit includes all values that begin with its words.
KeyRange = tuple[tuple[Words, Words], ...]

NOT_NULL: Final[Words] = (0,)
NULL: Final[Words] = (1,)
#: No value has these words, so a search for them finds nothing.
NO_VALUE: Final[Words] = (2,)

_LARGEST: Final = 2**63 - 1
#: A table for ``bytes.translate`` that adds one to each byte. UTF-8 never has the byte 255.
_RAISE_BYTES: Final = bytes([*range(1, 256), 255])
#: Entry n unpacks n big-endian words.
_UNPACK_WORDS: Final = [struct.Struct(f">{count}Q").unpack for count in range(INDEX_TEXT_BYTES_MAX // WORD_BYTES + 2)]


class Form(enum.Enum):
    """The way in which the values of a type become words."""

    INTEGER = enum.auto()
    FLOAT = enum.auto()
    TEXT = enum.auto()
    # The value is spelled as a text that sorts as it does.
    ORDER_KEY = enum.auto()


class Lookup:
    """The keys that are in any of some ranges. A scan makes it once, and passes it to the index of each segment."""

    __slots__ = ("groups", "integers", "ranges")

    def __init__(
        self, ranges: Sequence[KeyRange], integers: np.ndarray | None = None, *, groups: Sequence[Sequence[Lookup]] = ()
    ) -> None:
        self.ranges = ranges
        #: More values of the first part, ascending and distinct, which are searched for all at once.
        self.integers = integers
        #: A row with several entries is also found if each lookup of one of these groups finds it.
        self.groups = groups


def choose_form(data_type: DataType) -> Form:
    """Return the form of a type."""
    kind, definition = stored_type(data_type), DEFINITIONS[data_type.kind]
    if pa.types.is_floating(kind):
        return Form.FLOAT
    # Such a type, an enum for example, does not sort as its stored values do.
    if definition.sort_key is not None or data_type.named is not None:
        return Form.ORDER_KEY
    if is_fixed_width(kind) or kind == pa.bool_():
        return Form.INTEGER
    return Form.TEXT if definition.arrow is STRING else Form.ORDER_KEY


def encode_limit(value: Any, form: Form, data_type: DataType, *, is_upper: bool) -> Words:
    """Return the words of a value that is not NULL. A fraction among integers is rounded into its range."""
    if form is Form.INTEGER:
        if isinstance(value, float) and not math.isfinite(value):
            return 0, (-(2**64) if value < 0 else 2**64)  # These are beyond all integers.
        return 0, (math.floor(value) if is_upper else math.ceil(value))
    if form is Form.FLOAT:
        # The bits of a float sort as it does, once those of a negative one are inverted. NaN is the largest value, and
        # the addition turns -0.0 into 0.0.
        bits: int = _LARGEST if math.isnan(value) else struct.unpack("q", struct.pack("d", value + 0.0))[0]
        return 0, (bits ^ _LARGEST if bits < 0 else bits)
    return encode_text(value if form is Form.TEXT else _spell_order_key(order_key(value, data_type)))


def encode_text(text: str, *, padding: bytes = b"\0") -> Words:
    """Return the words of a text. With the padding 255, they are the upper limit of all texts that begin with it."""
    data = text[:INDEX_TEXT_BYTES_MAX].encode(errors="surrogatepass")[:INDEX_TEXT_BYTES_MAX].translate(_RAISE_BYTES)
    count = len(data) // WORD_BYTES + 1
    return 0, *_UNPACK_WORDS[count](data.ljust(count * WORD_BYTES, padding))


def to_sortable_array(array: pa.Array, form: Form, data_type: DataType) -> pa.Array:
    """Convert stored values to their second words (int64), or to the bytes of their texts. NULLs stay."""
    if form is Form.ORDER_KEY:
        values = from_arrow(array, data_type)
        texts = [None if value is None else _spell_order_key(order_key(value, data_type)) for value in values]
        array = pa.array(texts, pa.string())
    if form in (Form.TEXT, Form.ORDER_KEY):
        return pc.binary_slice(array.view(pa.binary()), 0, INDEX_TEXT_BYTES_MAX)
    numbers, is_valid = to_numpy(array.cast(pa.int8()) if array.type == pa.bool_() else array)
    if form is Form.FLOAT:
        with np.errstate(invalid="ignore"):
            bits = (numbers.astype(np.float64) + 0.0).view(np.int64)  # The addition turns -0.0 into 0.0.
        words = np.where(np.isnan(numbers), _LARGEST, np.where(bits < 0, bits ^ _LARGEST, bits))
    else:
        words = numbers.astype(np.int64) * (TICKS_PER_DAY if data_type.kind is TypeKind.DATE else 1)
    return from_numpy(words, pa.int64(), is_valid)


def _spell_order_key(key: Any) -> str:
    """Return a text that sorts as a result of ``order_key`` does, and that is not the beginning of another one."""
    # The end markers sort before any continuation, so 'a' comes before 'ab', and [1] before [1, 0].
    if isinstance(key, str):
        return key.replace("\0", "\0\1") + "\0\0"
    if isinstance(key, list | tuple):
        return "".join(["\2" + _spell_order_key(item) for item in key]) + "\1"
    if key is None:
        return ""  # What precedes it in the key says that there is no value.
    number = Decimal(key)
    try:
        return encode_sortable(str(number)) + "\1"
    except NumericOverflow:
        if number.is_finite():
            raise
        return "!" if number.is_signed() else "~"
