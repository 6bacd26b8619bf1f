# For `promtool test rules`; scripts/checks/alerts runs it. Samples are a minute apart, and "1x4" is five of them.
rule_files: [../../../config/helm/annulet/files/alerts.yaml]
tests:
  - name: "AnnuletSlotsUnavailable: a short fault, then one that outlasts a change of leader"
    interval: 1m
    input_series:
      - {series: 'annulet_cluster_unavailable_slots{job="annulet",instance="a"}', values: 100x4 0x9 100x1 stale}
      - {series: 'annulet_cluster_unavailable_slots{job="annulet",instance="b"}', values: _x17 100x8 0x5}
    alert_rule_test:
      - {eval_time: 4m, alertname: AnnuletSlotsUnavailable, exp_alerts: []}
      - {eval_time: 14m, alertname: AnnuletSlotsUnavailable, exp_alerts: []}
      - eval_time: 21m
        alertname: AnnuletSlotsUnavailable
        exp_alerts:
          - exp_labels: {severity: critical, job: annulet}
            exp_annotations: {summary: "No node serves some of the keys.", runbook: "docs/reference/runbook.md#annuletslotsunavailable"}
      - {eval_time: 28m, alertname: AnnuletSlotsUnavailable, exp_alerts: []}

  - name: "AnnuletSinglePointOfFailure: outlasts a restart of the NameNode and of a DataNode, and ends with the repair"
    interval: 1m
    input_series:
      - {series: 'annulet_cluster_single_points_of_failure{job="annulet",instance="a"}', values: 1x29 stale _x2 2x3 1x9 0x9}
      - {series: 'annulet_cluster_single_point_of_failure_info{job="annulet",instance="a",scope="machine",name="m1"}', values: 1x29 stale _x2 1x3 1x9 _x10}
      - {series: 'annulet_cluster_under_replicated_slots{job="annulet",instance="a"}', values: 0x29 stale _x2 100x3 0x19}
      - {series: 'annulet_cluster_replicas{job="annulet",instance="a"}', values: 1x29 stale _x2 1x23}
      - {series: 'annulet_cluster_machines{job="annulet",instance="a"}', values: 2x29 stale _x2 1x3 2x19}
    alert_rule_test:
      - {eval_time: 19m, alertname: AnnuletSinglePointOfFailure, exp_alerts: []}
      - eval_time: 21m
        alertname: AnnuletSinglePointOfFailure
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet, scope: machine, name: m1}
            exp_annotations: {summary: "The cluster would not survive the loss of the machine m1.", runbook: "docs/reference/runbook.md#annuletsinglepointoffailure"}
      - eval_time: 32m
        alertname: AnnuletSinglePointOfFailure
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet, scope: machine, name: m1}
            exp_annotations: {summary: "The cluster would not survive the loss of the machine m1.", runbook: "docs/reference/runbook.md#annuletsinglepointoffailure"}
      - eval_time: 36m
        alertname: AnnuletSinglePointOfFailure
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet, scope: machine, name: m1}
            exp_annotations: {summary: "The cluster would not survive the loss of the machine m1.", runbook: "docs/reference/runbook.md#annuletsinglepointoffailure"}
      - {eval_time: 48m, alertname: AnnuletSinglePointOfFailure, exp_alerts: []}

  - name: "AnnuletSinglePointOfFailure: a long rolling restart, in which the replicas are seldom complete"
    interval: 1m
    input_series:
      - {series: 'annulet_cluster_single_points_of_failure{job="annulet",instance="a"}', values: 0x4 2x12 0 2x12 0 2x39 0x9}
      - {series: 'annulet_cluster_single_point_of_failure_info{job="annulet",instance="a",scope="machine",name="m1"}', values: _x5 1x12 _ 1x12 _ 1x39 _x10}
      - {series: 'annulet_cluster_under_replicated_slots{job="annulet",instance="a"}', values: 0x4 100x12 0 100x12 0 100x39 0x9}
      - {series: 'annulet_cluster_replicas{job="annulet",instance="a"}', values: 1x82}
      - {series: 'annulet_cluster_machines{job="annulet",instance="a"}', values: 3x82}
    alert_rule_test:
      - {eval_time: 30m, alertname: AnnuletSinglePointOfFailure, exp_alerts: []}
      - {eval_time: 50m, alertname: AnnuletSinglePointOfFailure, exp_alerts: []}
      - {eval_time: 72m, alertname: AnnuletSinglePointOfFailure, exp_alerts: []}
      - {eval_time: 80m, alertname: AnnuletSinglePointOfFailure, exp_alerts: []}

  - name: "AnnuletSinglePointOfFailure: a cache without replicas"
    interval: 1m
    input_series:
      - {series: 'annulet_cluster_single_points_of_failure{job="annulet",instance="a"}', values: 3x40}
      - {series: 'annulet_cluster_single_point_of_failure_info{job="annulet",instance="a",scope="machine",name="m1"}', values: 1x40}
      - {series: 'annulet_cluster_under_replicated_slots{job="annulet",instance="a"}', values: 0x40}
      - {series: 'annulet_cluster_replicas{job="annulet",instance="a"}', values: 0x40}
      - {series: 'annulet_cluster_machines{job="annulet",instance="a"}', values: 3x40}
    alert_rule_test:
      - {eval_time: 40m, alertname: AnnuletSinglePointOfFailure, exp_alerts: []}

  - name: "AnnuletSinglePointOfFailure: everything on one machine"
    interval: 1m
    input_series:
      - {series: 'annulet_cluster_single_points_of_failure{job="annulet",instance="a"}', values: 1x40}
      - {series: 'annulet_cluster_single_point_of_failure_info{job="annulet",instance="a",scope="machine",name="m1"}', values: 1x40}
      - {series: 'annulet_cluster_under_replicated_slots{job="annulet",instance="a"}', values: 0x40}
      - {series: 'annulet_cluster_replicas{job="annulet",instance="a"}', values: 1x40}
      - {series: 'annulet_cluster_machines{job="annulet",instance="a"}', values: 1x40}
    alert_rule_test:
      - {eval_time: 40m, alertname: AnnuletSinglePointOfFailure, exp_alerts: []}

  - name: "AnnuletNodeUnhealthy: a short demotion, then a node that stays unhealthy"
    interval: 1m
    input_series:
      - {series: 'annulet_cluster_unhealthy_nodes{job="annulet",instance="a"}', values: 1x1 0x7 1x9}
      - {series: 'annulet_cluster_demoted_nodes{job="annulet",instance="a"}', values: 1x2 0x16}
    alert_rule_test:
      - {eval_time: 6m, alertname: AnnuletNodeUnhealthy, exp_alerts: []}
      - eval_time: 16m
        alertname: AnnuletNodeUnhealthy
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet}
            exp_annotations: {summary: "A DataNode cannot serve, or stalls again and again.", runbook: "docs/reference/runbook.md#annuletnodeunhealthy"}

  - name: "AnnuletClockWrong: a clock that is corrected at once, then one that stays behind"
    interval: 1m
    input_series:
      - {series: 'annulet_cluster_clock_offset_seconds{job="annulet",instance="a",node="n1"}', values: 3600 0x4 -60x5}
      - {series: 'annulet_cluster_clock_offset_seconds{job="annulet",instance="a",node="n2"}', values: 0.5x11}
    alert_rule_test:
      - {eval_time: 3m, alertname: AnnuletClockWrong, exp_alerts: []}
      - eval_time: 10m
        alertname: AnnuletClockWrong
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet, node: n1}
            exp_annotations: {summary: "The clock of n1 differs from the clocks of the other DataNodes.", runbook: "docs/reference/runbook.md#annuletclockwrong"}

  - name: "AnnuletSlotsUnavailable: slots without an owner"
    interval: 1m
    input_series:
      - {series: 'annulet_cluster_slots_assigned{job="annulet",instance="a"}', values: 0x2 16384x9 0x9}
    alert_rule_test:
      - {eval_time: 2m, alertname: AnnuletSlotsUnavailable, exp_alerts: []}
      - {eval_time: 10m, alertname: AnnuletSlotsUnavailable, exp_alerts: []}
      - eval_time: 20m
        alertname: AnnuletSlotsUnavailable
        exp_alerts:
          - exp_labels: {severity: critical, job: annulet}
            exp_annotations: {summary: "No node serves some of the keys.", runbook: "docs/reference/runbook.md#annuletslotsunavailable"}

  - name: "AnnuletSlotsLost: fires for an hour, and not again after a failed scrape"
    interval: 1m
    input_series:
      - {series: 'annulet_cluster_lost_slots_total{job="annulet",instance="a"}', values: 0x9 100x69 stale _x9 100x99}
    alert_rule_test:
      - {eval_time: 9m, alertname: AnnuletSlotsLost, exp_alerts: []}
      - eval_time: 11m
        alertname: AnnuletSlotsLost
        exp_alerts:
          - exp_labels: {severity: critical, job: annulet}
            exp_annotations: {summary: "The last copy of some keys was lost.", runbook: "docs/reference/runbook.md#annuletslotslost"}
      - eval_time: 65m
        alertname: AnnuletSlotsLost
        exp_alerts:
          - exp_labels: {severity: critical, job: annulet}
            exp_annotations: {summary: "The last copy of some keys was lost.", runbook: "docs/reference/runbook.md#annuletslotslost"}
      - {eval_time: 75m, alertname: AnnuletSlotsLost, exp_alerts: []}
      - {eval_time: 92m, alertname: AnnuletSlotsLost, exp_alerts: []}
      - {eval_time: 147m, alertname: AnnuletSlotsLost, exp_alerts: []}

  - name: "AnnuletSlotsLost: a new leader counts the loss before its first scrape"
    interval: 1m
    input_series:
      - {series: 'annulet_cluster_lost_slots_total{job="annulet",instance="a"}', values: 0x9 stale}
      - {series: 'annulet_cluster_lost_slots_total{job="annulet",instance="b"}', values: _x10 100x9}
    alert_rule_test:
      - {eval_time: 9m, alertname: AnnuletSlotsLost, exp_alerts: []}
      - eval_time: 11m
        alertname: AnnuletSlotsLost
        exp_alerts:
          - exp_labels: {severity: critical, job: annulet}
            exp_annotations: {summary: "The last copy of some keys was lost.", runbook: "docs/reference/runbook.md#annuletslotslost"}

  - name: "AnnuletSlotsLost: a restart after an old loss"
    interval: 1m
    input_series:
      - {series: 'annulet_cluster_lost_slots_total{job="annulet",instance="a"}', values: 100x79 0x9}
    alert_rule_test:
      - {eval_time: 82m, alertname: AnnuletSlotsLost, exp_alerts: []}

  - name: "AnnuletNoLeader: a takeover, then only stand-bys"
    interval: 1m
    input_series:
      - {series: 'up{job="annulet",instance="a"}', values: 1x40}
      - {series: 'up{job="annulet",instance="b"}', values: 1x40}
      - {series: 'annulet_namenode_leader{job="annulet",instance="a"}', values: 1x4 0x35}
      - {series: 'annulet_namenode_leader{job="annulet",instance="b"}', values: 0x5 1x13 0x20}
    alert_rule_test:
      - {eval_time: 5m, alertname: AnnuletNoLeader, exp_alerts: []}
      - {eval_time: 15m, alertname: AnnuletNoLeader, exp_alerts: []}
      - eval_time: 26m
        alertname: AnnuletNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: annulet}
            exp_annotations: {summary: "No NameNode leads, so nothing fails over.", runbook: "docs/reference/runbook.md#annuletnoleader"}

  - name: "AnnuletNoLeader: the only NameNode is gone"
    interval: 1m
    input_series:
      - {series: 'up{job="annulet",instance="datanode"}', values: 1x20}
      - {series: 'annulet_namenode_leader{job="annulet",instance="a"}', values: 1x4 stale}
    alert_rule_test:
      - {eval_time: 8m, alertname: AnnuletNoLeader, exp_alerts: []}
      - eval_time: 11m
        alertname: AnnuletNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: annulet}
            exp_annotations: {summary: "No NameNode leads, so nothing fails over.", runbook: "docs/reference/runbook.md#annuletnoleader"}

  - name: "AnnuletStoreNotWritable: a short fault, then one that outlasts a change of leader"
    interval: 1m
    input_series:
      - {series: 'annulet_namenode_degraded{job="annulet",instance="a"}', values: 1x4 0x9 1x1 stale}
      - {series: 'annulet_namenode_degraded{job="annulet",instance="b"}', values: _x17 1x8 0x5}
    alert_rule_test:
      - {eval_time: 4m, alertname: AnnuletStoreNotWritable, exp_alerts: []}
      - {eval_time: 14m, alertname: AnnuletStoreNotWritable, exp_alerts: []}
      - eval_time: 21m
        alertname: AnnuletStoreNotWritable
        exp_alerts:
          - exp_labels: {severity: critical, job: annulet}
            exp_annotations: {summary: "The NameNode cannot write to its store.", runbook: "docs/reference/runbook.md#annuletstorenotwritable"}
      - {eval_time: 28m, alertname: AnnuletStoreNotWritable, exp_alerts: []}

  - name: "AnnuletUnderReplicated: a short fault, then one that outlasts a change of leader"
    interval: 1m
    input_series:
      - {series: 'annulet_cluster_under_replicated_slots{job="annulet",instance="a"}', values: 100x14 0x9 100x1 stale}
      - {series: 'annulet_cluster_under_replicated_slots{job="annulet",instance="b"}', values: _x27 100x18 0x5}
    alert_rule_test:
      - {eval_time: 14m, alertname: AnnuletUnderReplicated, exp_alerts: []}
      - {eval_time: 24m, alertname: AnnuletUnderReplicated, exp_alerts: []}
      - eval_time: 41m
        alertname: AnnuletUnderReplicated
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet}
            exp_annotations: {summary: "Lost replicas are not rebuilt.", runbook: "docs/reference/runbook.md#annuletunderreplicated"}
      - {eval_time: 48m, alertname: AnnuletUnderReplicated, exp_alerts: []}

  - name: "AnnuletNotSettled: a short fault, then one that outlasts a change of leader"
    interval: 1m
    input_series:
      - {series: 'annulet_cluster_settled{job="annulet",instance="a"}', values: 0x29 1x9 0x1 stale}
      - {series: 'annulet_cluster_settled{job="annulet",instance="b"}', values: _x42 0x33 1x5}
    alert_rule_test:
      - {eval_time: 29m, alertname: AnnuletNotSettled, exp_alerts: []}
      - {eval_time: 39m, alertname: AnnuletNotSettled, exp_alerts: []}
      - eval_time: 71m
        alertname: AnnuletNotSettled
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet}
            exp_annotations: {summary: "A join or a drain does not end, or a member is unreachable.", runbook: "docs/reference/runbook.md#annuletnotsettled"}
      - {eval_time: 78m, alertname: AnnuletNotSettled, exp_alerts: []}

  - name: "AnnuletNoStandby: a short fault, then one that outlasts a change of leader"
    interval: 1m
    input_series:
      - {series: 'annulet_namenode_standbys{job="annulet",instance="a"}', values: 0x14 1x9 0x1 stale}
      - {series: 'annulet_namenode_standbys{job="annulet",instance="b"}', values: _x27 0x18 1x5}
    alert_rule_test:
      - {eval_time: 14m, alertname: AnnuletNoStandby, exp_alerts: []}
      - {eval_time: 24m, alertname: AnnuletNoStandby, exp_alerts: []}
      - eval_time: 41m
        alertname: AnnuletNoStandby
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet}
            exp_annotations: {summary: "No NameNode can take over from the leader.", runbook: "docs/reference/runbook.md#annuletnostandby"}
      - {eval_time: 48m, alertname: AnnuletNoStandby, exp_alerts: []}

  - name: "AnnuletNoStandby: one of three NameNodes is cut off"
    interval: 1m
    input_series:
      - {series: 'annulet_namenode_standbys{job="annulet",instance="a"}', values: 1x30}
      - {series: 'annulet_namenode_standbys{job="annulet",instance="b"}', values: 0x30}
    alert_rule_test:
      - {eval_time: 30m, alertname: AnnuletNoStandby, exp_alerts: []}

  - name: "AnnuletNoTargets: scaling down, then no target"
    interval: 1m
    input_series:
      - {series: 'up{job="annulet",instance="a"}', values: 1x19 stale}
      - {series: 'up{job="annulet",instance="b"}', values: 1 stale}
    alert_rule_test:
      - {eval_time: 19m, alertname: AnnuletNoTargets, exp_alerts: []}
      - {eval_time: 25m, alertname: AnnuletNoTargets, exp_alerts: []}
      - eval_time: 31m
        alertname: AnnuletNoTargets
        exp_alerts:
          - exp_labels: {severity: critical, job: annulet}
            exp_annotations: {summary: "Prometheus knows no process of the cluster.", runbook: "docs/reference/runbook.md#annuletnotargets"}

  - name: "AnnuletTargetDown: a short fault, then a lasting one"
    interval: 1m
    input_series:
      - {series: 'up{job="annulet",instance="a"}', values: 0x4 1x9 0x10 1x5}
      - {series: 'up{job="annulet",instance="b"}', values: 1x99}
    alert_rule_test:
      - {eval_time: 4m, alertname: AnnuletTargetDown, exp_alerts: []}
      - {eval_time: 14m, alertname: AnnuletTargetDown, exp_alerts: []}
      - eval_time: 21m
        alertname: AnnuletTargetDown
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet, instance: a}
            exp_annotations: {summary: "a does not answer.", runbook: "docs/reference/runbook.md#annulettargetdown"}
      - {eval_time: 28m, alertname: AnnuletTargetDown, exp_alerts: []}

  - name: "AnnuletTargetDown: a node is removed"
    interval: 1m
    input_series:
      - {series: 'up{job="annulet",instance="a"}', values: 1 0 0 stale}
    alert_rule_test:
      - {eval_time: 7m, alertname: AnnuletTargetDown, exp_alerts: []}

  - name: "AnnuletRestarting: an upgrade and a rollback, then a crash loop"
    interval: 1m
    input_series:
      - {series: 'redis_start_time_seconds{job="annulet",instance="a"}', values: 1x4 2x4 3x39 4+1x5}
    alert_rule_test:
      - {eval_time: 20m, alertname: AnnuletRestarting, exp_alerts: []}
      - eval_time: 55m
        alertname: AnnuletRestarting
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet, instance: a}
            exp_annotations: {summary: "a restarts again and again.", runbook: "docs/reference/runbook.md#annuletrestarting"}

  - name: "AnnuletRestarting: a NameNode"
    interval: 1m
    input_series:
      - {series: 'annulet_namenode_uptime_seconds{job="annulet",instance="a"}', values: 900 5 65 5 65 5 65 5}
    alert_rule_test:
      - {eval_time: 4m, alertname: AnnuletRestarting, exp_alerts: []}
      - eval_time: 7m
        alertname: AnnuletRestarting
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet, instance: a}
            exp_annotations: {summary: "a restarts again and again.", runbook: "docs/reference/runbook.md#annuletrestarting"}

  - name: "AnnuletNameNodeLinkDown: silent while no NameNode leads, and for a node that loads"
    interval: 1m
    input_series:
      - {series: 'annulet_namenode_link_up{job="annulet",instance="a"}', values: 0x19 1x5}
      - {series: 'annulet_namenode_link_up{job="annulet",instance="b"}', values: 0x25}
      - {series: 'redis_loading_dump_file{job="annulet",instance="b"}', values: 1x25}
      - {series: 'annulet_namenode_leader{job="annulet",instance="namenode"}', values: 0x9 1x15}
    alert_rule_test:
      - {eval_time: 9m, alertname: AnnuletNameNodeLinkDown, exp_alerts: []}
      - {eval_time: 12m, alertname: AnnuletNameNodeLinkDown, exp_alerts: []}
      - eval_time: 16m
        alertname: AnnuletNameNodeLinkDown
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet, instance: a}
            exp_annotations: {summary: "a cannot reach the NameNode.", runbook: "docs/reference/runbook.md#annuletnamenodelinkdown"}
      - {eval_time: 22m, alertname: AnnuletNameNodeLinkDown, exp_alerts: []}

  - name: "AnnuletNotStarting: a short fault, then a lasting one"
    interval: 1m
    input_series:
      - {series: 'redis_loading_dump_file{job="annulet",instance="a"}', values: 1x29 0x9 1x35 0x5}
      - {series: 'redis_loading_dump_file{job="annulet",instance="b"}', values: 0x99}
    alert_rule_test:
      - {eval_time: 29m, alertname: AnnuletNotStarting, exp_alerts: []}
      - {eval_time: 39m, alertname: AnnuletNotStarting, exp_alerts: []}
      - eval_time: 71m
        alertname: AnnuletNotStarting
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet, instance: a}
            exp_annotations: {summary: "a does not finish its start.", runbook: "docs/reference/runbook.md#annuletnotstarting"}
      - {eval_time: 78m, alertname: AnnuletNotStarting, exp_alerts: []}

  - name: "AnnuletStoreUnavailable: a short fault, then a lasting one"
    interval: 1m
    input_series:
      - {series: 'annulet_namenode_store_available{job="annulet",instance="a"}', values: 0x4 1x9 0x10 1x5}
      - {series: 'annulet_namenode_store_available{job="annulet",instance="b"}', values: 1x99}
    alert_rule_test:
      - {eval_time: 4m, alertname: AnnuletStoreUnavailable, exp_alerts: []}
      - {eval_time: 14m, alertname: AnnuletStoreUnavailable, exp_alerts: []}
      - eval_time: 21m
        alertname: AnnuletStoreUnavailable
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet, instance: a}
            exp_annotations: {summary: "a cannot reach its store in etcd or the Kubernetes API.", runbook: "docs/reference/runbook.md#annuletstoreunavailable"}
      - {eval_time: 28m, alertname: AnnuletStoreUnavailable, exp_alerts: []}

  - name: "AnnuletDiskFailed: a short fault, then a lasting one"
    interval: 1m
    input_series:
      - {series: 'annulet_disk_failed{job="annulet",instance="a"}', values: 1x1 0x9 1x7 0x5}
      - {series: 'annulet_disk_failed{job="annulet",instance="b"}', values: 0x99}
    alert_rule_test:
      - {eval_time: 1m, alertname: AnnuletDiskFailed, exp_alerts: []}
      - {eval_time: 11m, alertname: AnnuletDiskFailed, exp_alerts: []}
      - eval_time: 15m
        alertname: AnnuletDiskFailed
        exp_alerts:
          - exp_labels: {severity: critical, job: annulet, instance: a}
            exp_annotations: {summary: "a cannot write to its data directory.", runbook: "docs/reference/runbook.md#annuletdiskfailed"}
      - {eval_time: 22m, alertname: AnnuletDiskFailed, exp_alerts: []}

  - name: "AnnuletSnapshotFailed: a short fault, then a lasting one"
    interval: 1m
    input_series:
      - {series: 'annulet_snapshot_failed{job="annulet",instance="a"}', values: 1x14 0x9 1x20 0x5}
      - {series: 'annulet_snapshot_failed{job="annulet",instance="b"}', values: 0x99}
    alert_rule_test:
      - {eval_time: 14m, alertname: AnnuletSnapshotFailed, exp_alerts: []}
      - {eval_time: 24m, alertname: AnnuletSnapshotFailed, exp_alerts: []}
      - eval_time: 41m
        alertname: AnnuletSnapshotFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet, instance: a}
            exp_annotations: {summary: "a cannot write a snapshot.", runbook: "docs/reference/runbook.md#annuletsnapshotfailed"}
      - {eval_time: 48m, alertname: AnnuletSnapshotFailed, exp_alerts: []}

  - name: "AnnuletOutOfMemory: a burst, then steady errors"
    interval: 1m
    input_series:
      - {series: 'redis_errors_total{job="annulet",instance="a",err="OOM"}', values: 0 50x19 60+10x20}
      - {series: 'redis_errors_total{job="annulet",instance="b",err="ERR"}', values: 0+10x40}
    alert_rule_test:
      - {eval_time: 4m, alertname: AnnuletOutOfMemory, exp_alerts: []}
      - {eval_time: 15m, alertname: AnnuletOutOfMemory, exp_alerts: []}
      - eval_time: 35m
        alertname: AnnuletOutOfMemory
        exp_alerts:
          - exp_labels: {severity: critical, job: annulet, instance: a, err: OOM}
            exp_annotations: {summary: "Clients of a get OOM errors.", runbook: "docs/reference/runbook.md#annuletoutofmemory"}

  - name: "AnnuletErrorReplies: a failover, then steady errors, beside the errors of a client"
    interval: 1m
    input_series:
      - {series: 'redis_errors_total{job="annulet",instance="a",err="TRYAGAIN"}', values: 0 50x19 60+10x20}
      - {series: 'redis_errors_total{job="annulet",instance="a",err="WRONGTYPE"}', values: 0+10x40}
    alert_rule_test:
      - {eval_time: 4m, alertname: AnnuletErrorReplies, exp_alerts: []}
      - {eval_time: 15m, alertname: AnnuletErrorReplies, exp_alerts: []}
      - eval_time: 35m
        alertname: AnnuletErrorReplies
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet, instance: a, err: TRYAGAIN}
            exp_annotations: {summary: "Clients of a keep getting TRYAGAIN errors.", runbook: "docs/reference/runbook.md#annuleterrorreplies"}

  - name: "AnnuletHighLatency: one stall, then steady delays, beside a node that is nearly idle"
    interval: 1m
    input_series:
      - {series: 'annulet_request_duration_seconds_bucket{job="annulet",instance="a",le="0.067108864"}', values: 0+1000x40}
      - {series: 'annulet_request_duration_seconds_bucket{job="annulet",instance="a",le="0.536870912"}', values: 0 1500+1000x18 20600+1100x20}
      - {series: 'annulet_request_duration_seconds_bucket{job="annulet",instance="a",le="+Inf"}', values: 0 1500+1000x18 20600+1100x20}
      - {series: 'annulet_request_duration_seconds_count{job="annulet",instance="a"}', values: 0 1500+1000x18 20600+1100x20}
      - {series: 'annulet_request_duration_seconds_bucket{job="annulet",instance="b",le="0.067108864"}', values: 0x40}
      - {series: 'annulet_request_duration_seconds_bucket{job="annulet",instance="b",le="0.536870912"}', values: 0+1x40}
      - {series: 'annulet_request_duration_seconds_bucket{job="annulet",instance="b",le="+Inf"}', values: 0+1x40}
      - {series: 'annulet_request_duration_seconds_count{job="annulet",instance="b"}', values: 0+1x40}
    alert_rule_test:
      - {eval_time: 4m, alertname: AnnuletHighLatency, exp_alerts: []}
      - {eval_time: 15m, alertname: AnnuletHighLatency, exp_alerts: []}
      - eval_time: 35m
        alertname: AnnuletHighLatency
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet, instance: a}
            exp_annotations: {summary: "More than 1% of the requests to a take longer than 100 ms.", runbook: "docs/reference/runbook.md#annulethighlatency"}

  - name: "AnnuletSpillExhausted: a short fault, then a lasting one"
    interval: 1m
    input_series:
      - {series: 'annulet_spill_exhausted{job="annulet",instance="a"}', values: 1x14 0x9 1x20 0x5}
      - {series: 'annulet_spill_exhausted{job="annulet",instance="b"}', values: 0x99}
    alert_rule_test:
      - {eval_time: 14m, alertname: AnnuletSpillExhausted, exp_alerts: []}
      - {eval_time: 24m, alertname: AnnuletSpillExhausted, exp_alerts: []}
      - eval_time: 41m
        alertname: AnnuletSpillExhausted
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet, instance: a}
            exp_annotations: {summary: "a cannot spill more values.", runbook: "docs/reference/runbook.md#annuletspillexhausted"}
      - {eval_time: 48m, alertname: AnnuletSpillExhausted, exp_alerts: []}

  - name: "AnnuletSpillReadErrors: a reset, then an error"
    interval: 1m
    input_series:
      - {series: 'annulet_spill_read_errors_total{job="annulet",instance="a"}', values: 5x9 0x9 1x30}
    alert_rule_test:
      - {eval_time: 15m, alertname: AnnuletSpillReadErrors, exp_alerts: []}
      - eval_time: 21m
        alertname: AnnuletSpillReadErrors
        exp_alerts:
          - exp_labels: {severity: critical, job: annulet, instance: a}
            exp_annotations: {summary: "a cannot read spilled values.", runbook: "docs/reference/runbook.md#annuletspillreaderrors"}
      - {eval_time: 45m, alertname: AnnuletSpillReadErrors, exp_alerts: []}

  - name: "AnnuletMigrationLostSlots: a new node counts the loss before its first scrape"
    interval: 1m
    input_series:
      - {series: 'annulet_migration_slots_lost_total{job="annulet",instance="a"}', values: _x10 1x99}
      - {series: 'annulet_migration_slots_lost_total{job="annulet",instance="b"}', values: 0x99}
    alert_rule_test:
      - {eval_time: 9m, alertname: AnnuletMigrationLostSlots, exp_alerts: []}
      - eval_time: 11m
        alertname: AnnuletMigrationLostSlots
        exp_alerts:
          - exp_labels: {severity: critical, job: annulet, instance: a}
            exp_annotations: {summary: "a lost keys in a migration.", runbook: "docs/reference/runbook.md#annuletmigrationlostslots"}
      - {eval_time: 75m, alertname: AnnuletMigrationLostSlots, exp_alerts: []}

  - name: "AnnuletTooManyClients: a peak, then a lasting excess"
    interval: 1m
    input_series:
      - {series: 'redis_connected_clients{job="annulet",instance="a"}', values: 95x2 80x9 95x9}
      - {series: 'redis_max_clients{job="annulet",instance="a"}', values: 100x30}
    alert_rule_test:
      - {eval_time: 2m, alertname: AnnuletTooManyClients, exp_alerts: []}
      - {eval_time: 12m, alertname: AnnuletTooManyClients, exp_alerts: []}
      - eval_time: 20m
        alertname: AnnuletTooManyClients
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet, instance: a}
            exp_annotations: {summary: "a is close to maxclients.", runbook: "docs/reference/runbook.md#annulettoomanyclients"}

  - name: "AnnuletMessagesLost: a burst, then steady errors"
    interval: 1m
    input_series:
      - {series: 'annulet_pubsub_lost_messages_total{job="annulet",instance="a"}', values: 0 50x19 60+10x20}
    alert_rule_test:
      - {eval_time: 4m, alertname: AnnuletMessagesLost, exp_alerts: []}
      - {eval_time: 15m, alertname: AnnuletMessagesLost, exp_alerts: []}
      - eval_time: 35m
        alertname: AnnuletMessagesLost
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet, instance: a}
            exp_annotations: {summary: "a keeps dropping pub/sub messages.", runbook: "docs/reference/runbook.md#annuletmessageslost"}

  - name: "AnnuletBackupOverdue: until a backup succeeds, also under another leader"
    interval: 1m
    input_series:
      - {series: 'annulet_cluster_backup_overdue{job="annulet",instance="a"}', values: 1x19 stale}
      - {series: 'annulet_cluster_backup_overdue{job="annulet",instance="b"}', values: _x20 1x19 0x9}
    alert_rule_test:
      - {eval_time: 25m, alertname: AnnuletBackupOverdue, exp_alerts: []}
      - eval_time: 35m
        alertname: AnnuletBackupOverdue
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet}
            exp_annotations: {summary: "The last scheduled backup is missing or too old.", runbook: "docs/reference/runbook.md#annuletbackupoverdue"}
      - {eval_time: 45m, alertname: AnnuletBackupOverdue, exp_alerts: []}

  - name: "AnnuletCertificateExpiring: until the renewal, and never without TLS"
    interval: 1m
    input_series:
      - {series: 'annulet_tls_certificate_expiry_seconds{job="annulet",instance="a"}', values: 606000x39 9000000x9}
      - {series: 'annulet_tls_certificate_expiry_seconds{job="annulet",instance="b"}', values: 0x50}
    alert_rule_test:
      - {eval_time: 19m, alertname: AnnuletCertificateExpiring, exp_alerts: []}
      - eval_time: 35m
        alertname: AnnuletCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet, instance: a}
            exp_annotations: {summary: "The certificate of a expires within a week.", runbook: "docs/reference/runbook.md#annuletcertificateexpiring"}
      - {eval_time: 42m, alertname: AnnuletCertificateExpiring, exp_alerts: []}

  - name: "AnnuletCertificateReloadFailed: a short fault, then a lasting one"
    interval: 1m
    input_series:
      - {series: 'annulet_tls_reload_failed{job="annulet",instance="a"}', values: 1x9 0x9 1x15 0x5}
      - {series: 'annulet_tls_reload_failed{job="annulet",instance="b"}', values: 0x99}
    alert_rule_test:
      - {eval_time: 9m, alertname: AnnuletCertificateReloadFailed, exp_alerts: []}
      - {eval_time: 19m, alertname: AnnuletCertificateReloadFailed, exp_alerts: []}
      - eval_time: 31m
        alertname: AnnuletCertificateReloadFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: annulet, instance: a}
            exp_annotations: {summary: "a cannot use its certificate files.", runbook: "docs/reference/runbook.md#annuletcertificatereloadfailed"}
      - {eval_time: 38m, alertname: AnnuletCertificateReloadFailed, exp_alerts: []}
