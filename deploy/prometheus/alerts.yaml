# Prometheus alerts. Each links to its section of docs/operate/alerts.md.
# Tested by *.test.yaml (`promtool test rules`).
#
# A node without a quorum keeps reporting its last ledger. Rules about the present state of
# licenses and grants leave that node out, so that it neither hides a fault nor invents one.
groups:
  - name: trine
    rules:
      - alert: TrineQuorumLost
        expr: max by (cluster) (trine_has_quorum) == 0
        for: 5s
        labels: {severity: critical}
        annotations:
          summary: No node has a quorum; nothing is granted or renewed
          runbook: docs/operate/alerts.md#trinequorumlost

      - alert: TrineNoNodeReady
        expr: max by (cluster) (trine_ready) == 0 and max by (cluster) (trine_has_quorum) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: There is a quorum, but no node is ready to serve
          runbook: docs/operate/alerts.md#trinenonodeready

      - alert: TrinePeerUnreachable
        expr: trine_peer_link_up == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} gets no answer from the peer port of node {{ $labels.peer }}"
          runbook: docs/operate/alerts.md#trinepeerunreachable

      # A node that reaches no client port at all is behind a firewall between the nodes.
      - alert: TrineNodeNotServing
        expr: |
          trine_client_port_up == 0 and trine_peer_link_up == 1
            and on (cluster, instance) trine_client_port_up == 1
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.peer }} is running, but its client port does not answer {{ $labels.instance }}"
          runbook: docs/operate/alerts.md#trinenodenotserving

      - alert: TrineLogBlocked
        expr: trine_log_failing == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write its log"
          runbook: docs/operate/alerts.md#trinelogblocked

      - alert: TrineNodeDown
        expr: up{job="trine-node"} == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is unreachable: the node is down, or its health port is closed"
          runbook: docs/operate/alerts.md#trinenodedown

      - alert: TrineAllNodesDown
        expr: max by (cluster) (up{job="trine-node"}) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "No node is reachable"
          runbook: docs/operate/alerts.md#trineallnodesdown

      - alert: TrineLicenseNotServing
        expr: |
          max by (cluster, license) (trine_license_serving
              unless on (cluster, instance) max_over_time(trine_has_quorum[15s]) == 0) == 0
            unless max by (cluster, license) (trine_license_required) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "License {{ $labels.license }} is not serving"
          runbook: docs/operate/alerts.md#trinelicensenotserving

      - alert: TrineGrantsFrozen
        expr: |
          max by (cluster) (trine_grant_freeze_remaining_seconds
              unless on (cluster, instance) max_over_time(trine_has_quorum[15s]) == 0) > 0
        labels: {severity: critical}
        annotations:
          summary: "The restored cluster grants no seats for another {{ $value | humanizeDuration }}"
          runbook: docs/operate/alerts.md#trinegrantsfrozen

      - alert: TrineLicenseExpiring
        expr: min by (cluster, license, product) (trine_license_remaining_seconds) > 0 <= 28 * 24 * 3600
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "License {{ $labels.license }} of {{ $labels.product }} expires within 28 days"
          runbook: docs/operate/alerts.md#trinelicenseexpiring

      - alert: TrineDeviceStockLow
        expr: |
          min by (cluster, product) (trine_devices_remaining{kind="invoiced"})
            and max by (cluster, product) (trine_devices_low{kind="invoiced"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.product }} has {{ $value }} device licenses left"
          runbook: docs/operate/alerts.md#trinedevicestocklow

      - alert: TrineLdapGroupStale
        expr: max by (cluster) (trine_ldap_groups_stale) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "LDAP groups that are not in sync: {{ $value }}"
          runbook: docs/operate/alerts.md#trineldapgroupstale

      - alert: TrineShareMissing
        expr: |
          min by (cluster, license) (trine_shares_live
              unless on (cluster, instance) max_over_time(trine_has_quorum[15s]) == 0) == 2
            unless max by (cluster, license) (trine_license_required) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "License {{ $labels.license }} has 2 of 3 shares live; losing another stops it"
          runbook: docs/operate/alerts.md#trinesharemissing

      - alert: TrinePoolNearlyFull
        expr: |
          max by (cluster, product) (trine_seats_held)
            / (max by (cluster, product) (trine_seats_capacity) > 0) > 0.95
        for: 5m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.product }}: more than 95% of seats are in use"
          runbook: docs/operate/alerts.md#trinepoolnearlyfull

      - alert: TrineSyncSlow
        expr: |
          histogram_quantile(0.99,
            sum by (cluster, instance, le) (rate(trine_sync_duration_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: p99 log sync latency is over 100 ms"
          runbook: docs/operate/alerts.md#trinesyncslow

      - alert: TrineDiskStalled
        expr: trine_disk_stalled == 1
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the data disk does not complete writes"
          runbook: docs/operate/alerts.md#trinediskstalled

      - alert: TrineDataLost
        expr: trine_data_lost == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the data directory was deleted, moved or replaced"
          runbook: docs/operate/alerts.md#trinedatalost

      - alert: TrineDiskFilling
        expr: trine_disk_free_bytes < 2147483648
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: less than 2 GiB free on the data disk"
          runbook: docs/operate/alerts.md#trinediskfilling

      - alert: TrineDiskFull
        expr: trine_disk_free_bytes < 536870912
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: less than 512 MiB free on the data disk; the node exits when it is full"
          runbook: docs/operate/alerts.md#trinediskfull

      - alert: TrineLedgersDiffer
        expr: max by (cluster) (trine_ledgers_differing) > 0
        labels: {severity: critical}
        annotations:
          summary: Two nodes have different ledgers; grants stop while the third is down
          runbook: docs/operate/alerts.md#trineledgersdiffer

      - alert: TrineEpochsDiffer
        expr: max by (cluster, instance) (trine_epochs_differing) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has data from before a restore; grants and renewals stop while it leads"
          runbook: docs/operate/alerts.md#trineepochsdiffer

      - alert: TrineLeaderUnstable
        expr: max by (cluster) (increase(trine_leader_changes_total[10m])) > 5
        labels: {severity: warning}
        annotations:
          summary: The leader changed more than five times in ten minutes
          runbook: docs/operate/alerts.md#trineleaderunstable

      - alert: TrineLagging
        expr: |
          max by (cluster) (trine_raft_applied_index) - on (cluster) group_right ()
            trine_raft_applied_index > 50000
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is more than 50,000 entries behind"
          runbook: docs/operate/alerts.md#trinelagging

      # The second clause catches an event from before the first scrape, which increase() misses.
      - alert: TrineClock
        expr: |
          increase(trine_clock_alarms_total[15m]) > 0
            or (trine_clock_alarms_total > 0
              unless last_over_time(trine_clock_alarms_total[1d] offset 15m))
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a clock jumped or differs ({{ $labels.kind }})"
          runbook: docs/operate/alerts.md#trineclock

      - alert: TrineCertificateExpiring
        expr: trine_certificate_expiry_timestamp_seconds - time() < 14 * 24 * 3600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: its {{ $labels.which }} certificate expires within 14 days"
          runbook: docs/operate/alerts.md#trinecertificateexpiring

      - alert: TrineCertificateEnding
        expr: trine_certificate_expiry_timestamp_seconds - time() < 3 * 24 * 3600
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: its {{ $labels.which }} certificate expires within 3 days"
          runbook: docs/operate/alerts.md#trinecertificateending

      - alert: TrineCertificateRefused
        expr: |
          increase(trine_certificate_reloads_total{result="refused"}[15m]) > 0
            or (trine_certificate_reloads_total{result="refused"} > 0
              unless last_over_time(trine_certificate_reloads_total{result="refused"}[1d] offset 15m))
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: new certificate files were rejected; the old certificate is in use"
          runbook: docs/operate/alerts.md#trinecertificaterefused

      - alert: TrineCredentialExpiring
        expr: min by (cluster, subject, kind) (trine_credential_expiry_timestamp_seconds) - time() < 14 * 24 * 3600
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.kind }} of {{ $labels.subject }} expires within 14 days, or has expired"
          runbook: docs/operate/alerts.md#trinecredentialexpiring

      - alert: TrineBackupOld
        expr: time() - max by (cluster) (trine_last_backup_timestamp_seconds > 0) > 2 * 24 * 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The last backup is more than two days old
          runbook: docs/operate/alerts.md#trinebackupold

      - alert: TrineBackupMissing
        expr: max by (cluster) (trine_last_backup_timestamp_seconds) == 0
        for: 24h
        labels: {severity: warning}
        annotations:
          summary: No backup has been taken
          runbook: docs/operate/alerts.md#trinebackupmissing

      - alert: TrineConnectionLimit
        expr: >-
          sum by (cluster, instance) (increase(trine_connections_at_limit_total[10m])) > 0
          or sum by (cluster, instance) (increase(trine_agent_connections_at_limit_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A caller has too many connections to {{ $labels.instance }}, whose log names it"
          runbook: docs/operate/alerts.md#trineconnectionlimit

      - alert: TrineCallsUnknown
        expr: sum by (cluster) (rate(trine_calls_unknown_total[5m])) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: More than one call a second ends without a known outcome
          runbook: docs/operate/alerts.md#trinecallsunknown

      - alert: TrineBalancerDown
        expr: up{job="trine-balancer"} == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Balancer {{ $labels.instance }} is unreachable"
          runbook: docs/operate/alerts.md#trinebalancerdown

      - alert: TrineAllBalancersDown
        expr: max by (cluster) (up{job="trine-balancer"}) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "No balancer is reachable"
          runbook: docs/operate/alerts.md#trineallbalancersdown

      - alert: TrineBalancerBlind
        expr: trine_balancer_node_up == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Balancer {{ $labels.instance }} cannot reach the health port of node {{ $labels.node }}"
          runbook: docs/operate/alerts.md#trinebalancerblind

      - alert: TrineClientPortUnreachable
        expr: trine_balancer_client_port_up == 0 and trine_balancer_node_up == 1
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Balancer {{ $labels.instance }} cannot reach the client port of node {{ $labels.node }}, which is running"
          runbook: docs/operate/alerts.md#trineclientportunreachable

      # Balancers that both miss each other have a firewall between them.
      - alert: TrineBalancerNotServing
        expr: trine_balancer_peer_up == 0 and on (cluster) trine_balancer_peer_up == 1
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Balancer {{ $labels.peer }} is running, but its client port does not answer the other balancer"
          runbook: docs/operate/alerts.md#trinebalancernotserving

      - alert: TrineTwoMasters
        expr: sum by (cluster) (trine_balancer_vrrp{standing="master"}) > 1
        for: 10s
        labels: {severity: warning}
        annotations:
          summary: Both balancers hold the virtual IP; grants stay correct, connections may break
          runbook: docs/operate/alerts.md#trinetwomasters

      - alert: TrineNoStandby
        expr: max by (cluster, instance) (trine_balancer_vrrp{standing=~"master|backup"}) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: This balancer is neither VRRP master nor backup and cannot take over the virtual IP
          runbook: docs/operate/alerts.md#trinenostandby

      - alert: TrineNoMaster
        expr: sum by (cluster) (trine_balancer_vrrp{standing="master"}) == 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: No balancer holds the virtual IP
          runbook: docs/operate/alerts.md#trinenomaster
