# Alert rules for Prometheus. They use the metrics that each process serves at /metrics.
groups:
  - name: ziggurat
    rules:
      - alert: ZigguratNoLeader
        expr: sum(ziggurat_master_is_leader) < 1
        for: 1m
        annotations:
          summary: The masters have no leader, so no request is accepted. See `zg status`.
      - alert: ZigguratNoPrimary
        expr: sum(ziggurat_loadbalancer_is_primary) < 1
        for: 1m
        annotations:
          summary: No load balancer is primary, so no chunk starts. See `zg node list`.
      - alert: ZigguratProcessStuck
        expr: ziggurat_numbers_age_seconds > 10
        for: 1m
        annotations:
          summary: The main loop of {{ $labels.instance }} does not respond. See its log.
      - alert: ZigguratNothingRuns
        expr: sum(ziggurat_master_chunks{state="waiting"}) > 0 and sum(ziggurat_master_chunks{state="running"}) == 0
        for: 15m
        annotations:
          summary: Chunks are waiting, but none is running. Run `zg job explain all` for the reason.
      - alert: ZigguratManyFailures
        expr: >-
          max(increase(ziggurat_chunks_ended_total{outcome="failed"}[15m]))
          > 0.5 * sum(max by (outcome) (increase(ziggurat_chunks_ended_total[15m])))
        for: 5m
        annotations:
          summary: More than half of the chunks fail. `zg job explain` groups failures by cause.
      - alert: ZigguratWorkerSuspect
        expr: max(ziggurat_master_workers_suspect) > 0
        for: 5m
        annotations:
          summary: "{{ $value }} workers keep failing chunks. See `zg node list`."
      - alert: ZigguratFilesUnderReplicated
        expr: max(ziggurat_master_files_short) > 0
        for: 1h
        annotations:
          summary: "{{ $value }} files have too few replicas. See `zg status` and `zg node list`."
      - alert: ZigguratDiskAlmostFull
        expr: ziggurat_disk_free_bytes < 0.05 * ziggurat_disk_size_bytes
        for: 5m
        annotations:
          summary: The disk of {{ $labels.instance }} has less than 5 % of free space.
