node.name: ${HOSTNAME}
cluster.secret: ${CLUSTER_SECRET}
discovery.seed_hosts: [node1, node2, node3]
cluster.initial_master_nodes: [node1, node2, node3]
