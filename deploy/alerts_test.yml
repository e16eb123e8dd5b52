# Tests of alerts.yml: promtool test rules deploy/alerts_test.yml. Each alert has a case in which it fires, and one that comes close.
rule_files: [alerts.yml]
evaluation_interval: 15s

tests:
  - name: a healthy cluster with some load
    interval: 15s
    input_series:
      - {series: 'up{job="pytasks", instance="a"}', values: "1x400"}
      - {series: 'up{job="pytasks", instance="b"}', values: "1x400"}
      - {series: 'up{job="pytasks", instance="c"}', values: "1x400"}
      - {series: 'pytasks_raft_leader_known{job="pytasks", instance="a"}', values: "1x400"}
      - {series: 'pytasks_raft_leader_known{job="pytasks", instance="b"}', values: "0x400"} # only this node is cut off
      - {series: 'pytasks_cluster_members{job="pytasks", instance="a", status="failed"}', values: "0x400"}
      - {series: 'pytasks_cluster_voters{job="pytasks", instance="a"}', values: "3x400"}
      - {series: 'pytasks_cluster_voters_alive{job="pytasks", instance="a"}', values: "3x400"}
      - {series: 'pytasks_cluster_voters{job="pytasks", instance="b"}', values: "3x400"}
      - {series: 'pytasks_cluster_voters_alive{job="pytasks", instance="b"}', values: "1x400"}
      - {series: 'pytasks_raft_elections_won_total{job="pytasks", instance="a"}', values: "1x200 2x200"}
      - {series: 'pytasks_raft_last_contact_seconds{job="pytasks", instance="b"}', values: "0.2x400"}
      - {series: 'pytasks_raft_lag_entries{job="pytasks", instance="b"}', values: "12x400"}
      - {series: 'pytasks_cluster_strangers_total{job="pytasks", instance="a", what="gossip"}', values: "0x200 3x200"}
      - {series: 'pytasks_build_info{job="pytasks", instance="a", version="1"}', values: "1x400"}
      - {series: 'pytasks_build_info{job="pytasks", instance="b", version="1"}', values: "1x400"}
      - {series: 'pytasks_tasks_oldest_waiting_seconds{job="pytasks", instance="a"}', values: "20x400"}
      - {series: 'pytasks_task_wait_seconds_bucket{job="pytasks", instance="a", type="t", le="0.016"}', values: "0+10x400"}
      - {series: 'pytasks_task_wait_seconds_bucket{job="pytasks", instance="a", type="t", le="+Inf"}', values: "0+10x400"}
      - {series: 'pytasks_tasks_finished_total{job="pytasks", instance="a", type="t", status="SUCCESS"}', values: "0+10x400"}
      - {series: 'pytasks_tasks_finished_total{job="pytasks", instance="a", type="t", status="FAILURE"}', values: "0+1x400"}
      - {series: 'pytasks_tasks_finished_total{job="pytasks", instance="a", type="rare", status="SUCCESS"}', values: "0x400"}
      - {series: 'pytasks_tasks_finished_total{job="pytasks", instance="a", type="rare", status="FAILURE"}', values: "0x200 2x200"}
      - {series: 'pytasks_tasks_refused_total{job="pytasks", instance="a"}', values: "7x400"}
      - {series: 'pytasks_node_packs{job="pytasks", instance="a", status="failed"}', values: "0x200 1x20 0x180"}
      - {series: 'pytasks_schedules{job="pytasks", instance="a", status="active"}', values: "3x400"}
      - {series: 'pytasks_schedules{job="pytasks", instance="a", status="failing"}', values: "0x200 1x3 0x197"}
      - {series: 'pytasks_disk_free_bytes{job="pytasks", instance="a"}', values: "1e10-1e5x400"}
      - {series: 'pytasks_disk_floor_bytes{job="pytasks", instance="a"}', values: "5e8x400"}
      - {series: 'pytasks_blob_failures_total{job="pytasks", instance="a", what="fetch"}', values: "0x200 5x200"}
      - {series: 'pytasks_http_logins_total{job="pytasks", instance="a", outcome="ok"}', values: "0+50x400"}
      - {series: 'pytasks_http_logins_total{job="pytasks", instance="a", outcome="wrong"}', values: "0+1x400"}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 10m, exp_samples: []}
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 50m30s, exp_samples: []}
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 95m, exp_samples: []}

  - name: one of three nodes dies, then the others
    interval: 15s
    input_series:
      - {series: 'up{job="pytasks", instance="a"}', values: "1x40 0x40"}
      - {series: 'up{job="pytasks", instance="b"}', values: "1x20 0x60"}
      - {series: 'pytasks_cluster_members{job="pytasks", instance="a", status="failed"}', values: "0x20 1x20"}
      - {series: 'pytasks_cluster_voters{job="pytasks", instance="a"}', values: "3x40"}
      - {series: 'pytasks_cluster_voters_alive{job="pytasks", instance="a"}', values: "3x20 2x20"}
    alert_rule_test:
      - {alertname: PytasksNodeDown, eval_time: 5m30s, exp_alerts: []}
      - alertname: PytasksNodeDown
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: pytasks, instance: b}
            exp_annotations:
              summary: b does not answer Prometheus.
              description: If it will never come back, remove it with `pytasks node rm NAME`.
    promql_expr_test:
      - {expr: 'ALERTS{alertname="PytasksNodeLost", alertstate="firing"}', eval_time: 6m, exp_samples: []}
      - expr: 'ALERTS{alertname="PytasksNodeLost", alertstate="firing"}'
        eval_time: 8m
        exp_samples: [{labels: 'ALERTS{alertname="PytasksNodeLost", alertstate="firing", job="pytasks", severity="warning"}', value: 1}]
      - {expr: 'ALERTS{alertname="PytasksQuorumAtRisk", alertstate="firing"}', eval_time: 5m30s, exp_samples: []}
      - expr: 'ALERTS{alertname="PytasksQuorumAtRisk", alertstate="firing"}'
        eval_time: 7m
        exp_samples: [{labels: 'ALERTS{alertname="PytasksQuorumAtRisk", alertstate="firing", job="pytasks", severity="critical"}', value: 1}]
      - {expr: 'ALERTS{alertname="PytasksNotSeen", alertstate="firing"}', eval_time: 9m, exp_samples: []}
      - expr: 'ALERTS{alertname="PytasksNotSeen", alertstate="firing"}'
        eval_time: 13m
        exp_samples: [{labels: 'ALERTS{alertname="PytasksNotSeen", alertstate="firing", severity="critical"}', value: 1}]

  - name: a temporary node is cut off and switched off, and so is another node later
    interval: 15s
    input_series:
      - {series: 'up{job="pytasks", instance="a"}', values: "1x400"}
      - {series: 'up{job="pytasks", instance="b"}', values: "1x300 0x100"}
      - {series: 'pytasks_node_temporary{job="pytasks", instance="b"}', values: "0x300 stale"}
      - {series: 'up{job="pytasks", instance="t"}', values: "1x20 0x380"}
      - {series: 'pytasks_node_temporary{job="pytasks", instance="t"}', values: "1x20 stale"}
      - {series: 'pytasks_raft_last_contact_seconds{job="pytasks", instance="t"}', values: "0+15x20 stale"}
      - {series: 'pytasks_disk_free_bytes{job="pytasks", instance="t"}', values: "1e8x20 stale"}
      - {series: 'pytasks_disk_floor_bytes{job="pytasks", instance="t"}', values: "5e8x20 stale"}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 4m, exp_samples: []}
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 60m, exp_samples: []}
      - expr: 'ALERTS{alertstate="firing"}'
        eval_time: 80m
        exp_samples: [{labels: 'ALERTS{alertname="PytasksNodeDown", alertstate="firing", job="pytasks", instance="b", severity="warning"}', value: 1}]

  - name: the query for autoscalers in docs/operate/monitoring.md, across a change of the leader
    interval: 15s
    input_series:
      - {series: 'pytasks_resource_demand{instance="a", resource="cpus", waits_for="room"}', values: "40x16 stale"}
      - {series: 'pytasks_resource_demand{instance="b", resource="cpus", waits_for="room"}', values: "_x17 40 900 40 40"}
    promql_expr_test:
      - expr: 'ceil(min_over_time(sum(pytasks_resource_demand{resource="cpus"})[2m:15s]) / 16)'
        eval_time: 5m
        exp_samples: [{labels: '{}', value: 3}]

  - name: Prometheus finds no nodes
    interval: 15s
    input_series:
      - {series: 'up{job="other", instance="x"}', values: "1x40"}
    promql_expr_test:
      - expr: 'ALERTS{alertname="PytasksNotSeen", alertstate="firing"}'
        eval_time: 2m
        exp_samples: [{labels: 'ALERTS{alertname="PytasksNotSeen", alertstate="firing", severity="critical"}', value: 1}]

  - name: no warning for clusters that always had one or two voters; five voters can lose two
    interval: 15s
    input_series:
      - {series: 'pytasks_cluster_voters{job="one", instance="a"}', values: "1x80"}
      - {series: 'pytasks_cluster_voters_alive{job="one", instance="a"}', values: "1x80"}
      - {series: 'pytasks_cluster_voters{job="two", instance="a"}', values: "2x80"}
      - {series: 'pytasks_cluster_voters_alive{job="two", instance="a"}', values: "2x80"}
      - {series: 'pytasks_cluster_voters{job="five", instance="a"}', values: "5x80"}
      - {series: 'pytasks_cluster_voters_alive{job="five", instance="a"}', values: "5x10 4x30 3x40"}
      - {series: 'pytasks_cluster_voters{job="shrunk", instance="a"}', values: "3x10 2x70"}
      - {series: 'pytasks_cluster_voters_alive{job="shrunk", instance="a"}', values: "3x10 2x70"}
    promql_expr_test:
      - expr: 'sum by (job) (ALERTS{alertname="PytasksQuorumAtRisk", alertstate="firing"})'
        eval_time: 9m
        exp_samples: [{labels: '{job="shrunk"}', value: 1}]
      - expr: 'sum by (job) (ALERTS{alertname="PytasksQuorumAtRisk", alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{labels: '{job="shrunk"}', value: 1}, {labels: '{job="five"}', value: 1}]

  - name: a new leader within seconds, then no leader
    interval: 15s
    input_series:
      - {series: 'pytasks_raft_leader_known{job="pytasks", instance="a"}', values: "1x9 0 1x20 0x30"}
      - {series: 'pytasks_raft_leader_known{job="pytasks", instance="b"}', values: "1x9 0 1x20 0x30"}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="PytasksNoLeader", alertstate="firing"}', eval_time: 2m45s, exp_samples: []}
      - {expr: 'ALERTS{alertname="PytasksNoLeader", alertstate="firing"}', eval_time: 8m, exp_samples: []}
      - expr: 'ALERTS{alertname="PytasksNoLeader", alertstate="firing"}'
        eval_time: 9m
        exp_samples: [{labels: 'ALERTS{alertname="PytasksNoLeader", alertstate="firing", job="pytasks", severity="critical"}', value: 1}]

  - name: frequent elections, slow nodes, wrong secrets and different versions
    interval: 15s
    input_series:
      - {series: 'up{job="pytasks", instance="a"}', values: "1x400"}
      - {series: 'pytasks_raft_elections_won_total{job="pytasks", instance="a"}', values: "1x40 1+1x3 4x400"}
      - {series: 'pytasks_raft_elections_won_total{job="pytasks", instance="b"}', values: "0x40 0+1x3 3x400"}
      - {series: 'pytasks_raft_last_contact_seconds{job="pytasks", instance="cut off"}', values: "0.1x40 15+15x400"}
      - {series: 'pytasks_raft_lag_entries{job="pytasks", instance="slow"}', values: "5x40 2000x4 5x20 5000x400"}
      - {series: 'pytasks_cluster_strangers_total{job="pytasks", instance="a", what="gossip"}', values: "0x40 0+2x400"}
      - {series: 'pytasks_build_info{job="pytasks", instance="a", version="1"}', values: "1x400"}
      - {series: 'pytasks_build_info{job="pytasks", instance="b", version="2"}', values: "_x40 1x400"}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 10m, exp_samples: []}
      - expr: 'ALERTS{alertname="PytasksLeaderChangesOften", alertstate="firing"}'
        eval_time: 13m
        exp_samples: [{labels: 'ALERTS{alertname="PytasksLeaderChangesOften", alertstate="firing", job="pytasks", severity="warning"}', value: 1}]
      - {expr: 'ALERTS{alertname="PytasksNodeLags", alertstate="firing", instance="slow"}', eval_time: 12m, exp_samples: []}
      - expr: 'sum by (instance) (ALERTS{alertname="PytasksNodeLags", alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{labels: '{instance="slow"}', value: 1}, {labels: '{instance="cut off"}', value: 1}]
      - expr: 'ALERTS{alertname="PytasksStrangers", alertstate="firing"}'
        eval_time: 20m
        exp_samples: [{labels: 'ALERTS{alertname="PytasksStrangers", alertstate="firing", job="pytasks", severity="info", what="gossip"}', value: 1}]
      - {expr: 'ALERTS{alertname="PytasksVersionsDiffer", alertstate="firing"}', eval_time: 60m, exp_samples: []}
      - expr: 'ALERTS{alertname="PytasksVersionsDiffer", alertstate="firing"}'
        eval_time: 75m
        exp_samples: [{labels: 'ALERTS{alertname="PytasksVersionsDiffer", alertstate="firing", job="pytasks", severity="info"}', value: 1}]

  - name: tasks wait, fail and are refused; a pack does not start
    interval: 15s
    input_series:
      - {series: 'up{job="pytasks", instance="a"}', values: "1x400"}
      - {series: 'pytasks_tasks_oldest_waiting_seconds{job="pytasks", instance="a"}', values: "400x4 0x36 0+15x400"} # and before, for a minute
      - {series: 'pytasks_tasks_pending{job="pytasks", instance="a", waits_for="node"}', values: "0x40 3x400"}
      - {series: 'pytasks_tasks_pending{job="pytasks", instance="a", waits_for="room"}', values: "9x400"}
      - {series: 'pytasks_task_wait_seconds_bucket{job="pytasks", instance="a", type="t", le="16.384"}', values: "0x40 0+1x400"}
      - {series: 'pytasks_task_wait_seconds_bucket{job="pytasks", instance="a", type="t", le="65.536"}', values: "0x40 0+10x400"}
      - {series: 'pytasks_task_wait_seconds_bucket{job="pytasks", instance="a", type="t", le="+Inf"}', values: "0x40 0+10x400"}
      - {series: 'pytasks_tasks_finished_total{job="pytasks", instance="a", type="bad", status="SUCCESS"}', values: "0+1x40 40+1x400"}
      - {series: 'pytasks_tasks_finished_total{job="pytasks", instance="a", type="bad", status="FAILURE"}', values: "0x40 0+1x400"}
      - {series: 'pytasks_tasks_finished_total{job="pytasks", instance="b", type="bad", status="FAILURE"}', values: "3x400"} # it led before
      - {series: 'pytasks_tasks_refused_total{job="pytasks", instance="a"}', values: "0x40 0+5x400"}
      - {series: 'pytasks_node_packs{job="pytasks", instance="a", status="failed"}', values: "0x40 1x400"}
      - {series: 'pytasks_schedules{job="pytasks", instance="a", status="failing"}', values: "0x40 1x400"}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 10m, exp_samples: []}
      - {expr: 'ALERTS{alertname="PytasksTasksWait", alertstate="firing"}', eval_time: 16m, exp_samples: []}
      - expr: 'ALERTS{alertname="PytasksTasksWait", alertstate="firing"}'
        eval_time: 18m
        exp_samples: [{labels: 'ALERTS{alertname="PytasksTasksWait", alertstate="firing", job="pytasks", severity="warning"}', value: 1}]
      - {expr: 'ALERTS{alertname="PytasksTasksNeedNode", alertstate="firing"}', eval_time: 19m, exp_samples: []}
      - expr: 'ALERTS{alertname="PytasksTasksNeedNode", alertstate="firing"}'
        eval_time: 22m
        exp_samples: [{labels: 'ALERTS{alertname="PytasksTasksNeedNode", alertstate="firing", job="pytasks", severity="warning"}', value: 1}]
      - {expr: 'ALERTS{alertname="PytasksQueueSlow", alertstate="firing"}', eval_time: 18m, exp_samples: []}
      - expr: 'ALERTS{alertname="PytasksQueueSlow", alertstate="firing"}'
        eval_time: 25m
        exp_samples: [{labels: 'ALERTS{alertname="PytasksQueueSlow", alertstate="firing", job="pytasks", severity="warning"}', value: 1}]
      - expr: 'ALERTS{alertname="PytasksTasksRefused", alertstate="firing"}'
        eval_time: 13m
        exp_samples: [{labels: 'ALERTS{alertname="PytasksTasksRefused", alertstate="firing", job="pytasks", severity="critical"}', value: 1}]
      - {expr: 'ALERTS{alertname="PytasksSchedulesFail", alertstate="firing"}', eval_time: 10m30s, exp_samples: []}
      - expr: 'ALERTS{alertname="PytasksSchedulesFail", alertstate="firing"}'
        eval_time: 13m
        exp_samples: [{labels: 'ALERTS{alertname="PytasksSchedulesFail", alertstate="firing", job="pytasks", severity="warning"}', value: 1}]
      - {expr: 'ALERTS{alertname="PytasksPackNotReady", alertstate="firing"}', eval_time: 19m, exp_samples: []}
      - expr: 'ALERTS{alertname="PytasksPackNotReady", alertstate="firing"}'
        eval_time: 22m
        exp_samples: [{labels: 'ALERTS{alertname="PytasksPackNotReady", alertstate="firing", instance="a", job="pytasks", severity="warning", status="failed"}', value: 1}]
    alert_rule_test:
      - {alertname: PytasksTasksFail, eval_time: 12m, exp_alerts: []}
      - alertname: PytasksTasksFail
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, job: pytasks, type: bad}
            exp_annotations:
              summary: 50% of the tasks of bad fail.
              description: "List them with `pytasks task ls --status FAILURE --type bad`."

  - name: all tasks of a type fail between two scrapes
    interval: 15s
    input_series:
      - {series: 'up{job="pytasks", instance="a"}', values: "1x200"}
      - {series: 'pytasks_tasks_finished_total{job="pytasks", instance="a", type="installed", status="FAILURE"}', values: "0x59 200x140"}
      - {series: 'pytasks_tasks_finished_total{job="pytasks", instance="a", type="script", status="FAILURE"}', values: "_x60 200x140"}
      - {series: 'pytasks_tasks_finished_total{job="pytasks", instance="a", type="good script", status="FAILURE"}', values: "_x60 10x140"}
      - {series: 'pytasks_tasks_finished_total{job="pytasks", instance="a", type="good script", status="SUCCESS"}', values: "_x60 190x140"}
      # Old failures: Prometheus sees b for the first time, and c again after a while.
      - {series: 'up{job="pytasks", instance="b"}', values: "_x60 1x140"}
      - {series: 'pytasks_tasks_finished_total{job="pytasks", instance="b", type="old", status="FAILURE"}', values: "_x60 200x140"}
      - {series: 'up{job="pytasks", instance="c"}', values: "1x9 0x49 1x140"}
      - {series: 'pytasks_tasks_finished_total{job="pytasks", instance="c", type="old", status="FAILURE"}', values: "200x9 stale _x49 200x140"}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="PytasksTasksFail"}', eval_time: 14m, exp_samples: []}
      - expr: 'sum by (type) (ALERTS{alertname="PytasksTasksFail", alertstate="firing"})'
        eval_time: 21m
        exp_samples: [{labels: '{type="installed"}', value: 1}, {labels: '{type="script"}', value: 1}]
      - {expr: 'ALERTS{alertname="PytasksTasksFail"}', eval_time: 26m, exp_samples: []}

  - name: one node is sick for a moment; another stays sick, with changing errors, and recovers
    interval: 15s
    input_series:
      - {series: 'pytasks_node_sick_types{job="pytasks", instance="a", node="n1"}', values: "0x7 1 1 0x40"}
      - {series: 'pytasks_node_sick_info{job="pytasks", instance="a", node="n1", type="t", error="OSError"}', values: "_x8 1 1 stale"}
      - {series: 'pytasks_node_sick_types{job="pytasks", instance="a", node="n2"}', values: "0x7 1x11 0x30"}
      - {series: 'pytasks_node_sick_info{job="pytasks", instance="a", node="n2", type="t", error="timeout"}', values: "_x8 1 1 1 stale"}
      - {series: 'pytasks_node_sick_info{job="pytasks", instance="a", node="n2", type="t", error="ConnectionError"}', values: "_x11 1x8 stale"}
    alert_rule_test:
      - {alertname: PytasksNodeSick, eval_time: 2m15s, exp_alerts: []}
      - alertname: PytasksNodeSick
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: pytasks, node: n2, type: t, error: ConnectionError}
            exp_annotations:
              summary: "n2 fails tasks of t that other nodes finish: ConnectionError."
              description: It gets only probes of this type until one succeeds. `pytasks cluster status` says more.
      - {alertname: PytasksNodeSick, eval_time: 5m, exp_alerts: []}

  - name: disks fill up, blobs cannot be exchanged, and passwords are guessed
    interval: 15s
    input_series:
      - {series: 'up{job="pytasks", instance="a"}', values: "1x400"}
      - {series: 'pytasks_disk_free_bytes{job="pytasks", instance="full"}', values: "2e9x40 4e8x400"}
      - {series: 'pytasks_disk_floor_bytes{job="pytasks", instance="full"}', values: "5e8x400"}
      - {series: 'pytasks_disk_free_bytes{job="pytasks", instance="near"}', values: "2e9x40 9e8x400"}
      - {series: 'pytasks_disk_floor_bytes{job="pytasks", instance="near"}', values: "5e8x400"}
      - {series: 'pytasks_disk_free_bytes{job="pytasks", instance="fills"}', values: "1e10x40 1e10-1e7x400"} # 2.4 GB an hour
      - {series: 'pytasks_disk_floor_bytes{job="pytasks", instance="fills"}', values: "5e8x400"}
      - {series: 'pytasks_disk_free_bytes{job="pytasks", instance="any"}', values: "0x400"} # with --min-free-disk 0
      - {series: 'pytasks_disk_floor_bytes{job="pytasks", instance="any"}', values: "0x400"}
      - {series: 'pytasks_blob_failures_total{job="pytasks", instance="a", what="fetch"}', values: "0x40 0+1x400"}
      - {series: 'pytasks_backup_failures_total{job="pytasks", instance="a"}', values: "0+1x600"}
      - {series: 'pytasks_backup_last_success_timestamp_seconds{job="pytasks", instance="a"}', values: "0x600"}
      - {series: 'pytasks_backup_failures_total{job="pytasks", instance="b"}', values: "0+1x600"}
      - {series: 'pytasks_backup_last_success_timestamp_seconds{job="pytasks", instance="b"}', values: "0+15x600"} # it works in the end
      - {series: 'pytasks_http_logins_total{job="pytasks", instance="a", outcome="wrong"}', values: "0x40 0+2x400"}
      - {series: 'pytasks_http_logins_total{job="pytasks", instance="a", outcome="throttled"}', values: "0x40 0+2x400"}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 10m, exp_samples: []}
      - expr: 'ALERTS{alertname="PytasksDiskShort", alertstate="firing"}'
        eval_time: 12m
        exp_samples: [{labels: 'ALERTS{alertname="PytasksDiskShort", alertstate="firing", instance="full", job="pytasks", severity="critical"}', value: 1}]
      - {expr: 'ALERTS{alertname="PytasksDiskFillsUp", alertstate="firing"}', eval_time: 20m, exp_samples: []}
      - expr: 'sum by (instance) (ALERTS{alertname="PytasksDiskFillsUp", alertstate="firing"})'
        eval_time: 90m
        exp_samples: [{labels: '{instance="full"}', value: 1}, {labels: '{instance="near"}', value: 1}, {labels: '{instance="fills"}', value: 1}]
      - {expr: 'ALERTS{alertname="PytasksBlobsFail", alertstate="firing"}', eval_time: 12m, exp_samples: []}
      - expr: 'ALERTS{alertname="PytasksBlobsFail", alertstate="firing"}'
        eval_time: 25m
        exp_samples: [{labels: 'ALERTS{alertname="PytasksBlobsFail", alertstate="firing", instance="a", job="pytasks", severity="warning", what="fetch"}', value: 1}]
      - {expr: 'ALERTS{alertname="PytasksBackupsFail", alertstate="firing"}', eval_time: 2h, exp_samples: []}
      - expr: 'ALERTS{alertname="PytasksBackupsFail", alertstate="firing"}'
        eval_time: 2h10m
        exp_samples: [{labels: 'ALERTS{alertname="PytasksBackupsFail", alertstate="firing", instance="a", job="pytasks", severity="warning"}', value: 1}]
      - {expr: 'ALERTS{alertname="PytasksLogInsGuessed", alertstate="firing"}', eval_time: 14m, exp_samples: []}
      - expr: 'ALERTS{alertname="PytasksLogInsGuessed", alertstate="firing"}'
        eval_time: 25m
        exp_samples: [{labels: 'ALERTS{alertname="PytasksLogInsGuessed", alertstate="firing", instance="a", job="pytasks", severity="warning"}', value: 1}]
