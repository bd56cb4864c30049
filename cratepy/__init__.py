"""cratepy: a shared-nothing distributed SQL database.

The names in ``__all__`` are the only public Python interface (see ``docs/reference/python.md``). They are imported
on first use, because every node imports this module too.

Every node is equal: it speaks PostgreSQL and HTTP, plans statements, and runs them on the nodes that own the shards.
Start reading at ``docs/architecture/README.md``; the packages below are listed there in the order of their imports.
"""

import importlib
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from cratepy.library.database import Database, connect, start
    from cratepy.library.exceptions import ConnectionFailed, DataError, Error, SqlError, StartFailed
    from cratepy.library.results import Result

__all__ = [
    "ConnectionFailed",
    "DataError",
    "Database",
    "Error",
    "Result",
    "SqlError",
    "StartFailed",
    "connect",
    "start",
]
__version__ = "0.7.0"

#: The CrateDB version whose SQL, tables and HTTP replies this release follows. Clients branch on it
#: (``GET /`` → ``version.number``), so it is not our own version.
CRATEDB_VERSION = "6.4.3"

#: The PostgreSQL version announced in ParameterStatus, the same as CrateDB's. The profile ``postgres`` has a later one.
POSTGRES_VERSION = "14.0"

if not TYPE_CHECKING:  # A type checker would accept any name if it saw these functions.

    def __getattr__(name: str) -> object:
        if name not in __all__:
            raise AttributeError(f"module 'cratepy' has no attribute {name!r}")
        module = {"Database": "database", "connect": "database", "start": "database", "Result": "results"}
        return getattr(importlib.import_module(f"cratepy.library.{module.get(name, 'exceptions')}"), name)

    def __dir__() -> list[str]:
        return [*globals(), *__all__]
