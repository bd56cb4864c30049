"""Reads and writes values of ``regconfig``, which name a configuration of PostgreSQL's text search."""

from __future__ import annotations

from typing import Final

from cratepy.types.parsing import Unparsable

_LANGUAGES: Final = (
    "arabic", "armenian", "basque", "catalan", "danish", "dutch", "english", "finnish", "french", "german", "greek",
    "hindi", "hungarian", "indonesian", "irish", "italian", "lithuanian", "nepali", "norwegian", "portuguese",
    "romanian", "russian", "serbian", "spanish", "swedish", "tamil", "turkish", "yiddish",
)  # fmt: skip
#: The oid of each configuration, as PostgreSQL 15 numbers them. Only the binary format uses it.
CONFIGURATIONS: Final = {"simple": 3748} | {name: 13_152 + 2 * number for number, name in enumerate(_LANGUAGES)}
_NAMES: Final = {str(oid): name for name, oid in CONFIGURATIONS.items()}


def parse_configuration(text: str) -> str:
    """Return the name of the configuration that a name or an oid stands for. Raises Unparsable."""
    name = text.strip().lower().replace('"', "").removeprefix("pg_catalog.")
    name = _NAMES.get(name, name)
    if name not in CONFIGURATIONS:
        raise Unparsable(text)
    return name
