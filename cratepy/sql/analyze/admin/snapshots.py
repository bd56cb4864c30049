"""Analyzes CREATE, ALTER and DROP REPOSITORY, and CREATE, DROP, VERIFY and RESTORE SNAPSHOT.

Names are resolved and options validated here. The contents of a repository are known only when the statement runs.
Error messages follow CrateDB (``CreateRepositoryAnalyzer``, ``CreateSnapshotPlan``, ``RestoreSnapshotPlan``) and
Elasticsearch (``SnapshotsService.validate``).
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, assert_never

from cratepy import limits
from cratepy.errors import (
    BadRequest,
    InvalidSnapshotName,
    PartitionUnknown,
    RelationUnknown,
    RepositoryUnknown,
    SchemaUnknown,
    SQLParseError,
)
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.cluster.commands import DropRepository, ForgetDeletions
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.cluster.repositories import (
    ADDRESS_SETTINGS,
    REPOSITORY_TYPES,
    Authority,
    Repository,
    get_setting_definition,
    parse_repository_value,
)
from cratepy.model.cluster.snapshots import SECTIONS
from cratepy.model.plan.expressions import Literal
from cratepy.model.plan.plans import (
    ChosenTable,
    CommandPlan,
    CreateSnapshotPlan,
    DropSnapshotPlan,
    Plan,
    PutRepositoryPlan,
    ReleaseLostClusterPlan,
    Renaming,
    RestoreSnapshotPlan,
    VerifySnapshotPlan,
)
from cratepy.model.plan.relations import OutputColumn
from cratepy.model.settings.values import boolean_value, text_value
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.option_values import evaluate_constant, fill_in_parameters
from cratepy.sql.analyze.expression.partition_clause import partition_uuid
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.analyzed_statements import AnalyzedDirect, AnalyzedStatement
from cratepy.sql.parse import statement_tree, tree
from cratepy.types.data_types import BIGINT, OBJECT, TEXT

#: The longest snapshot name. Together with the snapshot's id it must be a valid file name.
SNAPSHOT_NAME_BYTES_MAX: Final = 128

#: ``ALTER REPOSITORY … RESET identity`` accepts a location that has lost the repository's mark. It cannot be set.
_IDENTITY = "identity"
_CREATE_OPTIONS = frozenset({"wait_for_completion", "ignore_unavailable"})
_DRY_RUN_COLUMNS = (
    OutputColumn(0, "table_schema", TEXT),
    OutputColumn(1, "table_name", TEXT),
    OutputColumn(2, "values", OBJECT),
    OutputColumn(3, "num_docs", BIGINT),
    OutputColumn(4, "size", BIGINT),
    OutputColumn(5, "folder", TEXT),
)
_RENAMINGS = ("schema_rename_pattern", "schema_rename_replacement", "table_rename_pattern", "table_rename_replacement")


def analyze_snapshot_statement(
    context: Context, node: statement_tree.SnapshotStatement
) -> tuple[AnalyzedStatement, str]:
    """Analyze a statement on a repository or snapshot, and return it with its command tag."""
    context.is_cacheable = False
    plan, tag = _build_plan(context, node)
    columns = plan.columns if isinstance(plan, ReleaseLostClusterPlan) else None
    return AnalyzedDirect(plan=plan, columns=columns, tag=tag), tag


def _build_plan(context: Context, node: statement_tree.SnapshotStatement) -> tuple[Plan, str]:
    """Return the plan and command tag of a repository or snapshot statement."""
    match node:
        case statement_tree.CreateRepositoryNode():
            return _create_repository(context, node), "CREATE"
        case statement_tree.AlterRepositoryNode(action="forget deletions"):
            return CommandPlan(command=ForgetDeletions(node.name)), "ALTER"
        case statement_tree.AlterRepositoryNode(action="release lost cluster"):
            return _release_lost_cluster(context, node), "ALTER"
        case statement_tree.AlterRepositoryNode():
            return _alter_repository(context, node), "ALTER"
        case statement_tree.DropRepositoryNode(name):
            _get_repository(context, name)
            return CommandPlan(command=DropRepository(name)), "DROP"
        case statement_tree.CreateSnapshotNode():
            return _create_snapshot(context, node), "CREATE"
        case statement_tree.DropSnapshotNode():
            repository, name = _snapshot_name(context, node.name)
            return DropSnapshotPlan(repository=repository, name=name), "DROP"
        case statement_tree.VerifySnapshotNode():
            repository, name = _snapshot_name(context, node.name)
            return VerifySnapshotPlan(repository=repository, name=name), "VERIFY"
        case statement_tree.RestoreSnapshotNode():
            return _restore_snapshot(context, node), "RESTORE"
        case _:
            assert_never(node)


# --- repositories ----------------------------------------------------------------------------------------------------


def _create_repository(context: Context, node: statement_tree.CreateRepositoryNode) -> PutRepositoryPlan:
    """Analyze CREATE REPOSITORY, validating its name and settings."""
    if not node.name or len(node.name.encode()) > limits.IDENTIFIER_BYTES_MAX:
        raise BadRequest(f"The name of a repository has 1 to {limits.IDENTIFIER_BYTES_MAX} bytes")
    settings = _parse_repository_settings(context, node.type, node.settings)
    repository = Repository(name=node.name, type=node.type, settings=settings, named_by=_authority(context))
    return PutRepositoryPlan(repository=_check_required_settings(repository))


def _release_lost_cluster(context: Context, node: statement_tree.AlterRepositoryNode) -> ReleaseLostClusterPlan:
    _get_repository(context, node.name)
    is_dry_run = False
    for name, value in node.settings:
        if name != "dry_run":
            raise SQLParseError(f"Setting '{name}' is not supported")
        is_dry_run = boolean_value(evaluate_constant(context, value))
    return ReleaseLostClusterPlan(
        repository=node.name,
        owner_ids=node.owner_ids,
        is_dry_run=is_dry_run,
        columns=_DRY_RUN_COLUMNS if is_dry_run else None,
    )


def _alter_repository(context: Context, node: statement_tree.AlterRepositoryNode) -> PutRepositoryPlan:
    """Analyze ALTER REPOSITORY.

    Changing the address while keeping stored credentials requires the AL (administration) privilege.
    """
    known = _get_repository(context, node.name)
    changes = _parse_repository_settings(context, known.type, node.settings)
    for name in node.resets:
        if name != _IDENTITY:
            get_setting_definition(known.type, name)
    kept = {name: value for name, value in known.settings.items() if name not in node.resets}
    settings, named_by = {**kept, **changes}, known.named_by
    if any(settings.get(name) != known.settings.get(name) for name in ADDRESS_SETTINGS):
        named_by = _authority(context)
        if any(get_setting_definition(known.type, name).is_secret for name in kept.keys() - changes.keys()):
            # The new address would receive credentials that this user did not supply.
            context.catalog.access.require("AL")
    changed = Repository(name=known.name, type=known.type, settings=settings, named_by=named_by)
    return PutRepositoryPlan(
        repository=_check_required_settings(changed), replaced=known, accepts_location=_IDENTITY in node.resets
    )


def _authority(context: Context) -> Authority:
    """Return the current user's level of trust, which is stored with a repository whose address the user sets."""
    access = context.catalog.access
    return "superuser" if access.is_superuser else "administrator" if access.may("AL") else "user"


def _get_repository(context: Context, name: str) -> Repository:
    """Return the named repository, or raise RepositoryUnknown."""
    found = context.catalog.state.repositories.get(name)
    if found is None:
        raise RepositoryUnknown(f"[{name}] missing")
    return found


def _check_required_settings(repository: Repository) -> Repository:
    """Return the repository unchanged. Raise SQLParseError if a required setting is missing."""
    known = REPOSITORY_TYPES[repository.type]
    missing = [name for name, setting in known.items() if setting.is_required and name not in repository.settings]
    if not missing and repository.type == "azure" and not {"key", "sas_token"} & repository.settings.keys():
        missing = ["key", "sas_token"]
    if missing:
        raise SQLParseError(
            f'The following required parameters are missing to create a repository of type "{repository.type}": '
            f"[{', '.join(missing)}]"
        )
    return repository


def _parse_repository_settings(
    context: Context, kind: str, written: tuple[tuple[str, tree.Node], ...]
) -> dict[str, SettingValue]:
    if kind not in REPOSITORY_TYPES:
        raise SQLParseError(f'Invalid repository type "{kind}"')
    return {name: parse_repository_value(kind, name, evaluate_constant(context, node)) for name, node in written}


# --- snapshots -------------------------------------------------------------------------------------------------------


def _snapshot_name(context: Context, parts: tuple[str, ...]) -> tuple[str, str]:
    """Return the repository and snapshot names of a qualified name, checking that the repository exists."""
    if len(parts) != 2:
        raise BadRequest('Snapshot must be specified by "<repository_name>"."<snapshot_name>"')
    repository, name = parts
    _get_repository(context, repository)
    return repository, name


def _parse_snapshot_options(
    context: Context, written: tuple[tuple[str, tree.Node], ...], known: Collection[str]
) -> dict[str, SettingValue]:
    """Evaluate the WITH options of a snapshot statement. Raise SQLParseError for one that is not in ``known``."""
    for name, _ in written:
        if name not in known:
            raise SQLParseError(f"Setting '{name}' is not supported")
    return {
        name: boolean_value(value) if name in _CREATE_OPTIONS else text_value(value)
        for name, value in ((name, evaluate_constant(context, node)) for name, node in written)
    }


def _create_snapshot(context: Context, node: statement_tree.CreateSnapshotNode) -> CreateSnapshotPlan:
    """Analyze CREATE SNAPSHOT, resolving the tables and partitions to include."""
    options = _parse_snapshot_options(context, node.options, _CREATE_OPTIONS)
    repository, name = _snapshot_name(context, node.name)
    _check_new_name(repository, name)
    state = context.catalog.state
    entries: dict[str, None] = {}
    relations: dict[str, None] = {}
    whole_tables: list[str] = []
    if node.tables is None:
        relations = {uuid: None for uuid, table in state.tables.items() if table.definition.is_permanent}
        entries = {uuid: None for relation in relations for uuid in tables_with_shards(state, relation)}
    for reference in node.tables or ():
        try:
            table = context.catalog.table(reference.name, "CREATE SNAPSHOT")
            if reference.partition:
                entries[partition_uuid(context, table, reference.partition)] = None
            else:
                entries.update(dict.fromkeys(tables_with_shards(state, table.uuid)))
                whole_tables.append(table.uuid)
            relations[table.uuid] = None
        except (RelationUnknown, SchemaUnknown, PartitionUnknown) as error:
            if options.get("ignore_unavailable") is not True:
                raise
            context.catalog.note_tolerated(error)
    return CreateSnapshotPlan(
        repository=repository,
        name=name,
        entries=tuple(entries),
        relations=tuple(relations),
        whole_tables=tuple(whole_tables),
        has_global_state=node.tables is None,
        waits=options.get("wait_for_completion") is True,
    )


def _check_new_name(repository: str, name: str) -> None:
    """Raise InvalidSnapshotName if the name is not allowed for a new snapshot."""
    problem = None
    if not name:
        problem = "cannot be empty"
    elif any(character.isspace() for character in name):
        problem = "must not contain whitespace"
    elif "," in name:
        problem = "must not contain ','"
    elif "#" in name:
        problem = "must not contain '#'"
    elif name[0] == "_":
        problem = "must not start with '_'"
    elif name != name.lower():
        problem = "must be lowercase"
    elif any(character in '\\/*?"<>|' for character in name):
        problem = 'must not contain the following characters [\\, /, *, ?, ", <, >, |]'
    elif len(name.encode()) > SNAPSHOT_NAME_BYTES_MAX:
        problem = f"must not be longer than {SNAPSHOT_NAME_BYTES_MAX} bytes"
    if problem is not None:
        raise InvalidSnapshotName(f"[{repository}:{name}] Invalid snapshot name [{name}], {problem}")


def _restore_snapshot(context: Context, node: statement_tree.RestoreSnapshotNode) -> RestoreSnapshotPlan:
    """Analyze RESTORE SNAPSHOT into its sections, tables and renaming rules."""
    options = _parse_snapshot_options(context, node.options, {*_CREATE_OPTIONS, *_RENAMINGS})
    repository, name = _snapshot_name(context, node.name)
    sections = [section.upper() for section in node.sections]
    if sections == ["ALL"]:
        sections = list(SECTIONS)
    elif sections == ["METADATA"]:
        sections = [section for section in SECTIONS if section != "TABLES"]
    for section in sections:
        if section not in SECTIONS:
            raise SQLParseError(f"Unknown metadata type '{section}'")
    schema_pattern, schema_replacement, table_pattern, table_replacement = (
        text_value(options.get(option, default)) for option, default in zip(_RENAMINGS, ("(.+)", "$1") * 2, strict=True)
    )
    return RestoreSnapshotPlan(
        repository=repository,
        name=name,
        sections=tuple(sections),
        tables=tuple(_table_to_restore(context, reference) for reference in node.tables) if node.tables else None,
        has_settings=node.sections in (("all",), ("metadata",)),
        ignores_missing=options.get("ignore_unavailable") is True,
        waits=options.get("wait_for_completion") is True,
        schemas=Renaming(schema_pattern, schema_replacement),
        names=Renaming(table_pattern, table_replacement),
    )


def _table_to_restore(context: Context, reference: statement_tree.TableReference) -> ChosenTable:
    """Return the name and partition values of a table to restore.

    Whether the snapshot has the table, and the types of its partition columns, are known only when the statement runs.
    """
    values: list[tuple[str, Literal]] = []
    for column, written in reference.partition:
        a = ExpressionAnalyzer(context, Scope(), clause="PARTITION")
        (value,) = context.fold([fill_in_parameters(context, a.analyze(written))])
        if not isinstance(value, Literal):
            raise SQLParseError("The values of a PARTITION clause must be constants")
        values.append((column, value))
    return ChosenTable(context.catalog.new_name(reference.name), tuple(values))
