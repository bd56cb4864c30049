"""A dbt project with a seed, a view, a table, a materialized view, incremental models, a snapshot and tests, built
twice.
"""

import os
import tempfile
from pathlib import Path

import psycopg2
from dbt.cli.main import dbtRunner

INCREMENTAL = (
    "{{ config(materialized='incremental', unique_key='id', incremental_strategy='%s') }} SELECT * "
    "FROM {{ ref('warm') }}"
)
FILES = {
    "profiles.yml": f"""
plant:
  outputs:
    default: {{type: postgres, host: 127.0.0.1, port: {os.environ["PGPORT"]}, user: crate,
      password: '', dbname: crate, schema: dbt}}
""",
    "dbt_project.yml": """
name: plant
profile: plant
flags: {send_anonymous_usage_stats: false}
models: {+persist_docs: {relation: true, columns: true}}
""",
    "seeds/readings.csv": "id,value,day\n1,1.5,2024-01-01\n2,30.5,2024-01-02\n",
    "models/warm.sql": "SELECT * FROM {{ ref('readings') }} WHERE value > 20",
    "models/totals.sql": (
        "{{ config(materialized='table') }} SELECT count(*) AS n FROM {{ ref('merged') }} "
        "JOIN {{ ref('replaced') }} USING (id)"
    ),
    "models/days.sql": (
        "{{ config(materialized='materialized_view') }} SELECT count(DISTINCT day) AS n FROM {{ ref('merged') }}"
    ),
    "models/merged.sql": INCREMENTAL % "merge",
    "models/replaced.sql": INCREMENTAL % "delete+insert",
    "models/schema.yml": (
        "models: [{name: merged, description: warm days, columns: [{name: id, description: key, data_tests: [unique, "
        "not_null]}]}]"
    ),
    "snapshots/history.yml": (
        "snapshots: [{name: history, relation: ref('readings'), config: {unique_key: id, strategy: check, "
        "check_cols: all}}]"
    ),
}

with tempfile.TemporaryDirectory() as directory:
    os.chdir(directory)
    for name, text in FILES.items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text)
    for command in ("build", "build", "run --full-refresh --select days", "docs generate"):
        assert dbtRunner().invoke([*command.split(), "--quiet"]).success
        Path("seeds/readings.csv").write_text(FILES["seeds/readings.csv"].replace("1.5", "25.5"))
cursor = psycopg2.connect(os.environ["DSN"]).cursor()
cursor.execute("SELECT n, (SELECT count(*) FROM dbt.history) FROM dbt.totals")
assert cursor.fetchall() == [(2, 3)]
cursor.execute("SELECT n FROM dbt.days")
assert cursor.fetchall() == [(2,)]
