"""Lists the objects of a PostgreSQL database that cratepy has no counterpart for.

Each query runs in PostgreSQL, and returns the lines of the report for one ``Consequence``, such as ``trigger audit on
orders``. They all begin with the common table expressions of ``_CHOSEN``.

The catalogs use letters. ``contype`` is c for a check, f for a foreign key, n for NOT NULL, p for a primary key, u for
a unique and x for an exclusion constraint. ``relkind`` is r for a table, p for a partitioned one, v for a view and f
for a foreign table. ``deptype`` e or i marks a part of an extension or of another object. The role with the oid 10 is
the initial superuser, and the rule ``_RETURN`` is the query of a view.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cratepy.server.cli.commands.database_import.postgres.source import Source
from cratepy.server.cli.commands.database_import.reporting import Consequence, Omission

#: $1 has the oids of the chosen relations and of their partitions, and $2 the names of the chosen schemas.
#: ``indexes`` omits those of constraints and those that a partition inherits, and ``is_created`` says whether the
#: import creates one. The bits of ``tgtype`` are 1 for ROW, 2 for BEFORE, 4 for INSERT and 64 for INSTEAD OF.
_CHOSEN: Final = """
    WITH relations AS (SELECT *, oid::regclass AS name FROM pg_class WHERE oid = ANY ($1::oid[])),
    schemas AS (SELECT oid FROM pg_namespace WHERE nspname = ANY ($2::text[])),
    indexes AS (SELECT indisunique, format('index %s on %s', indexrelid::regclass, name) AS line,
            indisvalid AND NOT relispartition AS is_created
        FROM pg_index JOIN relations r ON r.oid = indrelid
        WHERE indexrelid NOT IN (SELECT conindid FROM pg_constraint WHERE contype <> 'f')
        AND indexrelid NOT IN (SELECT inhrelid FROM pg_inherits)),
    triggers AS (SELECT tgrelid, format('trigger %I on %s', tgname, name) AS line,
            tgtype & 5 = 5 AND tgtype & 66 <> 0 AS precedes_inserts  -- ROW and INSERT, and BEFORE or INSTEAD OF
        FROM pg_trigger JOIN relations r ON r.oid = tgrelid WHERE NOT tgisinternal AND tgparentid = 0)
"""
_INSERTS: Final = """
    SELECT concat(line, ': if it filled one of ' || (
            SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum) FROM pg_attribute
            WHERE attrelid = tgrelid AND attnum > 0 AND attnotnull AND NOT atthasdef AND attidentity = ''
        ) || ', give that column a default or drop its NOT NULL') FROM triggers WHERE precedes_inserts
    UNION ALL SELECT format('CYCLE of sequence %s', name) FROM pg_sequence JOIN relations r ON r.oid = seqrelid
        WHERE seqcycle
"""
#: ``to_jsonb`` reads the columns that only later versions have.
_ANSWERS: Final = """
    SELECT format('%s %I on %s', CASE contype WHEN 'f' THEN 'foreign key' WHEN 'u' THEN 'unique constraint'
        WHEN 'p' THEN 'primary key' ELSE 'exclusion constraint' END, conname, name)
        FROM pg_constraint JOIN relations r ON r.oid = conrelid
        WHERE conparentid = 0 AND (contype = 'x' OR contype IN ('p', 'u', 'f') AND relispartition
            OR contype = 'u' AND conexclop IS NOT NULL)
    UNION ALL SELECT format('WITHOUT OVERLAPS of %I on %s: only equal periods are refused', conname, name)
        FROM pg_constraint c JOIN relations r ON r.oid = conrelid
        WHERE contype = 'p' AND to_jsonb(c) ->> 'conperiod' = 'true'
    UNION ALL SELECT format('NOT NULL constraint %I on %s: it is NOT VALID, so rows may violate it', conname, name)
        FROM pg_constraint JOIN relations r ON r.oid = conrelid WHERE contype = 'n' AND NOT convalidated
    UNION ALL SELECT format('check %I on %s', conname, name) FROM pg_constraint JOIN relations r ON r.oid = conrelid
        WHERE contype = 'c' AND relispartition AND coninhcount = 0
    UNION ALL SELECT 'unique ' || line FROM indexes WHERE indisunique AND NOT is_created
    UNION ALL SELECT line FROM triggers WHERE NOT precedes_inserts
    UNION ALL SELECT format('rule %I on %s', rulename, name) FROM pg_rewrite JOIN relations r ON r.oid = ev_class
        WHERE rulename <> '_RETURN'
    UNION ALL SELECT format('row security of %s, with its policies', name) FROM relations WHERE relrowsecurity
    UNION ALL SELECT format('privileges on %s', name) FROM relations WHERE relacl IS NOT NULL AND NOT relispartition
    UNION ALL SELECT format('options of view %s: %s', name, option) FROM relations, unnest(reloptions) AS option
        WHERE relkind = 'v' AND option NOT LIKE 'security%'
    UNION ALL SELECT format('foreign table %s', name) FROM relations WHERE relkind = 'f' AND NOT relispartition
    UNION ALL SELECT format('partitions or child tables of %s: it becomes one table with all their rows', name)
        FROM relations WHERE oid IN (SELECT inhparent FROM pg_inherits) AND NOT relispartition
    UNION ALL SELECT format('collation of %s.%I', name, attname)
        FROM pg_attribute JOIN relations r ON r.oid = attrelid JOIN pg_collation c ON c.oid = attcollation
        WHERE collname NOT IN ('default', 'C', 'POSIX') AND relkind IN ('r', 'p') AND NOT relispartition
        AND NOT attisdropped
    UNION ALL SELECT format('collation %s of the database: texts are sorted by code point', locale)
        FROM pg_database d, coalesce(to_jsonb(d) ->> 'datlocale', to_jsonb(d) ->> 'daticulocale', datcollate) AS locale
        WHERE datname = current_database() AND locale !~ '^(C|C[.].*|POSIX|PG_UNICODE_FAST)$'
    UNION ALL SELECT format('time zone %s: sessions are in UTC until ALTER USER … SET timezone = %1$L', reset_val)
        FROM pg_settings WHERE name = 'TimeZone' AND reset_val !~* '^(Etc/)?(UTC|GMT)$'
    UNION ALL SELECT format('search path %s: set it with ALTER USER … SET search_path', reset_val)
        FROM pg_settings WHERE name = 'search_path' AND reset_val <> boot_val
    UNION ALL SELECT format('setting %s of %s', setting,
            coalesce('role ' || nullif(setrole, 0)::regrole, 'the database'))
        FROM pg_db_role_setting, unnest(setconfig) AS setting
        WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
        AND setting ~* '^(timezone|search_path)=' AND setting NOT IN (SELECT name || '=' || reset_val FROM pg_settings
            WHERE name IN ('TimeZone', 'search_path'))
    UNION ALL SELECT pg_describe_object(tableoid, oid, 0) FROM (
            SELECT tableoid, oid, pronamespace FROM pg_proc
            UNION ALL SELECT tableoid, oid, oprnamespace FROM pg_operator
            UNION ALL SELECT tableoid, oid, cfgnamespace FROM pg_ts_config
        ) o WHERE pronamespace IN (TABLE schemas)
        AND (tableoid, oid) NOT IN (SELECT classid, objid FROM pg_depend WHERE deptype IN ('e', 'i'))
    UNION ALL SELECT format('extension %I', extname) FROM pg_extension WHERE extname <> 'plpgsql'
    UNION ALL SELECT format('event trigger %I', evtname) FROM pg_event_trigger
    UNION ALL SELECT format('publication %I', pubname) FROM pg_publication
    UNION ALL SELECT format('large objects: %s', count(*)) FROM pg_largeobject_metadata HAVING count(*) > 0
    UNION ALL SELECT format('role %I', rolname) FROM pg_roles WHERE rolname !~ '^pg_' AND oid <> 10
"""
_HARMLESS: Final = """
    SELECT line FROM indexes WHERE NOT indisunique AND NOT is_created
    UNION ALL SELECT format('domain %s: its columns get its base type, default and checks', oid::regtype) FROM pg_type
        WHERE typtype = 'd' AND typnamespace IN (TABLE schemas)
    UNION ALL SELECT format('check %I on %s: it is NOT ENFORCED', conname, name)
        FROM pg_constraint c JOIN relations r ON r.oid = conrelid
        WHERE contype = 'c' AND to_jsonb(c) ->> 'conenforced' = 'false'
"""
_QUERIES: Final = {Consequence.INSERTS: _INSERTS, Consequence.ANSWERS: _ANSWERS, Consequence.HARMLESS: _HARMLESS}


def list_omissions(source: Source, *, relation_oids: Sequence[int], schemas: Sequence[str]) -> list[Omission]:
    """Return the objects of these relations, these schemas or the whole database that are left out."""
    return [
        Omission(consequence, line)
        for consequence, query in _QUERIES.items()
        for (line,) in source.fetch(_CHOSEN + query, relation_oids, schemas)
    ]
