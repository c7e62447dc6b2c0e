# Prometheus alerts for holdfast/otel. docs/guides/operations.md says what to do about each.
# The OpenTelemetry Collector adds _seconds to names, and the exporter for Node does not. The rules match both.
groups:
  - name: holdfast
    rules:
      - alert: HoldfastNoLeader
        expr: sum by (holdfast_group) (holdfast_lease_held{holdfast_kind="leader"}) < 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "No leader: {{ $labels.holdfast_group }}"
          runbook: docs/guides/operations.md#no-leader

      # More than 5 % of the callers give up, or callers wait and none is served.
      - alert: HoldfastKeyStuck
        expr: |
          sum by (holdfast_group) (rate({__name__=~"holdfast_lease_wait_duration(_seconds)?_count", error_type="LEASE_HELD"}[5m]))
            > 0.05 * sum by (holdfast_group) (rate({__name__=~"holdfast_lease_wait_duration(_seconds)?_count"}[5m]))
          or (
            sum by (holdfast_group) (holdfast_lease_waiting{holdfast_kind="lease"}) > 0
            unless sum by (holdfast_group) (rate({__name__=~"holdfast_lease_wait_duration(_seconds)?_count", error_type=""}[5m])) > 0
          )
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "Key stuck: {{ $labels.holdfast_group }}"
          runbook: docs/guides/operations.md#key-stuck

      # A process that reports a skipped run at its start is scraped too late for increase, so a new series counts too.
      - alert: HoldfastRunMissed
        expr: |
          sum by (holdfast_group) (
            increase(holdfast_schedule_skips_total{error_type="too-late"}[1h]) > 0
            or (holdfast_schedule_skips_total{error_type="too-late"} unless holdfast_schedule_skips_total offset 1h)
          ) > 0
        labels:
          severity: warning
        annotations:
          summary: "Run missed: {{ $labels.holdfast_group }}"
          runbook: docs/guides/operations.md#run-missed

      - alert: HoldfastLeaderKeepsChanging
        expr: |
          sum by (holdfast_group) (increase({__name__=~"holdfast_lease_hold_duration(_seconds)?_count", holdfast_kind="leader"}[15m])) > 5
        labels:
          severity: warning
        annotations:
          summary: "Leader keeps changing: {{ $labels.holdfast_group }}"
          runbook: docs/guides/operations.md#leader-keeps-changing

      - alert: HoldfastRenewalsLate
        expr: sum by (holdfast_group) (increase(holdfast_lease_renewal_remaining_bucket{le="0.25"}[10m])) > 3
        labels:
          severity: warning
        annotations:
          summary: "Renewals late: {{ $labels.holdfast_group }}"
          runbook: docs/guides/operations.md#renewals-late
