"""A blog in SQLAlchemy: Alembic's generated migrations, relationships, and upserts from several workers."""

import datetime
import os
from pathlib import Path

import sqlalchemy as sa
from alembic import command
from alembic.config import Config
from sqlalchemy.dialects.postgresql import ARRAY, JSONB, insert
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship, selectinload
from workers import NAMES, WORKERS, race

URL = os.environ["DSN"].replace("postgresql", "postgresql+psycopg")


def define(*, is_changed):
    class Base(DeclarativeBase):
        pass

    links = sa.Table(
        "post_tags",
        Base.metadata,
        sa.Column("post_id", sa.ForeignKey("posts.id", ondelete="CASCADE"), primary_key=True),
        sa.Column("tag_id", sa.ForeignKey("tags.id"), primary_key=True),
    )

    class Tag(Base):
        __tablename__ = "tags"
        id: Mapped[int] = mapped_column(sa.Identity(), primary_key=True)
        name: Mapped[str] = mapped_column(unique=True, index=True)
        uses = mapped_column(sa.BigInteger if is_changed else sa.Integer, server_default="1")

    class Post(Base):
        __tablename__ = "posts"
        __table_args__ = (sa.UniqueConstraint("author_id", "title", name="one_title"),)
        id: Mapped[int] = mapped_column(primary_key=True)
        author_id = mapped_column(sa.ForeignKey("users.id", name="author", ondelete="CASCADE" if is_changed else None))
        title: Mapped[str] = mapped_column(sa.Text, index=is_changed)
        tags = relationship(Tag, secondary=links)

    class User(Base):
        __tablename__ = "users"
        id: Mapped[int] = mapped_column(primary_key=True)
        email: Mapped[str] = mapped_column(sa.String(200 if is_changed else 100), unique=True)
        name: Mapped[str] = mapped_column(server_default="anonymous", comment="Shown above a post")
        role = mapped_column(sa.Enum("reader", "admin", name="role"), server_default="reader")
        active: Mapped[bool] = mapped_column(server_default=sa.true())
        balance = mapped_column(sa.Numeric(10, 2), sa.CheckConstraint("balance >= 0"))
        rating: Mapped[float | None]
        settings = mapped_column(JSONB)
        languages = mapped_column(ARRAY(sa.String))
        created: Mapped[datetime.datetime] = mapped_column(server_default=sa.func.now())
        posts = relationship(Post, cascade="all, delete-orphan")
        if is_changed:
            phone: Mapped[str | None]
            __table_args__ = (
                sa.UniqueConstraint("phone", name="one_phone"),
                sa.Index("one_email", sa.func.lower(email), unique=True, postgresql_where="active"),
            )

    return User, Post, Tag


def create_project():
    command.init(Config("alembic.ini"), "migrations")
    script = Path("migrations/env.py")
    text = script.read_text().replace("target_metadata = None", "target_metadata = config.attributes['metadata']")
    script.write_text(text.replace("connection=connection,", "connection=connection, compare_server_default=True,"))
    config = Config("alembic.ini")
    config.set_main_option("sqlalchemy.url", URL)
    return config


def migrate(metadata):
    config.attributes["metadata"] = metadata
    command.revision(config, autogenerate=True)
    command.upgrade(config, "head")
    command.check(config)


def work(name):
    with Session(engine) as session, session.begin():
        try:
            with session.begin_nested():
                session.add(User(email=name))
            is_new = True
        except sa.exc.IntegrityError:
            is_new = False
        assert session.scalars(sa.select(User).filter_by(email=name)).one().role == "reader"
        tag = insert(Tag).values(name=name)
        session.execute(tag.on_conflict_do_update(index_elements=[Tag.name], set_={"uses": Tag.uses + 1}))
        return is_new


config, engine = create_project(), sa.create_engine(URL)
User, Post, Tag = define(is_changed=False)
migrate(User.metadata)
with Session(engine) as session, session.begin():
    session.add(User(email="ann@example.org", posts=[Post(title="Hello", tags=[Tag(name="news"), Tag(name="sql")])]))

User, Post, Tag = define(is_changed=True)
migrate(User.metadata)
with Session(engine) as session, session.begin():
    ann = session.scalars(sa.select(User).options(selectinload(User.posts).joinedload(Post.tags))).one()
    assert [len(post.tags) for post in ann.posts] == [2]
    again = insert(Post).values(author_id=ann.id, title="Hello").on_conflict_do_nothing(constraint="one_title")
    assert session.scalars(again.returning(Post.id)).all() == []
    session.delete(ann)

assert sum(race(work)) == len(NAMES)
with Session(engine) as session:
    assert session.query(Tag).filter_by(uses=WORKERS).count() == session.query(User).count() == len(NAMES)
    assert session.query(Post).count() == 0
command.downgrade(config, "base")
assert sa.inspect(engine).get_table_names() == ["alembic_version"]
