# promtool test rules taskmesh.test.yml; npm test runs this if promtool is installed.
rule_files:
  - taskmesh.rules.yml

evaluation_interval: 1m

tests:
  - name: no node has had a leader for a minute
    interval: 1m
    input_series:
      - { series: 'taskmesh_raft_has_leader{job="a", instance="n1"}', values: "1 0 0 0 0" }
      - { series: 'taskmesh_raft_has_leader{job="a", instance="n2"}', values: "1 0 0 0 1" }
      # One node is isolated, and the others continue.
      - { series: 'taskmesh_raft_has_leader{job="b", instance="n1"}', values: "0 0 0 0 0" }
      - { series: 'taskmesh_raft_has_leader{job="b", instance="n2"}', values: "1 1 1 1 1" }
    alert_rule_test:
      - { eval_time: 1m, alertname: TaskmeshNoLeader, exp_alerts: [] }
      - eval_time: 3m
        alertname: TaskmeshNoLeader
        exp_alerts:
          - exp_labels: { job: a, severity: critical }
            exp_annotations:
              summary: The mesh has had no leader for a minute
              description: No tasks can be submitted or started. Check that a majority of the voters are running and can reach each other.
      - { eval_time: 4m, alertname: TaskmeshNoLeader, exp_alerts: [] }

  - name: a disk hangs, and then nothing commits
    interval: 1m
    input_series:
      - { series: 'taskmesh_unfit{job="a", node="n2", part="disk"}', values: "1x6" }
      - { series: 'taskmesh_unfit{job="a", part="commit"}', values: "_x4 1 1 1" }
    promql_expr_test:
      - expr: 'count by (alertname, node) (ALERTS{alertname=~".*(Unfit|Commits)", alertstate="firing"})'
        eval_time: 3m
        exp_samples: [{ labels: '{alertname="TaskmeshMachineUnfit", node="n2"}', value: 1 }]
      - expr: 'count by (severity) (ALERTS{alertname="TaskmeshNothingCommits", alertstate="firing"})'
        eval_time: 6m
        exp_samples: [{ labels: '{severity="critical"}', value: 1 }]

  - name: no node reaches Redis, not just one
    interval: 1m
    input_series:
      - { series: 'taskmesh_redis_connected{job="a", instance="n1"}', values: "0x3" }
      - { series: 'taskmesh_redis_connected{job="a", instance="n2"}', values: "0x3" }
      - { series: 'taskmesh_redis_connected{job="b", instance="n1"}', values: "0x3" }
      - { series: 'taskmesh_redis_connected{job="b", instance="n2"}', values: "1x3" }
    promql_expr_test:
      - expr: 'count by (job, severity) (ALERTS{alertname="TaskmeshRedisUnreachable", alertstate="firing"})'
        eval_time: 2m
        exp_samples: [{ labels: '{job="a", severity="critical"}', value: 1 }]

  - name: three machines lose their fault tolerance, and one machine never had it
    interval: 1m
    input_series:
      - { series: 'taskmesh_survives_machine_loss{job="a"}', values: "1 0x7" }
      - { series: 'taskmesh_machines{job="a"}', values: "3x8" }
      - { series: 'taskmesh_survives_machine_loss{job="b"}', values: "0x8" }
      - { series: 'taskmesh_machines{job="b"}', values: "1x8" }
    promql_expr_test:
      - expr: 'count by (job) (ALERTS{alertname="TaskmeshNotFaultTolerant", alertstate="firing"})'
        eval_time: 4m
        exp_samples: []
      - expr: 'count by (job) (ALERTS{alertname="TaskmeshNotFaultTolerant", alertstate="firing"})'
        eval_time: 7m
        exp_samples: [{ labels: '{job="a"}', value: 1 }]

  - name: a replica is not in sync, and one gateway cannot reach a replica that is
    interval: 1m
    input_series:
      - { series: 'taskmesh_redis_replicas{job="a", instance="g1"}', values: "2x8" }
      - { series: 'taskmesh_redis_replicas_in_sync{job="a", instance="g1"}', values: "1x8" }
      - { series: 'taskmesh_redis_replicas{job="b", instance="g1"}', values: "2x8" }
      - { series: 'taskmesh_redis_replicas_in_sync{job="b", instance="g1"}', values: "1x8" }
      - { series: 'taskmesh_redis_replicas{job="b", instance="g2"}', values: "2x8" }
      - { series: 'taskmesh_redis_replicas_in_sync{job="b", instance="g2"}', values: "2x8" }
    promql_expr_test:
      - expr: 'count by (job) (ALERTS{alertname="TaskmeshRedisReplicaMissing", alertstate="firing"})'
        eval_time: 7m
        exp_samples: [{ labels: '{job="a"}', value: 1 }]

  - name: a voter is missing
    interval: 1m
    input_series:
      - { series: 'taskmesh_raft_voters{job="a", instance="n1"}', values: "3x5" }
      - { series: 'taskmesh_raft_voters_active{job="a", instance="n1"}', values: "3 2 2 2 3" }
    alert_rule_test:
      - { eval_time: 1m, alertname: TaskmeshVoterMissing, exp_alerts: [] }
      - eval_time: 3m
        alertname: TaskmeshVoterMissing
        exp_alerts:
          - exp_labels: { job: a, severity: warning }
            exp_annotations:
              summary: The leader cannot reach 1 of the voters
              description: Fault tolerance is reduced until the voter returns or is replaced. GET /cluster shows which one is missing.
      - { eval_time: 4m, alertname: TaskmeshVoterMissing, exp_alerts: [] }

  - name: leadership changes four times in 15 minutes, not three times
    interval: 1m
    input_series:
      - { series: 'taskmesh_raft_leader_changes_total{job="a"}', values: "1x15 2 3 4 5x15" }
      - { series: 'taskmesh_raft_leader_changes_total{job="b"}', values: "1x15 2 2 3 3x15" }
    alert_rule_test:
      - { eval_time: 17m, alertname: TaskmeshLeaderChanges, exp_alerts: [] }
      - eval_time: 19m
        alertname: TaskmeshLeaderChanges
        exp_alerts:
          - exp_labels: { job: a, severity: warning }
            exp_annotations:
              summary: Leadership has changed 4 times in 15 minutes
              description: Look for slow disks (fsync), slow links (round trip) and event loops that stall.

  - name: a disk sync takes a second
    interval: 1m
    input_series:
      - {
          series: 'taskmesh_raft_fsync_seconds_bucket{job="a", instance="n1", le="0.512"}',
          values: "0+1x10",
        }
      - {
          series: 'taskmesh_raft_fsync_seconds_bucket{job="a", instance="n1", le="1.024"}',
          values: "0+100x10",
        }
      - {
          series: 'taskmesh_raft_fsync_seconds_bucket{job="a", instance="n1", le="+Inf"}',
          values: "0+100x10",
        }
      - {
          series: 'taskmesh_raft_fsync_seconds_bucket{job="a", instance="n2", le="0.001"}',
          values: "0+100x10",
        }
      - {
          series: 'taskmesh_raft_fsync_seconds_bucket{job="a", instance="n2", le="+Inf"}',
          values: "0+100x10",
        }
    promql_expr_test:
      - expr: 'count by (instance) (ALERTS{alertname="TaskmeshSlowDisk", alertstate="firing"})'
        eval_time: 8m
        exp_samples: [{ labels: '{instance="n1"}', value: 1 }]

  - name: a peer has a slow round trip
    interval: 1m
    input_series:
      - {
          series: 'taskmesh_peer_round_trip_seconds_bucket{job="a", instance="n1", peer="n2", le="0.1024"}',
          values: "0+1x10",
        }
      - {
          series: 'taskmesh_peer_round_trip_seconds_bucket{job="a", instance="n1", peer="n2", le="0.2048"}',
          values: "0+60x10",
        }
      - {
          series: 'taskmesh_peer_round_trip_seconds_bucket{job="a", instance="n1", peer="n2", le="+Inf"}',
          values: "0+60x10",
        }
      - {
          series: 'taskmesh_peer_round_trip_seconds_bucket{job="a", instance="n1", peer="n3", le="0.0008"}',
          values: "0+60x10",
        }
      - {
          series: 'taskmesh_peer_round_trip_seconds_bucket{job="a", instance="n1", peer="n3", le="+Inf"}',
          values: "0+60x10",
        }
    promql_expr_test:
      - expr: 'count by (peer) (ALERTS{alertname="TaskmeshSlowPeer", alertstate="firing"})'
        eval_time: 8m
        exp_samples: [{ labels: '{peer="n2"}', value: 1 }]

  - name: Redis is behind the log or disconnected
    interval: 1m
    input_series:
      - {
          series: 'taskmesh_redis_lag_entries{job="a", instance="n1"}',
          values: "0 5000 5000 5000 0",
        }
      - { series: 'taskmesh_redis_connected{job="a", instance="n1"}', values: "1x5" }
      - { series: 'taskmesh_redis_lag_entries{job="b", instance="n1"}', values: "0 40 40 40 0" }
      - { series: 'taskmesh_redis_connected{job="b", instance="n1"}', values: "1x5" }
      - { series: 'taskmesh_redis_connected{job="c", instance="n1"}', values: "1 0 0 0 1" }
    promql_expr_test:
      - expr: 'count by (job) (ALERTS{alertname="TaskmeshRedisBehind", alertstate="firing"})'
        eval_time: 3m
        exp_samples:
          - { labels: '{job="a"}', value: 1 }
          - { labels: '{job="c"}', value: 1 }
      - expr: 'count by (job) (ALERTS{alertname="TaskmeshRedisBehind", alertstate="firing"})'
        eval_time: 4m
        exp_samples: []

  - name: a task has waited too long, and a task type has no handler
    interval: 1m
    input_series:
      - { series: 'taskmesh_oldest_waiting_seconds{job="a", queue="mail"}', values: "0+60x10" }
      - { series: 'taskmesh_oldest_waiting_seconds{job="a", queue="default"}', values: "2x10" }
      - { series: 'taskmesh_unhandled_types{job="a", queue="mail"}', values: "0x6 1x4" }
      - { series: 'taskmesh_unhandled_types{job="a", queue="default"}', values: "0x10" }
    alert_rule_test:
      - { eval_time: 5m, alertname: TaskmeshTasksWait, exp_alerts: [] }
      - eval_time: 7m
        alertname: TaskmeshTasksWait
        exp_alerts:
          - exp_labels: { job: a, queue: mail, severity: warning }
            exp_annotations:
              summary: A task of queue mail has waited for 7m 0s
              description: GET /tasks/{id}/why shows the cause. If all slots are in use, add workers or raise their concurrency.
      - { eval_time: 6m, alertname: TaskmeshTypeUnhandled, exp_alerts: [] }
      - eval_time: 9m
        alertname: TaskmeshTypeUnhandled
        exp_alerts:
          - exp_labels: { job: a, queue: mail, severity: warning }
            exp_annotations:
              summary: Queue mail has tasks of a type that no node handles
              description: These tasks wait until a worker or node that handles the type starts.

  - name: dead letters grow on any node
    interval: 1m
    input_series:
      - {
          series: 'taskmesh_tasks_dead_total{job="a", instance="n1", queue="mail", type="send"}',
          values: "0x21 1 2 3 3x20",
        }
      - {
          series: 'taskmesh_tasks_dead_total{job="a", instance="n2", queue="mail", type="send"}',
          values: "0x45",
        }
      - {
          series: 'taskmesh_tasks_dead_total{job="a", instance="n1", queue="default", type="send"}',
          values: "7x45",
        }
    promql_expr_test:
      - expr: 'count by (queue) (ALERTS{alertname="TaskmeshDeadLettersGrow", alertstate="firing"})'
        eval_time: 28m
        exp_samples: [{ labels: '{queue="mail"}', value: 1 }]
      - expr: 'count by (queue) (ALERTS{alertname="TaskmeshDeadLettersGrow", alertstate="firing"})'
        eval_time: 44m
        exp_samples: []

  - name: a disk that loses 10% of its free space in ten minutes will be full within 4 hours
    interval: 1m
    input_series:
      - { series: 'taskmesh_data_free_bytes{job="a", instance="n1"}', values: "100000-1000x30" }
      - { series: 'taskmesh_data_free_bytes{job="a", instance="n2"}', values: "100000-100x30" }
    promql_expr_test:
      - expr: 'count by (instance) (ALERTS{alertname="TaskmeshDiskFull", alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{instance="n1"}', value: 1 }]

  - name: a certificate expires within two weeks
    interval: 1m
    input_series:
      - {
          series: 'taskmesh_certificate_remaining_seconds{job="a", instance="n1"}',
          values: "1209900-60x180",
        }
      - {
          series: 'taskmesh_certificate_remaining_seconds{job="a", instance="n2"}',
          values: "7776000-60x180",
        }
    promql_expr_test:
      - expr: 'count by (instance) (ALERTS{alertname="TaskmeshCertificateExpires", alertstate="firing"})'
        eval_time: 2h
        exp_samples: [{ labels: '{instance="n1"}', value: 1 }]

  - name: the event loop stalls repeatedly, not just once
    interval: 1m
    input_series:
      - {
          series: 'taskmesh_event_loop_stalls_total{job="a", instance="n1"}',
          values: "0x5 1 2 3 4 4x10",
        }
      - { series: 'taskmesh_event_loop_stalls_total{job="a", instance="n2"}', values: "0x5 1x14" }
    promql_expr_test:
      - expr: 'count by (instance) (ALERTS{alertname="TaskmeshEventLoopStalls", alertstate="firing"})'
        eval_time: 12m
        exp_samples: [{ labels: '{instance="n1"}', value: 1 }]

  - name: a dead letter counts even if Prometheus never saw its counter at 0
    interval: 1m
    input_series:
      - series: 'taskmesh_tasks_dead_total{job="a", instance="n1", queue="new"}'
        values: "_x40 1x30"
      - series: 'taskmesh_tasks_dead_total{job="a", instance="n2", queue="restarted"}'
        values: "1x70"
      - series: 'process_start_time_seconds{job="a", instance="n2"}'
        values: "0x39 2400x30"
      - series: 'taskmesh_tasks_dead_total{job="a", instance="n3", queue="missed-scrapes"}'
        values: "1x20 stale _x15 1x35"
    promql_expr_test:
      - expr: 'count by (queue) (ALERTS{alertname="TaskmeshDeadLettersGrow", alertstate="firing"})'
        eval_time: 47m
        exp_samples:
          - { labels: '{queue="new"}', value: 1 }
          - { labels: '{queue="restarted"}', value: 1 }
      - expr: 'ALERTS{alertname="TaskmeshDeadLettersGrow"}'
        eval_time: 57m
        exp_samples: []

  - name: one mesh is down, and another has lost one node
    interval: 1m
    input_series:
      - { series: 'taskmesh_node_info{job="a", instance="n1"}', values: "1 stale" }
      - { series: 'taskmesh_node_info{job="b", instance="n1"}', values: "1 stale" }
      - { series: 'taskmesh_node_info{job="b", instance="n2"}', values: "1x5" }
    promql_expr_test:
      - expr: 'count by (job) (ALERTS{alertname="TaskmeshDown", alertstate="firing"})'
        eval_time: 3m
        exp_samples: [{ labels: '{job="a"}', value: 1 }]

  - name: the gateway is down, and no node was ever discovered
    interval: 1m
    input_series:
      - { series: 'up{job="taskmesh-gateway"}', values: "0x5" }
      - { series: 'up{job="unrelated"}', values: "0x5" }
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="TaskmeshDown"}', value: 1 }
          - { labels: '{alertname="TaskmeshTargetDown"}', value: 1 }

  - name: Redis rejects writes, constantly or on and off, but not just once
    interval: 10s
    input_series:
      - { series: 'taskmesh_redis_write_failing{job="a"}', values: "0 1x12" }
      - { series: 'taskmesh_redis_write_failing{job="b"}', values: "0 1 0 1 0 1 0 1 0 1 0 1 0" }
      - { series: 'taskmesh_redis_write_failing{job="c"}', values: "0x5 1 0x6" }
    promql_expr_test:
      - expr: 'count by (job) (ALERTS{alertname="TaskmeshRedisRejectsWrites", alertstate="firing"})'
        eval_time: 2m
        exp_samples:
          - { labels: '{job="a"}', value: 1 }
          - { labels: '{job="b"}', value: 1 }

  - name: a worker stays stuck, and another recovers
    interval: 10s
    input_series:
      - { series: 'taskmesh_workers_stuck{job="a"}', values: "0 1x12" }
      - { series: 'taskmesh_workers_stuck{job="b"}', values: "0x9 1 1 1 0" }
    promql_expr_test:
      - expr: 'count by (job) (ALERTS{alertname="TaskmeshWorkerStuck", alertstate="firing"})'
        eval_time: 2m
        exp_samples: [{ labels: '{job="a"}', value: 1 }]

  - name: an outbox lags, has rejected rows or cannot be read, and a healthy one only has a backlog
    interval: 1m
    input_series:
      - { series: 'taskmesh_outbox_lag_seconds{job="a", instance="r1"}', values: "0+60x5" }
      - { series: 'taskmesh_outbox_lag_seconds{job="a", instance="r2"}', values: "0+60x5" }
      - { series: 'taskmesh_outbox_rows{job="b", status="rejected"}', values: "0 2x5" }
      - { series: 'taskmesh_outbox_database_up{job="c", instance="r1"}', values: "1 0x5" }
      - { series: 'taskmesh_outbox_lag_seconds{job="d"}', values: "0 5 90 5 0 0" }
      - { series: 'taskmesh_outbox_rows{job="d", status="ready"}', values: "900x5" }
      - { series: 'taskmesh_outbox_database_up{job="d"}', values: "1 1 1 0 1 1" }
    promql_expr_test:
      - expr: 'count by (alertname, job) (ALERTS{alertname=~"TaskmeshOutbox.*", alertstate="firing"})'
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="TaskmeshOutboxLag", job="a"}', value: 1 }
          - { labels: '{alertname="TaskmeshOutboxRejected", job="b"}', value: 1 }
          - { labels: '{alertname="TaskmeshOutboxUnreadable", job="c"}', value: 1 }
