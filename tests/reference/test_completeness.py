"""The reference describes everything that the registries and the grammar offer. No node is needed for these tests."""

import re
from pathlib import Path
from typing import get_args

import pytest

from cratepy.execution.external.files import options as file_options
from cratepy.functions.signatures import signatures
from cratepy.model.catalog.stored_sql import FILE_FUNCTIONS
from cratepy.model.catalog.system_tables import system_tables
from cratepy.model.cluster.repositories import REPOSITORY_TYPES
from cratepy.model.plan.external import BUCKET_OPTIONS
from cratepy.sql.analyze.admin import snapshots
from cratepy.sql.analyze.ddl import foreign
from cratepy.sql.analyze.dml import copy_to
from cratepy.sql.analyze.expression.json_calls import JSON_CALLS
from cratepy.sql.analyze.query.table_sizes import SIZE_FUNCTIONS
from cratepy.sql.analyzed_statements import SESSION_CALLS
from cratepy.sql.parse import grammar, statement_tree
from cratepy.sql.parse.grammar.statements import _STATEMENTS
from cratepy.sql.parse.parser import parse
from cratepy.types.registry import TYPE_NAMES
from tests.processes.guides import sql_blocks
from tests.reference import data_types, functions
from tests.reference.pages import DIRECTORY
from tests.reference.system_tables import load_descriptions

STATEMENTS = (DIRECTORY / "statements.md").read_text()
STATEMENT_SECTIONS = dict(re.findall(r"^### (.*)\n((?:(?!^#).*\n)*)", STATEMENTS, re.MULTILINE))
ENTRIES = [entry for section in functions.load_sections() for entry in section.entries]
#: The grammar modules that parse expressions, types, and clauses that are refused.
OTHER_GRAMMAR = {"expressions", "function_calls", "special_forms", "type_names", "unenforced"}


def test_every_system_table_and_column_is_described():
    descriptions = load_descriptions()
    shared = descriptions.pop("*").columns
    columns = {f"{name.schema}.{name.name}": {column for column, _ in one} for name, one in system_tables().items()}
    assert descriptions.keys() == columns.keys()
    for name, table in descriptions.items():
        if not table.is_always_empty:
            described = {*table.columns, *table.constants, *table.standard, *columns[name] & shared.keys()}
            assert described == columns[name], name
            assert not (table.standard and name.startswith("sys.")), f"{name} follows no standard"


def test_every_type_is_described():
    described = {
        name for written in data_types.TYPES for name in (written.split("(")[0], *data_types.find_aliases(written))
    }
    assert TYPE_NAMES.keys() - described == {"undefined", "unknown"}  # the type of a bare NULL


def test_every_function_and_operator_is_described():
    # Names with an underscore in front are internal, except for the overloads of operators.
    registered = {name for name in functions.DECLARATIONS if not name.startswith("_") or "_op_" in name}
    rewritten = {*JSON_CALLS, *FILE_FUNCTIONS, *SIZE_FUNCTIONS, *SESSION_CALLS}
    assert not (registered | rewritten) - {name for entry in ENTRIES for name in entry.names}


def test_every_function_has_a_sentence_and_an_example():
    assert not [entry.forms for entry in ENTRIES if not (entry.examples and entry.description.endswith("."))]


def test_signatures_that_differ_in_one_type_share_a_line():
    declared = signatures("real,real -> real", "text,text -> text", "ip,ip -> ip", "E[],integer -> E")
    assert functions.format_signatures(declared) == ["(X, X) → X for X = real, text, ip", "(E[], integer) → E"]


def test_every_statement_has_a_description_a_syntax_and_an_example():
    layout = re.compile(r"\n[A-Z].*```text\n.*```sql\n", re.DOTALL)
    assert STATEMENT_SECTIONS
    assert not [title for title, text in STATEMENT_SECTIONS.items() if not layout.match(text)]


def test_every_kind_of_statement_occurs_in_an_example():
    examples = [statement for block in sql_blocks("reference/statements.md") for statement in block]
    shown = {type(parsed.tree) for example in examples for parsed in parse(example)}
    not_for_users = {statement_tree.UnsupportedCopyNode, statement_tree.ReadPublicationNode}
    assert not set(get_args(statement_tree.Statement)) - shown - not_for_users


def test_every_keyword_of_the_statement_grammar_is_mentioned():
    modules = Path(grammar.__file__).parent.glob("*.py")
    source = "".join(path.read_text() for path in modules if path.stem not in OTHER_GRAMMAR)
    calls = re.findall(r"cursor\.(?:take|take_words|expect)\(([^)]*)\)", source)
    keywords = {*_STATEMENTS, *re.findall(r'"([a-z_]+)"', " ".join(calls))}
    assert len(keywords) > len(_STATEMENTS)
    assert not {keyword.upper() for keyword in keywords} - set(re.findall(r"\b[A-Z_]+\b", STATEMENTS))


@pytest.mark.parametrize(
    ("title", "options"),
    [
        ("COPY FROM", file_options._OPTIONS),
        ("COPY TO", {*copy_to._FORMAT_OPTIONS, *BUCKET_OPTIONS}),
        ("CREATE, ALTER and DROP REPOSITORY", set().union(*REPOSITORY_TYPES.values())),
        ("CREATE SNAPSHOT", snapshots._CREATE_OPTIONS),
        ("RESTORE SNAPSHOT", {*snapshots._CREATE_OPTIONS, *snapshots._RENAMINGS}),
        ("CREATE, ALTER and DROP SERVER", {*foreign.OPTIONS["jdbc"], *foreign.OPTIONS["postgres_fdw"]}),
        ("CREATE and DROP USER MAPPING", foreign.OPTIONS["user mapping"]),
        ("CREATE and DROP FOREIGN TABLE", foreign.OPTIONS["foreign table"]),
    ],
)
def test_every_option_of_a_statement_is_described(title, options):
    heads = re.findall(r"^- ((?:`\w+`(?:,\s+)?)+)", STATEMENT_SECTIONS[title], re.MULTILINE)
    assert not set(options) - set(re.findall(r"`(\w+)`", " ".join(heads)))
