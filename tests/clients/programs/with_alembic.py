"""Alembic's upgrades and downgrades with its default settings, over psycopg and psycopg2."""

import os
import tempfile
from pathlib import Path

import sqlalchemy as sa
from alembic import command
from alembic.config import Config

#: The revision, the one before it, and the statements of its upgrade and of its downgrade.
REVISIONS = (
    (
        "a1",
        None,
        'op.create_table("al_users", sa.Column("id", sa.Integer, primary_key=True), sa.Column("name", sa.Text))',
        'op.drop_table("al_users")',
    ),
    (
        "b2",
        "a1",
        'op.add_column("al_users", sa.Column("level", sa.Integer, nullable=False, server_default="7"))',
        'op.drop_column("al_users", "level")',
    ),
    (
        "c3",
        "b2",
        'op.alter_column("al_users", "level", server_default=None, type_=sa.BigInteger, new_column_name="grade")',
        'op.alter_column("al_users", "grade", server_default="7", type_=sa.Integer, new_column_name="level")',
    ),
)


def create_project(directory: Path, url: str) -> Config:
    config = Config(directory / "alembic.ini")
    command.init(config, str(directory / "migrations"))
    config = Config(directory / "alembic.ini")
    config.set_main_option("sqlalchemy.url", url)
    for revision, before, upgrade, downgrade in REVISIONS:
        (directory / "migrations" / "versions" / f"{revision}.py").write_text(
            f"import sqlalchemy as sa\nfrom alembic import op\nrevision, down_revision = {revision!r}, {before!r}\n"
            f"def upgrade(): {upgrade}\ndef downgrade(): {downgrade}\n"
        )
    return config


def run(engine: sa.Engine, text: str) -> list[tuple[object, ...]]:
    with engine.begin() as connection:
        result = connection.execute(sa.text(text))
        return [tuple(row) for row in result] if result.returns_rows else []


for driver in ("psycopg", "psycopg2"):
    url = os.environ["DSN"].replace("postgresql", f"postgresql+{driver}")
    engine = sa.create_engine(url)
    with tempfile.TemporaryDirectory() as directory:
        config = create_project(Path(directory), url)
        command.upgrade(config, "a1")
        run(engine, "INSERT INTO al_users (name) VALUES ('Ann')")
        command.upgrade(config, "head")
        command.upgrade(config, "head")
        assert run(engine, "SELECT version_num FROM alembic_version") == [("c3",)]
        assert run(engine, "SELECT name, grade FROM al_users") == [("Ann", 7)]
        command.downgrade(config, "-1")
        assert run(engine, "SELECT version_num FROM alembic_version") == [("b2",)]
        assert run(engine, "SELECT name, level FROM al_users") == [("Ann", 7)]
        command.downgrade(config, "base")
        assert not sa.inspect(engine).has_table("al_users")
        command.upgrade(config, "head")
        command.downgrade(config, "base")
        assert run(engine, "SELECT version_num FROM alembic_version") == []
