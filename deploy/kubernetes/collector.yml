# Ships the logs of all pods to the table otel.logs; see docs/operations/kubernetes.md.
apiVersion: v1
kind: Namespace
metadata:
  name: cratepy-collector
  labels:
    # Only this level lets a pod mount the machine's log files. Run nothing else in this namespace.
    pod-security.kubernetes.io/enforce: privileged
---
# The Collector only sends, so nothing may connect to it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: cratepy-collector
  namespace: cratepy-collector
spec:
  podSelector: {}
  policyTypes: [Ingress]
---
apiVersion: v1
kind: Secret
metadata:
  name: cratepy-collector
  namespace: cratepy-collector
# It is empty on purpose. The pods start once you have added the key token.
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: cratepy-collector
  namespace: cratepy-collector
data:
  collector.yml: |
    extensions:
      # Keeps the positions in the files, and the lines that are not stored yet, across restarts.
      file_storage:
        directory: /var/lib/collector
    receivers:
      file_log:
        include: [/var/log/pods/*/*/*.log]
        # The Collector's complaints about lines that it cannot send would add to those lines.
        exclude: [/var/log/pods/*_cratepy-collector-*/collector/*.log]
        start_at: beginning
        storage: file_storage
        include_file_name: false
        include_file_path: true
        # A space at the end of a part of a long line belongs to the line.
        preserve_trailing_whitespaces: true
        resource:
          k8s.node.name: ${env:NODE_NAME}
        retry_on_failure: {enabled: true, max_elapsed_time: 0}
        operators:
          # Reads the runtime's format, joins the parts of long lines, and takes the pod's names from the path.
          - type: container
          - type: copy
            from: resource["k8s.container.name"]
            to: resource["service.name"]
    exporters:
      otlp_http:
        # The second part of this name is the namespace of the database.
        endpoint: http://cratepy.cratepy.svc:4200
        headers: {Authorization: "Bearer ${env:CRATEPY_TOKEN}"}
        timeout: 30s
        retry_on_failure: {max_elapsed_time: 0}
        sending_queue:
          storage: file_storage
          sizer: bytes
          queue_size: 268435456
          block_on_overflow: true
          num_consumers: 2
          batch: {flush_timeout: 1s, min_size: 1048576, max_size: 4194304}
    service:
      extensions: [file_storage]
      pipelines:
        logs: {receivers: [file_log], exporters: [otlp_http]}
      telemetry:
        metrics: {level: none}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: cratepy-collector
  namespace: cratepy-collector
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: cratepy-collector
  template:
    metadata:
      labels:
        app.kubernetes.io/name: cratepy-collector
    spec:
      # The Collector never calls the API server, so it needs no role.
      automountServiceAccountToken: false
      enableServiceLinks: false
      tolerations:
        - operator: Exists
      securityContext:
        # The machine's log files belong to root.
        runAsUser: 0
        runAsGroup: 0
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: collector
          image: otel/opentelemetry-collector-contrib:0.165.0
          args: [--config=/etc/collector/collector.yml]
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: CRATEPY_TOKEN
              valueFrom: {secretKeyRef: {name: cratepy-collector, key: token}}
            - name: GOMEMLIMIT
              value: 400MiB
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: logs, mountPath: /var/log/pods, readOnly: true}
            - {name: checkpoints, mountPath: /var/lib/collector}
            - {name: settings, mountPath: /etc/collector, readOnly: true}
      volumes:
        - name: logs
          hostPath: {path: /var/log/pods, type: Directory}
        - name: checkpoints
          hostPath: {path: /var/lib/cratepy-collector, type: DirectoryOrCreate}
        - name: settings
          configMap: {name: cratepy-collector}
