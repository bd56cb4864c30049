"""Runs ``cratepy`` with an error in the first call of every piece of supervised work, and with short intervals.

The node also keeps a file beside its data directory that names the tasks which have long been running outside the
supervisor.
"""

import json
import sys
from functools import partial
from pathlib import Path

import trio

from cratepy.runtime.background import TaskSupervisor
from cratepy.server import node
from cratepy.server.cli import main
from tests.named_limits import limits

#: A task that is still there after this time counts as a loop.
_LONG_S = 2.0
_failed = set()


async def fail_first_call(_supervisor, task, work):
    function = work
    while isinstance(function, partial):
        function = function.func
    if (key := (task, function.__qualname__)) not in _failed:
        _failed.add(key)
        raise RuntimeError(f"injected into {task.label}")
    return await work()


def list_frames(task):
    """Return ``module:function`` for each of cratepy's frames of a task, outermost first."""
    return [
        f"{module.removeprefix('cratepy.')}:{frame.f_code.co_qualname.replace('.<locals>', '')}"
        for frame, _ in task.iter_await_frames()
        if (module := frame.f_globals["__name__"]).startswith("cratepy.")
    ]


def find_unsupervised(task):
    """Yield the tasks at or below a task that are outside the supervisor and do more than wait for their children."""
    if task is trio.lowlevel.current_task():
        return  # This is the task that does the search.
    frames = [frame for frame, _ in task.iter_await_frames()]
    in_supervisor = [frame.f_globals["__name__"] == "cratepy.runtime.background" for frame in frames]
    if not any(in_supervisor) and not any(frame.f_code.co_name == "__aexit__" for frame in frames):
        yield task
    # The nurseries that a supervised round opens end with it, but a task's outer nursery outlives the rounds.
    outer = frames[: in_supervisor.index(True)] if any(in_supervisor) else frames
    hosted = [value for frame in outer for value in frame.f_locals.values() if isinstance(value, trio.Nursery)]
    for nursery in task.child_nurseries:
        for child in nursery.child_tasks if nursery in hosted or outer is frames else ():
            yield from find_unsupervised(child)


async def report_unsupervised(path):
    first_seen, found = {}, set()
    while True:
        await trio.sleep(0.25)
        now = trio.current_time()
        first_seen = {task: first_seen.get(task, now) for task in find_unsupervised(trio.lowlevel.current_root_task())}
        found.update(tuple(list_frames(task)) for task, since in first_seen.items() if now - since >= _LONG_S)
        path.with_suffix(".new").write_text(json.dumps(sorted(filter(None, found))))
        path.with_suffix(".new").replace(path)


async def run_and_report(self, run=node._Node.run):
    data = Path(sys.argv[sys.argv.index("--data") + 1])
    trio.lowlevel.spawn_system_task(report_unsupervised, data.with_suffix(".tasks"))
    await run(self)


if __name__ == "__main__":
    limits.SWEEP_INTERVAL_S = limits.REPOSITORY_SURVEY_S = limits.TRIM_INTERVAL_S = 0.5
    limits.SHARD_INACTIVE_S = limits.MIRROR_CHECKPOINT_S = limits.LOAD_AFTER_TABLE_MAX_S = 1.0
    limits.VIEW_RETRY_MS = 500
    TaskSupervisor._run_once = fail_first_call
    node._Node.run = run_and_report
    sys.exit(main())
