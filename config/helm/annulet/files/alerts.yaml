# Prometheus alert rules for one cluster, whose NameNodes and DataNodes are all in one job. What to do: docs/reference/runbook.md
# "critical" should page, and "warning" should not. The Helm chart replaces the job matcher, so every selector needs it.
# Check changes with scripts/checks/alerts.
groups:
  # Only the leader has the metrics of the cluster. Without `instance`, an alert outlasts a change of leader.
  - name: annulet-cluster
    rules:
      - alert: AnnuletSlotsUnavailable
        expr: |
          max by (job, namespace) (annulet_cluster_unavailable_slots{job="annulet"}) > 0
          or max by (job, namespace) (annulet_cluster_slots_assigned{job="annulet"}) < 16384
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No node serves some of the keys."
          runbook: docs/reference/runbook.md#annuletslotsunavailable

      # increase() would miss a loss that a new leader counts before its first scrape.
      - alert: AnnuletSlotsLost
        expr: |
          max by (job, namespace) (
            last_over_time(annulet_cluster_lost_slots_total{job="annulet"}[5m]) > 0
            unless last_over_time(annulet_cluster_lost_slots_total{job="annulet"}[5m])
              == last_over_time(annulet_cluster_lost_slots_total{job="annulet"}[1h] offset 1h)
          )
        labels: {severity: critical}
        annotations:
          summary: "The last copy of some keys was lost."
          runbook: docs/reference/runbook.md#annuletslotslost

      - alert: AnnuletNoLeader
        expr: |
          count by (job, namespace) (up{job="annulet"})
          unless on () annulet_namenode_leader{job="annulet"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No NameNode leads, so nothing fails over."
          runbook: docs/reference/runbook.md#annuletnoleader

      - alert: AnnuletStoreNotWritable
        expr: max by (job, namespace) (annulet_namenode_degraded{job="annulet"}) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The NameNode cannot write to its store."
          runbook: docs/reference/runbook.md#annuletstorenotwritable

      - alert: AnnuletUnderReplicated
        expr: max by (job, namespace) (annulet_cluster_under_replicated_slots{job="annulet"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Lost replicas are not rebuilt."
          runbook: docs/reference/runbook.md#annuletunderreplicated

      # A restart makes a machine a single point of failure for a moment, so every sample of 15 minutes has to show one. These
      # windows also bridge the restart of a NameNode. Slots that lack replicas for so long are left to AnnuletUnderReplicated.
      - alert: AnnuletSinglePointOfFailure
        expr: |
          max by (job, namespace, scope, name) (max_over_time(annulet_cluster_single_point_of_failure_info{job="annulet"}[5m]))
          and on (job, namespace) min by (job, namespace) (min_over_time(annulet_cluster_single_points_of_failure{job="annulet"}[15m])) > 0
          and on (job, namespace) min by (job, namespace) (min_over_time(annulet_cluster_under_replicated_slots{job="annulet"}[15m])) == 0
          and on (job, namespace) max by (job, namespace) (max_over_time(annulet_cluster_replicas{job="annulet"}[15m])) > 0
          and on (job, namespace) max by (job, namespace) (max_over_time(annulet_cluster_machines{job="annulet"}[15m])) > 1
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "The cluster would not survive the loss of the {{ $labels.scope }} {{ $labels.name }}."
          runbook: docs/reference/runbook.md#annuletsinglepointoffailure

      - alert: AnnuletNodeUnhealthy
        expr: max by (job, namespace) (annulet_cluster_unhealthy_nodes{job="annulet"} + annulet_cluster_demoted_nodes{job="annulet"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A DataNode cannot serve, or stalls again and again."
          runbook: docs/reference/runbook.md#annuletnodeunhealthy

      - alert: AnnuletClockWrong
        expr: max by (job, namespace, node) (abs(annulet_cluster_clock_offset_seconds{job="annulet"})) > 2
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.node }} differs from the clocks of the other DataNodes."
          runbook: docs/reference/runbook.md#annuletclockwrong

      - alert: AnnuletNotSettled
        expr: max by (job, namespace) (annulet_cluster_settled{job="annulet"}) == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "A join or a drain does not end, or a member is unreachable."
          runbook: docs/reference/runbook.md#annuletnotsettled

      - alert: AnnuletNoStandby
        expr: max by (job, namespace) (annulet_namenode_standbys{job="annulet"}) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "No NameNode can take over from the leader."
          runbook: docs/reference/runbook.md#annuletnostandby

      - alert: AnnuletNoTargets
        expr: absent(up{job="annulet"})
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus knows no process of the cluster."
          runbook: docs/reference/runbook.md#annuletnotargets

  - name: annulet-processes
    rules:
      - alert: AnnuletTargetDown
        expr: up{job="annulet"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer."
          runbook: docs/reference/runbook.md#annulettargetdown

      - alert: AnnuletRestarting
        expr: |
          changes(redis_start_time_seconds{job="annulet"}[30m]) > 3
          or resets(annulet_namenode_uptime_seconds{job="annulet"}[30m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} restarts again and again."
          runbook: docs/reference/runbook.md#annuletrestarting

      - alert: AnnuletNameNodeLinkDown
        expr: |
          annulet_namenode_link_up{job="annulet"} == 0
          unless redis_loading_dump_file{job="annulet"} == 1
          and on () annulet_namenode_leader{job="annulet"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach the NameNode."
          runbook: docs/reference/runbook.md#annuletnamenodelinkdown

      - alert: AnnuletNotStarting
        expr: redis_loading_dump_file{job="annulet"} == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not finish its start."
          runbook: docs/reference/runbook.md#annuletnotstarting

      - alert: AnnuletStoreUnavailable
        expr: annulet_namenode_store_available{job="annulet"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach its store in etcd or the Kubernetes API."
          runbook: docs/reference/runbook.md#annuletstoreunavailable

      - alert: AnnuletDiskFailed
        expr: annulet_disk_failed{job="annulet"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write to its data directory."
          runbook: docs/reference/runbook.md#annuletdiskfailed

      - alert: AnnuletSnapshotFailed
        expr: annulet_snapshot_failed{job="annulet"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write a snapshot."
          runbook: docs/reference/runbook.md#annuletsnapshotfailed

      - alert: AnnuletOutOfMemory
        expr: rate(redis_errors_total{job="annulet",err="OOM"}[5m]) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "Clients of {{ $labels.instance }} get OOM errors."
          runbook: docs/reference/runbook.md#annuletoutofmemory

      # These errors come from the cluster. Errors such as WRONGTYPE, NOSCRIPT and MOVED come from what clients send.
      - alert: AnnuletErrorReplies
        expr: rate(redis_errors_total{job="annulet",err=~"BUSY|CLUSTERDOWN|INDETERMINATE|MISCONF|NOREPLICAS|TRYAGAIN"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Clients of {{ $labels.instance }} keep getting {{ $labels.err }} errors."
          runbook: docs/reference/runbook.md#annuleterrorreplies

      # A node with less than one request per second has too few for a percentile.
      - alert: AnnuletHighLatency
        expr: |
          histogram_quantile(0.99, rate(annulet_request_duration_seconds_bucket{job="annulet"}[5m])) > 0.1
          and rate(annulet_request_duration_seconds_count{job="annulet"}[5m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 1% of the requests to {{ $labels.instance }} take longer than 100 ms."
          runbook: docs/reference/runbook.md#annulethighlatency

      - alert: AnnuletSpillExhausted
        expr: annulet_spill_exhausted{job="annulet"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot spill more values."
          runbook: docs/reference/runbook.md#annuletspillexhausted

      - alert: AnnuletSpillReadErrors
        expr: increase(annulet_spill_read_errors_total{job="annulet"}[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot read spilled values."
          runbook: docs/reference/runbook.md#annuletspillreaderrors

      - alert: AnnuletMigrationLostSlots
        expr: |
          last_over_time(annulet_migration_slots_lost_total{job="annulet"}[5m]) > 0
          unless last_over_time(annulet_migration_slots_lost_total{job="annulet"}[5m])
            == last_over_time(annulet_migration_slots_lost_total{job="annulet"}[1h] offset 1h)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} lost keys in a migration."
          runbook: docs/reference/runbook.md#annuletmigrationlostslots

      - alert: AnnuletTooManyClients
        expr: redis_connected_clients{job="annulet"} / redis_max_clients{job="annulet"} > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is close to maxclients."
          runbook: docs/reference/runbook.md#annulettoomanyclients

      - alert: AnnuletMessagesLost
        expr: rate(annulet_pubsub_lost_messages_total{job="annulet"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps dropping pub/sub messages."
          runbook: docs/reference/runbook.md#annuletmessageslost

      - alert: AnnuletBackupOverdue
        expr: max by (job, namespace) (annulet_cluster_backup_overdue{job="annulet"}) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The last scheduled backup is missing or too old."
          runbook: docs/reference/runbook.md#annuletbackupoverdue

      - alert: AnnuletCertificateExpiring
        expr: (annulet_tls_certificate_expiry_seconds{job="annulet"} > 0) - time() < 7 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within a week."
          runbook: docs/reference/runbook.md#annuletcertificateexpiring

      - alert: AnnuletCertificateReloadFailed
        expr: annulet_tls_reload_failed{job="annulet"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use its certificate files."
          runbook: docs/reference/runbook.md#annuletcertificatereloadfailed
