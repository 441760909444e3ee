# Alerting rules. docs/reference/metrics.md explains the metrics.
# To test the rules, run: promtool test rules taskmesh.test.yml
groups:
  - name: taskmesh
    rules:
      # The first part names the mesh if there are several. absent() covers a mesh that was never scraped.
      - alert: TaskmeshDown
        expr: >-
          (group by (job) (last_over_time(taskmesh_node_info[1d])) unless on (job) taskmesh_node_info)
          or on () absent(taskmesh_node_info)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: No node of the mesh can be scraped
          description: The mesh is down, or Prometheus cannot discover or reach it. Check GET /health and the Targets page of Prometheus.

      - alert: TaskmeshTargetDown
        expr: up{job=~".*taskmesh.*"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: The node or gateway is down or unreachable. The Targets page of Prometheus shows the error.

      # The range keeps the alert active when a nearly full Redis accepts an occasional write.
      - alert: TaskmeshRedisRejectsWrites
        expr: max by (job) (max_over_time(taskmesh_redis_write_failing[30s])) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Redis is connected, but writes to it fail
          description: Redis may be full, read-only, short of replicas, unable to save or being rebuilt. GET /health shows the cause.

      - alert: TaskmeshNoLeader
        expr: max by (job) (taskmesh_raft_has_leader) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The mesh has had no leader for a minute
          description: No tasks can be submitted or started. Check that a majority of the voters are running and can reach each other.

      - alert: TaskmeshNothingCommits
        expr: max by (job) (taskmesh_unfit{part="commit"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The mesh has a leader, but no majority can write to its disks
          description: No tasks can be submitted or finished. GET /health names the machines.

      - alert: TaskmeshRedisUnreachable
        expr: max by (job) (taskmesh_redis_connected) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: No node can reach Redis
          description: BullMQ and Celery have stopped, and so have reads and the backlog. GET /health shows the cause.

      - alert: TaskmeshMachineUnfit
        expr: max by (job, node, part) (taskmesh_unfit{part!="commit"}) == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The machine of {{ $labels.node }} is unfit: {{ $labels.part }}"
          description: GET /health shows the cause.

      # A mesh on one machine never survives its loss.
      - alert: TaskmeshNotFaultTolerant
        expr: min by (job) (taskmesh_survives_machine_loss and taskmesh_machines > 1) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The mesh would not survive the loss of a machine
          description: Do not restart another machine. taskmesh status shows the cause.

      - alert: TaskmeshRedisReplicaMissing
        expr: min by (job) (taskmesh_redis_replicas - taskmesh_redis_replicas_in_sync) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} of the Redis replicas are down or not in sync"
          description: Such a replica cannot take over from the primary. taskmesh status shows the cause.

      - alert: TaskmeshVoterMissing
        expr: max by (job) (taskmesh_raft_voters - taskmesh_raft_voters_active) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The leader cannot reach {{ $value }} of the voters"
          description: Fault tolerance is reduced until the voter returns or is replaced. GET /cluster shows which one is missing.

      - alert: TaskmeshLeaderChanges
        expr: max by (job) (increase(taskmesh_raft_leader_changes_total[15m])) > 3
        labels: { severity: warning }
        annotations:
          summary: Leadership has changed 4 times in 15 minutes
          description: Look for slow disks (fsync), slow links (round trip) and event loops that stall.

      - alert: TaskmeshSlowDisk
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(taskmesh_raft_fsync_seconds_bucket[5m]))) > 0.5
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} for a sync"
          description: Every acknowledgement waits for the disks of a majority.

      - alert: TaskmeshSlowPeer
        expr: histogram_quantile(0.99, sum by (job, instance, peer, le) (rate(taskmesh_peer_round_trip_seconds_bucket[5m]))) > 0.15
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "A round trip from {{ $labels.instance }} to {{ $labels.peer }} takes {{ $value | humanizeDuration }}"
          description: An election starts if the leader is silent for raft.electionTicks × raft.tickMs.

      - alert: TaskmeshRedisBehind
        expr: max by (job) (taskmesh_redis_lag_entries) > 1000 or min by (job) (taskmesh_redis_connected) == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Redis is behind the log, or a node is disconnected from it
          description: Reads may be stale, and BullMQ and Celery may be slow. GET /health shows the cause.

      - alert: TaskmeshTasksWait
        expr: max by (job, queue) (taskmesh_oldest_waiting_seconds) > 300
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A task of queue {{ $labels.queue }} has waited for {{ $value | humanizeDuration }}"
          description: GET /tasks/{id}/why shows the cause. If all slots are in use, add workers or raise their concurrency.

      - alert: TaskmeshTypeUnhandled
        expr: max by (job, queue) (taskmesh_unhandled_types) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Queue {{ $labels.queue }} has tasks of a type that no node handles"
          description: These tasks wait until a worker or node that handles the type starts.

      - alert: TaskmeshWorkerStuck
        expr: max by (job) (taskmesh_workers_stuck) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A worker has been unable to start tasks for a minute
          description: A handler is blocking it. GET /health names the worker and its running tasks. Restart the worker if it does not recover.

      # increase() misses a counter whose first sample is above 0. The other parts cover a new series and a restarted node.
      - alert: TaskmeshDeadLettersGrow
        expr: >-
          sum by (job, queue) (
            increase(taskmesh_tasks_dead_total[15m]) > 0
            or (max_over_time(taskmesh_tasks_dead_total[15m]) unless last_over_time(taskmesh_tasks_dead_total[30m] offset 15m))
            or (taskmesh_tasks_dead_total and on (job, instance) (time() - process_start_time_seconds < 15 * 60))
          ) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Tasks of queue {{ $labels.queue }} are failing permanently"
          description: taskmesh attention groups them by cause. Resolve the stopped ones, and retry others with taskmesh dead-letters retry.

      - alert: TaskmeshOutboxLag
        expr: max by (job) (taskmesh_outbox_lag_seconds) > 60
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "An outbox row has waited {{ $value | humanizeDuration }} to become a task"
          description: The relay's log shows whether it can reach the mesh. Rows of taskmesh_outbox with the status waiting have the reason in their error column.

      - alert: TaskmeshOutboxRejected
        expr: max by (job) (taskmesh_outbox_rows{status="rejected"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The outbox has {{ $value }} rejected rows"
          description: Read their error column in taskmesh_outbox. Correct them and set their status to ready, or delete them.

      - alert: TaskmeshOutboxUnreadable
        expr: taskmesh_outbox_database_up == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot read the outbox"
          description: PostgreSQL is unreachable, or the table or a privilege is missing. The relay's log shows the error.

      - alert: TaskmeshDiskFull
        expr: predict_linear(taskmesh_data_free_bytes[1h], 4 * 3600) < 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within 4 hours"
          description: A node whose disk is full stops. taskmesh_raft_log_bytes and _snapshot_bytes show how much space the mesh uses.

      - alert: TaskmeshCertificateExpires
        expr: taskmesh_certificate_remaining_seconds < 14 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: New connections fail once it expires. Run taskmesh certs renew; the certificate is reloaded without a restart.

      - alert: TaskmeshEventLoopStalls
        expr: increase(taskmesh_event_loop_stalls_total[15m]) > 2
        labels: { severity: warning }
        annotations:
          summary: "The event loop of {{ $labels.instance }} stalls repeatedly"
          description: Counts event loop stalls over 600 ms by default. Check the machine for CPU or memory pressure.
