# Rules in the shapes of the published ones for nodes and Kubernetes. A test draws a number for each SHARE.
groups:
  - name: hosts.rules
    rules:
      - record: instance:cpu_busy:ratio
        expr: 1 - avg without (cpu, mode) (rate(node_cpu_seconds_total{mode="idle"}[5m]))
        labels: {window: 5m}
      - alert: HostBusy
        expr: instance:cpu_busy:ratio > SHARE
        for: 2s
        labels: &warning {severity: warning, page: no, tier: 1.10}
        annotations:
          summary: '{{ $labels.instance | stripPort }} is {{ $value | humanizePercentage }} busy'
  - name: hosts
    limit: 100
    rules:
      - alert: DiskNearlyFull
        expr: |
          (
            node_filesystem_avail_bytes{fstype!=""} / node_filesystem_size_bytes < SHARE  # of the size
          and
            predict_linear(node_filesystem_size_bytes[10m], 4 * 60 * 60) > 0
          ) * on (instance) group_left (nodename) node_uname_info
        labels:
          <<: *warning
          severity: '{{ if lt $value 0.2 }}critical{{ else }}warning{{ end }}'
          fstype: ''
        annotations:
          summary: >
            {{ $labels.mountpoint }} of {{ .Labels.nodename | toUpper }} has
            {{ printf "%.2f" $value }} left in {{ $externalLabels.site }}.
          size: |-
            {{ with printf "node_filesystem_size_bytes{instance='%s'}" $labels.instance | query -}}
              {{ . | first | value | humanize1024 }}B
            {{- end }}
      - alert: TargetDown
        expr: up == 0
        labels: {site: own, job: 'was-{{ $labels.job }}'}
        annotations:
          description: "No answer\n  VALUE = {{ $value }}\n  LABELS = {{ $labels }}"
          link: '{{ $externalURL }}/hosts?name={{ reReplaceAll "\\..*" "" $labels.instance | urlquery }}'
      - alert: TargetDown
        expr: 100 * count by (job) (up == 0) / count by (job) (up) > 10
        annotations: {summary: '{{ printf "%.4g" $value }}% of {{ $labels.job }}{{ $labels.missing }}'}
      - alert: TargetWasDown
        expr: up == 0
        keep_firing_for: 1h
      - alert: NeverLongEnough
        expr: up
        for: 1h
      - alert: ManyPending
        expr: count by (alertstate) (ALERTS{alertname="NeverLongEnough"})
        annotations: {count: '{{ $value }}'}
  - name: limited
    limit: 1
    rules:
      - {alert: NeverFewEnough, expr: up}
      - {alert: Watchdog, expr: vector(1)}
  - name: kubernetes-apps
    rules:
      - alert: PodNotReady
        expr: |
          sum by (namespace, pod) (
            max by (namespace, pod) (kube_pod_status_phase{phase=~"Pending|Unknown"})
            * on (namespace, pod) group_left (owner_kind) topk by (namespace, pod) (1, kube_pod_owner{owner_kind!="Job"})
          ) > 0
        for: 1s
        labels: *warning
        annotations: {labels: '{{ range $name, $text := $labels }}{{ title $name }}={{ printf "%q" $text }} {{ end }}'}
      - alert: PodRestarts
        expr: increase(kube_pod_container_status_restarts_total[10m]) > 600 * SHARE unless on (pod) kube_pod_status_phase == 1
        annotations: {summary: '{{ $labels.namespace }}/{{ $labels.pod }}: {{ $value | humanize }} times'}
      - alert: ApiSlow
        expr: histogram_quantile(SHARE, sum by (le, verb) (rate(apiserver_request_duration_seconds_bucket[5m] offset 1m))) > 0
        annotations: {summary: '{{ $labels.verb }} takes {{ $value | humanizeDuration }}'}
      - alert: SchedulerMissing
        expr: absent(up{job="scheduler"})
      - alert: NeverDistinct
        expr: up
        labels: {instance: all}
