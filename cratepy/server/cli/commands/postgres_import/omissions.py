"""Lists the objects of a PostgreSQL database that cratepy has no counterpart for."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cratepy.server.cli.commands.postgres_import.source import Source

#: $1 has the oids of the chosen relations and of their partitions, and $2 the names of the chosen schemas.
_OMISSIONS: Final = """
    WITH relations AS (SELECT *, oid::regclass AS name FROM pg_class WHERE oid = ANY ($1::oid[])),
    schemas AS (SELECT oid FROM pg_namespace WHERE nspname = ANY ($2::text[]))
    SELECT format('%s %I on %s', CASE contype WHEN 'f' THEN 'foreign key' WHEN 'u' THEN 'unique constraint'
        WHEN 'p' THEN 'primary key' ELSE 'exclusion constraint' END, conname, name)
        FROM pg_constraint JOIN relations r ON r.oid = conrelid
        WHERE conparentid = 0 AND (contype IN ('f', 'u', 'x') OR contype = 'p' AND relispartition)
    UNION ALL SELECT format('check %I on %s', conname, name) FROM pg_constraint JOIN relations r ON r.oid = conrelid
        WHERE contype = 'c' AND relispartition AND coninhcount = 0
    UNION ALL SELECT format('%sindex %s on %s', CASE WHEN indisunique THEN 'unique ' END, indexrelid::regclass, name)
        FROM pg_index JOIN relations r ON r.oid = indrelid
        WHERE indexrelid NOT IN (SELECT conindid FROM pg_constraint WHERE contype <> 'f')
        AND indexrelid NOT IN (SELECT inhrelid FROM pg_inherits)
    UNION ALL SELECT format('trigger %I on %s', tgname, name) FROM pg_trigger JOIN relations r ON r.oid = tgrelid
        WHERE NOT tgisinternal AND tgparentid = 0
    UNION ALL SELECT format('rule %I on %s', rulename, name) FROM pg_rewrite JOIN relations r ON r.oid = ev_class
        WHERE rulename <> '_RETURN'
    UNION ALL SELECT format('row security of %s, with its policies', name) FROM relations WHERE relrowsecurity
    UNION ALL SELECT format('privileges on %s', name) FROM relations WHERE relacl IS NOT NULL AND NOT relispartition
    UNION ALL SELECT format('options of view %s: %s', name, array_to_string(reloptions, ', ')) FROM relations
        WHERE relkind = 'v' AND reloptions IS NOT NULL
    UNION ALL SELECT format('foreign table %s', name) FROM relations WHERE relkind = 'f' AND NOT relispartition
    UNION ALL SELECT format('partitions or child tables of %s: it becomes one table with all their rows', name)
        FROM relations WHERE oid IN (SELECT inhparent FROM pg_inherits) AND NOT relispartition
    UNION ALL SELECT format('collation of %s.%I', name, attname)
        FROM pg_attribute JOIN relations r ON r.oid = attrelid JOIN pg_collation c ON c.oid = attcollation
        WHERE collname NOT IN ('default', 'C', 'POSIX') AND relkind IN ('r', 'p') AND NOT relispartition
        AND NOT attisdropped
    UNION ALL SELECT format('collation %s of the database: texts are sorted by code point', datcollate) FROM pg_database
        WHERE datname = current_database() AND datcollate::text !~ '^(C|C[.].*|POSIX)$'
    UNION ALL SELECT format('CYCLE of sequence %s', name) FROM pg_sequence JOIN relations r ON r.oid = seqrelid
        WHERE seqcycle
    UNION ALL SELECT pg_describe_object(tableoid, oid, 0) FROM (
            SELECT tableoid, oid, pronamespace FROM pg_proc
            UNION ALL SELECT tableoid, oid, oprnamespace FROM pg_operator
            UNION ALL SELECT tableoid, oid, cfgnamespace FROM pg_ts_config
        ) o WHERE pronamespace IN (TABLE schemas)
        AND (tableoid, oid) NOT IN (SELECT classid, objid FROM pg_depend WHERE deptype IN ('e', 'i'))
    UNION ALL SELECT format('domain %s: its columns get its base type, default and checks', oid::regtype) FROM pg_type
        WHERE typtype = 'd' AND typnamespace IN (TABLE schemas)
    UNION ALL SELECT format('extension %I', extname) FROM pg_extension WHERE extname <> 'plpgsql'
    UNION ALL SELECT format('event trigger %I', evtname) FROM pg_event_trigger
    UNION ALL SELECT format('publication %I', pubname) FROM pg_publication
    UNION ALL SELECT format('large objects: %s', count(*)) FROM pg_largeobject_metadata HAVING count(*) > 0
    UNION ALL SELECT format('role %I', rolname) FROM pg_roles WHERE rolname !~ '^pg_' AND oid <> 10
"""


def list_omissions(source: Source, *, relation_oids: Sequence[int], schemas: Sequence[str]) -> list[str]:
    """Return a line for each object of these relations, these schemas or the whole database that is left out."""
    return [line for (line,) in source.fetch(_OMISSIONS, relation_oids, schemas)]
