# Prometheus alert rules. Use one scrape job for each cluster, with `tidegate` in its name.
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
          description: Fix the cause that the console shows, then run `tidegate table release {{ $labels.table }}`.

      - alert: TidegatePipelineFailing
        expr: max by (job, pipeline) (tidegate_pipeline_errors) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Pipeline {{ $labels.pipeline }} has errors."
          description: Run `tidegate pipeline status {{ $labels.pipeline }}`.

      - alert: TidegatePipelineLagging
        expr: max by (job, pipeline, table) (tidegate_pipeline_lag_seconds) > 600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.table }} is more than 10 minutes behind its source."
          description: Check whether the pipeline is paused, and which batch phase is slow.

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
