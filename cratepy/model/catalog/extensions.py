"""Lists the extensions of PostgreSQL that are built in. They always count as installed, in ``pg_catalog``."""

from __future__ import annotations

from typing import Final, NamedTuple


class Extension(NamedTuple):
    """What the catalogs say about an extension. Tools choose their queries by its version."""

    #: It is below 16384, so that pg_dump takes the extension for a part of the system and leaves it out.
    oid: int
    version: str
    comment: str


EXTENSIONS: Final = {
    "pg_stat_statements": Extension(13_200, "1.10", "the totals of the statements of the whole cluster"),
    # ORMs create one of these before a table whose key is a random UUID.
    "pgcrypto": Extension(13_201, "1.3", "only the function gen_random_uuid"),
    "uuid-ossp": Extension(13_202, "1.1", "only the function uuid_generate_v4"),
    "vector": Extension(13_203, "0.5.0", "the name vector for float_vector, and the distances of vectors"),
    "pg_trgm": Extension(13_204, "1.6", "the similarity of texts by their trigrams, without indexes"),
    "plpgsql": Extension(13_205, "1.0", "the part of PL/pgSQL that DO blocks of migrations need"),
    # These only let gin and gist take ordinary columns, as every index does here.
    "btree_gin": Extension(13_206, "1.3", "indexes with the method gin on ordinary columns"),
    "btree_gist": Extension(13_207, "1.7", "indexes with the method gist on ordinary columns"),
}
