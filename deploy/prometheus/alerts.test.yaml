# promtool test rules deploy/prometheus/alerts.test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 5s
tests:
  - name: a healthy cluster is quiet
    interval: 5s
    input_series:
      - {series: 'trine_has_quorum{cluster="p",instance="a"}', values: "1x240"}
      - {series: 'trine_license_serving{cluster="p",license="1:2:3",instance="a"}', values: "1x240"}
      - {series: 'trine_shares_live{cluster="p",license="1:2:3",instance="a"}', values: "3x240"}
      - {series: 'trine_raft_applied_index{cluster="p",instance="a"}', values: "0+100x240"}
      - {series: 'trine_raft_applied_index{cluster="p",instance="b"}', values: "0+100x240"}
      - {series: 'up{job="trine-node",instance="a"}', values: "1x240"}
      - {series: 'trine_balancer_vrrp{cluster="p",instance="x",standing="master"}', values: "1x240"}
      - {series: 'trine_balancer_vrrp{cluster="p",instance="y",standing="master"}', values: "0x240"}
    alert_rule_test:
      - {eval_time: 15m, alertname: TrineQuorumLost, exp_alerts: []}
      - {eval_time: 15m, alertname: TrineNodeDown, exp_alerts: []}
      - {eval_time: 15m, alertname: TrineLicenseNotServing, exp_alerts: []}
      - {eval_time: 15m, alertname: TrineShareMissing, exp_alerts: []}
      - {eval_time: 15m, alertname: TrineLagging, exp_alerts: []}
      - {eval_time: 15m, alertname: TrineTwoMasters, exp_alerts: []}
      - {eval_time: 15m, alertname: TrineNoMaster, exp_alerts: []}

  - name: a lost quorum is critical within seconds
    interval: 5s
    input_series:
      - {series: 'trine_has_quorum{cluster="p",instance="a"}', values: "1x4 0x20"}
      - {series: 'trine_has_quorum{cluster="p",instance="b"}', values: "0x24"}
    alert_rule_test:
      - {eval_time: 20s, alertname: TrineQuorumLost, exp_alerts: []}
      - eval_time: 40s
        alertname: TrineQuorumLost
        exp_alerts:
          - exp_labels: {severity: critical, cluster: p}
            exp_annotations:
              summary: No node has a quorum; nothing is granted or renewed
              runbook: docs/operate/alerts.md#trinequorumlost

  - name: a node that is gone is a warning, and so is the share it takes along
    interval: 5s
    input_series:
      - {series: 'up{job="trine-node",instance="a"}', values: "0x60"}
      - {series: 'trine_shares_live{cluster="p",license="1:2:3",instance="b"}', values: "2x60"}
    alert_rule_test:
      - eval_time: 1m
        alertname: TrineNodeDown
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: trine-node}
            exp_annotations:
              summary: "a is unreachable: the node is down, or its health port is closed"
              runbook: docs/operate/alerts.md#trinenodedown
      - eval_time: 4m
        alertname: TrineShareMissing
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p, license: "1:2:3"}
            exp_annotations:
              summary: "License 1:2:3 has 2 of 3 shares live; losing another stops it"
              runbook: docs/operate/alerts.md#trinesharemissing

  - name: a pool that is nearly full is told, an unlimited one never
    interval: 5s
    input_series:
      - {series: 'trine_seats_held{cluster="p",product="cad"}', values: "97x100"}
      - {series: 'trine_seats_capacity{cluster="p",product="cad"}', values: "100x100"}
      - {series: 'trine_seats_held{cluster="p",product="free"}', values: "97x100"}
      - {series: 'trine_seats_capacity{cluster="p",product="free"}', values: "0x100"}
    alert_rule_test:
      - eval_time: 6m
        alertname: TrinePoolNearlyFull
        exp_alerts:
          - exp_labels: {severity: info, cluster: p, product: cad}
            exp_annotations:
              summary: "cad: more than 95% of seats are in use"
              runbook: docs/operate/alerts.md#trinepoolnearlyfull

  - name: a lagging node is named
    interval: 5s
    input_series:
      - {series: 'trine_raft_applied_index{cluster="p",instance="a"}', values: "90000x60"}
      - {series: 'trine_raft_applied_index{cluster="p",instance="b"}', values: "10000x60"}
    alert_rule_test:
      - eval_time: 4m
        alertname: TrineLagging
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p, instance: b}
            exp_annotations:
              summary: b is more than 50,000 entries behind
              runbook: docs/operate/alerts.md#trinelagging

  - name: two masters, and none
    interval: 5s
    input_series:
      - {series: 'trine_balancer_vrrp{cluster="two",instance="x",standing="master"}', values: "1x20"}
      - {series: 'trine_balancer_vrrp{cluster="two",instance="y",standing="master"}', values: "1x20"}
      - {series: 'trine_balancer_vrrp{cluster="none",instance="x",standing="master"}', values: "0x20"}
    alert_rule_test:
      - eval_time: 1m
        alertname: TrineTwoMasters
        exp_alerts:
          - exp_labels: {severity: warning, cluster: two}
            exp_annotations:
              summary: Both balancers hold the virtual IP; grants stay correct, connections may break
              runbook: docs/operate/alerts.md#trinetwomasters
      - eval_time: 1m
        alertname: TrineNoMaster
        exp_alerts:
          - exp_labels: {severity: critical, cluster: none}
            exp_annotations:
              summary: No balancer holds the virtual IP
              runbook: docs/operate/alerts.md#trinenomaster

  - name: a balancer whose keepalived is gone is told of while the other serves
    interval: 5s
    input_series:
      - {series: 'trine_balancer_vrrp{cluster="p",instance="x",standing="master"}', values: "1x40"}
      - {series: 'trine_balancer_vrrp{cluster="p",instance="x",standing="backup"}', values: "0x40"}
      - {series: 'trine_balancer_vrrp{cluster="p",instance="y",standing="master"}', values: "0x40"}
      - {series: 'trine_balancer_vrrp{cluster="p",instance="y",standing="backup"}', values: "1x10 0x30"}
      - {series: 'trine_balancer_vrrp{cluster="p",instance="y",standing="unknown"}', values: "0x10 1x30"}
    alert_rule_test:
      - {eval_time: 90s, alertname: TrineNoStandby, exp_alerts: []}
      - eval_time: 3m
        alertname: TrineNoStandby
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p, instance: y}
            exp_annotations:
              summary: This balancer is neither VRRP master nor backup and cannot take over the virtual IP
              runbook: docs/operate/alerts.md#trinenostandby

  - name: nobody misses a virtual IP where balancers have no keepalived
    interval: 5s
    input_series:
      - {series: 'trine_balancer_node_up{cluster="p",instance="x",node="1"}', values: "1x20"}
    alert_rule_test:
      - {eval_time: 1m, alertname: TrineNoMaster, exp_alerts: []}

  - name: slow syncs, restless leaders, wrong clocks and unknown outcomes
    interval: 5s
    input_series:
      - {series: 'trine_sync_duration_seconds_bucket{cluster="p",instance="a",le="0.1"}', values: "0x240"}
      - {series: 'trine_sync_duration_seconds_bucket{cluster="p",instance="a",le="0.2"}', values: "0+10x240"}
      - {series: 'trine_sync_duration_seconds_bucket{cluster="p",instance="a",le="+Inf"}', values: "0+10x240"}
      - {series: 'trine_leader_changes_total{cluster="p",instance="a"}', values: "0+1x240"}
      - {series: 'trine_clock_alarms_total{cluster="p",instance="a",kind="jump"}', values: "0x100 1x140"}
      - {series: 'trine_calls_unknown_total{cluster="p",instance="a"}', values: "0+10x240"}
      - {series: 'trine_balancer_node_up{cluster="p",instance="x",node="2"}', values: "0x240"}
      - {series: 'trine_license_serving{cluster="p",license="1:2:3",instance="a"}', values: "0x240"}
    alert_rule_test:
      - eval_time: 15m
        alertname: TrineSyncSlow
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p, instance: a}
            exp_annotations:
              summary: "a: p99 log sync latency is over 100 ms"
              runbook: docs/operate/alerts.md#trinesyncslow
      - eval_time: 15m
        alertname: TrineLeaderUnstable
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p}
            exp_annotations:
              summary: The leader changed more than five times in ten minutes
              runbook: docs/operate/alerts.md#trineleaderunstable
      - eval_time: 15m
        alertname: TrineClock
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p, instance: a, kind: jump}
            exp_annotations:
              summary: "a: a clock jumped or differs (jump)"
              runbook: docs/operate/alerts.md#trineclock
      - eval_time: 15m
        alertname: TrineCallsUnknown
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p}
            exp_annotations:
              summary: More than one call a second ends without a known outcome
              runbook: docs/operate/alerts.md#trinecallsunknown
      - eval_time: 15m
        alertname: TrineBalancerBlind
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p, instance: x, node: "2"}
            exp_annotations:
              summary: Balancer x cannot reach the health port of node 2
              runbook: docs/operate/alerts.md#trinebalancerblind
      - eval_time: 15m
        alertname: TrineLicenseNotServing
        exp_alerts:
          - exp_labels: {severity: critical, cluster: p, license: "1:2:3"}
            exp_annotations:
              summary: License 1:2:3 is not serving
              runbook: docs/operate/alerts.md#trinelicensenotserving

  - name: a certificate is told of before it ends, and when its files were rejected
    interval: 5s
    input_series:
      - {series: 'trine_certificate_expiry_timestamp_seconds{cluster="p",instance="a",which="peer"}', values: "1000000x240"}
      - {series: 'trine_certificate_expiry_timestamp_seconds{cluster="p",instance="a",which="ca"}', values: "100000000x240"}
      - {series: 'trine_certificate_reloads_total{cluster="p",instance="a",result="taken"}', values: "0x60 1x180"}
      - {series: 'trine_certificate_reloads_total{cluster="p",instance="b",result="refused"}', values: "0x60 1x180"}
    alert_rule_test:
      - eval_time: 15m
        alertname: TrineCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p, instance: a, which: peer}
            exp_annotations:
              summary: "a: its peer certificate expires within 14 days"
              runbook: docs/operate/alerts.md#trinecertificateexpiring
      - eval_time: 15m
        alertname: TrineCertificateRefused
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p, instance: b, result: refused}
            exp_annotations:
              summary: "b: new certificate files were rejected; the old certificate is in use"
              runbook: docs/operate/alerts.md#trinecertificaterefused
      - eval_time: 15m
        alertname: TrineCertificateEnding
        exp_alerts: []

  - name: a caller's credential alerts once, however many nodes report it
    interval: 1m
    input_series:
      - {series: 'trine_credential_expiry_timestamp_seconds{cluster="p",instance="a",subject="app:ci",kind="token"}', values: "172800x5"}
      - {series: 'trine_credential_expiry_timestamp_seconds{cluster="p",instance="b",subject="app:ci",kind="token"}', values: "172800x5"}
    alert_rule_test:
      - eval_time: 2m
        alertname: TrineCredentialExpiring
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p, subject: "app:ci", kind: token}
            exp_annotations:
              summary: The token of app:ci expires within 14 days, or has expired
              runbook: docs/operate/alerts.md#trinecredentialexpiring

  - name: a certificate of which nobody has renewed anything is critical
    interval: 5s
    input_series:
      - {series: 'trine_certificate_expiry_timestamp_seconds{cluster="p",instance="a",which="peer"}', values: "250000x240"}
      - {series: 'trine_certificate_expiry_timestamp_seconds{cluster="p",instance="b",which="peer"}', values: "500000x240"}
    alert_rule_test:
      - eval_time: 15m
        alertname: TrineCertificateEnding
        exp_alerts:
          - exp_labels: {severity: critical, cluster: p, instance: a, which: peer}
            exp_annotations:
              summary: "a: its peer certificate expires within 3 days"
              runbook: docs/operate/alerts.md#trinecertificateending

  - name: a disk fills before it is full, and a ledger or an epoch that differs is critical at once
    interval: 5s
    input_series:
      - {series: 'trine_disk_free_bytes{cluster="p",instance="a"}', values: "1073741824x240"}
      - {series: 'trine_disk_free_bytes{cluster="p",instance="b"}', values: "104857600x240"}
      - {series: 'trine_disk_free_bytes{cluster="p",instance="c"}', values: "107374182400x240"}
      - {series: 'trine_ledgers_differing{cluster="p",instance="a"}', values: "0x240"}
      - {series: 'trine_ledgers_differing{cluster="p",instance="b"}', values: "0x60 1x180"}
      - {series: 'trine_ledgers_differing{cluster="q",instance="d"}', values: "0x240"}
      - {series: 'trine_epochs_differing{cluster="p",instance="a"}', values: "0x240"}
      - {series: 'trine_epochs_differing{cluster="p",instance="b"}', values: "0x60 1x120 0x60"}
      - {series: 'trine_epochs_differing{cluster="q",instance="d"}', values: "0x240"}
    alert_rule_test:
      - eval_time: 15m
        alertname: TrineDiskFilling
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p, instance: a}
            exp_annotations:
              summary: "a: less than 2 GiB free on the data disk"
              runbook: docs/operate/alerts.md#trinediskfilling
          - exp_labels: {severity: warning, cluster: p, instance: b}
            exp_annotations:
              summary: "b: less than 2 GiB free on the data disk"
              runbook: docs/operate/alerts.md#trinediskfilling
      - eval_time: 15m
        alertname: TrineDiskFull
        exp_alerts:
          - exp_labels: {severity: critical, cluster: p, instance: b}
            exp_annotations:
              summary: "b: less than 512 MiB free on the data disk; the node exits when it is full"
              runbook: docs/operate/alerts.md#trinediskfull
      - eval_time: 4m
        alertname: TrineLedgersDiffer
        exp_alerts: []
      - eval_time: 15m
        alertname: TrineLedgersDiffer
        exp_alerts:
          - exp_labels: {severity: critical, cluster: p}
            exp_annotations:
              summary: Two nodes have different ledgers; grants stop while the third is down
              runbook: docs/operate/alerts.md#trineledgersdiffer
      - eval_time: 4m
        alertname: TrineEpochsDiffer
        exp_alerts: []
      - eval_time: 6m
        alertname: TrineEpochsDiffer
        exp_alerts:
          - exp_labels: {severity: critical, cluster: p, instance: b}
            exp_annotations:
              summary: b has data from before a restore; grants and renewals stop while it leads
              runbook: docs/operate/alerts.md#trineepochsdiffer
      - eval_time: 18m
        alertname: TrineEpochsDiffer
        exp_alerts: []

  - name: a disk that stays stalled and a lost data directory are critical, and a short freeze is not
    interval: 5s
    input_series:
      - {series: 'trine_disk_stalled{cluster="p",instance="a"}', values: "0x11 1x23 0x24"}
      - {series: 'trine_disk_stalled{cluster="p",instance="b"}', values: "0x22 1 1 0x35"}
      - {series: 'trine_data_lost{cluster="p",instance="a"}', values: "0x60"}
      - {series: 'trine_data_lost{cluster="p",instance="b"}', values: "0x11 1x48"}
    alert_rule_test:
      - eval_time: 2m
        alertname: TrineDiskStalled
        exp_alerts:
          - exp_labels: {severity: critical, cluster: p, instance: a}
            exp_annotations:
              summary: "a: the data disk does not complete writes"
              runbook: docs/operate/alerts.md#trinediskstalled
      - eval_time: 4m
        alertname: TrineDiskStalled
        exp_alerts: []
      - eval_time: 2m
        alertname: TrineDataLost
        exp_alerts:
          - exp_labels: {severity: critical, cluster: p, instance: b}
            exp_annotations:
              summary: "b: the data directory was deleted, moved or replaced"
              runbook: docs/operate/alerts.md#trinedatalost

  - name: an expired add-on is quiet, and a license that ends within 28 days is a warning
    interval: 5s
    input_series:
      - {series: 'trine_license_serving{cluster="p",license="1:2:3"}', values: "0x60"}
      - {series: 'trine_license_required{cluster="p",license="1:2:3"}', values: "0x60"}
      - {series: 'trine_shares_live{cluster="p",license="1:2:3"}', values: "2x60"}
      - {series: 'trine_license_remaining_seconds{cluster="p",license="1:2:3",product="cad"}', values: "-5+0x60"}
      - {series: 'trine_license_remaining_seconds{cluster="p",license="1:2:4",product="cad"}', values: "2419200+0x60"}
      - {series: 'trine_license_remaining_seconds{cluster="p",license="1:2:5",product="cad"}', values: "2419201+0x60"}
    alert_rule_test:
      - {eval_time: 4m, alertname: TrineLicenseNotServing, exp_alerts: []}
      - {eval_time: 4m, alertname: TrineShareMissing, exp_alerts: []}
      - eval_time: 4m
        alertname: TrineLicenseExpiring
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p, license: "1:2:4", product: cad}
            exp_annotations:
              summary: "License 1:2:4 of cad expires within 28 days"
              runbook: docs/operate/alerts.md#trinelicenseexpiring

  - name: one dead server is a warning, and all of a kind are critical
    interval: 5s
    input_series:
      - {series: 'up{job="trine-balancer",cluster="p",instance="x"}', values: "0x40"}
      - {series: 'up{job="trine-balancer",cluster="p",instance="y"}', values: "1x20 0x20"}
      - {series: 'up{job="trine-node",cluster="p",instance="a"}', values: "0x40"}
      - {series: 'up{job="trine-node",cluster="p",instance="b"}', values: "1x20 0x20"}
    alert_rule_test:
      - {eval_time: 1m, alertname: TrineAllNodesDown, exp_alerts: []}
      - {eval_time: 1m, alertname: TrineAllBalancersDown, exp_alerts: []}
      - eval_time: 1m
        alertname: TrineBalancerDown
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p, instance: x, job: trine-balancer}
            exp_annotations:
              summary: "Balancer x is unreachable"
              runbook: docs/operate/alerts.md#trinebalancerdown
      - eval_time: 3m
        alertname: TrineAllNodesDown
        exp_alerts:
          - exp_labels: {severity: critical, cluster: p}
            exp_annotations:
              summary: "No node is reachable"
              runbook: docs/operate/alerts.md#trineallnodesdown
      - eval_time: 3m
        alertname: TrineAllBalancersDown
        exp_alerts:
          - exp_labels: {severity: critical, cluster: p}
            exp_annotations:
              summary: "No balancer is reachable"
              runbook: docs/operate/alerts.md#trineallbalancersdown

  - name: an event from before the first scrape alerts for 15 minutes
    interval: 5s
    input_series:
      - {series: 'trine_clock_alarms_total{instance="a",kind="jump"}', values: "1x240"}
      - {series: 'trine_certificate_reloads_total{instance="a",result="refused"}', values: "1x240"}
    alert_rule_test:
      - eval_time: 1m
        alertname: TrineClock
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, kind: jump}
            exp_annotations:
              summary: "a: a clock jumped or differs (jump)"
              runbook: docs/operate/alerts.md#trineclock
      - eval_time: 1m
        alertname: TrineCertificateRefused
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, result: refused}
            exp_annotations:
              summary: "a: new certificate files were rejected; the old certificate is in use"
              runbook: docs/operate/alerts.md#trinecertificaterefused
      - {eval_time: 16m, alertname: TrineClock, exp_alerts: []}
      - {eval_time: 16m, alertname: TrineCertificateRefused, exp_alerts: []}

  - name: a stale LDAP group alerts after half an hour, until it is synced
    interval: 1m
    input_series:
      - {series: 'trine_ldap_groups_stale{cluster="p",instance="a"}', values: "2x40 0x10"}
    alert_rule_test:
      - {eval_time: 20m, alertname: TrineLdapGroupStale, exp_alerts: []}
      - eval_time: 35m
        alertname: TrineLdapGroupStale
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p}
            exp_annotations:
              summary: "LDAP groups that are not in sync: 2"
              runbook: docs/operate/alerts.md#trineldapgroupstale
      - {eval_time: 45m, alertname: TrineLdapGroupStale, exp_alerts: []}

  - name: a low invoiced device stock alerts until it is refilled
    interval: 5s
    input_series:
      - {series: 'trine_devices_remaining{cluster="p",product="a",kind="invoiced"}', values: "7x30 507x30"}
      - {series: 'trine_devices_low{cluster="p",product="a",kind="invoiced"}', values: "1x30 0x30"}
      - {series: 'trine_devices_remaining{cluster="p",product="a",kind="development"}', values: "0x60"}
      - {series: 'trine_devices_low{cluster="p",product="a",kind="development"}', values: "1x60"}
    alert_rule_test:
      - eval_time: 2m
        alertname: TrineDeviceStockLow
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p, product: a}
            exp_annotations:
              summary: "a has 7 device licenses left"
              runbook: docs/operate/alerts.md#trinedevicestocklow
      - {eval_time: 4m, alertname: TrineDeviceStockLow, exp_alerts: []}

  # The tests below list every alert that fires.
  - name: the leader's closed health port is no lost quorum (prometheus-operator issue 1766)
    interval: 5s
    input_series:
      - {series: 'up{job="trine-node",cluster="p",instance="a"}', values: "0x60"}
      - {series: 'up{job="trine-node",cluster="p",instance="b"}', values: "1x60"}
      - {series: 'up{job="trine-node",cluster="p",instance="c"}', values: "1x60"}
      - {series: 'trine_has_quorum{cluster="p",instance="b"}', values: "1x60"}
      - {series: 'trine_ready{cluster="p",instance="b"}', values: "1x60"}
      # The third node is cut off as well.
      - {series: 'trine_has_quorum{cluster="p",instance="c"}', values: "0x60"}
      - {series: 'trine_ready{cluster="p",instance="c"}', values: "0x60"}
    promql_expr_test:
      - expr: &firing count by (alertname, instance, peer) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="TrineNodeDown",instance="a"}', value: 1}

  - name: peers report a node that has left service discovery (etcd pull request 10906)
    interval: 5s
    input_series:
      - {series: 'up{job="trine-node",cluster="p",instance="a"}', values: "1x60"}
      - {series: 'trine_peer_link_up{cluster="p",instance="a",peer="2"}', values: "1x4 0x3 1x52"}
      - {series: 'trine_peer_link_up{cluster="p",instance="a",peer="3"}', values: "0x60"}
    alert_rule_test:
      - eval_time: 40s
        alertname: TrinePeerUnreachable
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p, instance: a, peer: "3"}
            exp_annotations:
              summary: a gets no answer from the peer port of node 3
              runbook: docs/operate/alerts.md#trinepeerunreachable

  # Node a leads and b follows it, but cannot send heartbeats. Node c is cut off.
  - name: an outage with a quorum is critical, whatever a stale ledger says
    interval: 5s
    input_series:
      - {series: 'trine_has_quorum{cluster="p",instance="a"}', values: "1x60"}
      - {series: 'trine_has_quorum{cluster="p",instance="c"}', values: "0x60"}
      - {series: 'trine_ready{cluster="p",instance="a"}', values: "0x60"}
      - {series: 'trine_peer_link_up{cluster="p",instance="b",peer="1"}', values: "0x60"}
      - {series: 'trine_license_serving{cluster="p",instance="a",license="1:2:3"}', values: "0x60"}
      - {series: 'trine_license_serving{cluster="p",instance="c",license="1:2:3"}', values: "1x60"}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="TrineLicenseNotServing"}', value: 1}
          - {labels: '{alertname="TrineNoNodeReady"}', value: 1}
          - {labels: '{alertname="TrinePeerUnreachable",instance="b",peer="1"}', value: 1}

  - name: a stale ledger neither hides a missing share nor prolongs a grant freeze
    interval: 5s
    input_series:
      - {series: 'trine_has_quorum{cluster="p",instance="a"}', values: "1x60"}
      - {series: 'trine_has_quorum{cluster="p",instance="c"}', values: "0x60"}
      - {series: 'trine_shares_live{cluster="p",instance="a",license="1:2:3"}', values: "2x60"}
      - {series: 'trine_shares_live{cluster="p",instance="c",license="1:2:3"}', values: "0x60"}
      - {series: 'trine_grant_freeze_remaining_seconds{cluster="p",instance="a"}', values: "120-5x24 0x35"}
      - {series: 'trine_grant_freeze_remaining_seconds{cluster="p",instance="c"}', values: "120x60"}
    alert_rule_test:
      - eval_time: 30s
        alertname: TrineGrantsFrozen
        exp_alerts:
          - exp_labels: {severity: critical, cluster: p}
            exp_annotations:
              summary: The restored cluster grants no seats for another 1m 30s
              runbook: docs/operate/alerts.md#trinegrantsfrozen
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="TrineShareMissing"}', value: 1}

  - name: an unfinished restore has a quorum and no licenses, and is critical
    interval: 5s
    input_series:
      - {series: 'trine_has_quorum{cluster="p",instance="a"}', values: "1x20"}
      - {series: 'trine_ready{cluster="p",instance="a"}', values: "0x20"}
    alert_rule_test:
      - eval_time: 1m
        alertname: TrineNoNodeReady
        exp_alerts:
          - exp_labels: {severity: critical, cluster: p}
            exp_annotations:
              summary: There is a quorum, but no node is ready to serve
              runbook: docs/operate/alerts.md#trinenonodeready

  - name: a node or an agent that reaches a connection limit is named for ten minutes
    interval: 1m
    input_series:
      - {series: 'trine_connections_at_limit_total{cluster="p",instance="a",outcome="evicted"}', values: "0 5x20"}
      - {series: 'trine_connections_at_limit_total{cluster="p",instance="b",outcome="evicted"}', values: "7x21"}
      - {series: 'trine_agent_connections_at_limit_total{cluster="p",instance="c",outcome="refused"}', values: "0 1x20"}
    alert_rule_test:
      - eval_time: 2m
        alertname: TrineConnectionLimit
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p, instance: a}
            exp_annotations:
              summary: A caller has too many connections to a, whose log names it
              runbook: docs/operate/alerts.md#trineconnectionlimit
          - exp_labels: {severity: warning, cluster: p, instance: c}
            exp_annotations:
              summary: A caller has too many connections to c, whose log names it
              runbook: docs/operate/alerts.md#trineconnectionlimit
      - {eval_time: 12m, alertname: TrineConnectionLimit, exp_alerts: []}

  - name: a closed client port is named, but not that of a node that restarts or is down
    interval: 5s
    input_series:
      - {series: 'trine_balancer_client_port_up{cluster="p",instance="x",node="1"}', values: "0x60"}
      - {series: 'trine_balancer_node_up{cluster="p",instance="x",node="1"}', values: "1x60"}
      - {series: 'trine_balancer_client_port_up{cluster="p",instance="x",node="2"}', values: "1x46 0x13"}
      - {series: 'trine_balancer_node_up{cluster="p",instance="x",node="2"}', values: "1x60"}
      - {series: 'trine_balancer_client_port_up{cluster="p",instance="x",node="3"}', values: "0x60"}
      - {series: 'trine_balancer_node_up{cluster="p",instance="x",node="3"}', values: "0x60"}
    alert_rule_test:
      - eval_time: 4m
        alertname: TrineClientPortUnreachable
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p, instance: x, node: "1"}
            exp_annotations:
              summary: Balancer x cannot reach the client port of node 1, which is running
              runbook: docs/operate/alerts.md#trineclientportunreachable

  - name: a server that does not serve is named, but not servers with a firewall between them
    interval: 5s
    input_series:
      - {series: 'trine_client_port_up{cluster="p",instance="a",peer="2"}', values: "0x60"}
      - {series: 'trine_client_port_up{cluster="p",instance="a",peer="3"}', values: "1x60"}
      - {series: 'trine_client_port_up{cluster="q",instance="a",peer="2"}', values: "0x60"}
      - {series: 'trine_client_port_up{cluster="q",instance="a",peer="3"}', values: "0x60"}
      - {series: 'trine_peer_link_up{cluster="p",instance="a",peer="2"}', values: "1x60"}
      - {series: 'trine_peer_link_up{cluster="q",instance="a",peer="2"}', values: "1x60"}
      - {series: 'trine_balancer_peer_up{cluster="p",instance="x",peer="y"}', values: "0x60"}
      - {series: 'trine_balancer_peer_up{cluster="p",instance="y",peer="x"}', values: "1x60"}
      - {series: 'trine_balancer_peer_up{cluster="q",instance="x",peer="y"}', values: "0x60"}
      - {series: 'trine_balancer_peer_up{cluster="q",instance="y",peer="x"}', values: "0x60"}
      - {series: 'trine_log_failing{cluster="p",instance="a"}', values: "1x60"}
      - {series: 'trine_log_failing{cluster="p",instance="x"}', values: "0x20 1x39"}
    alert_rule_test:
      - eval_time: 2m
        alertname: TrineNodeNotServing
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p, instance: a, peer: "2"}
            exp_annotations:
              summary: Node 2 is running, but its client port does not answer a
              runbook: docs/operate/alerts.md#trinenodenotserving
      - eval_time: 2m
        alertname: TrineBalancerNotServing
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p, instance: x, peer: "y"}
            exp_annotations:
              summary: Balancer y is running, but its client port does not answer the other balancer
              runbook: docs/operate/alerts.md#trinebalancernotserving
      - eval_time: 2m
        alertname: TrineLogBlocked
        exp_alerts:
          - exp_labels: {severity: warning, cluster: p, instance: a}
            exp_annotations:
              summary: a cannot write its log
              runbook: docs/operate/alerts.md#trinelogblocked
