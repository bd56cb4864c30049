"""Refuses a statement after which a view would read itself, directly or through other views."""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.errors import CrateError, ViewCycle
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import ViewDefinition
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.state_reads import get_whole_state
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.query.queries import analyze_query
from cratepy.sql.parse import tree


def refuse_view_cycle(context: Context, view: ViewDefinition, *, replaces: RelationName) -> None:
    """Raise ViewCycle if the view would read itself once the statement has run.

    The view is expanded in the state that the statement would leave. The current state is not enough, because the
    view's new name can also hide a relation that comes later in a search path.
    """
    state = get_whole_state(context.catalog.state)
    others = {key: known for key, known in state.views.items() if known.name != replaces}
    try:
        try_reading(context, replace(state, views={**others, str(view.name): view}), view.name)
    except ViewCycle:
        raise
    except CrateError:
        return  # CREATE VIEW reports other faults of the query itself, and a broken view may be renamed.


def try_reading(context: Context, state: ClusterState, name: RelationName) -> None:
    """Raise the error that a query of a relation would get in another cluster state."""
    catalog = CatalogView(state, context.catalog.search_path)
    select = tree.Select((), tables=(tree.TableName((name.schema, name.name)),))
    trial = Context(catalog, context.session, context.fold, context.new_uuid, ())
    analyze_query(trial, tree.Query(select), parent=None, with_names={})
