"""Airflow's scheduler catches up on a day of a DAG with mapped tasks, whose asset then starts a second DAG."""

import os
from pathlib import Path

import psycopg
from driving import DATABASE_URL, find_free_port, main, run, start, wait_for_port, wait_until

PORT = find_free_port()
DAGS = """
from datetime import datetime
from airflow.sdk import Asset, Variable, dag, task

TOTALS = Asset("totals")
# A task that is killed has to be tried again.
RETRIES = {"retries": 3, "retry_delay": 1}

@dag(schedule="@daily", start_date=datetime(2024, 1, 2), end_date=datetime(2024, 1, 2), catchup=True,
     default_args=RETRIES, tags=["numbers"])
def squares():
    @task
    def square(number, logical_date=None):
        return {"square": (number * logical_date.day) ** 2}

    @task(outlets=[TOTALS])
    def add(parts):
        total = sum(part["square"] for part in parts)
        Variable.set("total", str(total))
        return total

    add(square.expand(number=[1, 2, 3]))

@dag(schedule=[TOTALS], default_args=RETRIES)
def report():
    @task
    def read():
        return Variable.get("total")

    read()

squares()
report()
"""
SETTINGS = {
    "DATABASE__SQL_ALCHEMY_CONN": DATABASE_URL,
    "CORE__EXECUTOR": "LocalExecutor",
    "CORE__PARALLELISM": "2",
    "CORE__LOAD_EXAMPLES": "false",
    "CORE__DAGS_ARE_PAUSED_AT_CREATION": "false",
    "CORE__HOSTNAME_CALLABLE": "socket.gethostname",
    "API__BASE_URL": f"http://127.0.0.1:{PORT}",
    "WORKERS__EXECUTION_API_TIMEOUT": "60",  # A busy machine or a failover can exceed its five seconds.
    # The tasks of a killed scheduler are found after a minute or two instead of ten.
    "SCHEDULER__ORPHANED_TASKS_CHECK_INTERVAL": "15",
    "SCHEDULER__TASK_INSTANCE_HEARTBEAT_TIMEOUT": "60",
    "SCHEDULER__TASK_QUEUED_TIMEOUT": "120",
    "SCHEDULER__TASK_QUEUED_TIMEOUT_CHECK_INTERVAL": "10",
}
RESULTS = {
    "runs": "SELECT dag_id, logical_date, run_type, state FROM dag_run ORDER BY 1, 2",
    "tasks": """SELECT dag_id, logical_date, task_id, region_index, t.state
        FROM task_instance t JOIN dag_run USING (dag_id, run_id) WHERE working_set ORDER BY 1, 2, 3, 4""",
    "values": """SELECT dag_id, logical_date, task_id, region_index, key, value
        FROM xcom_v2 x JOIN task_instance t ON t.id = x.task_instance_id JOIN dag_run USING (dag_id, run_id)
        WHERE working_set ORDER BY 1, 2, 3, 4, 5""",
    "events": "SELECT source_dag_id, source_task_id FROM asset_event",
}
os.environ.update({f"AIRFLOW__{name}": value for name, value in SETTINGS.items()})


def migrate():
    Path("airflow/dags").mkdir(parents=True, exist_ok=True)
    Path("airflow/dags/squares.py").write_text(DAGS)
    run("airflow", "db", "migrate")
    run("airflow", "dags", "reserialize")


def query(statement):
    with psycopg.connect(DATABASE_URL, autocommit=True) as connection:
        return connection.execute(statement).fetchall()


def is_finished():
    try:
        return query("SELECT 1 FROM dag_run WHERE state = 'failed' OR dag_id = 'report' AND state = 'success'")
    except psycopg.OperationalError:  # The node has been killed.
        return False


def work():
    start("airflow", "api-server", "--apps", "execution", "--host", "127.0.0.1", "--port", str(PORT))
    wait_for_port(PORT)
    start("airflow", "scheduler", "--skip-serve-logs")
    wait_until(is_finished)
    results = {name: query(statement) for name, statement in RESULTS.items()}
    assert results["values"][0][-1] == "56", results
    return results


main(migrate, work)
