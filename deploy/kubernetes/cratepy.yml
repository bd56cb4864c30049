# Three nodes; see docs/operations/kubernetes.md.
apiVersion: v1
kind: Secret
metadata:
  name: cratepy
# It is empty on purpose. The pods start once you have added the keys cluster-secret and admin-password.
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: cratepy
data:
  crate.yml: |
    node.name: ${POD_NAME}
    network.host: ${POD_IP}
    http.port: 4200
    psql.port: 5432
    transport.port: 4300-4363
    memory.limit: ${MEMORY_LIMIT}
    cluster.secret: ${CLUSTER_SECRET}
    # These three settings stay as they are when you add pods.
    discovery.seed_hosts:
      - cratepy-0.cratepy-nodes:4300
      - cratepy-1.cratepy-nodes:4300
      - cratepy-2.cratepy-nodes:4300
    cluster.initial_master_nodes: [cratepy-0, cratepy-1, cratepy-2]
    # Two pods that have lost their volumes would otherwise form a second cluster.
    cluster.bootstrap_wait_for_all: true
    # A service mesh may forward remote clients as root from other addresses in 127.0.0.0/8, so only one is trusted.
    auth.host_based.config:
      0: {user: crate, address: 127.0.0.1, method: trust}
      99: {method: password}
---
# Gives each pod its name in DNS. A pod is ready only after it has found the others, so the names must exist before.
apiVersion: v1
kind: Service
metadata:
  name: cratepy-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: cratepy
  ports:
    - {name: transport, port: 4300, targetPort: transport}
---
# Sends clients to the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: cratepy
spec:
  selector:
    app.kubernetes.io/name: cratepy
  ports:
    - {name: http, port: 4200, targetPort: http}
    - {name: postgres, port: 5432, targetPort: postgres}
---
# Keeps other pods away from the transport ports. Outgoing connections, as to buckets and webhooks, are not limited.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: cratepy
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: cratepy
  policyTypes: [Ingress]
  ingress:
    # Each process has its own transport port. Not all network plugins know ranges, so this rule names no ports.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: cratepy
    # Clients have to log in, and may come from anywhere. Add "from" here to admit only some.
    - ports:
        - port: 4200
        - port: 5432
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: cratepy
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: cratepy
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: cratepy
spec:
  replicas: 3
  serviceName: cratepy-nodes
  # No pod becomes ready alone, so a start in order would never get past the first.
  podManagementPolicy: Parallel
  # An update pauses after each pod, so that the Service sends it clients before the next one stops.
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: cratepy
  template:
    metadata:
      labels:
        app.kubernetes.io/name: cratepy
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The hook takes 5 s, and the server ends processes that have not stopped after 50 s more.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: cratepy
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: cratepy
      containers:
        - name: cratepy
          # Build deploy/Containerfile, push it to your registry, and enter its name here.
          image: registry.example.com/cratepy:0.7.0
          command: [cratepy, start, --config, /etc/cratepy/crate.yml, --data, /data, --processes, auto]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: MEMORY_LIMIT
              valueFrom: {resourceFieldRef: {resource: requests.memory}}
            - name: CLUSTER_SECRET
              valueFrom: {secretKeyRef: {name: cratepy, key: cluster-secret}}
            - name: CRATEPY_PASSWORD
              valueFrom: {secretKeyRef: {name: cratepy, key: admin-password}}
          ports:
            - {name: http, containerPort: 4200}
            - {name: postgres, containerPort: 5432}
            - {name: transport, containerPort: 4300}
          # The requested memory becomes memory.limit. A node can exceed that budget for a moment, so the limit at which
          # the kernel kills it is a quarter higher. A pod runs one process for each 2 GiB of the request, up to its
          # limit on processors.
          resources:
            requests: {cpu: "2", memory: 4Gi}
            limits: {cpu: "2", memory: 5Gi}
          # A node is live without a master and while it recovers. Only one that does not answer is restarted.
          startupProbe:
            httpGet: {path: /health/live, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /health/live, port: http}
            periodSeconds: 20
            timeoutSeconds: 20
            failureThreshold: 6
          # Updates and drains wait for this, so it must not succeed before the pod's shard copies are back.
          readinessProbe:
            httpGet: {path: "/health/ready?level=recovered", port: http}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          lifecycle:
            # The pod goes on accepting clients until the Service has stopped sending them.
            preStop:
              exec: {command: [sleep, "5"]}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: settings, mountPath: /etc/cratepy, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: settings
          configMap: {name: cratepy}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
