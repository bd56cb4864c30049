"""SQLAlchemy's ORM and reflection, over psycopg, psycopg2 and pg8000."""

import datetime
import decimal
import os
import uuid

import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.dialects.postgresql import JSONB, insert


class Base(orm.DeclarativeBase):
    pass


class Device(Base):
    __tablename__ = "sa_devices"
    id = sa.Column(sa.Integer, primary_key=True)
    number = sa.Column(sa.BigInteger, sa.Identity(start=50))
    name = sa.Column(sa.String(20), index=True, comment="as on its label")
    token = sa.Column(sa.Uuid)
    price = sa.Column(sa.Numeric(8, 2))
    seen = sa.Column(sa.DateTime(timezone=True))
    wakes = sa.Column(sa.Time)
    firmware = sa.Column(sa.LargeBinary)
    config = sa.Column(JSONB)
    history = sa.Column(sa.JSON)
    ports = sa.Column(sa.ARRAY(sa.Integer))
    __table_args__ = (sa.Index("latest", sa.func.lower(name), seen.desc(), postgresql_where=price > 0),)


VALUES = {
    "token": uuid.UUID(int=7),
    "price": decimal.Decimal("9.50"),
    "seen": datetime.datetime(2024, 1, 2, tzinfo=datetime.UTC),
    "wakes": datetime.time(6, 30),
    "firmware": b"\x00\xff",
    "config": {"mode": "eco", "levels": [1, 2]},
    "history": [1, "a"],
    "ports": [80],
}

for driver in ("psycopg", "psycopg2", "pg8000"):
    engine = sa.create_engine(os.environ["DSN"].replace("postgresql", f"postgresql+{driver}"))
    Base.metadata.drop_all(engine)
    Base.metadata.create_all(engine)
    with orm.Session(engine) as session:
        devices = [Device(name="a", **VALUES), Device(name="b", **VALUES), Device(name="c")]
        session.add_all(devices)
        session.commit()
        assert [(device.id, device.number) for device in devices] == [(1, 50), (2, 51), (3, 52)]
        assert {name: getattr(devices[1], name) for name in VALUES} == VALUES
        session.delete(devices[0])
        session.execute(insert(Device).values(id=2).on_conflict_do_update(index_elements=["id"], set_={"name": "B"}))
        query = sa.select(Device.name).where(
            Device.config["mode"].astext == "eco",
            Device.config.contains({"levels": [2]}),
            Device.history[0].as_integer() == 1,
        )
        assert session.scalars(query).all() == ["B"]
        session.commit()
    found = sa.Table("sa_devices", sa.MetaData(), autoload_with=engine)
    assert list(found.primary_key) == [found.c.id]
    assert (found.c.id.autoincrement, found.c.number.identity.start, found.c.name.comment) == (
        True,
        50,
        "as on its label",
    )
    assert isinstance(found.c.config.type, JSONB)
    by_name, latest = sa.inspect(engine).get_indexes("sa_devices")
    assert (by_name["column_names"], by_name["unique"]) == (["name"], False)
    assert (latest["expressions"], latest["column_sorting"]) == (["lower(name)", "seen"], {"seen": ("desc",)})
    assert latest["dialect_options"]["postgresql_where"] == "(price > 0)"
