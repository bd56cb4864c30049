"""Provides the system tables for numbers of shards, resizes, publications and subscriptions."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from cratepy.execution.system.background_work import list_resizes, list_subscriptions
from cratepy.execution.system.information_schema import user_tables
from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.names import SUPERUSER
from cratepy.model.catalog.oids import constraint_oid, replication_oid, role_oid
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.partitions import ident_of, tables_with_shards
from cratepy.model.cluster.publications import Publication, Subscription
from cratepy.model.cluster.write_delays import get_write_delay_ms


def _auto_shards(view: SystemView) -> Iterator[Row]:
    """Yield a row for each table and partition whose shards follow its load, with the master's last choice."""
    for table in view.state.tables.values():
        definition = table.definition
        if not definition.has_auto_shards or definition.is_hidden:
            continue
        choice = None if definition.growth is None else definition.growth.choice
        yield {
            "table_schema": definition.name.schema,
            "table_name": definition.name.name,
            "partition_ident": ident_of(definition) or "",
            "number_of_shards": definition.shards,
            "chosen_shards": choice.shards if choice else definition.shards,
            "chosen_at": choice.chosen_ms if choice else None,
            "reason": choice.reason if choice else "no load has called for another number",
            "obstacle": choice.obstacle if choice and choice.obstacle else None,
            "write_delay_ms": get_write_delay_ms(view.whole_state, definition.uuid),
        }


def _resizes(view: SystemView) -> Iterator[Row]:
    """Yield a row for each running or failed resize, with its state and progress."""
    access = Access(view.whole_state.roles, view.context.user)
    for status in list_resizes(view.whole_state, view.state):
        definition, resize = status.definition, status.definition.resize
        assert resize is not None
        is_hidden = resize.error is not None and not access.may("DQL", definition.name.schema, definition.name.name)
        yield {
            "table_schema": definition.name.schema,
            "table_name": definition.name.name,
            "partition_ident": ident_of(definition) or "",
            "kind": status.kind,
            "number_of_shards": definition.shards,
            "target_shards": resize.shards,
            "started": resize.started_ms,
            "state": "FAILED" if resize.failure else "SWITCHING" if resize.is_sealed else "COPYING",
            "percent": status.percent,
            "reason": "A row does not fit. Only a user with DQL is told why" if is_hidden else status.reason or None,
        }


def _subscription_lags(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``sys.subscriptions``. An error may name tables and hosts, so only the owner sees its text."""
    for status in list_subscriptions(view.whole_state, view.context.now_ms):
        is_hidden = status.state == "FAILING" and view.context.user not in (SUPERUSER, status.subscription.owner)
        yield {
            "name": status.subscription.name,
            "state": status.state,
            "lag_ms": status.lag_ms,
            "reason": "The subscription's owner can see the error" if is_hidden else status.reason or None,
        }


def _published_tables(view: SystemView) -> Iterator[tuple[Publication, TableDefinition]]:
    """Yield each pair of a publication and a table that it publishes."""
    tables = user_tables(view.state)
    for publication in view.state.publications.values():
        yield from ((publication, table) for table in tables if publication.offers(table, view.state.roles))


def _publications(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``pg_publication``."""
    for publication in view.state.publications.values():
        yield {
            "oid": replication_oid("publication", publication.name),
            "pubname": publication.name,
            "pubowner": role_oid(publication.owner),
            "puballtables": publication.tables is None,
            "pubviaroot": False,
            **dict.fromkeys(("pubinsert", "pubupdate", "pubdelete", "pubtruncate"), True),
        }


def _publication_tables(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``pg_publication_tables``."""
    for publication, table in _published_tables(view):
        yield {
            "pubname": publication.name,
            "schemaname": table.name.schema,
            "tablename": table.name.name,
            "attnames": [column.name for column in table.columns],
        }


def _publication_relations(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``pg_publication_rel``, which omits publications FOR ALL TABLES."""
    for publication, table in _published_tables(view):
        if publication.tables is not None:
            yield {
                "oid": constraint_oid(table.oid, f"publication {publication.name}"),
                "prpubid": replication_oid("publication", publication.name),
                "prrelid": table.oid,
            }


def _own_subscriptions(view: SystemView) -> list[Subscription]:
    """Return the subscriptions that the current user owns, or all of them for the superuser."""
    return [
        subscription
        for subscription in view.state.subscriptions.values()
        if view.context.user in (SUPERUSER, subscription.owner)
    ]


def _subscriptions(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``pg_subscription``, with the credentials masked."""
    for subscription in _own_subscriptions(view):
        yield {
            "oid": replication_oid("subscription", subscription.name),
            "subdbid": 0,
            "subname": subscription.name,
            "subowner": subscription.owner,
            "subenabled": subscription.is_enabled,
            "subbinary": True,
            "substream": True,
            "subconninfo": f"{subscription.address}?user=*&password=*&sslmode={subscription.address.sslmode}",
            "subpublications": list(subscription.publications),
        }


def _subscription_relations(view: SystemView) -> Iterator[Row]:
    """Yield a pg_subscription_rel row for each subscribed table, and one without a table if the whole subscription has
    a problem.
    """
    for subscription in _own_subscriptions(view):
        oid = replication_oid("subscription", subscription.name)
        for table in user_tables(view.state):
            if table.subscription == subscription.name:
                state, reason = _subscription_state(view, table)
                yield {"srsubid": oid, "srrelid": table.oid, "srsubstate": state, "srsubstate_reason": reason}
        if subscription.problem:
            yield {"srsubid": oid, "srsubstate": "e", "srsubstate_reason": subscription.problem}


def _subscription_state(view: SystemView, table: TableDefinition) -> tuple[str, str | None]:
    """Return a subscribed table's state and its reason, which is the error, the percentage copied, or None.

    The letters are CrateDB's: i (initializing), d (copying data), r (running), e (error).
    """
    entries = [view.state.tables[uuid] for uuid in tables_with_shards(view.state, table.uuid)]
    if table.replacement_uuid:
        staged = tables_with_shards(view.whole_state, table.replacement_uuid)
        entries = [
            entry for entry in entries if entry.definition.mirror_of and not entry.definition.mirror_of.is_outdated
        ]
        entries += [view.whole_state.tables[uuid] for uuid in staged]
    shards = [routing.mirrored for entry in entries for routing in entry.routing]
    begun = [checkpoint for checkpoint in shards if checkpoint is not None]
    for checkpoint in begun:
        if checkpoint.problem:
            return "e", checkpoint.problem
    if not table.replacement_uuid and sum(checkpoint.caught_up >= 0 for checkpoint in begun) == len(shards):
        return "r", None
    return ("d", f"{sum(progress.percent for progress in begun) / len(shards):.0f} % copied") if begun else ("i", None)


SYS: Final[Mapping[str, Provider]] = {
    "auto_shards": _auto_shards,
    "resizes": _resizes,
    "subscriptions": _subscription_lags,
}
PG_CATALOG: Final[Mapping[str, Provider]] = {
    "pg_publication": _publications,
    "pg_publication_rel": _publication_relations,
    "pg_publication_tables": _publication_tables,
    "pg_subscription": _subscriptions,
    "pg_subscription_rel": _subscription_relations,
}
