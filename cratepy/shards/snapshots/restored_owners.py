"""Chooses the owners of restored views and materialized views, which run their queries with their owners' privileges.

A view keeps its owner. If no role has that owner's name, the query does not run at all.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from cratepy.model.catalog.names import SUPERUSER, RelationName
from cratepy.model.catalog.roles import Access, Role, name_dropped_role
from cratepy.model.catalog.schema import ViewDefinition
from cratepy.model.cluster.state import ClusterState
from cratepy.storage.repository.layout import SnapshotContents


def identify_owner(owner: str, contents: SnapshotContents, roles: Mapping[str, Role]) -> str:
    """Return the name that an owner in a snapshot of this cluster has among these roles.

    It is another name if that user has been dropped since, so that a later user of the name does not get the view.
    """
    saved_id = 0 if contents.owner_ids is None else contents.owner_ids.get(owner)
    if owner == SUPERUSER or saved_id is None or (owner in roles and roles[owner].id == saved_id):
        return owner
    return name_dropped_role(owner, saved_id)


def limit_owner(owner: str, view: RelationName, restorer: Access, roles: Mapping[str, Role]) -> str:
    """Return the owner of a view or materialized view that ``restorer`` restores under the name ``view``.

    A restorer who is no administrator and may read the view must gain nothing by it, and the view must not read more
    than its owner may. It therefore goes to the one of the two who may read less, or to nobody if each may read
    something that the other may not.
    """
    is_readable = restorer.may("DQL", view.schema, view.name) or restorer.may("DML", view.schema, view.name)
    if owner == restorer.user or restorer.may("AL") or not is_readable:
        return owner
    if owner != SUPERUSER and owner not in roles:  # That user may get any privilege later.
        return owner if restorer.may_read_all_of(Access(roles, SUPERUSER)) else _name_unconfirmed(owner)
    if _covers(restorer, Access(roles, owner)):
        return owner
    return restorer.user if _covers(Access(roles, owner), restorer) else _name_unconfirmed(owner)


def limit_view(view: ViewDefinition, restorer: Access, state: ClusterState) -> ViewDefinition:
    """Return a plain view with the owner of :func:`limit_owner`, unless it shows the restorer nothing new."""
    known = state.views.get(str(view.name))
    is_unchanged = known is not None and replace(view, oid=known.oid, comment=known.comment) == known
    if is_unchanged or (
        view.sources and all(restorer.may("DQL", source.name.schema, source.name.name) for source in view.sources)
    ):
        return view
    return replace(view, owner=limit_owner(view.owner, view.name, restorer, state.roles))


def _covers(first: Access, second: Access) -> bool:
    """Return True if the first user may read all relations and files that the second may."""
    return first.may_read_all_of(second) and (first.may("FILES") or not second.may("FILES"))


def _name_unconfirmed(owner: str) -> str:
    return f"{owner} (unconfirmed)"
