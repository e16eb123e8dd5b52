# For Prometheus's operator, beside kubernetes.yaml. Create the Secret first: see docs/operate/monitoring.md.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: pytasks
  labels: {app.kubernetes.io/name: pytasks}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: pytasks}
  jobLabel: app.kubernetes.io/name # the alerts expect job="pytasks"
  podMetricsEndpoints:
    - port: http
      interval: 15s
      basicAuth: # a user with the scope metrics:read
        username: {name: pytasks-metrics, key: username}
        password: {name: pytasks-metrics, key: password}
      relabelings: # a pod keeps its name in a rollout, but not its address
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: pytasks
  labels: {app.kubernetes.io/name: pytasks}
spec: # copied from alerts.yml by make generate; DO NOT EDIT
  groups:
    - name: pytasks-cluster
      rules:
        - alert: PytasksNotSeen
          expr: absent(up{job="pytasks"} == 1)
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: No node answers Prometheus.
            description: All nodes are down, Prometheus does not find them, or its password is wrong. See Status > Targets in Prometheus.

        - alert: PytasksNodeDown
          expr: up{job="pytasks"} == 0 unless on (job, instance) last_over_time(pytasks_node_temporary[1d]) == 1
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} does not answer Prometheus."
            description: If it will never come back, remove it with `pytasks node rm NAME`.

        - alert: PytasksNodeLost
          expr: max by (job) (pytasks_cluster_members{status="failed"}) > 0
          for: 2m
          labels: {severity: warning}
          annotations:
            summary: "{{ $value }} nodes cannot be reached by the others."
            description: "`pytasks node ls` shows which ones. Remove those that will never come back with `pytasks node rm NAME`."

        - alert: PytasksNoLeader
          expr: max by (job) (pytasks_raft_leader_known) == 0
          for: 30s
          labels: {severity: critical}
          annotations:
            summary: The cluster has no leader and accepts no tasks.
            description: More than half of the voting nodes must run and reach each other. `pytasks cluster status` shows which ones do.

        - alert: PytasksQuorumAtRisk
          expr: |
            max by (job) (pytasks_cluster_voters_alive) - floor(max by (job) (pytasks_cluster_voters) / 2) <= 1
            and max by (job) (max_over_time(pytasks_cluster_voters[1d])) >= 3
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: If one more node fails, the cluster stops.
            description: Start the nodes that are down, or add new ones.

        - alert: PytasksLeaderChangesOften
          expr: sum by (job) (increase(pytasks_raft_elections_won_total[15m])) > 4
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: "The leader changed {{ $value | printf \"%.0f\" }} times in 15 minutes."
            description: The nodes are overloaded, their disks are slow (pytasks_raft_store_seconds), or the network between them is unreliable.

        - alert: PytasksNodeLags
          expr: |
            (pytasks_raft_last_contact_seconds > 15 or pytasks_raft_lag_entries > 1000)
            unless on (job, instance) pytasks_node_temporary == 1
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} is behind the others."
            description: It cannot reach the leader, or cannot keep up with the log. Its answers may be outdated.

        - alert: PytasksStrangers
          expr: sum by (job, what) (increase(pytasks_cluster_strangers_total[10m])) > 10
          for: 5m
          labels: {severity: info}
          annotations:
            summary: A node without the right secret tries to connect to this cluster.
            description: "Detected by: {{ $labels.what }}. The logs of the nodes have its address."

        - alert: PytasksVersionsDiffer
          expr: count by (job) (count by (job, version) (pytasks_build_info)) > 1
          for: 1h
          labels: {severity: info}
          annotations:
            summary: The nodes have been running {{ $value }} different versions for an hour.
            description: "Finish the upgrade. `pytasks node ls` shows the version of each node."

    - name: pytasks-tasks
      rules:
        - alert: PytasksTasksWait
          expr: max by (job) (pytasks_tasks_oldest_waiting_seconds) > 300
          for: 2m
          labels: {severity: warning}
          annotations:
            summary: "A task has waited for {{ $value | humanizeDuration }}."
            description: The nodes are busy, or none has what the task needs. `pytasks task explain ID` says what it waits for.

        - alert: PytasksTasksNeedNode
          expr: max by (job) (pytasks_tasks_pending{waits_for="node"}) > 0
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "No node can run {{ $value }} of the waiting tasks."
            description: They need a pack, labels, or more CPUs, memory or GPUs than any node has. `pytasks task explain ID` says what is missing.

        - alert: PytasksQueueSlow
          expr: histogram_quantile(0.95, sum by (job, le) (rate(pytasks_task_wait_seconds_bucket[5m]))) > 30
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "One task in twenty waits longer than {{ $value | humanizeDuration }} for a free slot."
            description: Add nodes, or give them more slots (--cpus).

        # increase() misses what a series has counted before its first sample, such as the tasks of a new script.
        # So a series that was missing in a scrape of the last ten minutes counts in full.
        - record: pytasks:tasks_finished:increase10m
          expr: |
            sum by (job, type, status) (
              pytasks_tasks_finished_total
                and count_over_time(pytasks_tasks_finished_total[10m]) < on (job, instance) group_left () sum_over_time(up[10m])
              or increase(pytasks_tasks_finished_total[10m])
            )

        - alert: PytasksTasksFail
          expr: |
            sum by (job, type) (pytasks:tasks_finished:increase10m{status="FAILURE"})
              / sum by (job, type) (pytasks:tasks_finished:increase10m) > 0.2
            and sum by (job, type) (pytasks:tasks_finished:increase10m{status="FAILURE"}) > 5
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "{{ $value | humanizePercentage }} of the tasks of {{ $labels.type }} fail."
            description: "List them with `pytasks task ls --status FAILURE --type {{ $labels.type }}`."

        - alert: PytasksTasksRefused
          expr: sum by (job) (increase(pytasks_tasks_refused_total[5m])) > 0
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: The cluster refuses tasks.
            description: The queue is full (--max-queued, --max-queued-bytes), or a voting node has too little free disk space.

        - alert: PytasksSchedulesFail
          expr: max by (job) (pytasks_schedules{status="failing"}) > 0
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: "{{ $value }} schedules could not queue their latest task."
            description: "`pytasks schedule ls` shows which ones, and `pytasks schedule get NAME` says why."

        - alert: PytasksPackNotReady
          expr: sum by (job, instance, status) (pytasks_node_packs{status=~"failed|ineligible"}) > 0
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} cannot run {{ $value }} of the installed releases."
            description: "`pytasks pack show NAME` says why. Other nodes run its tasks."

    - name: pytasks-nodes
      rules:
        # The minute is not in "for", which would start again whenever the error changes.
        - alert: PytasksNodeSick
          expr: |
            max by (job, node, type, error) (pytasks_node_sick_info)
            and on (job, node) min_over_time(pytasks_node_sick_types[1m]) > 0
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.node }} fails tasks of {{ $labels.type }} that other nodes finish: {{ $labels.error }}."
            description: It gets only probes of this type until one succeeds. `pytasks cluster status` says more.

        - alert: PytasksDiskShort
          expr: pytasks_disk_free_bytes < pytasks_disk_floor_bytes unless on (job, instance) pytasks_node_temporary == 1
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: "{{ $labels.instance }} has only {{ $value | humanize1024 }}B of free disk space. If it votes, the cluster accepts no new tasks."
            description: Free some space, or add some, until more than --min-free-disk is free.

        - alert: PytasksDiskFillsUp
          expr: |
            pytasks_disk_free_bytes < 2 * pytasks_disk_floor_bytes
            or predict_linear(pytasks_disk_free_bytes[1h], 4 * 3600) < pytasks_disk_floor_bytes
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: "The disk of {{ $labels.instance }} is almost full, or will be within four hours."
            description: pytasks_state_bytes, pytasks_raft_log_bytes, pytasks_raft_snapshot_bytes and pytasks_blob_bytes show how much of it the node uses.

        - alert: PytasksBlobsFail
          expr: sum by (job, instance, what) (increase(pytasks_blob_failures_total[15m])) > 10
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} cannot {{ $labels.what }} large arguments, results or packs."
            description: The nodes cannot reach each other at their --cluster port, or have too little disk space.

        - alert: PytasksBackupsFail
          expr: |
            sum by (job, instance) (increase(pytasks_backup_failures_total[2h])) > 0
            and max by (job, instance) (time() - pytasks_backup_last_success_timestamp_seconds) > 2 * 3600
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "{{ $labels.instance }} has failed to write backups for two hours."
            description: Its log says why. To make a backup now, run `pytasks snapshot save FILE`.

        - alert: PytasksLogInsGuessed
          expr: sum by (job, instance) (increase(pytasks_http_logins_total{outcome=~"wrong|throttled"}[10m])) > 100
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: "{{ $value | printf \"%.0f\" }} logins failed at {{ $labels.instance }} in ten minutes."
            description: Someone is guessing passwords, or a program uses an old one.
