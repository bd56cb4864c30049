"""What users define besides tables, views and sequences. The cluster state keeps all of it in one mapping, by ``key``."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from cratepy.model.names import RelationName, quoted_name
from cratepy.model.types import DataType, innermost


class _Defined(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag_field="$"):
    name: RelationName

    @property
    def sql_name(self) -> str:
        """As defaults, checks and generated columns are stored with it."""
        return quoted_name(self.name.schema, self.name.name)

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


CatalogObject = UserType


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
