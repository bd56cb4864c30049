"""Lists the functions that run for as long as a node, a connection or a statement does, outside the supervisor.

Each is given as ``module:function``, without the package's name.
"""

#: An error in these stops the node. docs/architecture/coordination.md names each of their modules.
STOPPING = {
    "cluster.discovery.bootstrapping:Bootstrapper.run",
    "cluster.discovery.discovery:Discovery._log_while_no_master",
    "cluster.discovery.discovery:Discovery._probe_repeatedly",
    "cluster.discovery.discovery:Discovery._widen_while_no_master",
    "cluster.discovery.discovery:Discovery.run",
    "cluster.driver:Driver.run",
    "cluster.service:ClusterService._run_components",
    "cluster.service:ClusterService.run",
    "cluster.state.state_saver:StateSaver.run",
    "cluster.transport.connections:IncomingConnection._serve",
    "cluster.transport.held_replies:HeldReplies.run",
    "cluster.transport.peers:PeerConnector._reconnect_until_cancelled",
    "cluster.transport.transport:Transport._accept",
    "cluster.transport.transport:Transport._sweep",
    "cluster.transport.transport:Transport.run",
    "cluster.transport.wire:Wire.run_reader",
    "cluster.transport.wire:Wire.run_writer",
    "server.net.listening:ClientListener._accept",
    "server.net.portable_poll:PortablePoll.run",
    "server.net.sockets:_Epoll.run",
    "server.node:_Node._exit_if_repository_hangs",
    "server.node:_Node._stop_on_signal",
    "server.processes.supervised:SupervisedProcess.send_heartbeats",
}

#: These only keep a nursery open for other tasks, and do no work that could fail.
HOSTS = {
    "execution.service:ExecutionService.run",
    "shards.snapshots.sending:ShardSender.run",
    "shards.transactions.service:Transactions.run",
}

#: These loops are a part of one connection, one statement or one round of a supervised task, and fail only that.
NESTED = {
    "cluster.transport.transport:Transport._serve_incoming",
    "execution.distributed.remote_nodes:RemoteNodes.watch",
    "runtime.tasks:run_stoppable.watch",
    "server.http.closed_clients:run_while_client_listens.probe",
    "server.net.listening:ClientListener._run_client",
    "server.net.sockets:ClientSocket.linger",
    "shards.replication.link:ReplicaLink._stream_operations",
    "shards.snapshots.creation:SnapshotCreator._upload_shards.keep_claim",
    "shards.transactions.evictions:_evict_holders",
}
