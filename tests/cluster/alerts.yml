# Tests of doc/operations/alerts.yml, for `promtool test rules`.
rule_files:
  - ../../doc/operations/alerts.yml
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: ziggurat_master_is_leader{instance="m1"}
        values: 1x4 0x10
      - series: ziggurat_loadbalancer_is_primary{instance="l1"}
        values: 1x20
      - series: ziggurat_master_chunks{state="waiting"}
        values: 5x30
      - series: ziggurat_master_chunks{state="running"}
        values: 0x30
      - series: ziggurat_chunks_ended_total{outcome="finished", instance="m1"}
        values: 0+1x30
      - series: ziggurat_chunks_ended_total{outcome="failed", instance="m1"}
        values: 0+3x30
      - series: ziggurat_master_workers_suspect
        values: 2x30
      - series: ziggurat_disk_free_bytes{instance="s1"}
        values: 4x30
      - series: ziggurat_disk_size_bytes{instance="s1"}
        values: 100x30
    alert_rule_test:
      - eval_time: 4m
        alertname: ZigguratNoLeader
      - eval_time: 8m
        alertname: ZigguratNoLeader
        exp_alerts:
          - exp_annotations:
              summary: The masters have no leader, so no request is accepted. See `zg status`.
      - eval_time: 10m
        alertname: ZigguratNoPrimary
      - eval_time: 20m
        alertname: ZigguratNothingRuns
        exp_alerts:
          - exp_annotations:
              summary: Chunks are waiting, but none is running. Run `zg job explain all` for the reason.
      - eval_time: 20m
        alertname: ZigguratManyFailures
        exp_alerts:
          - exp_annotations:
              summary: More than half of the chunks fail. `zg job explain` groups failures by cause.
      - eval_time: 10m
        alertname: ZigguratDiskAlmostFull
        exp_alerts:
          - exp_labels:
              instance: s1
            exp_annotations:
              summary: The disk of s1 has less than 5 % of free space.
      - eval_time: 10m
        alertname: ZigguratWorkerSuspect
        exp_alerts:
          - exp_annotations:
              summary: 2 workers keep failing chunks. See `zg node list`.
