"""What users define besides tables, views and sequences. The cluster state keeps all of it in one mapping, by ``key``."""

from __future__ import annotations

import zlib
from collections.abc import Iterator

import msgspec

from cratepy.model.names import RelationName, quoted_name
from cratepy.model.types import DataType, Field, innermost


class _Defined(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag_field="$"):
    name: RelationName

    @property
    def sql_name(self) -> str:
        """As defaults, checks and generated columns are stored with it."""
        return quoted_name(*filter(None, (self.name.schema, self.name.name)))

    @property
    def key(self) -> str:
        """Its kind and name, which errors show, too."""
        return f"{self.__struct_config__.tag} {self.sql_name}"

    @property
    def types(self) -> tuple[DataType, ...]:
        """The types that it is made of."""
        return ()


class UserType(_Defined, frozen=True, kw_only=True, tag="type"):
    """An enum or a composite type. Every column of it has a copy of its definition."""

    type: DataType

    @property
    def types(self) -> tuple[DataType, ...]:
        return (self.type,)


class UserFunction(_Defined, frozen=True, kw_only=True, tag="function"):
    """``source`` defines a function of the same name in ``javascript`` or ``python``. An aggregate is called with the values of a group."""

    parameters: tuple[DataType, ...]
    result: DataType
    language: str
    source: str
    is_aggregate: bool = False

    @property
    def specific_name(self) -> str:
        return f"{self.name.name}({', '.join(kind.name for kind in self.parameters)})"

    @property
    def key(self) -> str:
        return f"function {self.sql_name}{self.specific_name.removeprefix(self.name.name)}"

    @property
    def types(self) -> tuple[DataType, ...]:
        return (*self.parameters, self.result)


class ForeignServer(_Defined, frozen=True, kw_only=True, tag="server"):
    """Another database. Its name has no schema."""

    wrapper: str
    owner: str
    options: dict[str, str]


class UserMapping(_Defined, frozen=True, kw_only=True, tag="user mapping"):
    """How the user whose name it has, or ``public``, logs in to a server."""

    server: str
    options: dict[str, str] = {}

    @property
    def key(self) -> str:
        return f"user mapping {quoted_name(self.server, self.name.name)}"


class ForeignTable(_Defined, frozen=True, kw_only=True, tag="foreign table"):
    server: str
    columns: tuple[Field, ...]
    options: dict[str, str]

    @property
    def oid(self) -> int:
        return 0x6000_0000 | (zlib.crc32(self.key.encode()) & 0x1FFF_FFFF)

    @property
    def types(self) -> tuple[DataType, ...]:
        return tuple(column.type for column in self.columns)


CatalogObject = UserType | UserFunction | ForeignServer | UserMapping | ForeignTable


def user_type(data_type: DataType) -> UserType:
    assert data_type.named is not None
    return UserType(name=RelationName(data_type.named.schema, data_type.named.name), type=data_type)


def user_types_in(data_type: DataType) -> Iterator[DataType]:
    """The type, its elements and its attributes, as far as users have defined them."""
    inner = innermost(data_type)
    if inner.named is not None and inner.named.schema != "pg_catalog":
        yield inner
        for field in inner.attributes:
            yield from user_types_in(field.type)
