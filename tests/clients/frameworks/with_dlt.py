"""A pipeline of dlt: nested records, a schema that grows, every way to write, and its state in the database."""

import os

import dlt
from workers import NAMES, WORKERS

# Small files make several workers load one table at once.
os.environ |= {"NORMALIZE__DATA_WRITER__FILE_MAX_ITEMS": "2", "LOAD__WORKERS": str(WORKERS)}
UPSERT = {"disposition": "merge", "strategy": "upsert"}


def open_pipeline(directory):
    destination = dlt.destinations.postgres(os.environ["DSN"])
    return dlt.pipeline("blog", destination=destination, dataset_name="blog", pipelines_dir=directory)


def load(pipeline, day, **more):
    """Load the records of a day in four ways, and return the names of the tables whose schema has changed."""
    records = [
        {"name": name, "day": day, "seen": f"2026-01-0{day}T10:00:00Z", "tags": ["x", "y"], "home": {"zip": 1}} | more
        for name in NAMES
    ]
    resources = [
        dlt.resource(records, name="merged", write_disposition="merge", primary_key="name"),
        dlt.resource(records, name="upserted", write_disposition=UPSERT, primary_key="name"),
        dlt.resource(records, name="replaced", write_disposition="replace"),
        dlt.resource(records, name="appended", incremental=dlt.sources.incremental("day")),
    ]
    return {table for package in pipeline.run(resources).load_packages for table in package.schema_update}


pipeline = open_pipeline("first")
assert "merged__tags" in load(pipeline, 1)
assert load(pipeline, 1) == set()
assert load(pipeline, 2, score=0.5) == {"merged", "upserted", "replaced", "appended"}
# A pipeline on another machine finds the schema and the last day in the database.
pipeline = open_pipeline("second")
assert load(pipeline, 2, score=0.5) == set()
with pipeline.sql_client() as client:
    for table, days in (("merged", 1), ("upserted", 1), ("replaced", 1), ("appended", 2)):
        found = client.execute_sql(f"SELECT count(*), sum(score), (SELECT count(*) FROM {table}__tags) FROM {table}")
        assert found == [(days * len(NAMES), len(NAMES) / 2, 2 * days * len(NAMES))], (table, found)
