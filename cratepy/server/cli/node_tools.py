"""Implements ``cratepy node …``, the tools that repair a stopped node after asking the operator for confirmation.

They take the same settings as ``start`` and print what they did. The exit status is 0, or 1 if nothing was changed.
Each repair takes the node's directory lock, so it refuses to work on a running node. The repairs are in
:mod:`cratepy.cluster.state.tools`. Names and meanings follow CrateDB's ``crate-node``.
"""

from __future__ import annotations

import argparse
import contextlib
import sys
from collections.abc import Callable
from dataclasses import replace

from cratepy import __version__
from cratepy.cluster.state import tools
from cratepy.cluster.state.node_directory import DirectoryInUse, NodeDirectory
from cratepy.cluster.state.state_log import StateDamaged, StateLog
from cratepy.cluster.state.tools import ToolError
from cratepy.errors import CrateError
from cratepy.model.settings.node_settings import NodeConfig, load_config
from cratepy.runtime.clock import Clock
from cratepy.server.processes.layout import find_further_processes, get_process_path
from cratepy.storage.io.filesystem import RealFileSystem

_Tool = Callable[["_ToolContext"], None]


class _Declined(Exception):
    """The operator declined the confirmation prompt."""


class _ToolContext:
    """The context of one tool invocation: its arguments, the configuration and the locked node directory."""

    def __init__(self, parsed: argparse.Namespace, config: NodeConfig, directory: NodeDirectory, clock: Clock) -> None:
        self.parsed = parsed
        self.config = config
        self.directory = directory
        self.clock = clock

    def open_state_log(self) -> StateLog:
        return self.directory.open_log(cluster_name=None)

    def confirm(self, *consequences: str) -> None:
        """Print the consequences of a repair and ask for confirmation, unless ``--yes`` was given.

        Raises _Declined unless the answer is yes.
        """
        for line in consequences:
            print(line)
        if self.parsed.yes:
            return
        print("Confirm [y/N] ", end="", flush=True)
        try:
            answer = sys.stdin.readline()
        except KeyboardInterrupt:
            answer = ""
        if not answer:
            print()
        if answer.strip().lower() not in ("y", "yes"):
            raise _Declined


def run_tool(parsed: argparse.Namespace, clock: Clock) -> int:
    """Run the tool that the parsed command line names on every process of the machine, and return the exit status."""
    try:
        if parsed.tool == "export-kept":
            from cratepy.server.cli.commands.kept_rows import export_kept_rows  # imports all of storage

            sys.stdout.buffer.writelines(export_kept_rows(RealFileSystem(), parsed.directory, clock))
            return 0
        config = load_config(parsed.settings, file=parsed.config, data=parsed.data)
        if not NodeDirectory.exists(config.path_data / "nodes" / "0"):
            raise ToolError(f"there is no node in {config.path_data}")
        _run_on_process(_TOOLS[parsed.tool], parsed, config, clock)
        further = _TOOLS_OF_FURTHER_PROCESSES.get(parsed.tool)
        for number in find_further_processes(config.path_data):
            process_config = replace(config, path_data=get_process_path(config.path_data, number), node_master=False)
            if further is not None and NodeDirectory.exists(process_config.path_data / "nodes" / "0"):
                print(f"Process {number} of this machine:")
                _run_on_process(further, parsed, process_config, clock)
    except _Declined:
        print("nothing was changed")
        return 1
    except (CrateError, StateDamaged, OSError) as error:
        return _report_failure(error)
    except DirectoryInUse as error:
        return _report_failure(f"{error}: stop the node first")
    return 0


def _run_on_process(tool: _Tool, parsed: argparse.Namespace, config: NodeConfig, clock: Clock) -> None:
    """Lock the directory of one process, and run a tool on it."""
    with contextlib.closing(NodeDirectory(config.path_data / "nodes" / "0", new_node_id="")) as directory:
        tool(_ToolContext(parsed, config, directory, clock))


def _report_failure(error: Exception | str) -> int:
    """Print the error to stderr and return exit code 1."""
    message = error.message if isinstance(error, CrateError) else str(error)
    print(f"cratepy: {message}", file=sys.stderr)
    return 1


def _unsafe_bootstrap(tool_context: _ToolContext) -> None:
    """After confirmation, make this node the only voter of a new cluster with its own cluster state."""
    if not tool_context.config.node_master:
        raise ToolError("this node is not master-eligible (node.master: false): it cannot lead a cluster")
    log = tool_context.open_state_log()
    tool_context.confirm(
        f"This node has cluster state term {log.state.coordination.term}, version {log.state.version}.",
        (
            "It becomes the only voter of a new cluster. Changes of tables that only the lost nodes knew are LOST, "
            "and so are"
        ),
        "rows that only they held. Choose the node with the highest term and version (`cratepy node show-state`).",
        "The other nodes of the old cluster must be detached (`cratepy node detach-cluster`) before they can join.",
    )
    tools.unsafe_bootstrap(log, tool_context.directory.node_id, new_uuid=tool_context.clock.new_id())
    print("Master node was successfully bootstrapped. Start it, then detach the other nodes and start them.")


def _detach_cluster(tool_context: _ToolContext) -> None:
    """After confirmation, detach this node from its cluster so that it can join another."""
    log = tool_context.open_state_log()
    tool_context.confirm(
        f"This node leaves cluster {log.state.coordination.cluster_uuid} and joins whatever cluster it finds next.",
        "The cluster it joins decides which tables there are; rows here that it does not know of are LOST.",
        "Do this only if the old cluster is gone for ever.",
    )
    tools.detach_cluster(log)
    print("Node was successfully detached from the cluster.")


def _repurpose(tool_context: _ToolContext) -> None:
    """After confirmation, delete a non-data node's shards, and its cluster state if it is not master-eligible.

    The node's id is deleted with the cluster state. Raises ToolError if the node is configured to hold data.
    """
    path, config = tool_context.directory.path, tool_context.config
    if config.node_data:
        raise ToolError("nothing to repurpose: this node holds data (set -C node.data=false to take that from it)")
    shards = tools.shards_on_disk(path)
    removes_state = not config.node_master
    consequences = [f"{len(shards)} shard copies are deleted; rows that only this node holds are LOST."]
    if removes_state:
        consequences.append("The cluster state and the id of the node are deleted, too: it starts as a new node.")
    if not shards and not removes_state:
        print("No shard data to clean up.")
        return
    tool_context.confirm(*consequences)
    tools.remove_shards(path)
    if removes_state:
        tools.remove_state(path)
    print(f"Node successfully repurposed: {len(shards)} shard copies deleted.")


def _remove_settings(tool_context: _ToolContext) -> None:
    """After confirmation, remove the matching persistent cluster settings from this node's state."""
    log = tool_context.open_state_log()
    names = tools.matching_settings(log, tool_context.parsed.patterns)
    tool_context.confirm(
        f"These persistent cluster settings are removed from this node's state: {', '.join(names)}.",
        "Do this on every master-eligible node, while all are stopped.",
    )
    for name in tools.remove_settings(log, tool_context.parsed.patterns):
        print(f"removed {name}")


def _override_version(tool_context: _ToolContext) -> None:
    """After confirmation, mark the data directory as written by the running version."""
    version = tool_context.directory.version
    if version == __version__:
        print(f"the data was written by version {version}, which is this one: nothing to override")
        return
    tool_context.confirm(
        f"The data was written by version {version or 'unknown'}, this is {__version__}.",
        "An older version may not understand what a newer one wrote: rows may be LOST or damaged.",
    )
    tool_context.directory.set_version(__version__)
    print(f"Successfully overwrote the node's version: {__version__}.")


def _show_state(tool_context: _ToolContext) -> None:
    print(tools.as_json(tools.describe_state(tool_context.directory, tool_context.open_state_log())))


_TOOLS: dict[str, _Tool] = {
    "unsafe-bootstrap": _unsafe_bootstrap,
    "detach-cluster": _detach_cluster,
    "repurpose": _repurpose,
    "remove-settings": _remove_settings,
    "override-version": _override_version,
    "show-state": _show_state,
}
#: What a tool does to the further processes of a machine. They do not vote, and follow process 0 into its cluster.
_TOOLS_OF_FURTHER_PROCESSES: dict[str, _Tool] = {
    "unsafe-bootstrap": _detach_cluster,
    "detach-cluster": _detach_cluster,
    "repurpose": _repurpose,
    "override-version": _override_version,
}
