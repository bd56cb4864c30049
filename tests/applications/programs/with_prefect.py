"""Prefect's server schedules the runs of a deployment, and records their tasks, retries, logs, artifacts and events."""

import os
from uuid import UUID

from driving import DATABASE_URL, call, find_free_port, main, run, start, wait_for_port, wait_until

PORT = find_free_port()
API = f"http://127.0.0.1:{PORT}/api"
RUNS = 3
os.environ.update(
    PREFECT_API_URL=API,
    PREFECT_SERVER_DATABASE_CONNECTION_URL=DATABASE_URL.replace("postgresql:", "postgresql+asyncpg:"),
    PREFECT_SERVER_ANALYTICS_ENABLED="false",
    PREFECT_CLOUD_ENABLE_ORCHESTRATION_TELEMETRY="false",
    PREFECT_SERVER_UI_ENABLED="false",
    # asyncpg looks up each enum on each new connection, which takes a node most of a second. On a busy machine, the
    # pool's lookups together exceed the default timeouts of five and ten seconds.
    PREFECT_SERVER_DATABASE_SQLALCHEMY_POOL_SIZE="15",
    PREFECT_SERVER_DATABASE_CONNECTION_TIMEOUT="300",
    PREFECT_SERVER_DATABASE_TIMEOUT="300",
)


def migrate():
    run("prefect", "server", "database", "upgrade", "--yes")


def post(path, **body):
    return call("POST", f"{API}/{path}", body)


def define_flow():
    from prefect import flow, get_run_logger, runtime, task
    from prefect.artifacts import create_markdown_artifact
    from prefect.concurrency.sync import concurrency
    from prefect.variables import Variable

    @task(retries=1, task_run_name="square-{number}")
    def square(number):
        if number == 2 and runtime.task_run.run_count == 1:
            raise ValueError("The first attempt fails.")
        return number**2

    @flow
    def squares(count: int):
        with concurrency("slots"):
            total = sum(square.map(range(count)).result())
        get_run_logger().info("The total is %d.", total)
        create_markdown_artifact(f"# {total}", key=f"total-{count}")
        Variable.set(f"total_{count}", {"total": total}, overwrite=True)

    return squares


def deploy():
    if not post("v2/concurrency_limits/filter"):
        post("v2/concurrency_limits/", name="slots", limit=10)
    if not post("work_pools/filter"):
        post("work_pools/", name="pool", type="process")
    flow = post("flows/", name="squares")
    schedules = [{"schedule": {"cron": "30 4 1 * *"}, "active": True}]
    return post("deployments/", name="month", flow_id=flow["id"], work_pool_name="pool", schedules=schedules)["id"]


def execute(deployment, count):
    """Run the flow as a worker would, unless it has been completed. Return the id of the completed run."""
    from prefect import get_client
    from prefect.flow_engine import run_flow

    name = f"count-{count}"
    if completed := post("flow_runs/filter", flow_runs={"name": {"any_": [name]}, "tags": {"all_": ["recorded"]}}):
        return completed[0]["id"]
    created = post(f"deployments/{deployment}/create_flow_run", name=name, parameters={"count": count})["id"]
    assert created in [due["flow_run"]["id"] for due in post("work_pools/pool/get_scheduled_flow_runs")]
    post(f"flow_runs/{created}/set_state", state={"type": "PENDING"})
    with get_client(sync_client=True) as client:
        run_flow(define_flow(), client.read_flow_run(UUID(created)), {"count": count})
    # The server keeps the events of tasks in memory for a few seconds, where a kill loses them.
    tasks = {"flow_runs": {"id": {"any_": [created]}}, "task_runs": {"state": {"type": {"any_": ["COMPLETED"]}}}}
    wait_until(lambda: post("task_runs/count", **tasks) == count)
    call("PATCH", f"{API}/flow_runs/{created}", {"tags": ["recorded"]})
    return created


def describe(flow_run):
    tasks = post("task_runs/filter", flow_runs={"id": {"any_": [flow_run]}}, sort="NAME_ASC")
    states = call("GET", f"{API}/flow_run_states/?flow_run_id={flow_run}")
    graph = call("GET", f"{API}/flow_runs/{flow_run}/graph-v2")
    return {
        "states": [state["type"] for state in states],
        "tasks": [(task["name"], task["state_type"], task["run_count"]) for task in tasks],
        "graph": sorted(node["label"] for _, node in graph["nodes"]),
        "artifacts": [artifact["key"] for artifact in graph["artifacts"]],
    }


def work():
    start("prefect", "server", "start", "--host", "127.0.0.1", "--port", str(PORT))
    wait_for_port(PORT)
    deployment = deploy()
    flow_runs = [execute(deployment, count) for count in range(1, RUNS + 1)]
    scheduled = {"flow_runs": {"tags": {"all_": ["auto-scheduled"]}}, "sort": "EXPECTED_START_TIME_ASC"}
    wait_until(lambda: post("flow_runs/filter", **scheduled))
    last = {"flow_run_id": {"any_": flow_runs[-1:]}}
    wait_until(lambda: any(log["message"] == "The total is 5." for log in post("logs/filter", logs=last)))
    events = {"resource": {"id": [f"prefect.flow-run.{flow_runs[-1]}"]}, "event": {"prefix": ["prefect.flow-run.Com"]}}
    wait_until(lambda: post("events/filter", filter=events)["total"])
    recorded = {"id": {"any_": flow_runs}}
    period = {"history_start": "2020-01-01T00:00:00Z", "history_end": "2060-01-01T00:00:00Z"}
    history = post("flow_runs/history", flow_runs=recorded, history_interval_seconds=3_650 * 86_400, **period)
    return {
        "runs": [describe(flow_run) for flow_run in flow_runs],
        "scheduled": [found["expected_start_time"][8:] for found in post("flow_runs/filter", **scheduled)],
        "variables": [(found["name"], found["value"]) for found in post("variables/filter")],
        "artifacts": sorted((found["key"], found["data"]) for found in post("artifacts/latest/filter")),
        "by name": post("flow_runs/count", flow_runs={"name": {"like_": "OUNT-"}, **recorded}),
        "history": [[(state["state_name"], state["count_runs"]) for state in part["states"]] for part in history],
        "events": [(found["value"], found["count"]) for found in post("events/count-by/event", filter=events)],
        "block types": [found["slug"] for found in post("block_types/filter")],
    }


main(migrate, work)
