"""Provides the sys tables in which each node reports on itself: nodes, shards, segments, jobs, operations and sessions.

Machine metrics come from psutil. Columns for CrateDB's JVM or Lucene that have no counterpart here are NULL, except
where clients compute with them: ``heap`` reports this process's memory and the memory available to it.
"""

from __future__ import annotations

import os
import platform
import socket
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

import psutil

from cratepy import CRATEDB_VERSION, __version__, limits
from cratepy.execution.jobs_log import list_declined_paths, list_taken_paths
from cratepy.execution.local_view import JobLogEntry, LocalView
from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.partitions import ident_of
from cratepy.model.cluster.state import NodeInfo, ShardCopy, ShardRouting, format_address
from cratepy.resources import machine
from cratepy.resources.caches import COUNTERS
from cratepy.runtime.background import MASTER_TASKS
from cratepy.shards.replication.replicas import RecoveryProgress
from cratepy.storage.shard import Shard

#: The percentiles in sys.jobs_metrics.
PERCENTILES: Final = (25, 50, 75, 90, 95, 99)


def _node_reference(local: LocalView) -> dict[str, Any]:
    """Return this node's id and name, for the ``node`` column of a sys table."""
    node = local.node
    return {"id": local.node_id, "name": node.name if node is not None else ""}


def _nodes(view: SystemView) -> Iterator[Row]:
    """Yield this node's ``sys.nodes`` row. If it is queried alone and has no master, add the last known nodes."""
    local, now = view.local, view.context.now_ms
    node = local.node
    if node is None:
        return
    if local.is_only_node_queried and view.state.master_id is None:
        # Without a master the membership is unknown, so list the other nodes as last seen.
        yield from (_node_info_row(view, other) for other in view.state.nodes.values() if other.id != node.id)
    process = psutil.Process()
    resident = process.memory_info().rss
    memory = machine.memory_bytes()
    available = max(0, min(psutil.virtual_memory().available, memory - resident))
    load = os.getloadavg()
    yield {
        **_node_info_row(view, node),
        "hostname": socket.gethostname(),
        "cluster_state_version": view.state.version,
        "load": {"1": load[0], "5": load[1], "15": load[2], "probe_timestamp": now},
        "mem": {
            "free": available,
            "used": memory - available,
            "free_percent": round(100 * available / memory),
            "used_percent": 100 - round(100 * available / memory),
            "probe_timestamp": now,
        },
        "heap": {
            "used": resident,
            "max": memory,
            "free": max(0, memory - resident),
            "probe_timestamp": now,
        },
        "version": {
            "number": CRATEDB_VERSION,
            "build_hash": f"cratepy-{__version__}",
            "build_snapshot": False,
            "minimum_index_compatibility_version": "6.0.0",
            "minimum_wire_compatibility_version": "6.0.0",
        },
        "os": {
            "timestamp": now,
            "probe_timestamp": now,
            "uptime": now - round(psutil.boot_time() * 1000),
            "cpu": _cpu(),
        },
        "os_info": {
            "available_processors": machine.processors(),
            "name": platform.system(),
            "arch": platform.machine(),
            "version": platform.release(),
            "jvm": {
                "version": platform.python_version(),
                "vm_name": platform.python_implementation(),
                "vm_vendor": "Python Software Foundation",
                "vm_version": platform.python_version(),
            },
        },
        "process": {
            "open_file_descriptors": process.num_fds(),
            "max_open_file_descriptors": machine.descriptors_max(),
            "probe_timestamp": now,
            "cpu": {"percent": round(process.cpu_percent(interval=None))},
        },
        "fs": _file_systems(local),
        "connections": _connections(local),
        "thread_pools": [],
    }


def _node_info_row(view: SystemView, node: NodeInfo) -> Row:
    """Return the sys.nodes columns that the cluster state knows about a node."""
    roles = [role for role, has in (("data", node.is_data), ("master_eligible", node.is_master_eligible)) if has]
    return {
        "id": node.id,
        "name": node.name,
        "hostname": node.host,
        "rest_url": format_address(node.host, node.http_port),
        "roles": roles,
        "is_master": view.state.master_id == node.id,
        "attributes": dict(node.attributes),
        "port": {"http": node.http_port, "psql": node.psql_port, "transport": node.transport_port},
    }


def _cpu() -> dict[str, Any]:
    """Return the machine's used, user and system CPU percentages since the previous call."""
    times = psutil.cpu_times_percent(interval=None)
    return {"used": round(100 - times.idle), "user": round(times.user), "system": round(times.system)}


def _file_systems(local: LocalView) -> dict[str, Any]:
    """Return the ``fs`` object of ``sys.nodes``: the data disk's usage and the machine's I/O counters."""
    usage = psutil.disk_usage(local.data_path)
    device = _device(local.data_path)
    counters = psutil.disk_io_counters()
    total: dict[str, Any] = {"size": usage.total, "used": usage.used, "available": usage.free}
    if counters is not None:
        total |= {
            "reads": counters.read_count,
            "bytes_read": counters.read_bytes,
            "writes": counters.write_count,
            "bytes_written": counters.write_bytes,
        }
    disk = {"dev": device, "size": usage.total, "used": usage.used, "available": usage.free}
    deleted = local.deleted_files()
    return {
        "total": total,
        "disks": [disk],
        "data": [{"dev": device, "path": local.data_path}],
        "deleted_open": {"files": len(deleted.paths), "size": deleted.size_bytes},
    }


def _device(path: str) -> str:
    """Return the device that holds a path, which is that of the longest mount point above it."""
    above = [part for part in psutil.disk_partitions(all=True) if Path(path).is_relative_to(part.mountpoint)]
    return max(above, key=lambda part: len(part.mountpoint)).device if above else "/"


def _connections(local: LocalView) -> dict[str, Any]:
    """Return the number of this node's open HTTP and PostgreSQL sessions and of its transport connections."""
    counts = {"transport": local.transport_connections()}
    for session in local.sessions():
        counts[session.protocol] = counts.get(session.protocol, 0) + 1
    return {protocol: {"open": counts.get(protocol, 0)} for protocol in ("http", "psql", "transport")}


def _shards(view: SystemView) -> Iterator[Row]:
    """Yield a sys.shards row for each shard copy assigned to this node.

    The master also reports the unassigned copies.
    """
    local = view.local
    open_shards = {(shard.table_uuid, shard.shard): shard for shard in local.shards()}
    is_master = view.state.master_id == local.node_id
    for uuid, table in view.state.tables.items():
        for routing in table.routing:
            for copy in routing.copies:
                if copy.node_id == local.node_id:
                    shard = open_shards.get((uuid, routing.shard))
                    row = _shard_row(view, uuid, routing, copy)
                    row = row if shard is None else row | _shard_metrics(shard)
                    received = local.recoveries().get((uuid, routing.shard))
                    if received is not None and received.allocation_id == copy.allocation_id:
                        row["recovery"] = _peer_recovery_info(received, copy)
                    yield row
                elif copy.node_id is None and is_master:
                    yield _shard_row(view, uuid, routing, copy)


def _peer_recovery_info(progress: RecoveryProgress, copy: ShardCopy) -> dict[str, Any]:
    """Return the ``recovery`` object of sys.shards for a shard copy that was recovered from another node."""

    def figures(used: int, reused: int, recovered: int) -> dict[str, Any]:
        percent = 100.0 * min(recovered / (used - reused), 1.0) if used > reused else 100.0
        return {"used": used, "reused": reused, "recovered": recovered, "percent": round(percent, 1)}

    ended = progress.ended_s
    stage = "INDEX" if ended is None else "DONE" if copy.state == "started" else "TRANSLOG"
    return {
        "stage": stage,
        "type": "PEER",
        "total_time": None if ended is None else round((ended - progress.started_s) * 1000),
        "size": figures(progress.bytes, progress.bytes_reused, progress.bytes_recovered),
        "files": figures(progress.files, progress.files_reused, progress.files_recovered),
    }


def _shard_row(view: SystemView, uuid: str, routing: ShardRouting, copy: ShardCopy) -> dict[str, Any]:
    """Build a shard copy's ``sys.shards`` row from the cluster state alone, with zero rows and size."""
    definition = view.state.tables[uuid].definition
    target = next((c for c in routing.copies if copy.allocation_id and c.replaces == copy.allocation_id), None)
    is_moving = target is not None or copy.state == "leaving"
    return {
        "schema_name": definition.name.schema,
        "table_name": definition.name.name,
        "id": routing.shard,
        "partition_ident": ident_of(definition) or "",
        "partition_uuid": uuid,
        "primary": copy.is_primary,
        "state": copy.state.upper(),
        "routing_state": "RELOCATING" if is_moving else copy.state.upper(),
        "relocating_node": None if target is None else target.node_id,
        "closed": definition.is_closed,
        "orphan_partition": False,
        "num_docs": 0,
        "size": 0,
        "node": _node_reference(view.local) if copy.node_id is not None else None,
        "recovery": {"stage": "DONE" if copy.state == "started" else "INIT", "type": "EXISTING_STORE"},
    }


def _shard_metrics(shard: Shard) -> dict[str, Any]:
    """Return the sys.shards columns that come from an open shard's statistics."""
    stats = shard.stats()
    files = sum(segment.files for segment in stats.segments)
    # No files came from another node: they existed when the shard was opened, or were written since.
    found = 0 if stats.was_created else stats.size_bytes
    metrics: dict[str, Any] = {
        "num_docs": stats.docs,
        "size": stats.size_bytes,
        "path": stats.path,
        "seq_no_stats": {
            "max_seq_no": stats.max_seq_no,
            "local_checkpoint": stats.local_checkpoint,
            "global_checkpoint": shard.replication.limit_to_global_checkpoint(stats.local_checkpoint),
        },
        "translog_stats": {
            "size": stats.translog_bytes,
            "uncommitted_size": stats.uncommitted_bytes,
            "number_of_operations": stats.translog_operations,
            "uncommitted_operations": stats.translog_operations,
        },
        "retention_leases": {"primary_term": stats.primary_term, "version": 0, "leases": []},
        "refresh_stats": {
            "count": stats.refresh_count,
            "pending_count": 0,
            "total_time_ns": round(stats.refresh_s * 1e9),
        },
        "flush_stats": {"count": stats.flush_count, "periodic_count": 0, "total_time_ns": round(stats.flush_s * 1e9)},
        "merge_stats": {
            "count": stats.merge_count,
            "total_time_ms": round(stats.merge_s * 1000),
            "total_size_bytes": stats.merged_bytes,
            "current_count": stats.merges_running,
            "current_num_docs": sum(segment.rows for segment in stats.segments if segment.is_merging),
            "current_size_bytes": sum(segment.size_bytes for segment in stats.segments if segment.is_merging),
            "bytes_per_sec_auto_throttle": limits.MERGE_BYTES_PER_S,
        },
        "recovery": {
            "stage": "DONE",
            "type": "EMPTY_STORE" if stats.was_created else "EXISTING_STORE",
            "total_time": round(stats.opening_s * 1000),
            "size": {"used": found, "reused": found, "recovered": 0, "percent": 100.0},
            "files": {
                "used": 0 if stats.was_created else files,
                "reused": 0 if stats.was_created else files,
                "recovered": 0,
                "percent": 100.0,
            },
        },
    }
    # The routing still says STARTED until the master learns of the failure.
    return metrics if stats.failure is None else metrics | {"state": "FAILED"}


def _segments(view: SystemView) -> Iterator[Row]:
    """Yield the ``sys.segments`` rows of this node's shard copies."""
    for shard in view.local.shards():
        table = view.state.tables.get(shard.table_uuid)
        if table is None:
            continue
        for segment in shard.stats().segments:
            yield {
                "table_schema": table.definition.name.schema,
                "table_name": table.definition.name.name,
                "partition_ident": ident_of(table.definition) or "",
                "shard_id": shard.shard,
                "node": _node_reference(view.local),
                "segment_name": segment.name,
                "generation": segment.generation,
                "num_docs": segment.rows - segment.deleted,
                "deleted_docs": segment.deleted,
                "fully_merged_docs": segment.rows - segment.deleted if shard.is_fully_merged(segment.generation) else 0,
                "size": segment.size_bytes,
                "memory": segment.memory_bytes,
                "committed": segment.is_committed,
                "primary": shard.is_primary,
                "search": True,
                "version": str(segment.format),
                "compound": False,
                "merge_id": f"{shard.allocation_id}/merge" if segment.is_merging else None,
                "attributes": {"codec": "best_compression" if segment.is_compressed else "default"},
            }


def _jobs(view: SystemView) -> Iterator[Row]:
    """Yield this node's rows of ``sys.jobs``."""
    for job in view.local.jobs():
        yield {
            "id": job.id,
            "username": job.username,
            "stmt": job.statement,
            "started": job.started_ms,
            "session_id": job.session_id,
            "progress": _progress(view.local, job.id),
            "node": _node_reference(view.local),
        }


def _progress(local: LocalView, job_id: str) -> dict[str, Any] | None:
    """Return the ``progress`` object of ``sys.jobs``, or None if the job reports no progress."""
    progress = local.progress(job_id)
    if progress is None:
        return None
    return {"bytes": progress.bytes_done, "bytes_total": progress.bytes_total, "rows": progress.rows}


def _load_history(view: SystemView) -> Iterator[Row]:
    """Yield this node's periodic samples of its CPU time, memory use and statement counts, oldest first."""
    node = _node_reference(view.local)
    for sample in view.local.load_samples():
        yield {**sample, "node": node}


def _background_tasks(view: SystemView) -> Iterator[Row]:
    """Yield this node's rows of ``sys.background_tasks``.

    Errors can name any table and quote its values, so they are NULL for a user who may not read all tables.
    """
    node, is_master = _node_reference(view.local), view.state.master_id == view.local.node_id
    access = Access(view.whole_state.roles, view.context.user)
    sees_all = access.may("AL") and all(
        access.may("DQL", table.definition.name.schema, table.definition.name.name)
        for table in view.whole_state.tables.values()
        if table.definition.is_permanent
    )
    for task, status in view.local.task_statuses().items():
        last, is_master_only = status.last_failure, task in MASTER_TASKS
        error = None if last is None else f"{last.subject}: {last.message}".removeprefix(": ")
        yield {
            "name": task.label,
            "description": task.value,
            "node": node,
            "is_master_only": is_master_only,
            "state": "standby" if is_master_only and not is_master else "failing" if status.failing else "ok",
            "successes": status.successes,
            "failures": status.failures,
            "last_success": status.last_success_ms,
            "last_failure": None if last is None else last.at_ms,
            "last_error": error if sees_all else None,
            "failing": sorted(filter(None, status.failing)) if sees_all else None,
        }


def _caches(view: SystemView) -> Iterator[Row]:
    """Yield this node's rows of ``sys.caches``."""
    for name, counters in COUNTERS.items():
        yield {**asdict(counters), "name": name.value, "unit": name.unit, "node": _node_reference(view.local)}


def _jobs_log(view: SystemView) -> Iterator[Row]:
    for entry in view.local.jobs_log():
        job = entry.job
        yield {
            "id": job.id,
            "username": job.username,
            "stmt": job.statement,
            "started": job.started_ms,
            "ended": entry.ended_ms,
            "error": entry.error,
            "session_id": job.session_id,
            "classification": {"type": job.classification, "labels": []},
            "node": _node_reference(view.local),
            "access_paths": list_taken_paths(entry.paths),
            "declined_paths": list_declined_paths(entry.paths),
        }


def _jobs_metrics(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``sys.jobs_metrics`` from this node's latest statements. Durations are in milliseconds."""
    groups: dict[str, list[JobLogEntry]] = {}
    for entry in view.local.recent_jobs():
        groups.setdefault(entry.job.classification, []).append(entry)
    for classification, entries in sorted(groups.items()):
        durations = sorted(entry.duration_ms for entry in entries)
        mean = sum(durations) / len(durations)
        variance = sum((duration - mean) ** 2 for duration in durations) / len(durations)
        yield {
            "classification": {"type": classification, "labels": []},
            "total_count": len(entries),
            "failed_count": sum(1 for entry in entries if entry.error is not None),
            "total_affected_row_count": sum(max(0, entry.rowcount) for entry in entries),
            "sum_of_durations": round(sum(durations)),
            "mean": mean,
            "stdev": variance**0.5,
            "min": round(durations[0]),
            "max": round(durations[-1]),
            "percentiles": {
                str(p): round(durations[min(len(durations) - 1, len(durations) * p // 100)]) for p in PERCENTILES
            },
            "node": _node_reference(view.local),
        }


def _operations(view: SystemView) -> Iterator[Row]:
    """Yield this node's rows of ``sys.operations``."""
    for operation in view.local.operations():
        yield {
            "id": operation.id,
            "job_id": operation.job_id,
            "name": operation.name,
            "started": operation.started_ms,
            "used_bytes": operation.used_bytes,
            "node": _node_reference(view.local),
        }


def _operations_log(view: SystemView) -> Iterator[Row]:
    for entry in view.local.operations_log():
        operation = entry.operation
        yield {
            "id": operation.id,
            "job_id": operation.job_id,
            "name": operation.name,
            "started": operation.started_ms,
            "ended": entry.ended_ms,
            "used_bytes": operation.used_bytes,
            "error": entry.error,
        }


def _sessions(view: SystemView) -> Iterable[Row]:
    """Yield this node's rows of ``sys.sessions``."""
    node = view.local.node
    for session in view.local.sessions():
        yield {
            "id": session.id,
            "session_user": session.username,
            "auth_user": session.username,
            "handler_node": node.name if node is not None else None,
            "client_address": session.client_address,
            "protocol": session.protocol,
            "ssl": session.is_ssl,
            "time_created": session.started_ms,
            "last_statement": session.last_statement,
            "last_job_id": session.last_job_id,
            "settings": dict(session.settings),
        }


PROVIDERS: Final[Mapping[str, Provider]] = {
    "background_tasks": _background_tasks,
    "caches": _caches,
    "jobs": _jobs,
    "jobs_log": _jobs_log,
    "jobs_metrics": _jobs_metrics,
    "load_history": _load_history,
    "nodes": _nodes,
    "operations": _operations,
    "operations_log": _operations_log,
    "segments": _segments,
    "sessions": _sessions,
    "shards": _shards,
}
