# Prometheus alert rules. Use one scrape job for each cluster, with `tidegate` in its name.
# Only the leader reports pipelines. `max_over_time(...[1m])` bridges a failover, which would otherwise restart `for`.
groups:
  - name: tidegate
    rules:
      - alert: TidegateNodeDown
        expr: up{job=~".*tidegate.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          description: Check the process, its certificate and the scrape token.

      - alert: TidegateNotScraped
        expr: absent(up{job=~".*tidegate.*"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus has no Tidegate targets."
          description: Check service discovery. No other alert can fire.

      - alert: TidegateNoLeader
        expr: count by (job) (up{job=~".*tidegate.*"}) unless on (job) tidegate_raft_is_leader == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No scraped node of {{ $labels.job }} is the leader."
          description: The cluster is down, or its leader is not scraped. No pipeline alert can fire.

      - alert: TidegateScrapeIncomplete
        expr: min by (job) (min_over_time(tidegate_scrape_complete[1m])) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The leader cannot read every table and pipeline, so their alerts may not fire."
          description: The console shows which one is unreadable. Otherwise the lake is slow.

      - alert: TidegateNoQuorum
        expr: tidegate_raft_has_quorum == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a Raft quorum."
          description: Start or reconnect a majority of the metadata nodes. Nothing commits without them.

      - alert: TidegateLakeUnreachable
        expr: tidegate_lake_reachable == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot list the lake."
          description: Check the mount or the store credentials. The node's log has the cause.

      - alert: TidegateMemberDead
        expr: max by (job, node, address) (tidegate_node_up) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The leader gets no heartbeats from {{ $labels.address }}."
          description: Restart the node, or run `tidegate cluster remove {{ $labels.node }}`.

      # Nobody can call a dead node, which has its own alert.
      - alert: TidegateLinkBroken
        expr: >-
          tidegate_link_up == 0
          unless on (job, peer) label_replace(tidegate_node_up == 0, "peer", "$1", "address", "(.*)")
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot call {{ $labels.peer }}."
          description: Run `tidegate cluster status` for the error. Check DNS, firewall rules and certificates.

      - alert: TidegateLinkSlow
        expr: max by (job, address) (tidegate_cluster_warning{code="SLOW_LINK"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Round trips from {{ $labels.address }} come close to cluster.heartbeat."
          description: Run `tidegate cluster status` for the settings to use.

      - alert: TidegateClockSkew
        expr: max by (job, address) (tidegate_cluster_warning{code="CLOCK_SKEW"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.address }} differs from those of the other nodes."
          description: Synchronize the clocks. Commit times and retention depend on them.

      - alert: TidegateCertificateInvalid
        expr: max by (job, address) (tidegate_cluster_warning{code="CERTIFICATE_INVALID"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ $labels.address }} is invalid, so new connections fail."
          description: Replace tls.certificate. The node's log has the reason.

      - alert: TidegateCertificateExpiring
        expr: max by (job, address) (tidegate_cluster_warning{code="CERTIFICATE_EXPIRING"}) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.address }} expires within 14 days."
          description: Renew tls.certificate. The node reloads it without a restart.

      - alert: TidegateWorkerFailing
        expr: max by (job, node, address) (max_over_time(tidegate_worker_failing[1m])) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Tasks fail on {{ $labels.address }} that succeed on other workers."
          description: Run `tidegate cluster status` for the error. Check the worker's disk, mounts and credentials.

      - alert: TidegateJobsBlocked
        expr: max by (job, reason) (max_over_time(tidegate_jobs_waiting{reason=~"outage|coordinator"}[5m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Jobs of {{ $labels.job }} cannot run ({{ $labels.reason }})."
          description: Run `tidegate job list` for the cause. A job fails after cluster.job_wait_timeout.

      - alert: TidegateFrequentElections
        expr: max by (job) (changes(tidegate_raft_term[15m])) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The cluster keeps electing leaders."
          description: Check disk and network latency, or raise cluster.election.

      - alert: TidegateBatchesFailing
        expr: sum by (job, table) (increase(tidegate_batches_total{outcome="failed"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Batches of {{ $labels.table }} failed."
          description: Search the log for "batch failed".

      - alert: TidegateEventsQuarantined
        expr: sum by (job, table) (increase(tidegate_events_total{outcome="quarantined"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Events of {{ $labels.table }} were quarantined."
          description: Run `tidegate rejects {{ $labels.table }}`.

      - alert: TidegateDataWarning
        expr: max by (job, table, pipeline, code) (tidegate_table_warnings or tidegate_pipeline_warnings) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.table }}{{ $labels.pipeline }} has the unacknowledged warning {{ $labels.code }}."
          description: Rows may differ from the source. `tidegate table describe` or `tidegate pipeline status` shows the cause and the fix.

      - alert: TidegateTableQuarantined
        expr: max by (job, table) (tidegate_table_quarantined) == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.table }} rejects writes."
          description: The console shows the cause and the way out.

      - alert: TidegatePipelineFailing
        expr: max by (job, pipeline) (max_over_time(tidegate_pipeline_errors[1m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} is failing or hung, or one of its tables is failing."
          description: The console and `tidegate pipeline status {{ $labels.pipeline }}` show the cause and a hint.

      - alert: TidegatePipelineNotRunning
        expr: max by (job, pipeline) (max_over_time(tidegate_pipeline_state{state="starting"}[1m])) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} has no owner, or does not finish starting."
          description: Run `tidegate cluster status` and `tidegate pipeline events {{ $labels.pipeline }}`.

      - alert: TidegatePipelinePaused
        expr: max by (job, pipeline) (max_over_time(tidegate_pipeline_state{state="paused"}[1m])) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} has been paused for an hour."
          description: Resume it before its source's retention ends. `tidegate pipeline events {{ $labels.pipeline }}` shows who paused it.

      - alert: TidegatePipelineRemoved
        expr: >-
          max by (job, pipeline) (max_over_time(tidegate_pipeline_state[1h]))
          unless on (job, pipeline) tidegate_pipeline_state
          and on (job) tidegate_scrape_complete == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} no longer exists."
          description: If it was not dropped on purpose, create it again. This alert ends after an hour.

      - alert: TidegatePipelineIdle
        expr: >-
          time() - max by (job, pipeline) (max_over_time(tidegate_pipeline_last_batch_timestamp_seconds[1m])) > 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} has committed nothing for a day, or never has."
          description: Check the connector or job that writes its source.

      - alert: TidegatePipelineLagging
        expr: >-
          (
          max by (job, pipeline, table) (max_over_time(tidegate_pipeline_lag_seconds[1m]))
          - on (job, pipeline) group_left
          max by (job, pipeline) (max_over_time(tidegate_pipeline_paced_interval_seconds[1m]))
          or max by (job, pipeline, table) (max_over_time(tidegate_pipeline_lag_seconds[1m]))
          ) > 600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.table }} is more than 10 minutes behind its source."
          description: Check whether the pipeline is paused, whether batches wait for memory, and which batch phase is slow.

      - alert: TidegateWalRetained
        expr: >-
          max by (job, pipeline) (max_over_time(tidegate_pipeline_retained_wal_bytes[1m])) > 10e9
          or max by (job, pipeline) (max_over_time(tidegate_pipeline_retained_wal_bytes[1m]))
          > min by (job, pipeline) (min_over_time(tidegate_pipeline_safe_wal_bytes[1m]))
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The replication slot of {{ $labels.pipeline }} retains more than 10 GB of WAL, or over half of its limit."
          description: Resume, fix or drop the pipeline, and check the database for a long transaction.

      - alert: TidegateTableDiffers
        expr: max by (job, pipeline, table) (max_over_time(tidegate_pipeline_verify_differences[1m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.table }} differs from its source database."
          description: Run `tidegate pipeline verify` to list the keys, and add `--repair` to correct them.

      - alert: TidegateVerifyFailing
        expr: max by (job, pipeline, table) (max_over_time(tidegate_pipeline_verify_failed[1m])) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.table }} cannot be compared with its source database."
          description: Run `tidegate pipeline status` for the reason.

      # The views that it blocks need no alert of their own.
      - alert: TidegateViewFailed
        expr: max by (job, table) (max_over_time(tidegate_view_state{state="failed"}[1m])) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "View {{ $labels.table }} cannot be refreshed, so it and the views that read it are outdated."
          description: Run `tidegate table describe {{ $labels.table }}` for the error, and follow the runbook "A failed or overdue view".

      - alert: TidegateViewLagging
        expr: >-
          max by (job, table) (max_over_time(tidegate_view_overdue_seconds[1m])) > 600
          unless on (job, table) max_over_time(tidegate_view_state{state=~"failed|blocked"}[1m])
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The refresh of view {{ $labels.table }} is more than 10 minutes overdue."
          description: Run `tidegate table describe {{ $labels.table }}` for the reason, and follow the runbook "A failed or overdue view".

      - alert: TidegateIcebergLagging
        expr: max by (job, table) (max_over_time(tidegate_iceberg_lag_seconds[1m])) > 900
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Iceberg readers of {{ $labels.table }} are more than 15 minutes behind."
          description: Run `tidegate table describe {{ $labels.table }}` for the error. Vacuum is held back meanwhile.

      - alert: TidegateCatalogLagging
        expr: max by (job, table) (max_over_time(tidegate_catalog_lag_seconds[1m])) > 900
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A catalog entry of {{ $labels.table }} is more than 15 minutes behind."
          description: Run `tidegate table describe {{ $labels.table }}` for the error.

      - alert: TidegateCompactionBacklog
        expr: max by (job, table) (tidegate_compaction_backlog_files) > 200
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Compaction of {{ $labels.table }} is falling behind."
          description: Run `tidegate optimize {{ $labels.table }}`, or use larger batches.

      - alert: TidegateStoreErrors
        expr: rate(tidegate_store_errors_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Store requests from {{ $labels.instance }} keep failing."
          description: Check permissions, throttling and free space.

      - alert: TidegateReloadFailed
        expr: tidegate_reload_failed == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} failed to reload {{ $labels.setting }}."
          description: The previous credentials are still in effect. The node's log has the cause.
