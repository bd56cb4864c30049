"""Parses SET, RESET, SHOW, transaction and cursor statements, ALTER CLUSTER, KILL, and notification statements."""

from __future__ import annotations

from cratepy.errors import UnsupportedFeature
from cratepy.sql.parse import statement_tree, tree
from cratepy.sql.parse.excluded_features import Alternative, refuse_feature
from cratepy.sql.parse.grammar.expressions import parse_expression
from cratepy.sql.parse.grammar.queries import parse_qualified_name, parse_query
from cratepy.sql.parse.grammar.table_elements import parse_setting_name, parse_setting_value, parse_settings
from cratepy.sql.parse.statement_tree import Statement
from cratepy.sql.parse.tokens import NUMBER, STRING, Cursor
from cratepy.sql.parse.tree import Node


def parse_set(cursor: Cursor) -> Statement:
    cursor.advance()
    if cursor.take("constraints"):
        names = () if cursor.take("all") else cursor.parse_list(parse_qualified_name)
        if not (is_deferred := cursor.take("deferred")):
            cursor.expect("immediate")
        action = "defer_constraints" if is_deferred else "check_constraints"
        return statement_tree.TransactionStatement(action=action, constraints=names)
    if cursor.take("global"):
        scope = "global persistent" if cursor.take("persistent") else "global"
        if scope == "global":
            cursor.take("transient")
        return statement_tree.SetStatement(scope=scope, values=_parse_assignments(cursor))
    scope = "session"
    if cursor.key in ("session", "local") and cursor.peek() not in ("=", "to", "."):
        scope = cursor.advance()
        if cursor.take_words("characteristics", "as"):
            cursor.take("transaction")
            return _parse_transaction_modes(cursor, "set_default")
    if cursor.key == "transaction" and cursor.peek() not in ("=", "to"):
        cursor.advance()
        if cursor.take("snapshot"):
            return statement_tree.TransactionStatement(action="set_snapshot", name=cursor.string())
        return _parse_transaction_modes(cursor, "set")
    if cursor.take_words("time", "zone"):
        return statement_tree.SetStatement(scope=scope, values=(("timezone", parse_time_zone(cursor)),))
    if cursor.key == "role" and cursor.peek() not in ("=", "to", ".", "["):
        cursor.advance()
        return statement_tree.SetStatement(scope=scope, values=(("role", (parse_setting_value(cursor),)),))
    if cursor.take("names"):
        value: tuple[Node, ...] | None = None if cursor.take("default") else (parse_setting_value(cursor),)
        return statement_tree.SetStatement(scope=scope, values=(("client_encoding", value),))
    if cursor.take_words("session", "authorization") or cursor.take("authorization"):
        value = None if cursor.take("default") else (parse_setting_value(cursor),)
        return statement_tree.SetStatement(scope=scope, values=(("session_authorization", value),))
    return statement_tree.SetStatement(scope=scope, values=_parse_assignments(cursor))


def parse_time_zone(cursor: Cursor) -> tuple[Node, ...] | None:
    """Parse the value of SET TIME ZONE. Return None for DEFAULT or LOCAL."""
    if cursor.take("default") or cursor.take("local"):
        return None
    if cursor.key == "interval":
        cursor.advance()
        text = cursor.string()
        if cursor.take("hour"):
            cursor.take_words("to", "minute")
        return (tree.StringLiteral(f"INTERVAL '{text}'"),)
    return (parse_setting_value(cursor),)


def _parse_transaction_modes(cursor: Cursor, action: str) -> Statement:
    """Parse transaction modes (ISOLATION LEVEL …, READ ONLY, DEFERRABLE) into a transaction statement
    with this action.
    """
    isolation = is_read_only = None
    while True:
        if cursor.take_words("isolation", "level"):
            levels = ("read uncommitted", "read committed", "repeatable read", "serializable")
            isolation = next((level for level in levels if cursor.take_words(*level.split())), None)
            if isolation is None:
                raise cursor.error()
        elif cursor.peek() in ("only", "write") and cursor.take("read"):
            is_read_only = cursor.advance() == "only"
        elif not (cursor.take_words("not", "deferrable") or cursor.take("deferrable")):
            return statement_tree.TransactionStatement(action=action, isolation=isolation, is_read_only=is_read_only)
        cursor.take(",")


def _parse_assignments(cursor: Cursor) -> tuple[tuple[str, tuple[Node, ...] | None], ...]:
    """Parse ``name = value, …`` of a SET. Each name gets a tuple of values, or None for DEFAULT."""
    values: list[tuple[str, tuple[Node, ...] | None]] = []
    while True:
        name = parse_setting_name(cursor)
        if not cursor.take("="):
            cursor.expect("to")
        if cursor.take("default"):
            values.append((name, None))
        else:
            items = [parse_setting_value(cursor)]
            # A comma continues the value in ``SET search_path = a, b``, but begins the next assignment in ``a = 1, b =
            # 2``.
            while cursor.key == "," and not _begins_assignment(cursor):
                cursor.advance()
                items.append(parse_setting_value(cursor))
            values.append((name, tuple(items)))
        if not cursor.take(","):
            return tuple(values)


def _begins_assignment(cursor: Cursor) -> bool:
    """Return True if the comma at the cursor is followed by ``name =`` or ``name TO``."""
    ahead = 2
    while cursor.peek(ahead) == ".":
        ahead += 2
    return cursor.peek(ahead) in ("=", "to")


def parse_reset(cursor: Cursor) -> Statement:
    cursor.advance()
    if cursor.take("global"):
        names = cursor.parse_list(parse_setting_name)
        return statement_tree.ResetStatement(names=names, is_global=True)
    if cursor.take("all"):
        return statement_tree.ResetStatement(names=None)
    if cursor.take_words("session", "authorization"):
        return statement_tree.ResetStatement(names=("session_authorization",))
    if cursor.take_words("time", "zone"):
        return statement_tree.ResetStatement(names=("timezone",))
    return statement_tree.ResetStatement(names=(parse_setting_name(cursor),))


def parse_show(cursor: Cursor) -> Statement:
    cursor.advance()
    if cursor.key == "tables":
        cursor.advance()
        schema = cursor.name() if cursor.take("from") or cursor.take("in") else None
        like, where = _parse_show_filter(cursor)
        return statement_tree.ShowStatement(kind="tables", schema=schema, like=like, where=where)
    if cursor.key == "schemas":
        cursor.advance()
        like, where = _parse_show_filter(cursor)
        return statement_tree.ShowStatement(kind="schemas", like=like, where=where)
    if cursor.key == "columns" and cursor.peek() in ("from", "in"):
        cursor.advance()
        cursor.advance()
        name = parse_qualified_name(cursor)
        schema = cursor.name() if cursor.take("from") or cursor.take("in") else None
        like, where = _parse_show_filter(cursor)
        return statement_tree.ShowStatement(kind="columns", name=name, schema=schema, like=like, where=where)
    if cursor.take_words("create", "table") or cursor.take_words("create", "materialized", "view"):
        return statement_tree.ShowStatement(kind="create_table", name=parse_qualified_name(cursor))
    if cursor.take("all"):
        return statement_tree.ShowStatement(kind="all")
    if cursor.take_words("transaction", "isolation", "level"):
        return statement_tree.ShowStatement(kind="setting", name=("transaction_isolation",))
    if cursor.take_words("time", "zone"):
        return statement_tree.ShowStatement(kind="setting", name=("timezone",))
    if cursor.take_words("session", "authorization"):
        return statement_tree.ShowStatement(kind="setting", name=("session_authorization",))
    return statement_tree.ShowStatement(kind="setting", name=(parse_setting_name(cursor),))


def _parse_show_filter(cursor: Cursor) -> tuple[str | None, Node | None]:
    """Parse the optional LIKE or WHERE of a SHOW statement, and return (pattern, condition)."""
    if cursor.take("like"):
        return cursor.string(), None
    if cursor.take("where"):
        return None, parse_expression(cursor)
    return None, None


# --- transactions and cursors ----------------------------------------------------------------------------------------


def parse_transaction(cursor: Cursor) -> Statement:
    """Parse BEGIN, START TRANSACTION, COMMIT, END or ROLLBACK, including ROLLBACK TO a savepoint."""
    word = cursor.advance()
    if word == "start":
        cursor.expect("transaction")
    elif not cursor.take("work"):
        cursor.take("transaction")
    match word:
        case "begin" | "start":
            return _parse_transaction_modes(cursor, "begin")
        case "commit" | "end":
            return statement_tree.TransactionStatement(action="commit", is_chained=_parse_chain(cursor))
        case _:
            if cursor.take("to"):
                cursor.take("savepoint")
                return statement_tree.TransactionStatement(action="rollback_to", name=cursor.name())
            return statement_tree.TransactionStatement(action="rollback", is_chained=_parse_chain(cursor))


def _parse_chain(cursor: Cursor) -> bool:
    """Parse an optional ``AND [NO] CHAIN``, and return True for AND CHAIN."""
    return not cursor.take_words("and", "no", "chain") and cursor.take_words("and", "chain")


def parse_savepoint(cursor: Cursor) -> Statement:
    """Parse SAVEPOINT or RELEASE SAVEPOINT."""
    if cursor.advance() == "release":
        cursor.take("savepoint")
        return statement_tree.TransactionStatement(action="release", name=cursor.name())
    return statement_tree.TransactionStatement(action="savepoint", name=cursor.name())


def parse_declare(cursor: Cursor) -> Statement:
    cursor.advance()
    name = cursor.name()
    is_scrollable = is_holdable = False
    while not cursor.take("cursor"):
        if cursor.take_words("no", "scroll"):
            is_scrollable = False
        elif cursor.take("scroll"):
            is_scrollable = True
        elif cursor.take("binary"):
            raise UnsupportedFeature("BINARY mode in DECLARE is not supported")
        elif not (cursor.take("asensitive") or cursor.take("insensitive")):
            raise cursor.error("expecting 'CURSOR'")
    if cursor.take_words("with", "hold"):
        is_holdable = True
    else:
        cursor.take_words("without", "hold")
    cursor.expect("for")
    return statement_tree.DeclareStatement(
        name=name, query=parse_query(cursor), is_scrollable=is_scrollable, is_holdable=is_holdable
    )


def parse_fetch(cursor: Cursor) -> Statement:
    """Parse FETCH or MOVE."""
    is_move = cursor.advance() == "move"
    direction, count = _parse_direction(cursor)
    if not cursor.take("from"):
        cursor.take("in")
    return statement_tree.FetchStatement(name=cursor.name(), direction=direction, count=count, is_move=is_move)


def _parse_direction(cursor: Cursor) -> tuple[str, int | None]:
    """Parse the direction and row count of FETCH or MOVE. A count of None means ALL."""
    key = cursor.key
    if key == NUMBER or (key == "-" and cursor.peek() == NUMBER):
        count = cursor.signed_integer()
        return ("forward", count) if count >= 0 else ("backward", -count)
    if key == "all":
        cursor.advance()
        return "forward", None
    if key in ("next", "prior", "first", "last") and cursor.peek() != "":
        return cursor.advance(), 1
    if key in ("absolute", "relative") and cursor.peek() in (NUMBER, "-"):
        cursor.advance()
        return key, cursor.signed_integer()
    if key in ("forward", "backward") and cursor.peek() != "":
        cursor.advance()
        if cursor.take("all"):
            return key, None
        return key, cursor.signed_integer() if cursor.key in (NUMBER, "-") else 1
    return "next", 1


def parse_close(cursor: Cursor) -> Statement:
    cursor.advance()
    return statement_tree.CloseStatement(None if cursor.take("all") else cursor.name())


def parse_deallocate(cursor: Cursor) -> Statement:
    cursor.advance()
    cursor.take("prepare")
    return statement_tree.DeallocateStatement(name=None if cursor.take("all") else cursor.name())


def parse_discard(cursor: Cursor) -> Statement:
    cursor.advance()
    if cursor.take("all"):
        return statement_tree.DeallocateStatement(name=None, discards_session=True)
    if cursor.take("temp") or cursor.take("temporary"):
        return statement_tree.DeallocateStatement(name=None, only="temporary")
    if cursor.take("sequences"):
        return statement_tree.DeallocateStatement(name=None, only="sequences")
    if cursor.key != "plans":
        raise cursor.error()
    cursor.advance()
    return statement_tree.NoOperation("DISCARD")


def parse_notification(cursor: Cursor) -> Statement:
    """Parse LISTEN, UNLISTEN or NOTIFY. No notification is ever delivered, so only UNLISTEN does what it says."""
    word = cursor.advance()
    if not (word == "unlisten" and cursor.take("*")):
        cursor.name()
    if word == "notify" and cursor.take(","):
        cursor.string()
    tag = word.upper()
    if tag == "UNLISTEN":
        return statement_tree.NoOperation(tag)
    refusal = refuse_feature(tag, Alternative.NOTIFICATIONS).message
    return statement_tree.NoOperation(tag, notice=f"{tag} does nothing: there are no notifications", refusal=refusal)


def parse_alter_cluster(cursor: Cursor) -> Statement:
    """Parse the rest of an ALTER CLUSTER statement."""
    if cursor.take("decommission"):
        return statement_tree.AlterClusterStatement("decommission", _parse_node_name(cursor))
    if cursor.take_words("step", "down"):
        return statement_tree.AlterClusterStatement(
            "step_down", _parse_node_name(cursor) if cursor.take("to") else None
        )
    if cursor.take_words("reroute", "retry", "failed"):
        return statement_tree.AlterClusterStatement("retry_failed")
    if cursor.take_words("gc", "dangling", "artifacts"):
        return statement_tree.AlterClusterStatement("gc")
    if cursor.take_words("swap", "table"):
        source = parse_qualified_name(cursor)
        cursor.expect("to")
        target = parse_qualified_name(cursor)
        options = parse_settings(cursor) if cursor.take("with") else ()
        return statement_tree.SwapTablesNode(source=source, target=target, options=options)
    raise cursor.error("expecting {'DECOMMISSION', 'GC', 'REROUTE', 'STEP', 'SWAP'}")


def _parse_node_name(cursor: Cursor) -> tree.Node:
    """Parse a cluster node's name or id, given as a string, a parameter or an identifier."""
    if cursor.key in (STRING, "?", "$"):
        return parse_expression(cursor)
    return tree.StringLiteral(cursor.name())


def parse_kill(cursor: Cursor) -> Statement:
    cursor.advance()
    if cursor.take("all"):
        return statement_tree.KillStatement(None)
    if cursor.key not in (STRING, "?", "$"):
        raise cursor.error("expecting {ALL, '?', '$', STRING}")
    return statement_tree.KillStatement(parse_expression(cursor))
